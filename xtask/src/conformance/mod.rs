//! `cargo xtask conformance`: runs third-party suites against etcd and Quorate and compares the results.
//!
//! Every suite is a Go test program that starts whatever server is named `etcd` in its `-bin-dir`.
//!
//! - `common`: etcd's `tests/common` through etcdctl, in plain text, with TLS, and with automatic
//!   TLS.
//! - `robustness`: Five of etcd's traffic mixes with watches and compactions, while three members
//!   are killed in turn. etcd's validator checks linearizability, watches and historical reads.
//! - `etcd-client`: Each test of the Rust crate, against a new member.
//! - `kubernetes`: kube-apiserver on three members that are killed in turn, and then all at once.
//!   Acknowledged creations, updates and deletions must persist, and one watch must stay complete.
//! - `kubernetes-e2e`: Those of Kubernetes's conformance tests that start no container, on a
//!   control plane whose three members are killed in turn.
//! - `kubernetes-storage`, `kubernetes-cache`: The tests of kube-apiserver's storage layer, without
//!   and with its watch cache, each against a new member. Both have a `TestCorrectness`, which
//!   compares responses and watch events with Kubernetes's model of a store.
//!
//! The command fails if a case fails on etcd, if it fails on Quorate without an entry in
//! `differences.rs`, or if an entry no longer applies. An entry includes the expected failure text.
//!
//! # Saved results and retries
//!
//! Logs and results are kept per suite and server in `~/.cache/quorate/conformance`, and are reused
//! until a program changes or `--fresh` is given. A failed case of `common` is retried twice,
//! because its deadlines are short. Another run repeats only the failures of `common` and
//! `etcd-client`. The report counts passes that needed a retry. A case of `kubernetes-e2e` is tried up
//! to three times within its run. The other suites are never retried.
//!
//! # Setup
//!
//! The suites come unmodified from the Go module proxy and the crate registry. Our Go module pins
//! etcd's tests and contains the drivers. Both servers use etcd's default election timing.
//! Kubernetes's storage tests embed etcd, so `e2e/rig/go/storage` replaces that package with one that
//! starts a process. They need Go 1.27, which the `go` command downloads from the module proxy.
//!
//! The validator replays each member's log, which `export_log` translates. Logs are therefore never
//! truncated in that suite, and it does not cover snapshot transfer. The request timeout is raised
//! from 200 ms to 1 s, a minimum of 100 revisions replaces the minimum request rate, and etcd's
//! failpoints are not used.
//!
//! `TestAuthority` is not run, because it reads the debug output of Go's HTTP/2 server. The skipped
//! `etcd-client` test needs its Docker network.

mod differences;
mod outcomes;
mod programs;
mod report;
mod runner;

use std::num::NonZeroUsize;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use crate::{cmd, tools};

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum ConformanceSuite {
    /// etcd's tests/common, through etcdctl
    Common,
    /// etcd's robustness traffic and validator, while members are killed in turn
    Robustness,
    /// The tests of the etcd-client crate
    EtcdClient,
    /// kube-apiserver on three members that are killed in turn
    Kubernetes,
    /// The conformance cases of Kubernetes that start no container, while members are killed in turn
    KubernetesE2e,
    /// The tests of kube-apiserver's storage layer
    KubernetesStorage,
    /// The same through kube-apiserver's watch cache
    KubernetesCache,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum ConformanceTarget {
    Etcd,
    Quorate,
}

pub const PACKAGES: [(&str, &str); 3] =
    [("ip", "iproute2"), ("unshare", "util-linux"), ("protoc", "protobuf-compiler libprotobuf-dev")];

#[derive(Args, Debug)]
pub struct ConformanceArgs {
    /// Suites to run [default: all]
    #[arg(long, value_delimiter = ',')]
    suite: Vec<ConformanceSuite>,
    /// Servers to test. With only one, every unexplained failure is an error [default: both]
    #[arg(long, value_delimiter = ',')]
    target: Vec<ConformanceTarget>,
    /// Run only the top-level tests whose name contains one of these texts
    #[arg(long, value_delimiter = ',', value_name = "TEXT")]
    only: Vec<String>,
    /// Ignore saved results. By default, they are reused until one of the programs changes
    #[arg(long)]
    fresh: bool,
    /// Number of tests that run at the same time
    #[arg(long, default_value = "2")]
    jobs: NonZeroUsize,
}

fn name_of(value: impl ValueEnum) -> String {
    value.to_possible_value().expect("no variant is skipped").get_name().to_owned()
}

fn selected<T: ValueEnum + PartialEq>(given: &[T]) -> impl Iterator<Item = T> {
    T::value_variants().iter().filter(|value| given.is_empty() || given.contains(value)).cloned()
}

pub fn conformance(args: &ConformanceArgs) -> Result<()> {
    tools::apt(&PACKAGES)?;
    let (mut tables, mut summaries, mut problems) = (String::new(), String::new(), Vec::new());
    for suite in selected(&args.suite) {
        let mut columns = Vec::new();
        for target in selected(&args.target) {
            columns.push((target, runner::run(suite, target, args)?));
        }
        if columns.iter().all(|(_, outcomes)| outcomes.is_empty()) {
            continue;
        }
        let report = report::compare(&columns, differences::of(suite), args.only.is_empty());
        tables += &format!("{}\n{}\n", name_of(suite), report.table);
        summaries += &format!("{}\n{}", name_of(suite), report.summary);
        for (test, reason) in differences::excluded(suite) {
            summaries += &format!("  not run: {test}: {reason}\n");
        }
        problems.extend(report.problems);
    }
    ensure!(
        !tables.is_empty(),
        "--only {} matches no test: specify part of a test name, such as Lease",
        args.only.join(",")
    );
    let (text, path) = (tables + &summaries, cmd::report_path("conformance.txt")?);
    tools::write(&path, &text)?;
    println!("{text}\nReport: {}\nLogs: {}", path.display(), programs::work_dir().display());
    ensure!(
        problems.is_empty(),
        "fix these, or update xtask/src/conformance/differences.rs:\n  {}",
        problems.join("\n  ")
    );
    Ok(())
}
