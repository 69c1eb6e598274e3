//! Reports the size of a prefix and of its children from the sums in the key tree. The work depends on the size of the
//! report, and only logarithmically on the number of keys.
//!
//! The sums are derived from the versions, so they are in neither checkpoints nor the state hash,
//! and need no cluster version. They take under one byte per key, and eight more for a key with
//! history.
//!
//! Permissions restrict the keys before a report is built. Filtering finished rows would reveal
//! hidden keys through totals, shared prefixes and the positions of the samples.

mod children;
mod readable;
mod tables;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::View;
use crate::model::error::AuthError;
use crate::model::kv::KeyRange;
use crate::rules::auth::rights::Rights;
use crate::storage::store::{KeyUsage, Store};

use children::{ChildRule, Children, KeyGroup};
use readable::{KeySpan, Measure, ReadableKeys};
pub use tables::TableUsage;

/// The number of steps that a search for children may take. A prefix with at most this many children is ranked exactly.
/// Prefixes at deeper levels share these steps in proportion to their size.
const SEARCH_STEPS: usize = 1_024;
/// The maximum number of entries in a report. A prefix is not expanded if its children could exceed this limit.
pub const REPORT_ENTRIES_MAX: usize = 2_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UsageGrouping {
    /// A child's prefix ends with the next occurrence of this separator. The separator must not be empty.
    Separator(Bytes),
    /// Groups keys by the first byte in which they differ. Each child is named after the longest prefix that its keys
    /// share.
    CommonPrefix,
    /// Groups keys by Kubernetes resource, then by namespace, then by object.
    KubernetesResource,
    /// Groups keys by Kubernetes namespace, then by resource. The order must not be [`UsageOrder::Name`].
    KubernetesNamespace,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UsageOrder {
    TotalBytes,
    LiveBytes,
    HistoryBytes,
    Keys,
    Name,
}

impl UsageOrder {
    fn measure(self) -> Measure {
        match self {
            UsageOrder::TotalBytes | UsageOrder::Name => KeyUsage::total_bytes,
            UsageOrder::LiveBytes => |usage| usage.live_bytes,
            UsageOrder::HistoryBytes => |usage| usage.history_bytes,
            UsageOrder::Keys => |usage| usage.keys,
        }
    }
}

#[derive(Clone, Debug)]
pub struct UsageQuery {
    pub prefix: Bytes,
    pub grouping: UsageGrouping,
    pub order: UsageOrder,
    /// The maximum number of children that are listed for each prefix. It must be at least 1.
    pub limit: usize,
    pub depth: u32,
    /// With [`UsageOrder::Name`], the key at which the listing of top-level entries starts.
    pub start: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageEntry {
    /// A prefix, a key, or the name of a Kubernetes namespace.
    pub name: Bytes,
    pub is_prefix: bool,
    pub depth: u32,
    pub usage: KeyUsage,
    /// The part of `usage` that belongs to children that are not listed. `None` if the entry was not expanded.
    pub unlisted: Option<KeyUsage>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct UsageReport {
    pub total: KeyUsage,
    /// The entries in depth-first order, so that each entry is followed by its children.
    pub entries: Vec<UsageEntry>,
    /// The part of `total` that belongs to no listed top-level entry.
    pub unlisted: KeyUsage,
    /// With [`UsageOrder::Name`], the start of the next page.
    pub next_start: Option<Bytes>,
    /// If this is nonzero, the ranking is approximate. A child of up to this size may be missing from the report, even
    /// though smaller children are listed.
    pub resolution: u64,
}

impl<S: Store> View<S> {
    /// The keys and bytes that `range` holds, in O(log n).
    pub fn usage(&self, range: &KeyRange) -> KeyUsage {
        self.state().store.usage(range)
    }
}

impl View {
    /// Reports on the keys that `rights` may read. Other keys do not influence the report.
    ///
    /// # Errors
    /// Returns [`AuthError::PermissionDenied`] if the caller may not read any key under the prefix.
    pub fn usage_report(&self, rights: Rights<'_>, query: &UsageQuery) -> Result<UsageReport, AuthError> {
        let readable = rights.readable();
        let starts_inside = readable.iter().any(|(start, _)| start.starts_with(&query.prefix));
        if !starts_inside && readable.end_after(&query.prefix).is_none() {
            return Err(AuthError::PermissionDenied);
        }
        let keys = ReadableKeys::new(self.state().store.tree(), &readable);
        let root = KeyGroup { name: query.prefix.clone(), is_prefix: true, span: keys.span_of_prefix(&query.prefix) };
        let report = UsageReport { total: root.span.usage(), ..UsageReport::default() };
        let measure = query.order.measure();
        let mut builder = ReportBuilder { keys: &keys, query, measure, entries_left: REPORT_ENTRIES_MAX, report };
        builder.report.unlisted = match query.grouping {
            UsageGrouping::KubernetesNamespace => builder.add_namespaces(&root),
            _ => builder.add_children(&root, 1),
        };
        Ok(builder.report)
    }
}

struct ReportBuilder<'a> {
    keys: &'a ReadableKeys<'a>,
    query: &'a UsageQuery,
    measure: Measure,
    entries_left: usize,
    report: UsageReport,
}

fn usage_of(groups: &[KeyGroup]) -> KeyUsage {
    groups.iter().map(|group| group.span.usage()).sum()
}

impl<'a> ReportBuilder<'a> {
    /// Adds the children of `parent` and their descendants to the report. Returns the usage of the children that were
    /// left out.
    fn add_children(&mut self, parent: &KeyGroup, depth: u32) -> KeyUsage {
        let mut children = self.select_children(parent, depth);
        if self.query.grouping == UsageGrouping::CommonPrefix {
            for child in &mut children {
                (child.name, child.is_prefix) = self.keys.common_prefix(child.span);
            }
        }
        self.entries_left = self.entries_left.saturating_sub(children.len());
        for child in &children {
            let position = self.add_entry(&child.name, child.is_prefix, depth, child.span.usage());
            if child.is_prefix && self.may_expand(depth) {
                self.report.entries[position].unlisted = Some(self.add_children(child, depth + 1));
            }
        }
        parent.span.usage() - usage_of(&children)
    }

    fn may_expand(&self, depth: u32) -> bool {
        depth < self.query.depth && self.entries_left >= self.query.limit
    }

    fn add_entry(&mut self, name: &Bytes, is_prefix: bool, depth: u32, usage: KeyUsage) -> usize {
        self.report.entries.push(UsageEntry { name: name.clone(), is_prefix, depth, usage, unlisted: None });
        self.report.entries.len() - 1
    }

    fn children(&self, parent: &KeyGroup, rule: ChildRule<'a>) -> Children<'a> {
        let parent_len = match rule {
            ChildRule::NextByte => self.keys.common_prefix(parent.span).0.len(),
            _ => parent.name.len(),
        };
        Children { keys: self.keys, rule, parent_len, rest: parent.span }
    }

    fn select_children(&mut self, parent: &KeyGroup, depth: u32) -> Vec<KeyGroup> {
        let query = self.query;
        let rule = match &query.grouping {
            UsageGrouping::Separator(separator) => ChildRule::Separator(separator),
            UsageGrouping::CommonPrefix => ChildRule::NextByte,
            UsageGrouping::KubernetesResource if depth == 1 => ChildRule::Resource,
            UsageGrouping::KubernetesResource | UsageGrouping::KubernetesNamespace => ChildRule::Separator(b"/"),
        };
        let mut children = self.children(parent, rule);
        if query.order != UsageOrder::Name {
            let found = children.search(self.measure, self.steps_for(parent.span));
            return self.keep_largest(found.children, |child| child.span.usage(), found.missing_max);
        }
        if depth == 1 && query.start > parent.name {
            children.rest.start = self.keys.before(&query.start);
        }
        let page = children.by_ref().take(query.limit).collect();
        if depth == 1 {
            self.report.next_start = self.keys.first_key(children.rest).map(Bytes::copy_from_slice);
        }
        page
    }

    fn steps_for(&self, span: KeySpan) -> usize {
        let total = (self.measure)(self.report.total).max(1);
        let share = ((self.measure)(span.usage()) * SEARCH_STEPS as u64).div_ceil(total);
        let least = (3 * self.query.limit).min(SEARCH_STEPS).max(self.query.limit);
        usize::try_from(share).unwrap_or(SEARCH_STEPS).max(least)
    }

    /// Keeps the `limit` largest items, and raises `resolution` if a missed item could be among them. `missing_max` is
    /// the largest size of an item that the search may have missed.
    fn keep_largest<T>(&mut self, mut items: Vec<T>, usage: fn(&T) -> KeyUsage, missing_max: u64) -> Vec<T> {
        let measure = self.measure;
        items.sort_by_key(|item| Reverse((measure(usage(item)), usage(item).total_bytes())));
        items.truncate(self.query.limit);
        if items.get(self.query.limit - 1).map_or(0, |last| measure(usage(last))) < missing_max {
            self.report.resolution = self.report.resolution.max(missing_max);
        }
        items
    }

    /// Adds the largest Kubernetes namespaces. Returns the usage of the other namespaces and of cluster-scoped objects.
    fn add_namespaces(&mut self, root: &KeyGroup) -> KeyUsage {
        let (namespaces, missing_max) = self.find_namespaces(root);
        let namespaces = self.keep_largest(namespaces, |(_, resources)| usage_of(resources), missing_max);
        self.entries_left = self.entries_left.saturating_sub(namespaces.len());
        let mut unlisted = root.span.usage();
        for (name, resources) in namespaces {
            let usage = usage_of(&resources);
            unlisted -= usage;
            let position = self.add_entry(&name, true, 1, usage);
            if self.may_expand(1) {
                let listed = self.keep_largest(resources, |resource| resource.span.usage(), 0);
                self.entries_left -= listed.len();
                self.report.entries[position].unlisted = Some(usage - usage_of(&listed));
                for resource in listed {
                    self.add_entry(&resource.name, true, 2, resource.span.usage());
                }
            }
        }
        unlisted
    }

    /// Returns each namespace with its keys grouped by resource, and an upper bound on the size of any namespace that
    /// the search missed.
    fn find_namespaces(&self, root: &KeyGroup) -> (Vec<(Bytes, Vec<KeyGroup>)>, u64) {
        let found = self.children(root, ChildRule::NamespacedResource).search(self.measure, 2 * SEARCH_STEPS);
        let mut by_name = BTreeMap::<Bytes, Vec<KeyGroup>>::new();
        for part in found.children.into_iter().filter(|part| part.is_prefix) {
            let end = part.name.len() - 1;
            let start = part.name[..end].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
            by_name.entry(part.name.slice(start..end)).or_default().push(part);
        }
        let mut namespaces = Vec::from_iter(by_name);
        if found.is_complete {
            return (namespaces, 0);
        }
        // The search skipped some keys, so take the namespaces that are likely to be largest and measure each of them
        // in every resource.
        let mut resources = self.children(root, ChildRule::Resource).search(self.measure, SEARCH_STEPS).children;
        resources.retain(|resource| resource.is_prefix);
        namespaces.sort_by_key(|(_, parts)| Reverse((self.measure)(usage_of(parts))));
        let measured = (2 * self.query.limit).min(4 * SEARCH_STEPS / resources.len().max(1));
        let largest_dropped = namespaces.get(measured).map_or(0, |(_, parts)| (self.measure)(usage_of(parts)));
        namespaces.truncate(measured);
        for (namespace, parts) in &mut namespaces {
            let part_in = |resource: &KeyGroup| {
                let name = Bytes::from([&resource.name[..], &namespace[..], b"/"].concat());
                KeyGroup { span: self.keys.span_of_prefix(&name), name, is_prefix: true }
            };
            *parts = resources.iter().map(part_in).filter(|part| part.span.usage().total_bytes() > 0).collect();
        }
        (namespaces, largest_dropped + found.missing_max * resources.len() as u64)
    }
}
