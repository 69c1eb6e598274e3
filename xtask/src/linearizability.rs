//! Runs the linearizability check in `e2e/porcupine`, which uses the Porcupine checker.

use anyhow::Result;

use crate::cmd::{self, Programs};
use crate::tools;

const MODULE: &str = "e2e/porcupine";

/// Compiles the linearizability check and runs the tests of its model, without starting members.
pub fn check_model() -> Result<()> {
    tools::go_unit_tests(MODULE)
}

/// Runs the linearizability check. The members' logs and any operation history that fails the check are kept in the
/// reports directory.
pub fn suite(programs: &Programs) -> Result<()> {
    let reports = cmd::report_path("linearizability")?;
    std::fs::create_dir_all(&reports)?;
    let mut test = tools::go_command("go", MODULE)?;
    test.args(["test", "-v", "-count=1", "-timeout=30m", "-artifacts", "-outputdir"]).arg(reports).arg(".");
    cmd::run(test.env("QUORATE_PROGRAMS", &programs.dir))
}
