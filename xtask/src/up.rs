//! `cargo xtask up`: builds and starts a cluster.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use crate::build::BuildProfile;
use crate::kind::KindSlot;
use crate::release::CTL;
use crate::{cmd, kind, suite, tools};

#[derive(Args, Debug)]
pub struct UpArgs {
    /// Start kind, install the chart and apply the manifest, then exit and leave the cluster running
    #[arg(long)]
    kubernetes: bool,
    /// With --kubernetes: use the cluster of the current KUBECONFIG instead of kind (the image must be reachable there)
    #[arg(long, requires = "kubernetes")]
    current_context: bool,
    /// Build optimized programs, as in a release. The first build takes much longer
    #[arg(long)]
    release: bool,
    /// Delete the data of an earlier `up` and start over
    #[arg(long)]
    fresh: bool,
    /// The manifest to run
    #[arg(short, long, default_value = "examples/orders.yaml")]
    file: PathBuf,
    /// Port of 127.0.0.1 for the web console, or 0 for a free port
    #[arg(long, value_name = "PORT", default_value_t = 0, conflicts_with_all = ["kubernetes", "example"])]
    console_port: u16,
    /// Run an example instead, which starts its own clusters and exits when it is done
    #[arg(long, value_enum, conflicts_with_all = ["kubernetes", "fresh", "file"])]
    example: Option<Example>,
    /// With --example: duration of the run
    #[arg(long, requires = "example", default_value_t = 60)]
    seconds: u64,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Example {
    /// Transfers money between accounts in two clusters while their leaders are killed, and shows that the total never
    /// changes
    Transfer,
}

impl UpArgs {
    /// Returns the release profile if the user asked for a release build, and the profile `unoptimized` otherwise.
    fn profile(&self, unoptimized: BuildProfile) -> BuildProfile {
        if self.release { BuildProfile::Release } else { unoptimized }
    }

    fn report_optimization(&self) {
        if !self.release && std::env::var_os("QUORATE_PROGRAMS").is_none() {
            eprintln!("[up] these members are unoptimized; to measure performance, use `cargo xtask up --release`");
        }
    }
}

pub fn up(args: &UpArgs) -> Result<()> {
    ensure!(
        std::env::var_os("CC").is_some() || tools::found("cc").is_some(),
        "no C compiler (`cc`) is in PATH; on Debian, install build-essential"
    );
    match args.example {
        Some(example) => show(example, args),
        None if args.kubernetes => kubernetes(args),
        None => local(args),
    }
}

fn show(example: Example, args: &UpArgs) -> Result<()> {
    let name = match example {
        Example::Transfer => "transfer",
    };
    let programs = args.profile(BuildProfile::Quick).build(&["quorate-node"], &[name])?;
    args.report_optimization();
    let mut command = Command::new(programs.example(name));
    command.arg("--node").arg(programs.node()).args(["--seconds", &args.seconds.to_string()]);
    // Replace this process, so that the example alone handles Ctrl-C.
    let error = command.exec();
    Err(error).with_context(|| format!("cannot start the example {name}"))
}

fn local(args: &UpArgs) -> Result<()> {
    let manifest = cmd::root().join(&args.file);
    ensure!(
        manifest.is_file(),
        "--file {}: no such file; the path is relative to the repository root",
        args.file.display()
    );
    let programs = if args.release {
        BuildProfile::Release.build(&["quorate-node", "quorate-operator", CTL], &[])?
    } else {
        let programs = BuildProfile::Quick.build(&["quorate-node", "quorate-operator"], &[])?;
        // The cluster does not need the command line, so it does not wait for that build.
        BuildProfile::Quick.build_in_background(CTL)?;
        programs
    };
    let data = data_dir();
    eprintln!("[up] starting the members of {}; their data is in {}", args.file.display(), data.display());
    eprintln!("[up] to use {CTL} with them, run this in another terminal: eval \"$(cargo xtask env)\"");
    args.report_optimization();
    let mut command = Command::new(programs.operator());
    command.current_dir(cmd::root()).arg("local").arg("-f").arg(&args.file);
    command.arg("--data-dir").arg(&data).arg("--node-bin").arg(programs.node());
    command.arg("--console-port").arg(args.console_port.to_string());
    let cached = Some(cmd::cache_dir().join("bin/etcdctl")).filter(|path| path.is_file());
    if let Some(etcdctl) = tools::found("etcdctl").or(cached) {
        command.arg("--etcdctl").arg(etcdctl);
    }
    if args.fresh {
        command.arg("--fresh");
    }
    // Replace this process, so that on Ctrl-C the operator stops the members before the shell prompt returns.
    let error = command.exec();
    Err(error).context("cannot start quorate-operator")
}

fn data_dir() -> PathBuf {
    cmd::cache_dir().join("local")
}

/// Prints shell commands that select `quoratectl` and the local cluster. Cargo waits for the build that `up` has
/// started in the background, and completes it if it was interrupted.
pub fn print_environment() -> Result<()> {
    let path = data_dir().join("endpoints");
    let endpoints = std::fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}: run `cargo xtask up`, and wait until it is ready", path.display()))?;
    let programs = std::path::absolute(BuildProfile::Quick.build(&[CTL], &[])?.dir)?;
    println!("export PATH={}:\"$PATH\"", cmd::quoted(&programs.display().to_string()));
    println!("export ETCDCTL_ENDPOINTS={}", cmd::quoted(endpoints.trim()));
    Ok(())
}

/// Starts `cargo xtask up` with an empty cache directory, and checks that the README's first write then succeeds.
pub fn check_first_write() -> Result<()> {
    const START: &str = r#"set -eu
cargo xtask up > "$QUORATE_CACHE/up.log" &
trap 'kill $!; wait' EXIT
until grep -qs '^Ready' "$QUORATE_CACHE/up.log"; do kill -0 $!; sleep 0.2; done
"#;
    let readme = std::fs::read_to_string(cmd::root().join("README.md"))?;
    let mut blocks = readme.split("```").skip_while(|block| !block.contains("put greeting"));
    let commands = blocks.next().and_then(|block| block.strip_prefix("sh\n"));
    let shown = blocks.nth(1).and_then(|block| block.strip_prefix("text\n"));
    let (commands, shown) = commands.zip(shown).context("README.md has no first write with its output")?;
    let cache = tempfile::tempdir()?;
    let mut bash = Command::new("bash");
    bash.current_dir(cmd::root()).env("QUORATE_CACHE", cache.path()).args(["-c", &format!("{START}{commands}")]);
    let printed = cmd::output(&mut bash)?;
    ensure!(printed.trim() == shown.trim(), "the README's first write printed {printed:?} instead of {shown:?}");
    Ok(())
}

fn kubernetes(args: &UpArgs) -> Result<()> {
    let programs = args.profile(BuildProfile::Test).build(&crate::release::IMAGE_PROGRAMS, &[])?;
    if args.fresh && !args.current_context {
        kind::down(KindSlot::Up)?;
    }
    let target = suite::TestCluster::bring_up(KindSlot::Up, &programs, &[tools::etcdctl()?], args.current_context)?;
    target.install_chart(&[])?;
    let file = cmd::root().join(&args.file).display().to_string();
    target.kubectl(&["apply", "-f", &file])?;
    eprintln!("[up] waiting for the cluster to be Ready …");
    target.kubectl(&["wait", "--for=condition=Ready", "-f", &file, "--timeout=300s"])?;
    target.kubectl(&["get", "consistentclusters"])?;
    args.report_optimization();
    println!("\nKUBECONFIG={}", target.kubeconfig.display());
    println!("kubectl is at {}", target.kubectl.display());
    println!("\nTry:");
    let tools = target.kubectl.with_file_name("");
    println!("  export KUBECONFIG={} PATH={}:$PATH", target.kubeconfig.display(), tools.display());
    println!("  kubectl get qcc orders -w");
    println!("  {} console", programs.plugin().display());
    println!("  kubectl scale qcc/orders --replicas=5");
    println!("  kubectl delete pod \"$(kubectl get qcc orders -o jsonpath='{{.status.leader.name}}')-0\"");
    println!("  cargo xtask down");
    println!("\ndocs/quickstart.md continues with a user and an application.");
    Ok(())
}
