//! `cargo xtask conformance`: runs third-party suites against etcd and Quorate and compares the results.
//!
//! Every suite is a Go test program that starts whatever server is named `etcd` in its `-bin-dir`.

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
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum ConformanceTarget {
    Etcd,
    Quorate,
}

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
    tools::apt(&[("ip", "iproute2"), ("unshare", "util-linux")])?;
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
