//! Keeps the sizing table of the manual equal to what members compute.

use quorate_member::sizing::{MemberLimits, Sizing};

#[test]
fn the_manual_has_the_sizes_that_members_compute() {
    let row = |(memory, volume): (u64, u64)| {
        let limits = MemberLimits {
            memory_bytes: memory << 20,
            is_memory_dedicated: true,
            volume_bytes: volume << 20,
            quota_bytes: None,
        };
        let (default, explicit) =
            (Sizing::of(limits, 0), Sizing::of(MemberLimits { quota_bytes: Some(1), ..limits }, 0));
        let [quota, largest, segment] =
            [default.quota_bytes, explicit.data_bytes_max(), default.segment_bytes].map(|bytes| bytes >> 20);
        format!("| {memory} MiB | {volume} MiB | {quota} MiB | {largest} MiB | {segment} MiB |\n")
    };
    let table = [(128, 256), (512, 1024), (1024, 1024), (2048, 4096), (8192, 16384)].map(row).concat();
    assert!(
        include_str!("../../../../docs/operate/storage.md").contains(&table),
        "storage.md needs these rows:\n{table}"
    );
}
