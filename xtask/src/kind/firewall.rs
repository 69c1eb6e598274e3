//! Undoes the changes that the private Docker engine makes to the firewall and to IP forwarding.
//!
//! The rules are saved before and after the engine's start. When it has stopped, the rules and chains that it added are
//! deleted one by one. No other rule is rewritten, so a change that an administrator has made in the meantime is kept.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::tools::as_root;

/// The programs that manage the rules of each address family.
const FAMILIES: [&str; 2] = ["iptables", "ip6tables"];
/// The kernel settings that the engine and [`super::engine::Engine::weigh_containers`] change.
const SETTINGS: [&str; 4] = [
    "/proc/sys/net/ipv4/ip_forward",
    "/proc/sys/net/ipv6/conf/all/forwarding",
    "/proc/sys/net/ipv6/conf/default/forwarding",
    super::engine::CONTAINER_SHARES,
];
/// The CPU shares of a new cgroup.
const DEFAULT_SHARES: &str = "1024";

fn rules(family: &str) -> Option<String> {
    as_root(&format!("{family}-save"), "reading the firewall rules").output().ok()
}

fn write_as_root(path: &Path, content: &str) -> Result<()> {
    as_root("tee", format!("writing {}", path.display())).arg(path).input(content).run()
}

fn save_rules(dir: &Path, moment: &str) -> Result<()> {
    // A kernel may lack one of the families.
    let save =
        |family| rules(family).map_or(Ok(()), |rules| write_as_root(&dir.join(format!("{family}.{moment}")), &rules));
    FAMILIES.into_iter().try_for_each(save)
}

/// Saves the rules of the engine that has just started.
pub fn save_started(dir: &Path) -> Result<()> {
    save_rules(dir, "started")
}

/// Saves the rules and settings in `dir`, which belongs to root. Call it before the engine starts.
pub fn save(dir: &Path) -> Result<()> {
    save_rules(dir, "before")?;
    let value = |path| fs::read_to_string(path).unwrap_or_else(|_| DEFAULT_SHARES.to_owned());
    write_as_root(&dir.join("settings"), &SETTINGS.map(|path| format!("{}\n", value(path).trim())).concat())
}

/// Undoes the changes since [`save`]. Does nothing if nothing was saved in `dir`.
pub fn restore(dir: &Path) -> Result<()> {
    let saved = |name: &str| as_root("cat", "reading the saved settings").arg(dir.join(name)).output().ok();
    for family in FAMILIES {
        if let Some((before, now)) = saved(&format!("{family}.before")).zip(rules(family)) {
            // The second file is missing if the engine failed to start.
            let started = saved(&format!("{family}.started")).unwrap_or_else(|| now.clone());
            let undo = as_root(&format!("{family}-restore"), "removing the engine's firewall rules");
            undo.arg("--noflush").input(undo_script(&before, &started, &now)).run()?;
        }
    }
    for (path, value) in SETTINGS.into_iter().zip(saved("settings").unwrap_or_default().lines()) {
        if fs::read_to_string(path).is_ok_and(|now| now.trim() != value) {
            write_as_root(Path::new(path), value)?;
        }
    }
    Ok(())
}

/// Pairs each chain and rule in the output of `iptables-save` with its table. The packet counters of chains are
/// omitted.
fn entries(saved: &str) -> Vec<(&str, &str)> {
    let mut table = "";
    let entries = saved.lines().filter_map(|line| {
        table = line.strip_prefix('*').unwrap_or(table);
        let entry = if line.starts_with(':') { line.split(" [").next()? } else { line };
        entry.starts_with([':', '-']).then_some((table, entry))
    });
    entries.collect()
}

/// Returns the input for `iptables-restore --noflush` that removes what Docker has added to the rules `before`.
fn undo_script(before: &str, started: &str, now: &str) -> String {
    let (before, started, now) = (entries(before), entries(started), entries(now));
    let mut script = String::new();
    for table in BTreeSet::from_iter(now.iter().map(|(table, _)| *table)) {
        let (mut policy, mut rules, mut kept, mut chains) = ("", String::new(), Vec::new(), Vec::new());
        for entry @ &(_, text) in now.iter().filter(|entry| entry.0 == table) {
            let (is_new, is_from_start) = (!before.contains(entry), started.contains(entry));
            match text.strip_prefix("-A ") {
                Some(rule) if is_new && is_of_docker(rule, is_from_start) => rules += &format!("-D {rule}\n"),
                Some(rule) => kept.push(rule),
                None if !is_new => {}
                None if text == ":FORWARD DROP" && is_from_start => policy = ":FORWARD ACCEPT [0:0]\n",
                None => chains.extend(text[1..].strip_suffix(" -").filter(|chain| chain.starts_with("DOCKER"))),
            }
        }
        chains.retain(|chain| !kept.iter().any(|rule| rule.split(' ').any(|word| word == *chain)));
        let chains: String = chains.iter().map(|chain| format!("-X {chain}\n")).collect();
        script += &format!("*{table}\n{policy}{rules}{chains}COMMIT\n");
    }
    script
}

/// Whether a rule is in one of Docker's chains or jumps to one. The chain `DOCKER-USER` is for administrators. Docker
/// only ends it with a return, possibly as late as when it creates its first network.
fn is_of_docker(rule: &str, is_from_start: bool) -> bool {
    let is_of_user = !is_from_start && rule.strip_prefix("DOCKER-USER ").is_some_and(|rest| rest != "-j RETURN");
    (rule.starts_with("DOCKER") || rule.contains(" -j DOCKER")) && !is_of_user
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_existed_before_the_engine_are_kept() {
        let before = "# saved\n*filter\n:FORWARD ACCEPT [0:0]\n:DOCKER-USER - [0:0]\n\
                      -A FORWARD -j DOCKER-USER\n-A DOCKER-USER -s 192.0.2.0/24 -j DROP\nCOMMIT\n";
        let now = "*filter\n:FORWARD DROP [3:180]\n:DOCKER - [0:0]\n:DOCKER-USER - [7:420]\n:OTHER - [0:0]\n\
                   -A FORWARD -j DOCKER-USER\n-A FORWARD -o br-1 -j DOCKER\n-A INPUT -m comment --comment DOCKERS -j DROP\n\
                   -A DOCKER-USER -s 192.0.2.0/24 -j DROP\n-A DOCKER-USER -j RETURN\nCOMMIT\n\
                   *nat\n:OUTPUT ACCEPT [0:0]\n:DOCKER - [0:0]\n-A OUTPUT -j DOCKER\nCOMMIT\n";
        assert_eq!(
            undo_script(before, now, now),
            "*filter\n:FORWARD ACCEPT [0:0]\n-D FORWARD -o br-1 -j DOCKER\n-D DOCKER-USER -j RETURN\n-X DOCKER\nCOMMIT\n\
             *nat\n-D OUTPUT -j DOCKER\n-X DOCKER\nCOMMIT\n"
        );
        assert_eq!(undo_script(now, now, now), "*filter\nCOMMIT\n*nat\nCOMMIT\n");
    }

    #[test]
    fn a_chain_that_the_engine_creates_after_its_start_is_removed() {
        let now = "*filter\n:DOCKER-USER - [0:0]\n-A DOCKER-USER -j RETURN\n";
        assert_eq!(undo_script("", "", now), "*filter\n-D DOCKER-USER -j RETURN\n-X DOCKER-USER\nCOMMIT\n");
    }

    #[test]
    fn changes_by_an_administrator_while_the_engine_runs_are_kept() {
        let started = "*filter\n:FORWARD ACCEPT [0:0]\n:DOCKER-USER - [0:0]\n-A DOCKER-USER -j RETURN\n";
        let now = format!("{}-A DOCKER-USER -s 192.0.2.1/32 -j DROP\n", started.replace("ACCEPT", "DROP"));
        assert_eq!(undo_script("", started, &now), "*filter\n-D DOCKER-USER -j RETURN\nCOMMIT\n");
    }
}
