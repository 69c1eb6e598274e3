//! Tells Kubernetes why the member has failed. The kubelet copies the termination log into the pod's status, from which
//! the operator copies it into that of the cluster.
//!
//! More people can read a status than a log, so this file gets only the error that ends the process. Kubernetes could
//! use the end of the log instead, but the lines about requests contain keys.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

/// The file that the kubelet mounts into every container. It does not exist outside Kubernetes.
const PATH: &str = "/dev/termination-log";

/// Records the error with which the member exits.
pub(super) fn record_failure(why: &str) {
    overwrite_if_present(Path::new(PATH), why);
}

/// Adds a panic hook that records where the member has panicked. It omits the message, which can contain keys and
/// values.
pub(super) fn record_panics() {
    let log_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        log_panic(panic);
        if let Some(location) = panic.location() {
            record_failure(&format!("panicked at {location}"));
        }
    }));
}

fn overwrite_if_present(path: &Path, text: &str) {
    if let Ok(mut file) = OpenOptions::new().write(true).truncate(true).open(path) {
        // The member's log has the same error, so a failed write loses nothing.
        let _ = file.write_all(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_termination_log_is_overwritten_but_never_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("termination-log");
        overwrite_if_present(&path, "failed");
        assert!(!path.exists());
        std::fs::write(&path, "an earlier and longer error").unwrap();
        overwrite_if_present(&path, "failed");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "failed");
    }
}
