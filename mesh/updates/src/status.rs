//! The rollouts as one board sees them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::message::Versions;
use crate::rollout::{Blocker, Participant};
use crate::{Phase, Release, Updater};

/// The answer to `update status`.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Status {
    /// The metadata of this board.
    pub metadata: Versions,
    /// The newest release of each package, channel and architecture.
    pub releases: Vec<ReleaseStatus>,
    /// Problems that need the attention of an operator.
    pub warnings: Vec<String>,
    /// The services that an operator has ordered to run everywhere (true), or has stopped.
    pub decrees: BTreeMap<String, bool>,
    /// The sequence number for the next signed message (note) of an operator.
    pub next_note: u64,
    /// The bytes of all messages about updates that this board has sent since its start.
    pub sent_bytes: u64,
    /// The same for received messages.
    pub received_bytes: u64,
}

/// One rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReleaseStatus {
    /// The release.
    pub release: Release,
    /// `spreading`, `done`, `halted`, `paused`, `stale`, `stuck` or `no-board`. It can be done without a board that is down and has not begun.
    pub state: String,
    /// Why the rollout is halted, paused or stuck.
    pub why: String,
    /// Set if its metadata has expired: when, in unix seconds.
    pub stale_since: Option<u64>,
    /// Its boards, in the order of the rollout.
    pub boards: Vec<BoardStatus>,
}

impl ReleaseStatus {
    /// The field `state` as an enum.
    pub fn rollout_state(&self) -> RolloutState {
        RolloutState::from_name(&self.state)
    }
}

/// The state of a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RolloutState {
    /// Boards are fetching or installing the release.
    Spreading,
    /// The rollout waits for no board.
    Done,
    /// Too many boards have failed.
    Halted,
    /// An operator has paused the rollout.
    Paused,
    /// The metadata of the release has expired.
    Stale,
    /// No remaining board can start to install.
    Stuck,
    /// The release applies to no board.
    NoBoard,
    /// A newer board has reported a state that this program does not know.
    Unknown,
}

impl RolloutState {
    /// The name of the state in JSON and in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Spreading => "spreading",
            Self::Done => "done",
            Self::Halted => "halted",
            Self::Paused => "paused",
            Self::Stale => "stale",
            Self::Stuck => "stuck",
            Self::NoBoard => "no-board",
            Self::Unknown => "unknown",
        }
    }

    pub(crate) fn from_name(name: &str) -> Self {
        let known = [
            Self::Spreading,
            Self::Done,
            Self::Halted,
            Self::Paused,
            Self::Stale,
            Self::Stuck,
            Self::NoBoard,
        ];
        known.into_iter().find(|state| state.as_str() == name).unwrap_or(Self::Unknown)
    }
}

/// One board in a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BoardStatus {
    /// The name of the board.
    pub name: String,
    /// Its wave, from 1.
    pub wave: usize,
    /// The version that the board has committed, or 0.
    pub committed: u64,
    /// The progress of the board.
    pub phase: Phase,
    /// Why the board waits or has failed.
    pub why: String,
}

impl Updater {
    /// The rollouts as this board sees them.
    pub fn status(&self) -> Status {
        let last = Some(self.warning.clone()).filter(|it| !it.is_empty());
        Status {
            metadata: self.metadata.versions(),
            releases: self.metadata.newest().map(|it| self.status_of(it)).collect(),
            warnings: self.metadata.warnings().chain(self.ignored_removals()).chain(last).collect(),
            next_note: self
                .notes
                .of_operators()
                .map(|it| it.number)
                .max()
                .unwrap_or(0)
                .saturating_add(1),
            decrees: self
                .everywhere_orders()
                .map(|(name, it)| (name.to_owned(), it.service.is_some()))
                .collect(),
            sent_bytes: self.sent_bytes,
            received_bytes: self.received_bytes,
        }
    }

    fn status_of(&self, release: &Release) -> ReleaseStatus {
        let plan = self.plan(release);
        let board = |participant: &Participant<'_>, wave| {
            let report =
                self.notes.report(participant.id, &release.name).cloned().unwrap_or_default();
            let why = match participant.phase {
                Phase::Committed => None,
                Phase::Failed | Phase::Fetching | Phase::Waiting if !report.why.is_empty() => {
                    Some(report.why)
                }
                _ if participant.id == self.me => self.obstacle(release),
                _ if !participant.member.is_up => Some("the board is down".to_owned()),
                Phase::Waiting if report.committed > release.version => {
                    plan.downgrade_blocker(participant.id).map(|blocker| blocker.to_string())
                }
                Phase::Waiting => {
                    plan.blocker(participant.id, self.now.unix).map(|blocker| blocker.to_string())
                }
                _ => None,
            };
            let (name, why) = (participant.member.name.clone(), why.unwrap_or_default());
            BoardStatus { name, wave, committed: report.committed, phase: participant.phase, why }
        };
        let (stop, stale_since) =
            (plan.stop_reason(), self.metadata.stale_since(release, self.now.unix));
        // A board that is down during its installation keeps the rollout open. The board may be restarting its program,
        // or the release may have broken the board.
        let is_open = |participant: &Participant<'_>| {
            participant.is_awaited() || participant.phase == Phase::Installing
        };
        let deadlock = plan.deadlock();
        let state = match stop {
            Some(Blocker::Halted { .. }) => RolloutState::Halted,
            _ if plan.participants().next().is_none() => RolloutState::NoBoard,
            _ if deadlock.is_none() && !plan.participants().any(is_open) => RolloutState::Done,
            Some(_) => RolloutState::Paused,
            None if stale_since.is_some() => RolloutState::Stale,
            None if deadlock.is_some() => RolloutState::Stuck,
            None => RolloutState::Spreading,
        };
        let waves = plan.waves.iter().zip(1..);
        ReleaseStatus {
            release: release.clone(),
            state: state.as_str().to_owned(),
            why: stop
                .map(|blocker| blocker.to_string())
                .or(deadlock.filter(|_| state == RolloutState::Stuck))
                .unwrap_or_default(),
            stale_since,
            boards: waves
                .flat_map(|(participants, wave)| {
                    participants.iter().map(move |participant| board(participant, wave))
                })
                .collect(),
        }
    }
}
