//! The names of archive objects. A name contains everything that restore planning and retention need, so both work from
//! a listing alone.

use std::fmt;

use quorate_proto::quorate::v1::LogMark;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ArchiveObjectKind {
    /// A [`crate::BaseManifest`]. It is written after all parts of its base snapshot.
    Base,
    Part(u64),
    /// A [`crate::LogSegment`] whose entries follow the log index `after`.
    Segment {
        after: u64,
    },
    /// Consecutive segments in a summarized listing, of which the first ends at `first_end`. No object has this name.
    Run {
        after: u64,
        first_end: u64,
    },
    /// A copy of the quorum registers. The index and revision in its name are 0.
    Registers,
    /// Records damage between the log index `base` and the position in this name. See [`ArchiveName::subject`].
    Failure {
        base: u64,
    },
}

/// An object name of the form `TIMELINE-INDEX-TIME-REVISION.KIND`. The index, time and revision describe the end of the
/// object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ArchiveName {
    /// Later timelines have higher numbers.
    pub timeline: u64,
    pub index: u64,
    pub time_us: u64,
    pub revision: i64,
    pub kind: ArchiveObjectKind,
}

impl ArchiveName {
    /// Returns the name of a base snapshot. The time in the name is no earlier than the commit time of any write in the
    /// snapshot.
    pub fn base(timeline: u64, mark: &LogMark) -> ArchiveName {
        let time_us = mark.committed_us.max(mark.complete_us);
        ArchiveName { timeline, index: mark.index, time_us, revision: mark.revision, kind: ArchiveObjectKind::Base }
    }

    pub fn registers(timeline: u64, time_us: u64) -> ArchiveName {
        ArchiveName { timeline, index: 0, time_us, revision: 0, kind: ArchiveObjectKind::Registers }
    }

    /// Returns the name of a failure record, which states that the objects after index `base`, up to the position of
    /// `end`, cannot be replayed.
    pub fn failure(base: u64, end: ArchiveName) -> ArchiveName {
        ArchiveName { kind: ArchiveObjectKind::Failure { base }, ..end }
    }

    /// Returns the name of the record which states that this object, or the base of this part, is damaged.
    pub fn damage_record(self) -> ArchiveName {
        ArchiveName::failure(self.owner().first_index().unwrap_or_default(), self)
    }

    /// If this is a record of damage, returns the object that has exactly its range.
    pub fn subject(&self) -> Option<ArchiveName> {
        let ArchiveObjectKind::Failure { base } = self.kind else { return None };
        let kind = match self.index {
            0 => ArchiveObjectKind::Registers,
            index if index == base => ArchiveObjectKind::Base,
            _ => ArchiveObjectKind::Segment { after: base },
        };
        Some(ArchiveName { kind, ..*self })
    }

    /// The index of the state from which a base or a segment starts. `None` for other objects.
    pub fn first_index(&self) -> Option<u64> {
        match self.kind {
            ArchiveObjectKind::Base => Some(self.index),
            ArchiveObjectKind::Segment { after } | ArchiveObjectKind::Run { after, .. } => Some(after),
            ArchiveObjectKind::Part(_) | ArchiveObjectKind::Registers | ArchiveObjectKind::Failure { .. } => None,
        }
    }

    /// Whether this is a base or a segment that starts at, contains or ends at the log index `index`.
    pub fn touches(&self, index: u64) -> bool {
        self.first_index().is_some_and(|first| (first..=self.index).contains(&index))
    }

    pub fn has_entries(&self) -> bool {
        self.first_index().is_some_and(|first| first < self.index)
    }

    pub fn is_run(&self) -> bool {
        matches!(self.kind, ArchiveObjectKind::Run { .. })
    }

    /// If this names a part of a base snapshot, returns the name of that base. Otherwise returns this name.
    pub fn owner(self) -> ArchiveName {
        match self.kind {
            ArchiveObjectKind::Part(_) => ArchiveName { kind: ArchiveObjectKind::Base, ..self },
            _ => self,
        }
    }

    /// Returns the last written of `names`, which must be sorted. A clock may have been wrong, so times decide only
    /// between timelines whose log positions do not show their order.
    pub fn newest<'a>(names: impl IntoIterator<Item = &'a ArchiveName>) -> Option<&'a ArchiveName> {
        let mut ends = Vec::<&ArchiveName>::new();
        for name in names {
            ends.retain(|end| end.timeline != name.timeline && end.index >= name.index);
            ends.push(name);
        }
        ends.into_iter().max_by_key(|name| (name.time_us, name.revision))
    }

    /// The text that sorts directly before all names with this timeline and index.
    pub fn sort_prefix(&self) -> String {
        format!("{:016}-{:016}", self.timeline, self.index)
    }

    pub fn part(self, number: u64) -> ArchiveName {
        ArchiveName { kind: ArchiveObjectKind::Part(number), ..self }
    }

    /// Whether this is a segment without entries, which only records that time has passed.
    pub fn is_idle_stamp(&self) -> bool {
        self.kind == ArchiveObjectKind::Segment { after: self.index }
    }

    /// Parses the last component of a path. `None` if the archive did not write it.
    pub fn parse(path: &str) -> Option<ArchiveName> {
        let text = path.rsplit('/').next()?;
        let fields: Vec<&str> = text.split(['-', '.']).collect();
        let ([timeline, index, time_us, revision], kind) = fields.split_first_chunk()?;
        let kind = match kind {
            ["base"] => ArchiveObjectKind::Base,
            ["part", number] => ArchiveObjectKind::Part(number.parse().ok()?),
            ["after", index] => ArchiveObjectKind::Segment { after: index.parse().ok()? },
            ["registers"] => ArchiveObjectKind::Registers,
            ["failed", index] => ArchiveObjectKind::Failure { base: index.parse().ok()? },
            _ => return None,
        };
        let (timeline, index) = (timeline.parse().ok()?, index.parse().ok()?);
        let name =
            ArchiveName { timeline, index, time_us: time_us.parse().ok()?, revision: revision.parse().ok()?, kind };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ArchiveName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ArchiveName { timeline, index, time_us, revision, kind } = self;
        write!(f, "{timeline:016}-{index:016}-{time_us:016}-{revision}.")?;
        match kind {
            ArchiveObjectKind::Base => write!(f, "base"),
            ArchiveObjectKind::Part(number) => write!(f, "part-{number}"),
            ArchiveObjectKind::Segment { after } => write!(f, "after-{after}"),
            ArchiveObjectKind::Run { after, .. } => write!(f, "after-{after} (several segments)"),
            ArchiveObjectKind::Registers => write!(f, "registers"),
            ArchiveObjectKind::Failure { base } => write!(f, "failed-{base}"),
        }
    }
}
