//! Translates kube-apiserver's key prefixes to the names that `kubectl` uses.

use crate::changes::text::printable;

/// Resources whose storage path differs from their name.
const RENAMED: [(&str, &str); 5] = [
    ("minions", "nodes"),
    ("services/specs", "services"),
    ("services/endpoints", "endpoints"),
    ("controllers", "replicationcontrollers"),
    ("ingress", "ingresses"),
];

/// Returns the name that `kubectl` uses for a resource. `path` is the resource's storage path, `RESOURCE` or
/// `GROUP/RESOURCE`.
pub(super) fn resource_name(path: &[u8]) -> String {
    let path = printable(path);
    match (RENAMED.iter().find(|(stored, _)| *stored == path), path.split_once('/')) {
        (Some((_, name)), _) => (*name).to_owned(),
        (None, Some((group, resource))) => format!("{resource}.{group}"),
        (None, None) => path,
    }
}

/// Splits a key or prefix into its last segment and the path before that segment, both without a final slash.
pub(super) fn split_last(path: &[u8]) -> (&[u8], &[u8]) {
    let path = path.strip_suffix(b"/").unwrap_or(path);
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (&[], path),
    }
}
