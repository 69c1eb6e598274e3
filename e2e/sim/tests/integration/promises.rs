//! Checks that every invariant ID in the simulator has a readable name.

use std::path::Path;

use quorate_sim::promises::INVARIANTS;

/// Scans the simulator's source files for violation messages, which are the string literals that start with an ID such
/// as `I5`.
#[test]
fn every_checked_invariant_has_a_name() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = 0;
    let mut paths = vec![sources];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = std::fs::read_to_string(path).unwrap();
        for violation in text.split("\"I").skip(1) {
            let digits: String = violation.chars().take_while(char::is_ascii_digit).collect();
            let short = format!("I{digits}");
            let is_violation = !digits.is_empty() && violation[digits.len()..].starts_with(' ');
            found += usize::from(is_violation);
            assert!(!is_violation || INVARIANTS.iter().any(|(known, _, _)| *known == short), "{short} has no name");
        }
    }
    assert!(found > INVARIANTS.len(), "too few violation messages found; has their format changed?");
}
