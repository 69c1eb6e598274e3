//! `quorate.v1.History`: lists past changes of keys. It includes the time and the user of each change if this member
//! still has them.

use bytes::Bytes;
use quorate_proto::mvccpb::{self, event::EventType};
use quorate_proto::quorate::v1::history_server::History;
use quorate_proto::quorate::v1::{ChangesRequest, ChangesResponse, LogHistory, RevisionAtTime, RevisionChanges};
use quorate_state::catalog::Table;
use quorate_state::request::query::ReadQuery;
use quorate_state::{Event, EventKind, KeyRange, Range, View};
use tonic::{Request, Response, Status};

use crate::api::request::{Call, ReadPath, Scans, convert, status};
use crate::api::response::kv::KvResponder;
use crate::engine::journal::unix_us;

/// A page ends after the event that brings it to this size.
const PAGE_BYTES: usize = 1 << 20;
/// An upper bound on the encoded size of an event, excluding its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 96;

#[derive(Clone)]
pub(crate) struct HistoryApi {
    pub reads: ReadPath,
    pub scans: Scans,
}

#[tonic::async_trait]
impl History for Call<HistoryApi> {
    async fn changes(&self, request: Request<ChangesRequest>) -> Result<Response<ChangesResponse>, Status> {
        let responder = KvResponder::new(request.extensions())?;
        let (metadata, _, request) = request.into_parts();
        // This read does not wait for prepared cross-cluster transactions, because it reads only past revisions.
        let keys = KeyRange::new(request.key.clone(), request.range_end.clone());
        let range = Range { range: keys, revision: 1, ..Range::default() };
        let view = self.reads.view(self.caller(), &metadata, false, ReadQuery::Range(&range)).await?;
        range.validate().map_err(status::of_state)?;
        let time_us = request.time_us;
        let reading = self.scans.run_long(self.caller(), move || {
            responder.reserve(PAGE_BYTES)?;
            let page = if request.start_revision > 0 {
                page_of(&view, &range.range, &request)?
            } else {
                ChangesResponse { locked_keys: locked_keys(&view, &range.range), ..ChangesResponse::default() }
            };
            Ok((view, page))
        });
        // A scan can have a low priority, so it must not hold the journal's lock, for which the driver can wait.
        let (view, mut page) = reading.await?;
        self.describe_changes(&view, time_us, &mut page);
        Ok(Response::new(page))
    }
}

impl Call<HistoryApi> {
    /// Adds the position of `view`, and the times and authors of the revisions in `page`.
    fn describe_changes(&self, view: &View, time_us: u64, page: &mut ChangesResponse) {
        let (source, cluster_id) = (view.image_source(), self.handle().identity().cluster_id);
        page.history = Some(LogHistory { cluster_id, incarnation: source.incarnation, dataset_id: source.dataset_id });
        (page.revision, page.compact_revision) = (view.revision(), view.compact_revision());
        // Each lookup locks the journal of change times and authors only briefly, because the apply thread needs that
        // lock too.
        let journal = &self.handle().shared.journal;
        page.timed_revision = journal.lock().timeline.first_known_revision().unwrap_or(view.revision() + 1);
        let at_time = if time_us > 0 { journal.lock().timeline.resolve(time_us) } else { None };
        page.at_time = at_time.map(|at| RevisionAtTime { revision: at.revision.min(view.revision()), ..at });
        page.now_us = unix_us();
        for changes in &mut page.revisions {
            let journal = journal.lock();
            (changes.earliest_us, changes.applied_us) = journal.timeline.time_bounds(changes.revision);
            if let Some(author) = journal.timeline.author(changes.revision) {
                (changes.cause, changes.user) = (author.cause as i32, author.user.clone());
            }
        }
    }
}

fn locked_keys(view: &View, keys: &KeyRange) -> Vec<Bytes> {
    let mut bytes = 0;
    let locked = view.catalog().scan(Table::TransactionLocks, &keys.key).map(|(key, _)| key);
    let page = locked.take_while(|key| {
        bytes += key.len() + EVENT_OVERHEAD_BYTES;
        keys.contains(key) && bytes <= PAGE_BYTES
    });
    page.map(Bytes::copy_from_slice).collect()
}

/// Returns one page of events. The compaction revision itself is excluded, because the values that were overwritten at
/// that revision are no longer stored.
fn page_of(view: &View, keys: &KeyRange, request: &ChangesRequest) -> Result<ChangesResponse, Status> {
    let start = request.start_revision.max(view.compact_revision() + 1);
    let end = if request.end_revision > 0 { request.end_revision } else { view.revision() };
    let found = view.events(keys, start, PAGE_BYTES / EVENT_OVERHEAD_BYTES).map_err(status::of_state)?;
    let mut page = ChangesResponse { next_revision: found.next_revision, ..ChangesResponse::default() };
    let mut bytes = 0;
    for events in found.events.chunk_by(|a, b| a.revision() == b.revision()) {
        let revision = events[0].revision();
        if revision > end {
            break;
        }
        let skip = if revision == request.start_revision { request.skip } else { 0 };
        let mut changes = RevisionChanges { revision, ..RevisionChanges::default() };
        for (position, event) in (0..).zip(events).skip_while(|(position, _)| *position < skip) {
            if bytes >= PAGE_BYTES {
                (page.next_revision, page.next_skip) = (revision, position);
                page.revisions.extend((!changes.events.is_empty()).then_some(changes));
                return Ok(page);
            }
            let event = wire_event(view, event, request.with_values);
            let sizes = event.kv.iter().chain(&event.prev_kv).map(|kv| kv.key.len() + kv.value.len());
            bytes += sizes.sum::<usize>() + EVENT_OVERHEAD_BYTES;
            changes.events.push(event);
        }
        page.revisions.extend((!changes.events.is_empty()).then_some(changes));
    }
    Ok(page)
}

fn wire_event(view: &View, event: &Event, with_values: bool) -> mvccpb::Event {
    let kind = if event.kind == EventKind::Delete { EventType::Delete } else { EventType::Put };
    let mut kv = convert::kv(&event.kv);
    let mut previous = None;
    if with_values {
        // Read the previous version directly. `View::prev_kv` omits it if one transaction deleted the key and created
        // it again.
        previous = view.get_at(&kv.key, kv.mod_revision - 1).ok().flatten();
    } else {
        kv.value = Bytes::new();
    }
    mvccpb::Event { r#type: kind.into(), kv: Some(kv), prev_kv: previous.as_ref().map(convert::kv) }
}
