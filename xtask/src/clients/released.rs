//! Checks that programs written for the client libraries of the previous release work with the current libraries.
//!
//! The part `client-api` checks that `apidiff` reports no incompatible change in the Go library,
//! and that every Python name that `clients/public_api.py` lists still exists. The part
//! `client-releases` checks that every Rust item that rustdoc lists still exists, and runs the
//! release's Rust integration tests and those of its Python tests that use no private name. The
//! release's examples must compile or pass mypy. Its Go tests are not run, because they are part of
//! the package and use its private names.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::{ClientSuite, GO_MODULE, packaged_target_dir, source};
use crate::baseline::LATEST_RELEASE;
use crate::cmd::{self, Programs};
use crate::tools::{self, run::step};

/// The third-party crates that the Rust tests and examples of the release use.
const RUST_TEST_DEPENDENCIES: &str = "bytes = '1'\nfutures = '0.3'\nhttp = '1'\n\
     serde = { version = '1', features = ['derive'] }\nserde_json = '1'\ntempfile = '3'\n\
     tokio = { version = '1', features = ['full'] }\n\
     tonic = '0.14'\ntower = { version = '0.5', features = ['util'] }\n";

/// The release's tests that hold a member below the floor of the cluster version, which members now refuse.
const TESTS_BELOW_FLOOR: [&str; 3] = [
    "a_cache_reloads_if_the_history_changes_under_its_open_watch",
    "only_shared_locks_and_semaphores_need_cluster_version_0_4",
    "test_a_cache_reloads_if_the_history_changes_under_its_open_watch",
];

// These two tests of the release delete a user through the admin port without a login. That is refused from cluster
// version 0.8, so they run separately, with the environment variable below.
const RUST_TEST_OF_OPEN_ADMIN_PORT: &str = "locks_and_watches_survive_the_rotation_of_a_password_or_certificate";
const PYTHON_TEST_OF_OPEN_ADMIN_PORT: &str = "test_logins_and_rotation";
const HOLD_AT_0_7: [(&str, &str); 1] = [("QUORATE_MAX_CLUSTER_VERSION", "0.7")];

/// A check of the current library against the `clients` directory of a release.
type ReleaseCheck = fn(&ClientSuite, &Path) -> Result<()>;

/// Runs the checks that take only seconds.
pub fn check_go_and_python(programs: &Programs) -> Result<()> {
    run(programs, &[("Go API", go_api), ("Python API", python_api)])
}

/// Runs the checks that compile the Rust client or start members.
pub fn check_rust_and_run_tests(programs: &Programs) -> Result<()> {
    run(programs, &[("Rust API", rust_api), ("Rust tests", rust_tests), ("Python tests", python_tests)])
}

fn run(programs: &Programs, checks: &[(&str, ReleaseCheck)]) -> Result<()> {
    let suite = ClientSuite::new(programs)?;
    suite.install_wheel()?;
    let released = LATEST_RELEASE.source()?.join("clients");
    for (name, check) in checks {
        step("clients", &format!("{name} of {}", LATEST_RELEASE.version), || check(&suite, &released))?;
    }
    Ok(())
}

fn go_api(suite: &ClientSuite, released: &Path) -> Result<()> {
    // The directory of installed tools is in the search path of the suite.
    tools::apidiff()?;
    let apidiff = |dir: &Path, line| cmd::output(suite.command(dir, line).arg(suite.app("go-api")).arg(GO_MODULE));
    apidiff(&released.join("go"), "apidiff -m -w")?;
    // apidiff succeeds even if it reports changes.
    let changes = apidiff(&source("go"), "apidiff -m -incompatible")?;
    ensure!(changes.is_empty(), "the Go client has incompatible changes:\n{changes}");
    cmd::run(suite.command(&source("go"), "go vet").arg(released.join("go/examples/inventory/main.go")))
}

fn python_api(suite: &ClientSuite, released: &Path) -> Result<()> {
    let names = |path: PathBuf| {
        let listed = cmd::output(suite.command(&source(""), "python -B public_api.py").env("PYTHONPATH", path))?;
        anyhow::Ok(listed.lines().map(String::from).collect())
    };
    ensure_none_removed(&names(released.join("python/src"))?, &names(suite.app("site"))?)?;
    cmd::run(suite.command(&source("python"), "mypy").arg(released.join("python/examples")))
}

/// Runs the test files that use no private name of the library.
fn python_tests(suite: &ClientSuite, released: &Path) -> Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(released.join("python/tests"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("test_") {
            let text = fs::read_to_string(entry.path())?;
            files.extend((!text.contains("._") && !text.contains(", _threads")).then(|| entry.path()));
        }
    }
    ensure!(!files.is_empty(), "every test file of the release uses private names");
    let tests = |selection: &str| {
        let mut command = suite.pytest_command("--rootdir");
        command.arg(released.join("python")).args(["-k", selection]).args(&files);
        command
    };
    cmd::run(&mut tests(&format!("not ({} or {PYTHON_TEST_OF_OPEN_ADMIN_PORT})", TESTS_BELOW_FLOOR.join(" or "))))?;
    cmd::run(tests(PYTHON_TEST_OF_OPEN_ADMIN_PORT).envs(HOLD_AT_0_7))
}

fn rust_api(suite: &ClientSuite, released: &Path) -> Result<()> {
    ensure_none_removed(&rust_names(suite, &released.join("rust"))?, &rust_names(suite, &source("rust"))?)
}

/// Lists the link targets in the documentation of a Rust client, such as `struct.Client.html#method.get`.
fn rust_names(suite: &ClientSuite, library: &Path) -> Result<BTreeSet<String>> {
    const KINDS: [&str; 6] = ["associatedconstant.", "impl-", "method.", "reexport.", "structfield.", "variant."];
    // Every version of the library writes to the same directory.
    let pages = packaged_target_dir().join("doc/quorate_client");
    if pages.exists() {
        fs::remove_dir_all(&pages)?;
    }
    let tables = format!("[lib]\npath = 'lib.rs'\n[dependencies]\nquorate-client.path = '{}'\n", library.display());
    tools::write(&suite.app("rust/lib.rs"), "")?;
    cmd::run(suite.cargo_package("documented", &tables)?.args(["doc", "-q", "--no-deps", "-p", "quorate-client"]))?;
    let index = fs::read_to_string(pages.join("all.html"))?;
    let items = index.split("<li><a href=\"").filter_map(|link| link.split('"').next());
    let mut names = BTreeSet::new();
    for page in items.filter(|link| link.ends_with(".html")).chain(["index.html"]) {
        let text = fs::read_to_string(pages.join(page))?;
        // Blanket implementations come from the dependencies.
        let own = text.split(" id=\"blanket-implementations\"").next().unwrap_or_default();
        let anchors = own.split(" id=\"").filter_map(|anchor| anchor.split('"').next());
        // A private field can change these marker traits, which the library does not promise.
        let anchors = anchors.filter(|anchor| !anchor.contains("UnwindSafe-") && !anchor.contains("Freeze-"));
        // Drop the number that rustdoc appends to a repeated name.
        let anchors =
            anchors.map(|anchor| anchor.rsplit_once('-').filter(is_numbered).map_or(anchor, |(name, _)| name));
        let anchors = anchors.filter(|anchor| KINDS.iter().any(|kind| anchor.starts_with(kind)));
        names.extend(anchors.map(|anchor| format!("{page}#{anchor}")).chain([page.to_owned()]));
    }
    Ok(names)
}

fn is_numbered((_, suffix): &(&str, &str)) -> bool {
    suffix.parse::<u32>().is_ok()
}

/// Compiles the release's example, and runs its integration tests with its own testbed.
fn rust_tests(suite: &ClientSuite, released: &Path) -> Result<()> {
    let (library, old) = (source("rust"), released.display());
    let tables = format!(
        "[[test]]\nname = 'integration'\npath = '{old}/rust/tests/integration/main.rs'\n\
         [[example]]\nname = 'inventory'\npath = '{old}/rust/examples/inventory.rs'\n\
         [dependencies]\nquorate-client.path = '{}'\nquorate-testbed.path = '{old}/../e2e/testbed'\n\
         {RUST_TEST_DEPENDENCIES}",
        library.display()
    );
    // The tests read this file from the parent of their package's directory.
    // One step expects an empty idempotency marker, which the manual did not promise.
    let scenarios = fs::read_to_string(released.join("scenarios.json"))?;
    let marker = r#""_idempotency/order 3", "want": {"value": ""#;
    tools::write(&suite.app("scenarios.json"), scenarios.replace(marker, &format!("{marker}update")))?;
    let cargo = || suite.cargo_package("released", &tables);
    // The tests embed the path of their package's temporary directory, and Cargo does not rebuild them when only that
    // path changes.
    cmd::run(cargo()?.args(["clean", "-q", "-p", "released"]))?;
    let tests = || {
        let mut command = cargo()?;
        command.args(["test", "-q", "--"]).env("QUORATE_PROGRAMS", &suite.programs);
        anyhow::Ok(command)
    };
    let skipped = TESTS_BELOW_FLOOR.iter().chain([&RUST_TEST_OF_OPEN_ADMIN_PORT]).map(|name| format!("--skip={name}"));
    cmd::run(tests()?.args(skipped))?;
    cmd::run(tests()?.arg(RUST_TEST_OF_OPEN_ADMIN_PORT).envs(HOLD_AT_0_7))
}

fn ensure_none_removed(released: &BTreeSet<String>, current: &BTreeSet<String>) -> Result<()> {
    ensure!(released.len() > 100, "only {} public names were found in the release", released.len());
    let missing: Vec<&str> = released.difference(current).map(String::as_str).collect();
    ensure!(missing.is_empty(), "public names are missing; restore them or add aliases:\n{}", missing.join("\n"));
    Ok(())
}
