//! `cargo xtask up`: the main job.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};

use crate::{cmd, kind, suite, tools};

#[derive(Args, Debug)]
pub struct UpArgs {
    /// Bring up kind, install the chart and apply the manifest there; returns and leaves it running
    #[arg(long)]
    kubernetes: bool,
    /// With --kubernetes: use the cluster of the current KUBECONFIG instead of kind (the image must be reachable there)
    #[arg(long, requires = "kubernetes")]
    current_context: bool,
    /// Throw away the data of an earlier `up` and start over
    #[arg(long)]
    fresh: bool,
    /// The manifest to run
    #[arg(short, long, default_value = "examples/orders.yaml")]
    file: PathBuf,
    /// Show something with clusters of its own instead; it ends by itself
    #[arg(long, value_enum, conflicts_with_all = ["kubernetes", "fresh", "file"])]
    example: Option<Example>,
    /// With --example: how long it goes on
    #[arg(long, requires = "example", default_value_t = 60)]
    seconds: u64,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Example {
    /// Money moves between accounts in two clusters while their leaders are killed, and the total never changes
    Transfer,
}

pub fn up(args: &UpArgs) -> Result<()> {
    match args.example {
        Some(example) => show(example, args.seconds),
        None if args.kubernetes => kubernetes(args),
        None => local(args),
    }
}

fn show(example: Example, seconds: u64) -> Result<()> {
    let name = match example {
        Example::Transfer => "transfer",
    };
    eprintln!("[up] two programs are built, which takes minutes the first time; the clusters start right after that");
    let (node, program) = cmd::build_example(name)?;
    let mut command = Command::new(program);
    command.arg("--node").arg(node).args(["--seconds", &seconds.to_string()]);
    // It takes over this process, so that Ctrl-C reaches it alone.
    let error = command.exec();
    Err(error).with_context(|| format!("cannot start the example {name}"))
}

fn local(args: &UpArgs) -> Result<()> {
    eprintln!("[up] two programs are built, which takes minutes the first time; the members start right after that");
    let programs = cmd::build_programs(&["quorate-node", "quorate-operator"])?;
    let etcdctl = etcdctl_beside();
    let data = cmd::cache_dir().join("local");
    eprintln!("[up] starting the members of {}; their data is in {}", args.file.display(), data.display());
    let mut command = Command::new(programs.operator());
    command.current_dir(cmd::root()).arg("local").arg("-f").arg(&args.file);
    command.arg("--data-dir").arg(&data).arg("--node-bin").arg(programs.node());
    match etcdctl {
        Ok(path) => drop(command.arg("--etcdctl").arg(path)),
        Err(error) => eprintln!("[up] no etcdctl to try things with: {error:#}"),
    }
    if args.fresh {
        command.arg("--fresh");
    }
    // The operator takes over this process, so that Ctrl-C lets it stop the members before the shell is back.
    let error = command.exec();
    Err(error).context("cannot start quorate-operator")
}

/// Where etcdctl is, or will be: nobody waits for it. What is not there is built beside the cluster by a process of its own,
/// which Ctrl-C ends too; the log beside it says how far it is.
fn etcdctl_beside() -> Result<PathBuf> {
    let path = tools::found("etcdctl").unwrap_or_else(tools::etcdctl_path);
    if path.exists() {
        return Ok(path);
    }
    tools::require_go()?;
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    }
    let log = path.with_extension("log");
    let log = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
    let own = std::env::current_exe().context("cannot find this program")?;
    // The members come first, where the machine knows how.
    let mut build = Command::new(tools::found("nice").unwrap_or_else(|| "env".into()));
    build.arg(own).args(["tools", "etcdctl"]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    build.spawn().context("cannot start to build etcdctl")?;
    Ok(path)
}

fn kubernetes(args: &UpArgs) -> Result<()> {
    let programs = cmd::build_programs(&crate::release::IMAGE_PACKAGES)?;
    if args.fresh && !args.current_context {
        kind::down()?;
    }
    let target = suite::TestCluster::bring_up(&programs, &[tools::etcdctl()?], args.current_context)?;
    target.install_chart(&[])?;
    let file = cmd::root().join(&args.file).display().to_string();
    target.kubectl(&["apply", "-f", &file])?;
    eprintln!("[up] waiting for the cluster to be Ready …");
    target.kubectl(&["wait", "--for=condition=Ready", "-f", &file, "--timeout=300s"])?;
    target.kubectl(&["get", "qcc,pods,svc", "-o", "wide"])?;
    println!("\nKUBECONFIG={}", target.kubeconfig.display());
    println!("kubectl is at {}", target.kubectl.display());
    println!("\nTry:");
    println!("  export KUBECONFIG={}", target.kubeconfig.display());
    println!("  kubectl get qcc orders -w");
    println!("  kubectl scale qcc/orders --replicas=5");
    println!("  kubectl delete pod \"$(kubectl get qcc orders -o jsonpath='{{.status.leader.name}}')-0\"");
    println!("  cargo xtask down");
    Ok(())
}
