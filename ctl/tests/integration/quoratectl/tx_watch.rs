//! Tests that `tx watch` resumes when the member that it is connected to stops.

use std::fs::{self, File};
use std::process::{Child, Command};

use quorate_testbed::{Testbed, wait_for};

use super::{PROGRAM, check, shell};

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Commits transactions until the watch has printed one of them.
fn wait_until_watching(cluster: &Testbed) {
    let mut ids: Vec<String> = Vec::new();
    wait_for("the watch to print a new transaction", || {
        let (status, output) = shell(cluster, "quoratectl tx execute a: put k=v");
        if status == 0 {
            ids.extend(output.split(' ').next().map(|id| format!("{id} ")));
        }
        let printed = fs::read_to_string(cluster.dir().join("watch")).expect("a readable file");
        ids.iter().any(|id| printed.contains(id.as_str())).then_some(())
    });
}

#[test]
fn a_transaction_watch_resumes_after_its_member_is_killed() {
    let mut cluster = Testbed::start(1, &[]);
    check(&cluster, &[("quoratectl settings set participant/a=$ETCDCTL_ENDPOINTS", 0, "OK\n")]);
    let output = File::create(cluster.dir().join("watch")).expect("a writable directory");
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("ETCDCTL_ENDPOINTS", &cluster.members[0].client_url).args(["tx", "watch"]).stdout(output);
    let _watch = KillOnDrop(command.spawn().expect("quoratectl starts"));
    wait_until_watching(&cluster);
    cluster.members[0].kill();
    cluster.members[0].start();
    cluster.members[0].wait_ready();
    wait_until_watching(&cluster);
}
