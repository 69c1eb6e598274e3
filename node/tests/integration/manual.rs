//! Checks the manual against the programs and the source tree.

mod links;
mod reference;
mod tutorial;

use std::path::Path;
use std::process::Command;

use quorate_testbed::{ManualExample, Testbed, program};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is in a workspace")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Runs an example in the cluster's directory, against its first member, and returns the combined output.
pub(crate) fn output_of(example: &ManualExample, cluster: &Testbed) -> String {
    let programs = program("quoratectl").with_file_name("");
    let output = Command::new("bash")
        .args(["-c", &format!("exec 2>&1\n{}", example.commands())])
        .current_dir(cluster.dir())
        .env_clear()
        .env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").expect("PATH is set")))
        .env("ETCDCTL_ENDPOINTS", &cluster.members[0].client_url)
        .env("ETCDCTL_DIAL_TIMEOUT", "60s")
        .output()
        .expect("bash runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
