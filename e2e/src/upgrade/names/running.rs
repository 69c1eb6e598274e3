//! Collects public names by querying running programs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use tokio::process::Command;

use super::PublicNames;
use crate::upgrade::cluster::{MixedCluster, node};
use crate::upgrade::patterns::PatternRound;
use crate::upgrade::{eventually, output, rolling};

pub const PROGRAMS: [&str; 6] =
    ["quorate-node", "quorate-operator", "quoratectl", "quorate-backup", "kubectl-quorate", "quorate-postgres"];
/// The programs that only the previous release has.
pub const REMOVED_PROGRAMS: [&str; 1] = ["quorate-tx"];

/// Programs, subcommands, flags and environment variables, from `--help`.
pub async fn command_lines(programs: &Path, commands: &[&str]) -> Result<PublicNames> {
    let mut names = PublicNames::new();
    let mut pending = Vec::from_iter(commands.iter().map(ToString::to_string));
    while let Some(command) = pending.pop() {
        let words: Vec<&str> = command.split(' ').collect();
        let help = output(Command::new(programs.join(words[0])).args(&words[1..]).arg("--help")).await?;
        let section = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
        let subcommands = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        pending.extend(subcommands.filter(|name| !["", "help"].contains(name)).map(|name| format!("{command} {name}")));
        for line in help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --")) {
            let flags = line.split_whitespace().take_while(|word| word.starts_with('-'));
            let flags = flags.filter_map(|flag| flag.split([',', '=', '[', '.']).next());
            names.extend(flags.map(|flag| format!("flag {command} {flag}")));
        }
        let variables = help.split("[env: ").skip(1).filter_map(|rest| rest.split(['=', ']']).next());
        names.extend(variables.map(|variable| format!("variable {command} {variable}")));
        names.insert(format!("command {command}"));
    }
    Ok(names)
}

/// `quorate-audit` has no `--help`. It prints its usage when it is run without arguments. `program` is the file
/// that the name links to.
pub async fn audit_flags(program: &Path) -> Result<PublicNames> {
    let usage = String::from_utf8(Command::new(program).arg0("quorate-audit").output().await?.stderr)?;
    let flags = usage.split([' ', '[']).filter(|word| word.starts_with("--"));
    Ok(flags.map(|flag| format!("flag quorate-audit {flag}")).collect())
}

/// Starts a cluster and queries its leader. Returns the routes among `candidates` that the leader serves, and the
/// leader's metrics with their types and labels.
pub async fn served(programs: &Path, work: PathBuf, candidates: &PublicNames) -> Result<PublicNames> {
    let mut cluster = MixedCluster::launch(work, 0, &[&node(programs, &["--audit-interval=200ms"]); 3]).await?;
    eventually("the requests that populate the metrics to succeed", async || {
        let (writer, reader) = (cluster.connect(0).await?, cluster.connect(1).await?);
        PatternRound { writer, reader, key: uuid::Uuid::now_v7().to_string() }.run(|| ()).await
    })
    .await?;
    rolling::audit(&cluster, 0).await?;
    let mut names = PublicNames::new();
    for line in cluster.http_get(0, "/metrics").await?.1.lines() {
        if let Some(typed) = line.strip_prefix("# TYPE ") {
            names.insert(format!("metric {typed}"));
        } else if let Some((metric, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            let labels = labels.split("\",").filter_map(|pair| pair.split_once('='));
            names.extend(labels.map(|(label, _)| format!("metric-label {metric} {label}")));
        }
    }
    for path in candidates {
        if cluster.http_get(0, path).await?.0 != 404 {
            names.insert(format!("route {path}"));
        }
    }
    cluster.members.end().await;
    Ok(names)
}
