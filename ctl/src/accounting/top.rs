//! The `top` command, which ranks recent requests by prefix, key, user and client address.

use std::ffi::OsString;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use quorate_process::size;
use quorate_proto::quorate::v1::top_request::Order;
use quorate_proto::quorate::v1::usage_client::UsageClient;
use quorate_proto::quorate::v1::{Load, Ranking, TopMember, TopRequest, TopResponse, TopRow};
use serde_json::{Value, json};

use super::table::{aligned, share};
use super::{Printout, explain};
use crate::changes::text::printable;
use crate::invocation::Invocation;
use crate::output::{base64, hex};

#[derive(Args, Clone, Debug)]
pub struct TopArgs {
    /// Rank only the prefixes and keys that begin with this prefix
    prefix: Option<OsString>,
    /// Rank by this column
    #[arg(long, value_name = "COLUMN", default_value = "requests")]
    sort: TopColumn,
    /// Count the requests in this recent period, at most 5m
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = window_seconds)]
    window: u32,
    /// Show this many rows in each ranking
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Rank this many levels of prefixes. Members count the first four levels of a key
    #[arg(short, long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=4))]
    depth: u32,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum TopColumn {
    Requests,
    Bytes,
    Keys,
}

fn window_seconds(text: &str) -> Result<u32> {
    let seconds = quorate_units::duration::parse(text)?.as_secs();
    ensure!((1..=300).contains(&seconds), "use a duration from 1s to 5m");
    Ok(u32::try_from(seconds)?)
}

fn user_name(user: &[u8]) -> String {
    if user.is_empty() { "(no user)".to_owned() } else { printable(user) }
}

fn client_name(row: &TopRow) -> String {
    let users: Vec<String> = row.users.iter().filter(|user| !user.is_empty()).map(|user| printable(user)).collect();
    let address = printable(&row.name);
    if users.is_empty() { address } else { format!("{address} ({})", users.join(", ")) }
}

fn load_json(load: Option<Load>) -> Value {
    let Load { requests, bytes, keys_visited } = load.unwrap_or_default();
    json!({"requests": requests, "bytes": bytes, "keys_visited": keys_visited})
}

/// Converts a ranking to JSON. `describe` adds the fields that identify a row.
fn ranking_json(ranking: &Option<Ranking>, describe: fn(&TopRow, &mut Value)) -> Value {
    let row_json = |row: &TopRow| {
        let mut json = load_json(row.load);
        json["name"] = printable(&row.name).into();
        describe(row, &mut json);
        json
    };
    let rows: Value = ranking.iter().flat_map(|ranking| &ranking.rows).map(row_json).collect();
    json!({"rows": rows, "is_approximate": ranking.as_ref().is_some_and(|ranking| ranking.is_approximate)})
}

fn response_json(response: &TopResponse) -> Value {
    let describe_key = |row: &TopRow, json: &mut Value| {
        (json["key"], json["is_prefix"]) = (base64(&row.name).into(), row.is_prefix.into());
    };
    let member_json = |member: &TopMember| {
        json!({
            "id": hex(member.id), "name": member.name, "error": (!member.error.is_empty()).then_some(&member.error),
            "window_ms": member.window_ms, "load": member.load.map(|load| load_json(Some(load))),
        })
    };
    json!({
        "window_ms": response.window_ms, "total": load_json(response.total), "is_restricted": response.is_restricted,
        "prefixes": ranking_json(&response.prefixes, describe_key), "keys": ranking_json(&response.keys, describe_key),
        "users": ranking_json(&response.users, |_, _| {}),
        "clients": ranking_json(&response.clients, |row, json| json["users"] = row.users.iter().map(|user| printable(user)).collect()),
        "members": response.members.iter().map(member_json).collect::<Value>(),
    })
}

impl TopArgs {
    pub(crate) async fn run(&self, invocation: &Invocation) -> Result<()> {
        let order = match self.sort {
            TopColumn::Requests => Order::Requests,
            TopColumn::Bytes => Order::Bytes,
            TopColumn::Keys => Order::KeysVisited,
        };
        let prefix = self.prefix.clone().unwrap_or_default().into_encoded_bytes().into();
        let request = TopRequest {
            order: order.into(),
            window_seconds: self.window,
            limit: self.limit,
            prefix,
            depth: self.depth,
        };
        let client = invocation.client().await?;
        let response = client.call_read(|via| async { UsageClient::new(via).top(request.clone()).await }).await;
        self.printout(&response.map_err(explain)?).print(invocation)
    }

    fn row(&self, response: &TopResponse, load: Option<Load>, name: String) -> Vec<String> {
        let measure = |load: Load| match self.sort {
            TopColumn::Requests => load.requests,
            TopColumn::Bytes => load.bytes,
            TopColumn::Keys => load.keys_visited,
        };
        let (load, total) = (load.unwrap_or_default(), response.total.unwrap_or_default());
        let rate = load.requests as f64 * 1_000.0 / response.window_ms.max(1) as f64;
        // Omit the percentage for a user with restricted permissions. That user's total excludes other users' requests,
        // but the rows for keys include them, so the percentage would be wrong.
        let share = if response.is_restricted { "-".to_owned() } else { share(measure(load), measure(total)) };
        vec![
            load.requests.to_string(),
            format!("{rate:.1}"),
            size(load.bytes),
            load.keys_visited.to_string(),
            share,
            name,
        ]
    }

    fn printout(&self, response: &TopResponse) -> Printout {
        type RowName = fn(&TopRow) -> String;
        let rankings: [(&str, &Option<Ranking>, RowName); 4] = [
            ("PREFIX", &response.prefixes, |row| printable(&row.name)),
            ("KEY", &response.keys, |row| printable(&row.name) + if row.is_prefix { "*" } else { "" }),
            ("USER", &response.users, |row| user_name(&row.name)),
            ("CLIENT", &response.clients, client_name),
        ];
        let heading =
            |name: &str| Vec::from(["REQUESTS", "PER SECOND", "BYTES", "KEYS", "SHARE", name].map(str::to_owned));
        let (mut rows, mut notes, mut approximate) = (Vec::new(), Vec::new(), Vec::new());
        for (title, ranking, name_of) in rankings {
            let Some(ranking) = ranking.as_ref().filter(|ranking| !ranking.rows.is_empty()) else { continue };
            rows.push(heading(title));
            rows.extend(ranking.rows.iter().map(|row| self.row(response, row.load, name_of(row))));
            rows.push(Vec::new());
            approximate.extend(ranking.is_approximate.then_some(title));
        }
        rows.push(heading("MEMBER"));
        for member in &response.members {
            let name = if member.name.is_empty() { hex(member.id) } else { printable(member.name.as_bytes()) };
            if member.error.is_empty() {
                rows.push(self.row(response, member.load, name));
            } else {
                notes
                    .push(format!("the requests of member {name} are missing: {}", printable(member.error.as_bytes())));
                rows.push(["-"; 5].map(str::to_owned).into_iter().chain([format!("{name} (missing)")]).collect());
            }
        }
        let total = format!("(total of the last {:.0} s)", response.window_ms as f64 / 1_000.0);
        rows.push(self.row(response, response.total, total));
        if !approximate.is_empty() {
            notes.push(format!(
                "there were too many names to count them all: the {} figures are lower bounds",
                approximate.join(", ")
            ));
        }
        if response.is_restricted {
            notes.push(
                "the report shows only the keys that you may read and your own user, addresses and totals".to_owned(),
            );
        }
        Printout { lines: aligned(&rows), json: response_json(response), notes }
    }
}
