//! `cargo xtask fuzz`: builds `e2e/fuzz` with coverage instrumentation and runs its targets, one after the other.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::build::host_triple;
use crate::cmd;

/// Maximum input length. Longer inputs reach no new code in these decoders.
const INPUT_BYTES_MAX: u32 = 4096;
/// Limits on the corpus that is stored in the repository, per target.
const KEPT_FILES_MAX: usize = 300;
const KEPT_BYTES_MAX: u64 = 200_000;
/// The time limit for one input. An input that takes longer counts as a failure.
const INPUT_SECONDS_MAX: u32 = 10;
const MEMORY_MIB_MAX: u32 = 2048;
/// The compiler flags that give libFuzzer coverage feedback on the stable compiler.
const INSTRUMENTATION: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];

#[derive(Args, Debug)]
pub struct FuzzArgs {
    /// Targets to run (default: all)
    targets: Vec<String>,
    /// Executions of each target
    #[arg(long, default_value_t = 1_000_000)]
    runs: u64,
    /// Stop each target after this many seconds, even if it has not reached --runs
    #[arg(long)]
    seconds: Option<u64>,
    /// After the run, store a minimal corpus with the same coverage in e2e/fuzz/corpus
    #[arg(long)]
    minimise: bool,
    /// Add the generated seeds to e2e/fuzz/corpus and stop
    #[arg(long)]
    seeds: bool,
    /// Run this one input and stop
    #[arg(long)]
    input: Option<PathBuf>,
    /// Add the input to the corpus if it passes
    #[arg(long, requires = "input")]
    keep: bool,
}

/// The result of fuzzing one target.
struct FuzzOutcome {
    executions: u64,
    per_second: u64,
    corpus: usize,
    failure: Option<String>,
}

pub fn fuzz(args: &FuzzArgs) -> Result<()> {
    let dir = cmd::root().join("e2e/fuzz");
    let program = build(&dir)?;
    if args.seeds {
        return cmd::run(&mut action(&program, "seeds"));
    }
    let listed = cmd::output(&mut action(&program, "list"))?;
    let known: Vec<String> = listed.lines().map(str::to_owned).collect();
    if let Some(unknown) = args.targets.iter().find(|target| !known.contains(target)) {
        bail!("unknown fuzz target {unknown:?}; the targets are {}", known.join(", "));
    }
    let chosen = if args.targets.is_empty() { &known } else { &args.targets };
    if let Some(input) = &args.input {
        let [target] = &args.targets[..] else { bail!("--input needs exactly one target") };
        cmd::run(Command::new(&program).env("QUORATE_FUZZ_TARGET", target).arg(input))?;
        if args.keep {
            let corpus = unpack(&program, &dir, target)?;
            std::fs::copy(input, corpus.join("input"))?;
            pack(&program, target, &corpus)?;
        }
        return Ok(());
    }
    println!("{:<24} {:>12} {:>9} {:>7}  result", "target", "executions", "exec/s", "corpus");
    let mut failed = Vec::new();
    for target in chosen {
        let outcome = run(&program, &dir, target, args)?;
        let result = outcome.failure.as_deref().unwrap_or("ok");
        println!("{target:<24} {:>12} {:>9} {:>7}  {result}", outcome.executions, outcome.per_second, outcome.corpus);
        if outcome.failure.is_some() {
            failed.push(target.clone());
        } else if args.minimise {
            minimise(&program, &dir, target)?;
        }
    }
    if !failed.is_empty() {
        bail!("failed: {} (inputs in e2e/fuzz/artifacts)", failed.join(", "));
    }
    Ok(())
}

fn build(dir: &Path) -> Result<PathBuf> {
    let (host, target_dir) = (host_triple()?, cmd::target_dir().join("fuzz"));
    let mut command = cmd::cargo();
    command.args(["build", "--locked", "--package", "quorate-fuzz", "--features", "libfuzzer", "--profile", "fuzz"]);
    // With `--target`, build scripts and procedural macros are not instrumented.
    command.args(["--target", &host, "--config"]).arg(dir.join("profile.toml"));
    command.env("CARGO_TARGET_DIR", &target_dir).env("CARGO_ENCODED_RUSTFLAGS", INSTRUMENTATION.join("\x1f"));
    cmd::run(&mut command)?;
    Ok(target_dir.join(host).join("fuzz/quorate-fuzz"))
}

/// Builds a command that runs a non-fuzzing action of the fuzz program; see `e2e/fuzz/src/main.rs`.
fn action(program: &Path, name: &str) -> Command {
    let mut command = Command::new(program);
    command.env("QUORATE_FUZZ_ACTION", name).env("QUORATE_FUZZ_CORPUS", cmd::root().join("e2e/fuzz/corpus"));
    command
}

/// Replaces the packed corpus of a target with the files of a directory.
fn pack(program: &Path, target: &str, files: &Path) -> Result<()> {
    cmd::run(action(program, "pack").env("QUORATE_FUZZ_TARGET", target).arg(files))
}

/// Returns a directory that holds exactly the packed corpus of a target.
fn unpack(program: &Path, dir: &Path, target: &str) -> Result<PathBuf> {
    let files = empty_work_dir(dir, &format!("{target}.corpus"))?;
    // The output is captured, because libFuzzer warns at every start that no sanitizer is linked.
    cmd::output(action(program, "unpack").env("QUORATE_FUZZ_TARGET", target).arg(&files))?;
    Ok(files)
}

fn empty_work_dir(dir: &Path, name: &str) -> Result<PathBuf> {
    let path = work_dir(dir, name);
    if path.exists() {
        std::fs::remove_dir_all(&path)?;
    }
    std::fs::create_dir_all(&path)?;
    Ok(path)
}

fn work_dir(dir: &Path, target: &str) -> PathBuf {
    dir.join("work").join(target)
}

fn run(program: &Path, dir: &Path, target: &str, args: &FuzzArgs) -> Result<FuzzOutcome> {
    let grown = work_dir(dir, target);
    let artifacts = dir.join("artifacts").join(target);
    std::fs::create_dir_all(&grown)?;
    std::fs::create_dir_all(&artifacts)?;
    let mut command = Command::new(program);
    command.env("QUORATE_FUZZ_TARGET", target).arg(&grown).arg(unpack(program, dir, target)?);
    command.arg(format!("-runs={}", args.runs)).arg(format!("-max_len={INPUT_BYTES_MAX}"));
    command.arg(format!("-timeout={INPUT_SECONDS_MAX}")).arg(format!("-rss_limit_mb={MEMORY_MIB_MAX}"));
    command.arg(format!("-artifact_prefix={}/", artifacts.display())).arg("-print_final_stats=1").arg("-verbosity=0");
    if let Some(seconds) = args.seconds {
        command.arg(format!("-max_total_time={seconds}"));
    }
    let started = Instant::now();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {}", program.display()))?;
    let text = String::from_utf8_lossy(&output.stderr);
    let executions = text.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
    let executions: u64 = executions.and_then(|number| number.trim().parse().ok()).unwrap_or(0);
    let failure = (!output.status.success()).then(|| {
        let interesting =
            |line: &&str| line.contains("panicked") || line.contains("ERROR") || line.contains("written to");
        let lines: Vec<&str> = text.lines().filter(interesting).collect();
        format!("FAILED: {}", lines.join("; "))
    });
    Ok(FuzzOutcome {
        executions,
        per_second: executions * 1_000 / (started.elapsed().as_millis() as u64).max(1),
        corpus: std::fs::read_dir(&grown)?.count(),
        failure,
    })
}

/// Merges the new inputs with the stored corpus into a minimal corpus that has the same coverage. Stores the smallest
/// inputs of the result, up to the limits on the corpus size.
fn minimise(program: &Path, dir: &Path, target: &str) -> Result<()> {
    let kept = unpack(program, dir, target)?;
    let merged = empty_work_dir(dir, &format!("{target}.merged"))?;
    let mut command = Command::new(program);
    command.env("QUORATE_FUZZ_TARGET", target).args(["-merge=1", "-verbosity=0"]);
    command.arg(&merged).arg(&kept).arg(work_dir(dir, target));
    let output = command.output()?;
    if !output.status.success() {
        bail!("the corpus of {target} could not be merged: {}", String::from_utf8_lossy(&output.stderr));
    }
    let mut files = Vec::new();
    for entry in std::fs::read_dir(&merged)? {
        let entry = entry?;
        files.push((entry.metadata()?.len(), entry.path()));
    }
    files.sort();
    let mut bytes = 0;
    for (count, (len, path)) in files.into_iter().enumerate() {
        bytes += len;
        if count >= KEPT_FILES_MAX || bytes > KEPT_BYTES_MAX {
            std::fs::remove_file(path)?;
        }
    }
    pack(program, target, &merged)?;
    Ok(std::fs::remove_dir_all(&merged)?)
}
