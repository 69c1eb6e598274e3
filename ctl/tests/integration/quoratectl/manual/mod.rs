//! Checks the manual's `quoratectl` commands: all of them are parsed, and those of the main procedures run on real
//! members. `UPDATE=1` rewrites the sample output that differs from theirs.

pub(super) mod runner;
mod samples;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::CommandFactory;
use clap::error::ErrorKind;
use quorate_ctl::Quoratectl;
use quorate_testbed::{Testbed, free_port, tool, wait_for};

use super::{check, shell};
use runner::example;

fn manual() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// Returns the lines of a page's `sh` blocks, with continued lines joined.
fn commands(page: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(page).expect("the page exists").replace("\\\n", " ");
    let blocks = text.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh\n"));
    blocks.flat_map(str::lines).map(|line| line.split(" #").next().unwrap_or_default().trim().to_owned()).collect()
}

/// Returns the first command of a page in `docs/operate` that contains `part`, with the example's values replaced.
fn documented(page: &str, part: &str, values: &[(&str, &str)]) -> String {
    let found = commands(&manual().join("operate").join(page)).into_iter().find(|line| line.contains(part));
    values.iter().fold(found.expect(part), |line, (example, value)| line.replace(example, value))
}

#[test]
fn every_documented_command_uses_existing_subcommands_and_flags() {
    let directories = ["operate", "develop", "reference"].map(|name| std::fs::read_dir(manual().join(name)));
    let pages = directories.into_iter().flatten().flatten().flatten().map(|entry| entry.path());
    let lines = pages.filter(|page| page.extension().is_some_and(|kind| kind == "md")).flat_map(|page| commands(&page));
    let plain: Vec<_> = lines
        .filter(|line| line.starts_with("quoratectl ") && !line.contains(['$', '\'', '"', '|', '<', '>', '&']))
        .collect();
    assert!(plain.len() > 40, "found only {} commands", plain.len());
    for line in plain {
        let kind = Quoratectl::command().try_get_matches_from(line.split_whitespace()).err().map(|error| error.kind());
        // A placeholder is not a valid value.
        assert!(matches!(kind, None | Some(ErrorKind::ValueValidation | ErrorKind::DisplayHelp)), "{line}: {kind:?}");
    }
}

#[test]
fn the_commands_for_backup_and_restore_work() {
    let (source, target) = (Testbed::start(1, &[]), Testbed::start(1, &[]));
    let (url, repository) = (source.endpoints().remove(0), source.dir().join("repository"));
    std::fs::create_dir(&repository).expect("the directory is new");
    let run = |cluster, page, part| {
        let command = documented(page, part, &[("10.0.1.1:2379", &url)]);
        check(cluster, &[(&format!("QUORATE_REPOSITORY={} {command} && echo done", repository.display()), 0, "done")]);
    };
    check(&source, &[("quoratectl put k v", 0, "OK\n")]);
    example(&source, "operate/backup.md", "backup create")
        .with("s3://backups/shop/orders", &repository.display().to_string())
        .with("10.0.1.1:2379", &url)
        .check();
    for part in ["backup save orders.db", "backup check", "backup prune"] {
        run(&source, "backup.md", part);
    }
    run(&target, "recovery.md", "backup fetch orders.db");
    for part in ["backup restore orders.db", "--overwrite --dry-run"] {
        // Whether a restore reports its progress depends on its speed.
        example(&target, "operate/recovery.md", part).with("\n", " 2>&1 | grep -v ' sent$'").check();
    }
    check(&target, &[("quoratectl get k", 0, "k\nv\n")]);
}

#[test]
fn the_command_for_undo_reverts_only_the_named_user() {
    let cluster = Testbed::start(1, &["--bcrypt-cost=4"]);
    let setup = "for name in root deploy; do echo pw | quoratectl user add $name && quoratectl user grant-role $name root; done; \
                 quoratectl auth enable && export ETCDCTL_USER=root:pw && quoratectl put shop/prices/a 1 && \
                 quoratectl --user deploy:pw put shop/prices/a 0 && quoratectl put shop/flags/b on";
    let undo = documented("undo.md", "quoratectl undo", &[("597-949", "3-4")]);
    let script = format!("{{ {setup} && {undo} --yes; }} >&2 && quoratectl get shop/ --prefix | xargs");
    check(&cluster, &[(&script, 0, "shop/flags/b on shop/prices/a 1")]);
}

#[test]
fn the_commands_for_a_replica_and_a_switchover_work() {
    let (a, b) = (Testbed::start(1, &[]), Testbed::start(1, &[]));
    let (from, to) = (a.endpoints().remove(0), b.endpoints().remove(0));
    let values = [("a1:2379,a2:2379,a3:2379", from.as_str()), ("b1:2379,b2:2379,b3:2379", &to), ("b1:2379", &to)];
    let [follow, status] = ["replica follow", "replica status"].map(|part| documented("replicas.md", part, &values));
    check(&a, &[("quoratectl put k v", 0, "OK\n")]);
    let copied = "until quoratectl get k --consistency eventual | grep -qx v; do sleep 0.2; done";
    let prelude = format!("{follow} &> follower.log & trap 'kill $!' EXIT; {{ {copied}; {status}; }} 2>&1");
    example(&b, "operate/replicas.md", "replica switchover")
        .with("a1:2379,a2:2379,a3:2379", &from)
        .with("b1:2379,b2:2379,b3:2379", &to)
        .after(&prelude)
        .check();
    check(&b, &[("quoratectl put k w", 0, "OK\n")]);
    assert_eq!(shell(&a, "quoratectl put k late").0, 1);
}

#[test]
#[ignore = "needs etcd: `cargo xtask test tools`"]
fn the_commands_for_a_migration_work() {
    let cluster = Testbed::start(1, &[]);
    let [client, peer] = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let mut etcd = Command::new(tool("etcd"));
    etcd.args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer]);
    let _etcd = quorate_testbed::OwnedProcess::spawn(etcd.current_dir(cluster.dir()).stderr(Stdio::null()))
        .expect("etcd starts");
    wait_for("etcd", || (shell(&cluster, &format!("quoratectl --endpoints {client} put k v")).0 == 0).then_some(()));
    let source = format!("export QUORATE_SOURCE_ENDPOINTS={client}");
    example(&cluster, "operate/migrating-from-etcd.md", "migrate check").after(&source).check();
    let migrate = documented("migrating-from-etcd.md", "migrate --switch-command", &[]);
    let script = format!(
        "printf '#!/bin/sh\\n' > switch.sh && chmod +x switch.sh && {source} && {migrate} && quoratectl get k | xargs"
    );
    check(&cluster, &[(&script, 0, "\nk v")]);
}
