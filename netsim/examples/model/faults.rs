//! Faults for `--break`: each leaves out one rule of the core.

use clap::ValueEnum;

/// A rule that is left out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Fault {
    /// A voter that restarts votes at once, whatever it has promised before.
    NoRestartSilence,
    /// A standby that restarts forgets what it granted.
    NoGrantorSilence,
    /// A holder counts its lease from the arrival of the answer.
    LeaseFromReceipt,
    /// A promise is only as long as the lease, on the grantor's own clock.
    NoDriftMargin,
    /// A board starts the service although its own promise to the former active binds.
    NoOwnVote,
    /// A standby starts the service after a silence, without the master.
    SilenceIsEnough,
    /// A vote leaves before it is on disk.
    VoteBeforeDurable,
    /// A voter votes while it is bound by a promise.
    VotesWhileBound,
    /// What a master grants may outlive its own lease.
    #[value(name = "grants-outlive-the-reign")]
    GrantsOutliveLeadership,
    /// A takeover keeps the epoch of the former active.
    EpochReused,
    /// A master agrees to a takeover although its own promise to the active binds.
    TakesWhenBound,
    /// A master that steps down ignores the leases that it issued (rule `issued-lease-binds`).
    ForgetsWhatItIssued,
    /// Voters elect a board with an older table.
    StaleTableWins,
    /// A master acts on a table that is only on its own disk.
    ServesBeforeChosen,
    /// An active runs on the support of one voter (rule `voters-extend-lease`, like the next six).
    OneSupporterIsEnough,
    /// A follower writes a table that takes the service from the board that it supports.
    WritesWhileSupporting,
    /// A master proposes a takeover although it has supported the active as a follower.
    ProposesWhileSupporting,
    /// A voter that restarts writes any table at once, whatever it has supported before.
    ForgetsItsSupport,
    /// A voter supports an active although its written table has moved the service.
    SupportsAfterMove,
    /// A voter supports by a table that is not durable yet.
    SupportsBeforeDurable,
    /// A voter restarts with an older release while its promise as a supporter binds.
    DowngradesWhileBound,
    /// An active answers an fsync alone while its row is ready (rule `alone-only-when-unready`).
    AloneWhileReady,
    /// An active answers alone as soon as it has sent `Unready`.
    AloneOnceClaimed,
    /// `Unready` does not raise the revision, so a delayed `Ready` still counts (rule `unready-ends-claims`).
    UnreadyKeepsTheRevision,
    /// `Ready` and `Filled` leave before they are on disk (rule `vouched-before-claimed`).
    ClaimsBeforeDurable,
    /// A board becomes ready without the fsyncs that were answered alone (rule `needed-before-ready`).
    ReadyWithAnyState,
    /// During a switch, an fsync needs only the filled board (rule `both-while-switching`).
    SwitchDropsTheStandby,
    /// The direct link stays open when fsyncs need a second board (rule `direct-only-to-the-sole-need`).
    DirectLinkStaysOpen,
    /// The board that gives the only vote away writes the last table itself (rule `vote-moves-first`, like the next two).
    GiverEndsTheMove,
    /// The only voter sends a table before its own disk has it.
    PartnerStoresFirst,
    /// The board that gets the only vote ignores the leases of the other one.
    PartnerInheritsNothing,
    /// A first standby gets ready while the active's own lease runs (rule `sole-board-runs-on`, like the next one).
    ReadyOnOwnLease,
    /// A first standby gets ready while the active's disk has a row without it.
    ReadyBeforeRowIsDurable,
    /// An active counts the longest lease, whatever was granted (rule `measured-lease`).
    CountsTheLongestLease,
}

impl Fault {
    /// The name of the fault for `--break`.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// The name of the run that detects the fault.
    pub(crate) fn run(self) -> &'static str {
        match self {
            Self::NoRestartSilence
            | Self::LeaseFromReceipt
            | Self::NoDriftMargin
            | Self::VoteBeforeDurable
            | Self::VotesWhileBound => "election",
            Self::NoGrantorSilence => "restarts",
            Self::NoOwnVote
            | Self::SilenceIsEnough
            | Self::GrantsOutliveLeadership
            | Self::EpochReused
            | Self::TakesWhenBound
            | Self::ForgetsWhatItIssued
            | Self::StaleTableWins
            | Self::ServesBeforeChosen => "takeover",
            Self::OneSupporterIsEnough
            | Self::WritesWhileSupporting
            | Self::ProposesWhileSupporting
            | Self::SupportsAfterMove => "support",
            Self::ForgetsItsSupport | Self::DowngradesWhileBound => "supporter-restarts",
            Self::SupportsBeforeDurable => "support-epochs",
            Self::AloneWhileReady
            | Self::AloneOnceClaimed
            | Self::UnreadyKeepsTheRevision
            | Self::ClaimsBeforeDurable
            | Self::ReadyWithAnyState
            | Self::SwitchDropsTheStandby
            | Self::DirectLinkStaysOpen => super::FSYNCS,
            Self::ReadyOnOwnLease | Self::ReadyBeforeRowIsDurable | Self::CountsTheLongestLease => {
                super::SOLE
            }
            Self::GiverEndsTheMove | Self::PartnerStoresFirst | Self::PartnerInheritsNothing => {
                super::PAIR
            }
        }
    }
}
