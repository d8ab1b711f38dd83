//! Staged rollouts: decides whether a board may start to install a release. A wave is the group of boards in one stage.
//!
//! There is no coordinator. Each board computes the same waves from the list of members, and decides from the signed
//! results of the other boards. A missing result only causes a delay, because a wave needs a success to end.

use std::collections::{BTreeMap, BTreeSet};

use crate::notes::Notes;
use crate::{Id, Phase, Release, Report, Wave, Window};

/// The mesh as one board sees it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Fleet {
    /// All members, including this board and the boards that are down.
    pub members: BTreeMap<Id, Member>,
    /// The members with a connection to this board.
    pub links: BTreeMap<Id, Cost>,
    /// The boards that have left the mesh.
    pub gone: BTreeSet<Id>,
    /// False while this board may not know all members. The board then starts no release that has waves.
    pub is_known: bool,
    /// Whether this board fetches the releases of all boards, as voters do.
    pub carries_all: bool,
    /// Whether a majority of the voters is up, so that the mesh can accept an order for a service.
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
    /// A third board relays the traffic.
    Relayed,
    /// The neighbour's traffic costs money.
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
    /// The board's labels, as `key=value`.
    pub labels: Vec<String>,
    /// The processor architecture.
    pub arch: String,
    /// The size class.
    pub class: String,
    /// Whether the board answers.
    pub is_up: bool,
}

/// Why a board may not start to install.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Blocker {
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
    /// The version that the board has committed, or 0.
    committed: u64,
    /// A full disk or expired metadata keeps the board from starting. No other board waits for this board.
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
        let no_report = Report::default();
        let participants = fitting.map(|(&id, member)| {
            let report = notes.report(id, &release.name).unwrap_or(&no_report);
            let of_package = all.iter().filter(|it| it.name == release.name && it.fits(member));
            let phase = report.phase_of(release, &Vec::from_iter(of_package));
            let is_unable = report.unable_at == Some(timestamp) && phase != Phase::Committed;
            Participant { id, member, phase, committed: report.committed, is_unable }
        });
        let mut remaining: Vec<Participant<'_>> =
            participants.filter(|it| it.phase != Phase::Skipped).collect();
        // The salt changes the order of the boards for each release and round.
        let salt = format!("{} {}", release.target(), release.round);
        remaining.sort_by_cached_key(|it| Id::of(&[&it.id.0, salt.as_bytes()].concat()));
        let mut waves: Vec<Vec<Participant<'_>>> = Vec::new();
        for wave in &release.rollout.waves {
            let earlier = waves.iter().flatten().filter(|it| it.is_for(wave)).count();
            let all = earlier + remaining.iter().filter(|it| it.is_for(wave)).count();
            let count = (all * usize::from(wave.percent)).div_ceil(100).saturating_sub(earlier);
            waves.push(remaining.extract_if(.., |it| it.is_for(wave)).take(count).collect());
        }
        waves.push(remaining);
        Self { release, is_paused: notes.is_paused(release), waves }
    }

    /// The reason that blocks all boards, if any.
    pub(crate) fn stop_reason(&self) -> Option<Blocker> {
        let halted = self.waves.iter().zip(1..).find_map(|(participants, wave)| {
            let failed = participants.iter().filter(|it| it.phase == Phase::Failed).count();
            self.is_too_many(failed, participants).then_some(Blocker::Halted {
                wave,
                failed,
                of: participants.len(),
            })
        });
        halted.or(self.is_paused.then_some(Blocker::Paused))
    }

    /// What blocks this board. None: the board may start.
    pub(crate) fn blocker(&self, board: Id, unix: u64) -> Option<Blocker> {
        let closed = self.release.rollout.window.filter(|it| !it.is_open(unix));
        self.stop_reason().or_else(|| self.waits_for(board)).or(closed.map(Blocker::Window))
    }

    /// What blocks a board that downgrades from a revoked version. A downgrade has no waves, but `at_once` still
    /// applies.
    pub(crate) fn downgrade_blocker(&self, board: Id) -> Option<Blocker> {
        let above = self.participants().filter(|it| it.committed > self.release.version);
        self.turn(board, above)
    }

    /// Why no board will continue without the help of an operator.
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
            match self.waits_for(participant.id)? {
                blocker @ Blocker::NoBoard(..) => why = Some(blocker.to_string()),
                Blocker::Wave(_) => {}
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
    ) -> Option<Blocker> {
        let mut is_before = true;
        let mut ahead = participants.filter(|it| {
            is_before &= it.id != board;
            it.id != board && it.phase == Phase::Installing || is_before && it.is_awaited()
        });
        let participant = ahead.nth(usize::from(self.release.rollout.at_once).checked_sub(1)?)?;
        Some(Blocker::Turn(participant.member.name.clone()))
    }

    /// The earlier wave or board that this board waits for.
    pub(crate) fn waits_for(&self, board: Id) -> Option<Blocker> {
        for (at, participants) in self.waves.iter().enumerate() {
            if participants.iter().any(|it| it.id == board) {
                return self.turn(board, participants.iter());
            }
            // A commit in a later wave shows that this wave had a board, and has passed.
            if let Some(wave) = self.release.rollout.waves.get(at)
                && !self.participants().any(|it| it.is_for(wave))
                && !self.waves[at..].iter().flatten().any(|it| it.phase == Phase::Committed)
            {
                return Some(Blocker::NoBoard(at + 1, wave.label.clone()));
            }
            if !participants.is_empty() && !self.has_passed(participants) {
                return Some(Blocker::Wave(at + 1));
            }
        }
        None
    }

    fn has_passed(&self, participants: &[Participant<'_>]) -> bool {
        // `Installing` counts as a failure, because the release may be the reason why a board went down during its
        // installation.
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
