//! The `quota` commands, which set limits for users and prefixes and show their usage.

use std::ffi::OsString;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use clap::{Args, Subcommand};
use quorate_client::Client;
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::quotas_client::QuotasClient;
use quorate_state::quota::{QuotaName, Resource};
use serde_json::{Value, json};

use crate::changes::text::printable;
use crate::invocation::Invocation;
use crate::output::{base64, hex};
use crate::usage::UsageError;

#[derive(Subcommand, Debug)]
pub(crate) enum QuotaCommand {
    /// Create a quota, or change the given parts of an existing quota
    Set(Box<SetArgs>),
    /// Print quotas with their limits and usage
    #[command(visible_alias = "get")]
    List {
        /// Print only this quota
        #[arg(value_parser = quota_name)]
        name: Option<String>,
    },
    /// Delete a quota. Keys and leases stay
    Delete {
        #[arg(value_parser = quota_name)]
        name: String,
    },
    /// Print the leases, sessions and other shared entries that each user holds
    Holders {
        /// Print the IDs of this user's leases instead; "" selects the leases without an owner
        #[arg(long, value_name = "USER")]
        leases_of: Option<String>,
    },
}

#[derive(Args, Debug)]
#[command(
    after_help = "A size is a number with an optional unit, such as 500kB or 64MiB. The value `none` removes a limit."
)]
pub(crate) struct SetArgs {
    #[arg(value_parser = quota_name)]
    name: String,
    /// A user to whom the rate and count limits apply. Repeat this flag to make several users share the limits.
    /// Replaces the quota's current users
    #[arg(long = "for-user", value_name = "USER")]
    users: Vec<String>,
    /// A key prefix to which the size limits apply. If the quota has no user, the rate limits also apply to this
    /// prefix. May be repeated. Replaces the quota's current prefixes
    #[arg(long = "prefix", value_name = "PREFIX")]
    prefixes: Vec<OsString>,
    /// Size of the current keys and values
    #[arg(long, value_name = "SIZE", value_parser = size)]
    bytes: Option<Limit>,
    /// Size of the replaced and deleted versions that have not been compacted
    #[arg(long, value_name = "SIZE", value_parser = size)]
    history_bytes: Option<Limit>,
    /// Size of the registers
    #[arg(long, value_name = "SIZE", value_parser = size)]
    register_bytes: Option<Limit>,
    /// Puts per second on each member
    #[arg(long, value_name = "N", value_parser = count)]
    writes_per_second: Option<Limit>,
    /// Bytes put per second on each member
    #[arg(long, value_name = "SIZE", value_parser = size)]
    write_bytes_per_second: Option<Limit>,
    /// Number of leases
    #[arg(long, value_name = "N", value_parser = count)]
    leases: Option<Limit>,
    /// Number of sessions, which are leases that carry request IDs
    #[arg(long, value_name = "N", value_parser = count)]
    sessions: Option<Limit>,
    /// Number of writes that are waiting for replica acknowledgements under a rollback policy
    #[arg(long, value_name = "N", value_parser = count)]
    pending_writes: Option<Limit>,
    /// Open transactions across clusters
    #[arg(long, value_name = "N", value_parser = count)]
    transactions: Option<Limit>,
    /// Watchers on each member
    #[arg(long, value_name = "N", value_parser = count)]
    watchers: Option<Limit>,
    /// Number of waiting lock and election calls on each member
    #[arg(long, value_name = "N", value_parser = count)]
    lock_waiters: Option<Limit>,
    /// Only count violations, without refusing or delaying requests
    #[arg(long, conflicts_with = "enforce")]
    report_only: bool,
    /// End the report-only mode
    #[arg(long)]
    enforce: bool,
}

/// The value of a limit flag. `None` removes the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Limit(Option<u64>);

fn quota_name(text: &str) -> Result<String, String> {
    QuotaName::new(text).map(|_| text.to_owned())
}

fn count(text: &str) -> Result<Limit> {
    let number = (text != "none").then(|| text.parse().ok().context("use a whole number, or none"));
    Ok(Limit(number.transpose()?))
}

fn size(text: &str) -> Result<Limit> {
    if text == "none" {
        return Ok(Limit(None));
    }
    Ok(Limit(Some(quorate_units::size::parse(text).map_err(|error| anyhow!("{error}; or use none"))?)))
}

impl SetArgs {
    fn apply_to(self, quota: &mut pb::Quota) {
        if !self.users.is_empty() {
            quota.users = self.users.into_iter().map(Bytes::from).collect();
        }
        if !self.prefixes.is_empty() {
            quota.prefixes = self.prefixes.into_iter().map(|prefix| prefix.into_encoded_bytes().into()).collect();
        }
        quota.report_only = self.report_only || quota.report_only && !self.enforce;
        for (resource, given) in [
            (Resource::Bytes, self.bytes),
            (Resource::HistoryBytes, self.history_bytes),
            (Resource::RegisterBytes, self.register_bytes),
            (Resource::WritesPerSecond, self.writes_per_second),
            (Resource::WriteBytesPerSecond, self.write_bytes_per_second),
            (Resource::Leases, self.leases),
            (Resource::Sessions, self.sessions),
            (Resource::PendingWrites, self.pending_writes),
            (Resource::Transactions, self.transactions),
            (Resource::Watchers, self.watchers),
            (Resource::LockWaiters, self.lock_waiters),
        ] {
            let Some(Limit(limit)) = given else { continue };
            quota.limits.retain(|known| known.resource != resource.name());
            quota.limits.extend(limit.map(|amount| pb::QuotaAmount { resource: resource.name().to_owned(), amount }));
        }
    }
}

impl QuotaCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let client = invocation.client().await?;
        match self {
            QuotaCommand::Set(args) => set(client, *args, invocation).await,
            QuotaCommand::List { name } => {
                let listed = list(client, name.clone().unwrap_or_default()).await?;
                if let Some(name) = name.filter(|_| listed.quotas.is_empty()) {
                    bail!("there is no quota {name:?}, or this user lacks permission to see it");
                }
                let quotas: Vec<_> = listed.quotas.iter().map(status_json).collect();
                let lines = listed.quotas.iter().flat_map(status_lines);
                invocation.print(lines, json!({"member_id": hex(listed.member_id), "quotas": quotas}))
            }
            QuotaCommand::Delete { name } => {
                let request = pb::DeleteQuotaRequest { name };
                let delete = |via| async { QuotasClient::new(via).delete(request.clone()).await };
                let existed = explain(client.call_write(delete).await)?.existed;
                invocation.print([if existed { "OK" } else { "the quota did not exist" }], json!({"existed": existed}))
            }
            QuotaCommand::Holders { leases_of } => holders(client, leases_of, invocation).await,
        }
    }
}

fn explain<T>(result: quorate_client::Result<T>) -> Result<T> {
    match result {
        Err(error) if error.status().code() == tonic::Code::Unimplemented => {
            Err(anyhow::Error::new(error).context("quotas need a Quorate member: check --endpoints"))
        }
        result => Ok(result?),
    }
}

async fn list(client: &Client, name: String) -> Result<pb::ListQuotasResponse> {
    let request = pb::ListQuotasRequest { name };
    let list = |via| async { QuotasClient::new(via).max_decoding_message_size(usize::MAX).list(request.clone()).await };
    explain(client.call_read(list).await)
}

async fn set(client: &Client, args: SetArgs, invocation: &Invocation) -> Result<()> {
    let existing = list(client, args.name.clone()).await?.quotas.pop().and_then(|status| status.quota);
    if existing.is_none() && args.users.is_empty() && args.prefixes.is_empty() {
        let name = &args.name;
        return Err(
            UsageError::new(format!("there is no quota {name:?}: give --for-user or --prefix to create it")).into()
        );
    }
    let mut quota = existing.unwrap_or_else(|| pb::Quota { name: args.name.clone(), ..Default::default() });
    args.apply_to(&mut quota);
    let request = pb::SetQuotaRequest { quota: Some(quota) };
    let set = |via| async { QuotasClient::new(via).set(request.clone()).await };
    let warnings = explain(client.call_write(set).await)?.warnings;
    warnings.iter().for_each(|warning| quorate_process::note(&format!("warning: {warning}")));
    invocation.print(["OK"], json!({"warnings": warnings}))
}

async fn holders(client: &Client, leases_of: Option<String>, invocation: &Invocation) -> Result<()> {
    let request = pb::HoldersRequest { leases_of: leases_of.map(Bytes::from) };
    let held = explain(client.call_read(|via| async { QuotasClient::new(via).holders(request.clone()).await }).await)?;
    if request.leases_of.is_some() {
        if held.has_more_leases {
            quorate_process::note(&format!("warning: only the first {} leases are listed", held.leases.len()));
        }
        let leases: Vec<_> = held.leases.iter().map(hex).collect();
        return invocation.print(&leases, json!({"leases": leases, "more": held.has_more_leases}));
    }
    let line = |holder: &pb::QuotaHolder| {
        let user = if holder.user.is_empty() { "(no owner)".to_owned() } else { printable(&holder.user) };
        let amounts: Vec<_> = holder.held.iter().map(|held| format!("{}={}", held.resource, held.amount)).collect();
        format!("{user}: {}", amounts.join(" "))
    };
    let to_json = |holder: &pb::QuotaHolder| json!({"user": text(&holder.user), "held": amounts_json(&holder.held)});
    let holders: Vec<_> = held.holders.iter().map(to_json).collect();
    invocation.print(held.holders.iter().map(line), json!({"member_id": hex(held.member_id), "holders": holders}))
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn amounts_json(amounts: &[pb::QuotaAmount]) -> Value {
    Value::Object(amounts.iter().map(|one| (one.resource.clone(), one.amount.into())).collect())
}

fn status_json(status: &pb::QuotaStatus) -> Value {
    let quota = status.quota.clone().unwrap_or_default();
    json!({
        "name": quota.name, "users": quota.users.iter().map(text).collect::<Vec<_>>(),
        "prefixes": quota.prefixes.iter().map(base64).collect::<Vec<_>>(), "report_only": quota.report_only,
        "limits": amounts_json(&quota.limits), "used": amounts_json(&status.used), "breaches": amounts_json(&status.breaches),
    })
}

/// A heading, and a row for each resource that is limited or in use.
fn status_lines(status: &pb::QuotaStatus) -> Vec<String> {
    let quota = status.quota.clone().unwrap_or_default();
    let users = quota.users.iter().map(|user| format!("user {}", printable(user)));
    let prefixes = quota.prefixes.iter().map(|prefix| format!("prefix \"{}\"", printable(prefix)));
    let subjects: Vec<_> = users.chain(prefixes).collect();
    let mode = if quota.report_only { " (report only)" } else { "" };
    let row = |resource: &str, [used, limit, breaches]: [&str; 3]| {
        format!("  {resource:<24}{used:>12}{limit:>12}{breaches:>10}")
    };
    let mut lines =
        vec![format!("{}: {}{mode}", quota.name, subjects.join(", ")), row("RESOURCE", ["USED", "LIMIT", "BREACHES"])];
    for resource in Resource::ALL.map(Resource::name) {
        let find = |amounts: &Vec<pb::QuotaAmount>| Some(amounts.iter().find(|one| one.resource == resource)?.amount);
        let amounts @ [used, limit, _] = [&status.used, &quota.limits, &status.breaches].map(find);
        if limit.is_some() || used > Some(0) {
            let cells = amounts.map(|amount| amount.map_or("-".to_owned(), |amount| amount.to_string()));
            let mut line = row(resource, cells.each_ref().map(String::as_str));
            if resource.contains("bytes") && used.max(limit) >= Some(1_024) {
                let sizes: Vec<String> = [used, limit].into_iter().flatten().map(quorate_process::size).collect();
                line += &format!("  ({})", sizes.join(" of "));
            }
            lines.push(line);
        }
    }
    lines
}
