use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use quorate_archive::BaseManifest;
use quorate_proto::quorate::v1::LogMark;

use super::*;
use crate::envelope::Keyring;

const SEGMENTS: u64 = 2 * RECENT_OBJECTS as u64;

/// Entry `n` has revision `n` and is written at microsecond `n`.
fn mark(index: u64) -> LogMark {
    LogMark { index, revision: index.cast_signed(), complete_us: index, ..LogMark::default() }
}

fn segment(index: u64) -> ArchiveName {
    ArchiveName { kind: ArchiveObjectKind::Segment { after: index - 1 }, ..ArchiveName::base(1, &mark(index)) }
}

fn revisions(listing: &ArchiveListing) -> Vec<(i64, i64)> {
    listing.intact().windows().iter().map(|window| (window.from_revision, window.to_revision)).collect()
}

#[tokio::test]
async fn scanning_and_pruning_stay_correct_when_the_archive_listing_is_summarized() {
    let store = Arc::new(InMemory::new());
    let repository = Repository::new(store.clone(), None, String::new(), Keyring::default(), Duration::from_secs(600));
    let folder = repository.archive(HistoryId::default());
    for index in [1, 500, 1_000] {
        let manifest = BaseManifest { mark: mark(index), parts: 0 };
        folder.put(ArchiveName::base(1, &manifest.mark), &manifest).await.unwrap();
    }
    for index in 2..=SEGMENTS {
        folder.put(segment(index), &mark(index)).await.unwrap();
    }
    let (mut scanner, last) = (LogScanner::default(), SEGMENTS.cast_signed());
    let mut scan = async |from| scanner.scan(&folder, from, &BTreeMap::new()).await.unwrap();
    let listing = scan(None).await.listing;
    assert!(listing.names.len() < folder.detailed_names() + 20, "the listing has {} names", listing.names.len());
    assert_eq!(revisions(&listing), [(1, last)]);
    assert_eq!(scan(Some(ArchiveName::base(1, &mark(1_000)))).await.objects as u64, SEGMENTS - 1_000 + 2);

    // Damage a segment that the summary has merged with its neighbors. The scanner must still read it, because its
    // modification time is long after the time in its name.
    store.put(&folder.path(segment(3)).into(), "damaged".into()).await.unwrap();
    let listing = scan(None).await.listing;
    assert_eq!(revisions(&listing), [(1, 2), (500, last)]);

    let expired =
        ArchiveListing { names: listing.expiry(SEGMENTS - 700, &listing.intact(), 0).expired.into_iter().collect() };
    folder.delete_expired(&expired).await.unwrap();
    let remaining = scan(None).await;
    assert_eq!((revisions(&remaining.listing), remaining.objects as u64), (vec![(500, last)], SEGMENTS - 499 + 2));
}
