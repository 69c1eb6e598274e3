//! Runs the linearizability check in `e2e/porcupine`, which uses the Porcupine checker.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::cmd::{self, Programs};
use crate::tools;

fn go(program: &str) -> Result<Command> {
    tools::require_go()?;
    let mut command = Command::new(program);
    command.current_dir(cmd::root().join("e2e/porcupine")).envs([("CGO_ENABLED", "0"), ("GOWORK", "off")]);
    // Use the same flags as the Go client's build, so that Go reuses the compiled dependencies.
    command.env("GOFLAGS", format!("-trimpath -buildvcs=false '{}'", tools::QUICK_GO_FLAGS));
    Ok(command)
}

/// Compiles the linearizability check and runs the tests of its model, without starting members.
pub fn check_model() -> Result<()> {
    let unformatted = cmd::output(go("gofmt")?.args(["-l", "."]))?;
    ensure!(unformatted.is_empty(), "run gofmt -w in e2e/porcupine on: {unformatted}");
    cmd::run(go("go")?.args(["test", "-short", "-count=1", "."]))
}

/// Runs the linearizability check. The members' logs and any operation history that fails the check are kept in the reports directory.
pub fn suite(programs: &Programs) -> Result<()> {
    let reports = cmd::report_path("linearizability")?;
    std::fs::create_dir_all(&reports)?;
    let mut test = go("go")?;
    test.args(["test", "-v", "-count=1", "-timeout=30m", "-artifacts", "-outputdir"]).arg(reports).arg(".");
    cmd::run(test.env("QUORATE_PROGRAMS", &programs.dir))
}
