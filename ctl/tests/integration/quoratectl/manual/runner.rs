//! Runs an example of the manual against test members.

use std::time::{Duration, Instant};

use quorate_testbed::{LOOPBACK, ManualExample, Testbed, wait_for};

use super::shell;

/// Omits the findings that the test machine causes, such as a slow or nearly full disk.
pub(crate) const NO_MACHINE_FINDINGS: &str =
    "--cluster 2>&1 | awk '/^[^ ]/ { omit = /^(WARNING|NOTICE) / && !/MemberDown/ } !omit' | cat -s";

pub(crate) struct ExampleRun<'a> {
    cluster: &'a Testbed,
    pub example: ManualExample,
    values: Vec<(String, String)>,
    prelude: String,
    status: i32,
}

/// Selects the first `sh` block of `page` that contains `part`.
pub(crate) fn example<'a>(cluster: &'a Testbed, page: &str, part: &str) -> ExampleRun<'a> {
    let example = ManualExample::new(page, part);
    ExampleRun { cluster, example, values: Vec::new(), prelude: String::new(), status: 0 }
}

impl ExampleRun<'_> {
    /// Replaces a part of the commands. If it is an address, the sample shows the manual's address too.
    pub fn with(mut self, shown: &str, real: &str) -> Self {
        self.values.push((shown.to_owned(), real.to_owned()));
        self
    }

    /// Runs `prelude` first, in the same shell, and discards its standard output.
    pub fn after(self, prelude: &str) -> Self {
        Self { prelude: format!("{{ {prelude}; }} > /dev/null"), ..self }
    }

    /// Expects the exit status 1.
    pub fn failing(self) -> Self {
        Self { status: 1, ..self }
    }

    /// Runs the commands once, and compares their output with the sample.
    #[track_caller]
    pub fn check(&self) {
        self.example.check(&self.output());
    }

    #[track_caller]
    pub fn output(&self) -> String {
        let (status, output) = self.run();
        assert_eq!(status, self.status, "{}printed:\n{output}", self.example.commands());
        output
    }

    /// Repeats a change that a new cluster may refuse at first, and checks the output of the attempt that succeeds.
    #[track_caller]
    pub fn check_once_accepted(&self) {
        let (_, output) = wait_for(&self.example.commands(), || Some(self.run()).filter(|(status, _)| *status == 0));
        self.example.check(&output);
    }

    /// Repeats the commands until their output matches. `parts` identify the state that `UPDATE=1` must wait for.
    #[track_caller]
    pub fn check_eventually(&self, parts: &[&str]) {
        let deadline = Instant::now() + Duration::from_secs(90);
        loop {
            let (status, output) = self.run();
            let is_ready = status == self.status && parts.iter().all(|part| output.contains(part));
            if (is_ready && self.example.accepts(&output)) || Instant::now() > deadline {
                assert!(is_ready, "{}exited with {status} and printed:\n{output}", self.example.commands());
                return self.example.check(&output);
            }
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    fn run(&self) -> (i32, String) {
        let mut script = self.example.commands();
        for (shown, real) in &self.values {
            // Otherwise, an edit of the page could send requests to the address in the example.
            assert!(script.contains(shown), "`{shown}` is no longer in:\n{script}");
            script = script.replace(shown, real);
        }
        let (status, output) = shell(self.cluster, &format!("set -e\n{}\n{script}", self.prelude));
        let output = output.replace(&self.cluster.dir().display().to_string(), "");
        let addresses = self.values.iter().filter(|(_, real)| real.contains(LOOPBACK));
        (status, addresses.fold(output, |output, (shown, real)| output.replace(real, shown)))
    }
}
