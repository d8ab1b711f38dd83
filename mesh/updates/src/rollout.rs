//! Waves: whether a board may begin with a release.
//!
//! No board leads. Each one computes the same waves from the list of members, and decides from the signed results of the
//! others. A missing result only delays: a wave needs a success to end.

use std::collections::{BTreeMap, BTreeSet};

use crate::notes::Notes;
use crate::{Id, Phase, Release, Report, Wave, Window};

/// The mesh as one board sees it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Fleet {
    /// All members, with this board and those that are down.
    pub members: BTreeMap<Id, Member>,
    /// The members with a connection to this board.
    pub links: BTreeMap<Id, Cost>,
    /// The boards that have left the mesh.
    pub gone: BTreeSet<Id>,
    /// False while this board may not know all members. It then begins no release that has waves.
    pub is_known: bool,
    /// This board is a super-peer: it fetches the releases of all boards.
    pub carries_all: bool,
    /// Most super-peers are up, so the mesh can take an order for a service.
    pub takes_orders: bool,
}

/// The cost of getting bytes from a neighbour, the lowest first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cost {
    /// The neighbour is on the same LAN.
    Lan,
    /// The neighbour is in another network.
    #[default]
    Direct,
    /// A third board carries the bytes, too.
    Relayed,
    /// Each byte of the neighbour costs money.
    Metered,
}

impl Cost {
    /// The cost of a path to a metered neighbour. The path is free if both boards share one uplink: both are metered, and are
    /// at one site. For any other board, the LAN may be a VPN over the neighbour's uplink.
    #[must_use]
    pub fn to_metered(self, shares_uplink: bool) -> Self {
        if self == Self::Lan && shares_uplink { Self::Lan } else { Self::Metered }
    }
}

/// One board.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Member {
    /// The name for users.
    pub name: String,
    /// Its labels, as `key=value`.
    pub labels: Vec<String>,
    /// Its processor.
    pub arch: String,
    /// Its class.
    pub class: String,
    /// Whether it answers.
    pub is_up: bool,
}

/// Why a board does not begin.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Hold {
    #[error(
        "halted: {failed} of {of} boards in wave {wave} failed; push a newer version, or resume"
    )]
    Halted { wave: usize, failed: usize, of: usize },
    #[error("paused by an operator; the signer can resume")]
    Paused,
    #[error("waits for wave {0}")]
    Wave(usize),
    #[error("waits for wave {0}: no board has the label {1}")]
    NoBoard(usize, String),
    #[error("waits for {0}")]
    Turn(String),
    #[error("waits for the window at {:02}:{:02} UTC", .0.from / 60, .0.from % 60)]
    Window(Window),
}

/// A board in a wave.
#[derive(Debug)]
pub(crate) struct Participant<'a> {
    pub(crate) id: Id,
    pub(crate) member: &'a Member,
    pub(crate) phase: Phase,
    /// The version that it has committed, or 0.
    committed: u64,
    /// Its disk or its clock keeps it from beginning. It holds no other board up.
    pub(crate) is_unable: bool,
}

/// The boards of a release, wave by wave.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    release: &'a Release,
    is_paused: bool,
    pub(crate) waves: Vec<Vec<Participant<'a>>>,
}

impl<'a> Plan<'a> {
    /// `all` and `timestamp` are the releases and the version of this board's metadata.
    pub(crate) fn new(
        release: &'a Release,
        (all, timestamp): (&[Release], u64),
        fleet: &'a Fleet,
        notes: &Notes,
    ) -> Self {
        let fitting = fleet.members.iter().filter(|(_, member)| release.fits(member));
        let silence = Report::default();
        let participants = fitting.map(|(&id, member)| {
            let report = notes.report(id, &release.name).unwrap_or(&silence);
            let of_package = all.iter().filter(|it| it.name == release.name && it.fits(member));
            let phase = report.phase_of(release, &Vec::from_iter(of_package));
            let is_unable = report.unable_at == Some(timestamp) && phase != Phase::Committed;
            Participant { id, member, phase, committed: report.committed, is_unable }
        });
        let mut left: Vec<Participant<'_>> =
            participants.filter(|it| it.phase != Phase::Skipped).collect();
        // Another board is the first one in each release and round.
        let salt = format!("{} {}", release.target(), release.round);
        left.sort_by_cached_key(|it| Id::of(&[&it.id.0, salt.as_bytes()].concat()));
        let mut waves: Vec<Vec<Participant<'_>>> = Vec::new();
        for wave in &release.rollout.waves {
            let earlier = waves.iter().flatten().filter(|it| it.is_for(wave)).count();
            let all = earlier + left.iter().filter(|it| it.is_for(wave)).count();
            let count = (all * usize::from(wave.percent)).div_ceil(100).saturating_sub(earlier);
            waves.push(left.extract_if(.., |it| it.is_for(wave)).take(count).collect());
        }
        waves.push(left);
        Self { release, is_paused: notes.is_paused(release), waves }
    }

    /// The reason that holds all boards.
    pub(crate) fn stop(&self) -> Option<Hold> {
        let halted = self.waves.iter().zip(1..).find_map(|(participants, wave)| {
            let failed = participants.iter().filter(|it| it.phase == Phase::Failed).count();
            self.is_too_many(failed, participants).then_some(Hold::Halted {
                wave,
                failed,
                of: participants.len(),
            })
        });
        halted.or(self.is_paused.then_some(Hold::Paused))
    }

    /// None: the board may begin.
    pub(crate) fn hold(&self, board: Id, unix: u64) -> Option<Hold> {
        let closed = self.release.rollout.window.filter(|it| !it.is_open(unix));
        self.stop().or_else(|| self.before(board)).or(closed.map(Hold::Window))
    }

    /// The same for a board that leaves a revoked version. That has no waves, but the boards still take turns.
    pub(crate) fn hold_down(&self, board: Id) -> Option<Hold> {
        let above = self.participants().filter(|it| it.committed > self.release.version);
        self.turn(board, above)
    }

    /// Why no board will continue unless a person helps.
    pub(crate) fn deadlock(&self) -> Option<String> {
        let mut why = self
            .participants()
            .find(|it| it.is_unable && it.member.is_up)
            .map(|it| format!("{} cannot begin", it.member.name));
        for participant in
            self.participants().filter(|it| it.is_awaited() || it.phase == Phase::Installing)
        {
            if participant.phase == Phase::Installing
                || participant.committed > self.release.version
            {
                return None;
            }
            match self.before(participant.id)? {
                hold @ Hold::NoBoard(..) => why = Some(hold.to_string()),
                Hold::Wave(_) => {}
                _ => return None,
            }
        }
        why
    }

    /// Whether more than half of the boards have committed the release.
    pub(crate) fn has_majority(&self) -> bool {
        2 * self.participants().filter(|it| it.phase == Phase::Committed).count()
            > self.participants().count()
    }

    pub(crate) fn participants(&self) -> impl Iterator<Item = &Participant<'a>> {
        self.waves.iter().flatten()
    }

    fn turn<'s>(
        &self,
        board: Id,
        participants: impl Iterator<Item = &'s Participant<'s>>,
    ) -> Option<Hold> {
        let mut is_before = true;
        let mut ahead = participants.filter(|it| {
            is_before &= it.id != board;
            it.id != board && it.phase == Phase::Installing || is_before && it.is_awaited()
        });
        let participant = ahead.nth(usize::from(self.release.rollout.at_once).checked_sub(1)?)?;
        Some(Hold::Turn(participant.member.name.clone()))
    }

    /// The wave or the board that is before this one.
    pub(crate) fn before(&self, board: Id) -> Option<Hold> {
        for (at, participants) in self.waves.iter().enumerate() {
            if participants.iter().any(|it| it.id == board) {
                return self.turn(board, participants.iter());
            }
            // A commit in a later wave shows that this wave had a board, and has passed.
            if let Some(wave) = self.release.rollout.waves.get(at)
                && !self.participants().any(|it| it.is_for(wave))
                && !self.waves[at..].iter().flatten().any(|it| it.phase == Phase::Committed)
            {
                return Some(Hold::NoBoard(at + 1, wave.label.clone()));
            }
            if !participants.is_empty() && !self.has_passed(participants) {
                return Some(Hold::Wave(at + 1));
            }
        }
        None
    }

    fn has_passed(&self, participants: &[Participant<'_>]) -> bool {
        // The release may be the reason why a board went down after it began.
        let bad =
            participants.iter().filter(|it| matches!(it.phase, Phase::Failed | Phase::Installing));
        !participants.iter().any(Participant::is_awaited)
            && participants.iter().any(|it| it.phase == Phase::Committed)
            && !self.is_too_many(bad.count(), participants)
    }

    fn is_too_many(&self, failed: usize, participants: &[Participant<'_>]) -> bool {
        failed * 100 > participants.len() * usize::from(self.release.rollout.abort_percent)
    }
}

impl Participant<'_> {
    fn is_for(&self, wave: &Wave) -> bool {
        wave.label.is_empty() || self.member.labels.contains(&wave.label)
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.member.is_up
            && !self.is_unable
            && !matches!(self.phase, Phase::Committed | Phase::Failed)
    }
}

#[cfg(test)]
mod tests;
