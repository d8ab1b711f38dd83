//! The faults that have no variant in [`Fault`].
//!
//! `Fault`, `Timed` and `Plan` are released and exhaustive, so they cannot grow. An [`Extended`] fault is therefore
//! encoded as a `Fault::Stop` whose service name is the fault as a JSON object. No service can have such a name.
//! Only this file knows the encoding. Schedules, cues, replay lines and shrinking treat it as any other fault, and a
//! scenario file does not show the difference.

use serde::{Deserialize, Serialize};

use super::{ByRole, Fault};
use crate::queue::BoardIndex;
use crate::scenario::BOARDS_MAX;

/// A fault that has no variant in [`Fault`]. New faults go here.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Extended {
    /// The board's only disk fails, under its journal, its stores and the folders of its services.
    SickDisk {
        node: BoardIndex,
        how: Sickness,
        /// The board's sensors say nothing.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        unreported: bool,
    },
    /// The board's sensors say that its processes wait for memory most of the time.
    MemoryPressure { node: BoardIndex },
    /// The board reports that its network card has no link. Only a partition cuts it off.
    NoCarrier { node: BoardIndex },
    /// The computer shuts down, and its agent starts again `ms` later.
    Reboot { node: BoardIndex, ms: u32 },
    /// An image of the whole card is taken.
    TakeImage { node: BoardIndex },
    /// The board loses power, and its newest image is written to its card. It starts when the fault ends.
    BootImage { node: BoardIndex },
    /// A copy of the whole card runs on a board that was never on, until the fault ends.
    Clone { node: BoardIndex, onto: BoardIndex },
    /// The applications on these boards, or on all, subscribe to a topic or a pattern, also after each restart.
    Subscribe { nodes: Option<Vec<BoardIndex>>, topic: String },
    /// The application publishes `burst` messages of `bytes` every `ms`, unless its node has no capacity.
    Stream { node: BoardIndex, topic: String, ms: u64, burst: Option<usize>, bytes: Option<usize> },
    /// Wherever it stands in the schedule: each service that has data and a standby asks for three copies.
    ThreeCopies,
    /// Any other fault, until its roles are resolved. Files name that fault.
    ByRole(ByRole),
}

/// How a disk fails, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Sickness {
    /// No read or write completes until the fault ends.
    Stalled,
    /// Each write fails with an I/O error.
    Errors,
    /// The file system refuses writes.
    ReadOnly,
    /// No file can grow.
    Full,
    /// Everything works, but each fsync is slow.
    Slow,
}

impl Extended {
    /// The names in scenario files.
    pub(crate) const NAMES: [&str; 10] = [
        "sick-disk",
        "memory-pressure",
        "no-carrier",
        "reboot",
        "take-image",
        "boot-image",
        "clone",
        "subscribe",
        "stream",
        "three-copies",
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::SickDisk { .. } => "sick-disk",
            Self::MemoryPressure { .. } => "memory-pressure",
            Self::NoCarrier { .. } => "no-carrier",
            Self::Reboot { .. } => "reboot",
            Self::TakeImage { .. } => "take-image",
            Self::BootImage { .. } => "boot-image",
            Self::Clone { .. } => "clone",
            Self::Subscribe { .. } => "subscribe",
            Self::Stream { .. } => "stream",
            Self::ThreeCopies => "three-copies",
            Self::ByRole(it) => it.template.name(),
        }
    }

    /// The name in statistics and reports.
    pub(super) fn kind(self) -> &'static str {
        let Self::SickDisk { how, .. } = self else { return self.name() };
        match how {
            Sickness::Stalled => "disk-stalled",
            Sickness::Errors => "disk-errors",
            Sickness::ReadOnly => "disk-read-only",
            Sickness::Full => "disk-full",
            Sickness::Slow => "disk-slow",
        }
    }

    pub(super) fn boards(self) -> Vec<BoardIndex> {
        match self {
            Self::SickDisk { node, .. }
            | Self::MemoryPressure { node }
            | Self::NoCarrier { node }
            | Self::Stream { node, .. }
            | Self::Reboot { node, .. }
            | Self::TakeImage { node }
            | Self::BootImage { node } => vec![node],
            Self::Clone { node, onto } => vec![node, onto],
            Self::Subscribe { nodes, .. } => nodes.unwrap_or_default(),
            Self::ThreeCopies => Vec::new(),
            Self::ByRole(it) => {
                it.template.boards().into_iter().filter(|it| *it < BOARDS_MAX).collect()
            }
        }
    }
}

impl From<Extended> for Fault {
    fn from(fault: Extended) -> Self {
        Self::Stop { service: serde_json::to_string(&fault).expect("numbers and words are JSON") }
    }
}

impl Fault {
    /// The extended fault that this value encodes, if any.
    pub(crate) fn extended(&self) -> Option<Extended> {
        match self {
            Self::Stop { service } if service.starts_with('{') => {
                serde_json::from_str(service).ok()
            }
            _ => None,
        }
    }

    /// The fault with all its fields, for timelines.
    pub(crate) fn details(&self) -> String {
        self.extended().map_or_else(|| format!("{self:?}"), |fault| format!("{fault:?}"))
    }

    /// The original and the copy, if this fault copies a card.
    pub(crate) fn cloned(&self) -> Option<(BoardIndex, BoardIndex)> {
        match (self, self.extended()) {
            (&Self::ClonedIdentity { node, onto }, _)
            | (_, Some(Extended::Clone { node, onto })) => Some((node, onto)),
            (_, Some(Extended::ByRole(it))) => it.template.cloned(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::{Sort, Timed};
    use crate::plan::Plan;
    use crate::scenario;
    use crate::time::SECOND;

    #[test]
    fn extended_faults_are_written_and_read_under_their_own_names() {
        let faults = [
            Extended::SickDisk { node: 1, how: Sickness::ReadOnly, unreported: true },
            Extended::MemoryPressure { node: 1 },
            Extended::NoCarrier { node: 1 },
            Extended::Reboot { node: 1, ms: 5 },
            Extended::TakeImage { node: 1 },
            Extended::BootImage { node: 1 },
            Extended::Clone { node: 1, onto: 2 },
            Extended::Subscribe { nodes: Some(vec![1]), topic: "a".into() },
            Extended::Stream { node: 1, topic: "a".into(), ms: 9, burst: None, bytes: Some(8) },
            Extended::ThreeCopies,
        ];
        assert_eq!(faults.clone().map(Extended::name), Extended::NAMES);
        for fault in faults.map(Fault::from) {
            assert_eq!((fault.sort(), fault.service()), (Sort::Deed, None));
            assert!(fault.boards().first().is_none_or(|board| *board == 1));
            let tag = format!("do = \"{}\"", fault.name());
            let mut plan = Plan::calm(0, 3, 2 * SECOND);
            plan.late.insert(2);
            plan.schedule.push(Timed { at: SECOND, cue: None, lasts: None, fault });
            let line = scenario::line(&plan);
            assert!(line.contains(&tag), "{line}");
            assert_eq!(scenario::parse_line(&line).unwrap().schedule, plan.schedule);
        }
    }
}
