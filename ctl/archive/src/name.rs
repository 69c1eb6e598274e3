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
    /// A copy of the quorum registers. The index and revision in its name are 0.
    Registers,
    /// Records a failed replay. The replay started from the base snapshot at index `base`, and its target was the
    /// position in this name.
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
            ArchiveObjectKind::Registers => write!(f, "registers"),
            ArchiveObjectKind::Failure { base } => write!(f, "failed-{base}"),
        }
    }
}
