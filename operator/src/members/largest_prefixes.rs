//! Asks a member with a NOSPACE alarm which key prefixes take the most space.

use std::cmp::Reverse;
use std::time::Duration;

use quorate_plan::PrefixSize;
use quorate_proto::quorate::v1::usage_client::UsageClient;
use quorate_proto::quorate::v1::{SizesEntry, SizesRequest};
use tonic::transport::Channel;

/// Timeout for reading the prefix sizes. If the member takes longer, the alarm is reported without them.
const SIZES_LIMIT: Duration = Duration::from_secs(1);
const NAMED_MAX: usize = 3;
/// Maximum length of a displayed prefix, which keeps the message within the 1 KiB that Kubernetes allows for an Event.
const NAME_CHARS_MAX: usize = 100;

/// Reads the largest key prefixes from a member. Returns an empty list if the member does not respond.
pub(super) async fn read(channel: Channel) -> Vec<PrefixSize> {
    let (mut client, request) =
        (UsageClient::new(channel), SizesRequest { limit: 5, depth: 3, ..SizesRequest::default() });
    match tokio::time::timeout(SIZES_LIMIT, client.sizes(request)).await {
        Ok(Ok(response)) => select(&response.into_inner().entries),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn bytes_of(entry: &SizesEntry) -> u64 {
    entry.sizes.map_or(0, |sizes| sizes.live_bytes + sizes.history_bytes)
}

/// Chooses the largest prefixes to report. If a prefix's largest subprefixes hold most of its data, they are reported
/// instead, because `/registry/events/` is more informative than `/registry/`.
fn select(entries: &[SizesEntry]) -> Vec<PrefixSize> {
    let (mut chosen, mut rest) = (Vec::new(), entries);
    while let Some((entry, after)) = rest.split_first() {
        let descendants = &after[..after.iter().take_while(|other| other.depth > entry.depth).count()];
        let subprefixes = descendants.iter().filter(|other| other.is_prefix && other.depth == entry.depth + 1);
        if subprefixes.map(bytes_of).sum::<u64>() > bytes_of(entry) / 2 {
            rest = after;
        } else {
            chosen.push(entry);
            rest = &after[descendants.len()..];
        }
    }
    chosen.sort_by_key(|entry| Reverse(bytes_of(entry)));
    let describe = |entry: &SizesEntry| {
        let mut name = entry.key.escape_ascii().to_string();
        if name.len() > NAME_CHARS_MAX {
            name.replace_range(NAME_CHARS_MAX.., "...");
        }
        PrefixSize { name, bytes: bytes_of(entry), history_bytes: entry.sizes.map_or(0, |sizes| sizes.history_bytes) }
    };
    chosen.into_iter().take(NAMED_MAX).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use quorate_proto::quorate::v1::KeySizes;

    use super::*;

    #[test]
    fn a_large_prefix_is_reported_as_its_subprefixes_if_they_hold_most_of_its_data() {
        let long = format!("\n{}/", "x".repeat(200));
        let entries = [
            ("/registry/", 1, 100),
            ("/registry/events/", 2, 80),
            ("/registry/events/ci/", 3, 10),
            ("/registry/pods/", 2, 15),
            (&long[..], 1, 30),
            ("small/", 1, 1),
        ];
        let entries = entries.map(|(key, depth, live_bytes)| SizesEntry {
            key: key.to_owned().into(),
            is_prefix: true,
            depth,
            sizes: Some(KeySizes { keys: 1, live_bytes, history_bytes: 0 }),
            ..SizesEntry::default()
        });
        let names: Vec<String> = select(&entries).into_iter().map(|prefix| prefix.name).collect();
        assert_eq!(names, ["/registry/events/", &format!("\\n{}...", "x".repeat(98)), "/registry/pods/"]);
    }
}
