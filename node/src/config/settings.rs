//! The settings of a cluster: which there are, and what each may be. Whoever changes one is refused here, by name and with a remedy.

use std::collections::{BTreeSet, HashMap};

use quorate_member::replication::FAILURE_DOMAIN;
use quorate_register::FixedQuorum;
use quorate_register::quorum::FIXED_MAX;

use crate::config::{consistency, synchronous};
use crate::tls;

const FAILURE_DOMAIN_BYTES_MAX: usize = 253;

/// Followed by a name: the client URLs of another cluster, by which transactions reach it.
pub(crate) const PARTICIPANT: &str = "participant/";
const PARTICIPANT_BYTES_MAX: usize = 253;
/// Followed by the same name: by which certificates the members of that cluster are known.
pub(crate) const PARTICIPANT_TLS: &str = "participant-tls/";
/// Followed by the same name: a secret by which the two clusters recognize each other. It is never shown.
pub(crate) const PARTICIPANT_SECRET: &str = "participant-secret/";

/// `refused`: nobody begins or joins a transaction with other clusters here, as this one is about to stop. Those that have begun go on.
pub(crate) const TRANSACTIONS: &str = "transactions";
pub(crate) const REFUSED: &str = "refused";

/// Followed by a prefix of registers: how many members hold and answer them. Majorities unless set.
pub(crate) const REGISTER_QUORUM: &str = "register-quorum/";

/// Followed by a member's id in hexadecimal digits: a person's word that it is gone for good with its disk, so that registers which
/// were on their way from it are not waited for.
pub(crate) const REGISTERS_LOST: &str = "registers-lost/";

/// A setting, or all settings whose names begin alike.
struct Known {
    name: &'static str,
    /// Says what is wrong with a name's rest and a value.
    check: fn(&str, &str) -> Result<(), String>,
}

const KNOWN: &[Known] = &[
    Known { name: FAILURE_DOMAIN, check: check_failure_domain },
    Known { name: PARTICIPANT, check: check_participant },
    Known { name: PARTICIPANT_TLS, check: check_participant_tls },
    Known { name: PARTICIPANT_SECRET, check: check_participant_secret },
    Known { name: TRANSACTIONS, check: check_transactions },
    Known { name: REGISTER_QUORUM, check: check_register_quorum },
    Known { name: REGISTERS_LOST, check: check_registers_lost },
    Known { name: consistency::CONSISTENCY, check: check_consistency },
    Known { name: consistency::FOLLOWER_READS, check: check_follower_reads },
    Known { name: synchronous::POLICY, check: |_, value| unset_or(value, synchronous::policy) },
    Known { name: synchronous::COMMIT, check: |_, value| unset_or(value, synchronous::needs_applied) },
    Known { name: synchronous::TIMEOUT, check: |_, value| unset_or(value, synchronous::timeout) },
    Known { name: synchronous::ON_TIMEOUT, check: |_, value| unset_or(value, synchronous::on_timeout) },
    Known { name: synchronous::ON_UNAVAILABLE, check: |_, value| unset_or(value, synchronous::may_degrade) },
    Known { name: synchronous::OVERRIDES, check: |_, value| unset_or(value, synchronous::only_stricter) },
];

/// An empty value takes a setting back to its default.
fn unset_or<T>(value: &str, read: fn(&str) -> Result<T, String>) -> Result<(), String> {
    if value.is_empty() { Ok(()) } else { read(value).map(drop) }
}

/// # Errors
/// What is wrong, and what to do about it.
pub(crate) fn check(name: &str, value: &str) -> Result<(), String> {
    let of = |known: &'static Known| Some((known, name.strip_prefix(known.name)?));
    let found = KNOWN.iter().filter_map(of).find(|(known, rest)| known.name.ends_with('/') || rest.is_empty());
    let Some((known, rest)) = found else {
        let names: Vec<&str> = KNOWN.iter().map(|known| known.name).collect();
        return Err(format!("{name:?} is no setting; there are {}", names.join(", ")));
    };
    (known.check)(rest, value).map_err(|why| format!("{name}: {:?}: {why}", displayed(name, value)))
}

/// A value as logs, errors and status show it.
pub(crate) fn displayed<'a>(name: &str, value: &'a str) -> &'a str {
    if name.starts_with(PARTICIPANT_SECRET) && !value.is_empty() { "(redacted)" } else { value }
}

fn check_participant_secret(name: &str, value: &str) -> Result<(), String> {
    check_participant_name(name)?;
    let is_valid = (16..=256).contains(&value.len()) && value.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid || value.is_empty() {
        Ok(())
    } else {
        Err("use 16 to 256 printable ASCII characters without spaces".to_owned())
    }
}

/// A secret identifies its cluster, so no two participants may share one. `set` has the current secrets.
pub(crate) fn check_distinct_secrets<'a>(
    set: impl Iterator<Item = (&'a str, &'a str)>,
    changes: &'a HashMap<String, String>,
) -> Result<(), String> {
    let kept = set.filter(|(name, _)| !changes.contains_key(*name));
    let mut owners: HashMap<&str, &str> = kept.map(|(name, secret)| (secret, name)).collect();
    for (name, secret) in
        changes.iter().filter(|(name, secret)| name.starts_with(PARTICIPANT_SECRET) && !secret.is_empty())
    {
        if let Some(other) = owners.insert(secret, name) {
            return Err(format!(
                "{name}: {other} has the same value: use a different secret for each pair of clusters"
            ));
        }
    }
    Ok(())
}

fn check_consistency(_: &str, value: &str) -> Result<(), String> {
    if value.is_empty() { Ok(()) } else { consistency::parse(value).map(drop) }
}

fn check_follower_reads(_: &str, value: &str) -> Result<(), String> {
    if ["", "true", "false"].contains(&value) { Ok(()) } else { Err("use true or false".to_owned()) }
}

fn check_transactions(_: &str, value: &str) -> Result<(), String> {
    if ["", REFUSED].contains(&value) { Ok(()) } else { Err("say refused, or nothing to take them again".to_owned()) }
}

fn check_member(member: &str) -> Result<(), String> {
    match u64::from_str_radix(member, 16) {
        Ok(_) => Ok(()),
        Err(_) => Err(format!("{member:?} is no id of a member: use hexadecimal digits, as member list prints them")),
    }
}

fn check_registers_lost(member: &str, value: &str) -> Result<(), String> {
    check_member(member)?;
    if ["", "yes"].contains(&value) { Ok(()) } else { Err("say yes, or nothing to take it back".to_owned()) }
}

fn check_failure_domain(member: &str, value: &str) -> Result<(), String> {
    check_member(member)?;
    let is_printable = !value.contains(|c: char| c.is_control() || c == '"');
    if is_printable && value.len() <= FAILURE_DOMAIN_BYTES_MAX {
        Ok(())
    } else {
        Err(format!("use at most {FAILURE_DOMAIN_BYTES_MAX} printable characters without quotes"))
    }
}

fn check_participant_name(name: &str) -> Result<(), String> {
    let is_printable = !name.contains(|c: char| c.is_control() || c.is_whitespace());
    if name.is_empty() || name.len() > PARTICIPANT_BYTES_MAX || !is_printable {
        return Err(format!(
            "{name:?} is no name of a participant: use 1 to {PARTICIPANT_BYTES_MAX} printable characters"
        ));
    }
    Ok(())
}

fn check_participant_tls(name: &str, value: &str) -> Result<(), String> {
    check_participant_name(name)?;
    if value.is_empty() { Ok(()) } else { tls::check_participant(value) }
}

fn check_participant(name: &str, urls: &str) -> Result<(), String> {
    check_participant_name(name)?;
    let is_url = |url: &str| {
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', ' ', '?', '#', '@']))
            && url.parse::<http::Uri>().is_ok()
    };
    match urls.split(',').find(|url| !urls.is_empty() && !is_url(url)) {
        Some(url) => {
            Err(format!("{url:?} is no client URL: use http://host:port or https://host:port, separated by commas"))
        }
        None => Ok(()),
    }
}

/// Refuses more fixed quorums than the registers have room for. `set`: the names of those there are.
pub(crate) fn check_quorum_count<'a>(
    set: impl Iterator<Item = &'a str>,
    changes: &'a HashMap<String, String>,
) -> Result<(), String> {
    let mut names: BTreeSet<&str> = set.collect();
    let mut added = None;
    for (name, value) in changes.iter().filter(|(name, _)| name.starts_with(REGISTER_QUORUM)) {
        if value.is_empty() {
            names.remove(name.as_str());
        } else if names.insert(name) {
            added = Some(name);
        }
    }
    match added.filter(|_| names.len() > FIXED_MAX) {
        Some(name) => Err(format!(
            "{name}: {} prefixes would have quorums of their own, and {FIXED_MAX} may: take one back first, by an empty value",
            names.len()
        )),
        None => Ok(()),
    }
}

fn check_register_quorum(prefix: &str, value: &str) -> Result<(), String> {
    // Without a value majorities hold again.
    if value.is_empty() { Ok(()) } else { FixedQuorum::parse(prefix, value).map(drop) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fixed_quorum_more_than_there_may_be_is_refused() {
        let set: Vec<String> = (0..FIXED_MAX).map(|number| format!("register-quorum/{number}/")).collect();
        let check = |changes: &[(&str, &str)]| {
            let changes = changes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            check_quorum_count(set.iter().map(String::as_str), &changes)
        };
        let (new, old, numbers) = ("register-quorum/a/", "register-quorum/0/", "N=3 W=3 R=2");
        let refused = check(&[(new, numbers)]).expect_err("the 17th");
        assert!(refused.starts_with("register-quorum/a/: 17 prefixes") && refused.contains("and 16 may"), "{refused}");
        assert_eq!(check(&[(old, numbers)]), Ok(()));
        assert_eq!(check(&[(new, numbers), (old, "")]), Ok(()));
    }

    #[test]
    fn what_cannot_be_set_is_named_with_a_remedy() {
        for (name, value) in [
            ("failure-domain/1f", "zone-a"),
            ("participant/b", "http://a:1,https://b.example:2379"),
            ("participant/b", ""),
            ("consistency", "bounded=5s"),
            ("consistency", ""),
            ("follower-reads", "false"),
            ("register-quorum/a/", "N=3 W=3 R=2"),
            ("register-quorum/a/", ""),
            ("participant/b", "http://a:1,https://b.example:2379"),
            ("participant/b", ""),
            ("synchronous-commit", "remote_apply"),
            ("synchronous", ""),
        ] {
            assert_eq!(check(name, value), Ok(()));
        }
        for (name, value, part) in [
            ("failure-domain/zone", "a", "hexadecimal"),
            ("failure-domain/1", "a\"b", "without quotes"),
            ("failure-domian/1", "a", "there are failure-domain/"),
            ("participant/", "http://a:1", "no name of a participant"),
            ("participant/b", "http://a:1,b:2", "no client URL"),
            ("participant-tls/", "u-1", "no name of a participant"),
            ("participant-tls/b", "u-1", "0 authorities follow"),
            ("participant-tls/b", "-----BEGIN CERTIFICATE-----\nMIIB", "begin with the name"),
            ("consistency", "fast", "use linearizable"),
            ("consistency/1", "eventual", "is no setting"),
            ("follower-reads", "no", "use true or false"),
            ("", "a", "is no setting"),
            ("registers-lost/7", "maybe", "say yes"),
            ("register-quorum/a/", "N=3 W=1 R=2", "W + R must be greater than N (W=1, R=2, N=3)"),
            ("synchronous", "ANY 2", "synchronous: \"ANY 2\": column 6: open the list"),
            ("synchronous-timeout", "1h", "use from 1ms to 600s"),
            ("synchronous-timeout", "5", "no duration"),
            ("synchronous-commit", "off", "use on or remote_apply"),
            ("on-timeout", "abort", "use report or rollback"),
            ("on-unavailable", "ignore", "use block or degrade"),
        ] {
            let refused = check(name, value).expect_err(name);
            assert!(refused.contains(part), "{refused}");
        }
    }
}
