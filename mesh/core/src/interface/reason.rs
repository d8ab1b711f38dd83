//! Why something is not as an operator wants it, as codes and data. The module `words` of this crate turns
//! each into a sentence, the same for the log, the command line and HTTP.

use core::net::IpAddr;

use super::capacity::{BoardUse, InstanceUse, Survival};
use super::views::ViewState;
use crate::base::id::{Digest16, NodeId, PublicKey};
use crate::state::table::CheckpointId;
use crate::wire::hello::Refusal;

/// An explanation about this node, a member, a service or a command. Boards appear by name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Reason {
    /// There is nothing to explain.
    #[default]
    Nothing,
    /// About the master.
    Master(MasterReason),
    /// About what this node sees of the mesh.
    View(ViewReason),
    /// About members that run an older version.
    Outdated(Outdated),
    /// About a member.
    Board(BoardReason),
    /// About a service.
    Service(ServiceReason),
    /// A fact about an object.
    Finding(Finding),
    /// Why a command was not carried out.
    Command(CommandError),
    /// Whether the mesh would survive the next failure of a board.
    Survival(Box<Survival>),
}

macro_rules! into_reason {
    ($($name:ident $from:ident),*) => {
        $(impl From<$from> for Reason {
            fn from(reason: $from) -> Self {
                Self::$name(reason)
            }
        })*
    };
}

into_reason!(Master MasterReason, View ViewReason, Board BoardReason, Service ServiceReason);
into_reason!(Finding Finding, Command CommandError, Outdated Outdated);

/// What is wrong with the master or the voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MasterReason {
    /// The others refuse this board because another board has its key.
    RefusedAsDuplicate,
    /// Too few voters are up: nothing can be changed.
    TooFewVoters {
        /// Voters that may come back.
        down: Vec<String>,
        /// Voters that left.
        left: Vec<String>,
    },
    /// The master is down.
    Down,
    /// The loss of one more voter would stop all changes.
    OneLossFromStop {
        /// Voters that are up.
        up: usize,
        /// How many voters there are.
        voters: usize,
    },
    /// There is one voter.
    DecidesAlone,
    /// This board is no voter, and it reaches none of these boards.
    NoVoteHere(Vec<String>),
}

/// Why this node sees only a part of the mesh, or none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ViewReason {
    /// The first record is not on disk yet.
    WaitsForDisk,
    /// The node stopped permanently.
    Halted(String),
    /// The node left.
    Left,
    /// A member refused this node.
    RefusedBy(String, Refusal),
    /// This node refuses a member.
    Refuses(String, Refusal),
    /// No board of the ticket answers.
    NobodyAnswers,
    /// No other board has joined.
    NobodyJoined,
    /// Too many of the watched members are silent.
    Isolated {
        /// How many members are silent.
        silent: usize,
        /// How many members this node watches.
        of: usize,
    },
    /// All other members are down or left.
    AllGone,
    /// A member announces a placement table that the voters have not signed.
    Doubts(String),
}

/// Members that run an older version, and the protections that do not hold because of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outdated {
    /// The members.
    pub boards: Vec<String>,
    /// The protections that do not hold.
    pub gaps: Vec<Gap>,
}

/// A protection that does not hold while some members speak only an older wire version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gap {
    /// These members trust every member about which board runs what. If one of them is a voter, all members do.
    Table,
    /// Every member can read the environment of every service.
    Environment,
    /// Orders of revoked operators are accepted, and members can replay orders.
    Orders,
    /// A board that came in with a revoked ticket can stay.
    Admission,
    /// These members trust every member about where a service runs.
    Serving,
}

impl Gap {
    /// Every gap, the worst first.
    pub const ALL: [Self; 5] =
        [Self::Table, Self::Environment, Self::Orders, Self::Admission, Self::Serving];

    /// The wire version that all members must speak to close this gap.
    pub fn closed_by(self) -> u16 {
        match self {
            Self::Table | Self::Environment | Self::Orders | Self::Admission | Self::Serving => {
                crate::wire::WIRE_SIGNS
            }
        }
    }
}

/// Why a member is not up, or does not take part in everything.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BoardReason {
    /// The board is leaving, and its services move first.
    Leaving,
    /// The data folder of the board does not survive a reboot.
    Volatile,
    /// The board has stalled for longer than its leases allow.
    Stalled {
        /// The delay in milliseconds.
        worst_ms: u64,
        /// Its preset.
        preset: &'static str,
        /// The longest delay that the preset allows, milliseconds.
        carried_ms: u64,
    },
    /// The listed members get no answer from the board.
    Suspected(Vec<String>),
    /// The board was declared down. The value is the seconds since then.
    Down(u64),
    /// The board has left. The value is the seconds since then.
    Left(u64),
    /// The operator revoked the board.
    Revoked,
    /// The board is drained: it hosts no service and does not vote.
    Drained,
    /// The board hosts no service, but stays a voter until another board replaces it.
    StillDecides,
    /// The board is drained, as is every other board that is up, so its services stay.
    DrainedLikeAll {
        /// Services that run or stand by there.
        left: usize,
    },
    /// The services of the board are moving.
    Draining {
        /// Services that run or stand by there.
        left: usize,
        /// A service that no other board has capacity for, and how many boards failed at which condition.
        stuck: Option<(String, String)>,
    },
    /// The board sleeps, is going to sleep, or is waking. The text describes the decision.
    Resting(String),
}

/// Why a service is not both running and protected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServiceReason {
    /// A job is overdue, or its last run has not succeeded.
    JobWentWrong {
        /// The job.
        name: String,
        /// Its runs.
        job: Box<super::views::JobView>,
        /// Another reason.
        also: Option<Box<ServiceReason>>,
    },
    /// The service is being removed. This board has not reported yet that it stopped.
    Removing(String),
    /// The active is asked to stop the service.
    Stopping,
    /// An operator stopped the service.
    Stopped {
        /// The only board that holds its state.
        only_on: Option<String>,
    },
    /// This board is down, and too few voters are up.
    DownUndecided(String),
    /// This board is down, and the standby will take over.
    DownTakenOver(String),
    /// A board is down, and the standby could not start the service.
    DownUnable {
        /// The board.
        active: String,
        /// The service.
        service: String,
    },
    /// This board is down, and no other board may take over.
    Down(String),
    /// The state of the service is lost on this board.
    StateLost(String),
    /// The state of the service is not on this board, so the standby takes over.
    StateMissing {
        /// The board.
        active: String,
        /// What is missing, as reported by that board.
        why: String,
    },
    /// The service has ended, and is restarted.
    StartsAgain {
        /// How the service ended, as reported by its board.
        exit: String,
        /// The service and the board that has its log. None: the service could not be started.
        logs: Option<(String, String)>,
    },
    /// No master has sent this board a table yet.
    Remembered,
    /// The active has not started the service yet.
    Starting,
    /// The service runs, but some of its containers fail.
    ContainersFail {
        /// Which containers fail, and how, as reported by the active.
        failing: String,
        /// The service, and its board.
        logs: (String, String),
        /// What else is wrong with the service.
        also: Option<Box<Self>>,
    },
    /// The service runs, but its state cannot be copied.
    NotCopied {
        /// Its board.
        active: String,
        /// The reason, as reported by that board.
        why: String,
    },
    /// A commit waits for another board.
    CommitWaits {
        /// How long, in seconds.
        seconds: u64,
        /// What the commit waits for.
        blocked: CommitBlocker,
    },
    /// No board renews the lease. The service keeps running because its service file says `keep-running`.
    Isolated,
    /// The operator who ordered the service was revoked later. The service keeps running.
    OperatorRevoked,
    /// No other board has capacity to be the standby. The text counts the rejected boards by reason.
    NoRoomForStandby(String),
    /// The service has no standby yet.
    NoStandby,
    /// Its standby is being replaced.
    StandbyReplaced,
    /// The standby could not start the service.
    StandbyUnable {
        /// The standby.
        standby: String,
        /// The service.
        service: String,
    },
    /// The state is captured rarely, because the service would otherwise be paused for too long. The value is the
    /// interval in seconds.
    CopiedSeldom(u64),
    /// Its standby is not up.
    StandbyAway,
    /// The standby is not up, and no other board has capacity. The text counts the rejected boards by reason.
    StandbyAwayNoRoom(String),
    /// Its standby is drained or leaving, and no other board has capacity.
    StandbyStuck {
        /// The standby.
        standby: String,
        /// How many boards failed at which condition.
        reasons: String,
    },
    /// The standby has not received its first copy of the state yet.
    StandbyFilling,
    /// The standby has not reported yet that it has the images.
    StandbyFetching,
    /// The disk of this board is nearly full, so older states were removed.
    OlderStatesGone,
    /// The service runs, and has not passed its health check since its start.
    Unchecked {
        /// Why the previous run was killed, as reported by the active.
        before: Option<String>,
    },
    /// The active hands the service over to the standby.
    Moving,
    /// This board is down, and no standby takes over. The service has no data, so any board can start it.
    DownWithoutData(String),
    /// The service has no data, and its board reaches no master.
    NeedsMaster,
    /// The instance runs an earlier version than the first instance of its service.
    AwaitsVersion,
    /// The instance gets no new clients, and stops when its clients are done.
    FinishesClients,
}

/// What a commit waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommitBlocker {
    /// There is no standby.
    NoStandby,
    /// This standby is not up.
    StandbyAway(String),
    /// This standby has not confirmed the state.
    NotConfirmed(String),
    /// This standby cannot write to its disk. A future standby is receiving its first copy.
    DiskFull(String),
    /// A standby cannot write to its disk, and no other board has capacity.
    DiskFullNoRoom {
        /// The standby.
        standby: String,
        /// How many boards failed at which condition.
        reasons: String,
    },
}

/// Something that is known about a service or a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// The status of a service, its board, and the reason.
    Service(&'static str, String, Box<Reason>),
    /// What the service file says of its purpose.
    About(String),
    /// The schedule and the runs of a job.
    Job(Box<super::views::JobView>),
    /// The operator's key that signed its specification, and the ticket behind that key.
    Operator(PublicKey, Digest16),
    /// What the standby of a service could do.
    Standby(String, StandbyFinding),
    /// The age of the newest state that another board confirmed, milliseconds.
    CopyAge(u64),
    /// How long the lease lasts, milliseconds; none: there is no lease.
    Lease(Option<u64>),
    /// How often a service was started under this epoch, and how it ended.
    Starts(u64, String),
    /// This board gave the service up in favour of the standby.
    GivenUp,
    /// This board promised the named board that no other board runs the service. The number is the remaining
    /// milliseconds.
    Promised(String, u64),
    /// This board stands by and could not start the service.
    Unable(String),
    /// States in the store of this board, and whether each is pinned.
    States(Vec<(CheckpointId, bool)>),
    /// The epoch and the revision of the row.
    Row(u64, u64),
    /// The status of a member, the seconds since the status began, and the reason.
    Board(&'static str, u64, Box<Reason>),
    /// The member is the node that answers.
    Answers(ViewState),
    /// This node watches the member: the milliseconds since the last answer, and the round trip in microseconds.
    Watched(u128, u128),
    /// This node watches the member and has never had an answer.
    NeverHeard,
    /// Other boards watch the member.
    Unwatched,
    /// There is a connection to this address.
    Connected(String),
    /// There is a connection to this address, and the member is silent.
    Silent(String),
    /// There is no connection. The text is the error of the last attempt.
    NotConnected(String),
    /// The incarnation and the id of the member.
    Identity(u64, NodeId),
    /// The addresses that the member advertises.
    Addresses(Vec<String>),
    /// The load of the member.
    BoardUse(Box<BoardUse>),
    /// The capacity that an instance uses on its boards.
    InstanceUse(InstanceUse),
    /// A constraint of a service, and how many boards that are up meet it, of how many.
    Constraint(String, usize, usize),
    /// The service that this one should be near, and whether it exists.
    Near(String, bool),
    /// The policy of a service, its limits, and its last decision.
    Scaling(Box<super::scaling::ScalingView>),
    /// The last decision about the power of the member, in words.
    Power(String),
    /// Why a member that can sleep is awake now, in words.
    Awake(String),
}

/// What the standby of a service could do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StandbyFinding {
    /// The standby holds the state but cannot start the service, and the active is down.
    Unable,
    /// The standby holds the state but could not start the service if the named board died.
    WouldBeUnable(String),
    /// The standby holds a state and is not up.
    Away,
    /// The standby takes over if the named board dies.
    CarriesOn(String),
    /// The standby holds the state.
    Holds,
    /// The standby holds the state. The named board is receiving its first copy, to become the new standby.
    Replaced(String),
    /// The standby holds no usable state yet.
    NotFilled,
    /// The standby holds the state, but has not reported yet that it has the images.
    Fetching,
}

/// Why a command was not carried out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandError {
    /// The node stopped permanently.
    Halted(String),
    /// The node does not take part.
    NotRunning,
    /// The revocation is not signed by the mesh's root key.
    NotRoot,
    /// The board keeps no more revocations.
    RevocationsFull,
    /// The order is not genuine, has expired, or cannot be run by anybody.
    Refused(String),
    /// No board carries out such an order, or not that one.
    NotHere,
    /// The mesh is not recovered by force.
    NotRecovered(NotRecovered),
    /// No object has this name.
    NoObject(String),
    /// Several members match: the name, and the number of matches.
    Ambiguous(String, usize),
    /// No service has this name.
    NoService(String),
    /// No board has that id.
    NoBoard(NodeId),
    /// The service names no port.
    NoPorts(String),
    /// The service does not serve.
    NotServing(String),
    /// The service does not run.
    NotRunningNow(String),
    /// The board that was asked is not the master.
    NotMaster,
    /// No master was reached in time.
    NoMaster,
    /// The board that should carry the order out did not do so in time.
    NotCarriedOut,
    /// Something else changed the same row.
    Conflict(Conflict),
    /// Nobody knows whether the order will be carried out.
    Unknown(Unanswered),
    /// The table is full.
    TableFull,
    /// Too many orders are in progress.
    Busy,
    /// These boards could not read the order for that service.
    UpdateFirst(String, Vec<String>),
    /// A board does not hold the state that the order names: the board, the state, the service.
    NoState(String, Option<CheckpointId>, String),
    /// The former service of that name is being removed.
    BeingRemoved(String),
    /// Whether a service has a state cannot change; the new file gives it one, or none.
    StateChanged(String, bool),
    /// Another service needs the same port on every board: the port, that service.
    PortTaken(u16, String),
    /// Another service has the same floating address: the address, that service.
    AddressTaken(IpAddr, String),
    /// No board has capacity. The text counts the rejected boards by reason.
    NoRoom(String),
    /// The service is stopped.
    Stopped(String),
    /// The service runs on that board, so nothing has to be recovered.
    NotNeeded(String, String),
    /// No standby of the service is ready.
    NotReady(String),
    /// The standby could not start the service: the standby, the service.
    StandbyUnable(String, String),
    /// The board is leaving by its own operator's order.
    Leaving(String),
    /// Too many boards are drained.
    TooManyDrained,
    /// The board is already being taken out of the mesh.
    LeavingAlready,
    /// The board leaves by force.
    Forced,
    /// The board does not leave: the reason, and whether services have moved.
    Stays(StayReason, Moved),
    /// An error from another board: the code and the text.
    Told(&'static str, String),
    /// The last copy of this service has failed, so it stays on its board.
    NotMoved(String),
    /// A board cannot run the new version of a service, so the old one runs on.
    NotPrepared {
        /// The service.
        service: String,
        /// The board.
        board: String,
        /// What is missing there, for people.
        why: String,
    },
    /// This name would mean both a service and an instance of another one.
    NameClash(String),
    /// The first instance of this service cannot be removed alone.
    FirstInstance(String),
    /// The board of an instance lacks the capacity for its new file: the instance, the board, the metrics.
    NoRoomThere(String, String, String),
    /// An instance cannot move to a chosen board: the instance, the board, why.
    NotMovedThere(String, String, String),
    /// This instance has `spare = 0`, so there is no standby to move to.
    NoStandbyWanted(String),
    /// This board cannot be forgotten, since it was not declared down.
    NotDown(String),
    /// A board cannot be forgotten, since an instance has no other one to run on: the board, the instance.
    StillNeeded(String, String),
}

impl From<crate::policy::placement::NoCapacity> for CommandError {
    fn from(no_capacity: crate::policy::placement::NoCapacity) -> Self {
        Self::NoRoom(no_capacity.reasons)
    }
}

/// Whether services have moved from a board that stays after all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moved {
    /// No service has moved.
    Nothing,
    /// Some services may have moved.
    Some,
}

/// Why a board does not leave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StayReason {
    /// No master can confirm that the remaining boards have a quorum.
    NoMaster,
    /// The remaining boards would have no quorum.
    Needed,
    /// This service needs the board.
    Service(String),
    /// The voters were not changed in time.
    Slow,
}

/// Which change was faster than an order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conflict {
    /// One concurrent change.
    Once,
    /// Repeated concurrent changes.
    Again,
    /// The service runs elsewhere now.
    Moved,
}

/// Why the outcome of an order is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unanswered {
    /// No master answered in time.
    Late,
    /// The master changed.
    MasterChanged,
}

/// Why the mesh is not recovered by force.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotRecovered {
    /// The disk of this board is not durable.
    Volatile,
    /// A master may still decide.
    MasterKnown,
    /// This board has never received a table.
    NoTable,
    /// The voters that are not named dead are a majority.
    EnoughLive,
    /// The order was made for another board, or for another number of recoveries.
    OtherState,
}

impl CommandError {
    /// For programs: kebab-case, the same whichever board was asked.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Halted(_) => "halted",
            Self::NotRunning => "not-running",
            Self::NotRoot => "not-root",
            Self::RevocationsFull | Self::TooManyDrained => "too-many",
            Self::Refused(_) | Self::NotHere | Self::FirstInstance(_) => "refused",
            Self::NotRecovered(_) => "not-recovered",
            Self::NoObject(_) | Self::NoService(_) | Self::NoBoard(_) => "not-found",
            Self::Ambiguous(..) => "ambiguous",
            Self::NoPorts(_) => "no-ports",
            Self::NotServing(_) | Self::NotRunningNow(_) => "not-serving",
            Self::NotMaster => "not-master",
            Self::NoMaster | Self::Stays(StayReason::NoMaster, _) => "no-master",
            Self::NotCarriedOut | Self::NotMoved(_) | Self::NotMovedThere(..) => "not-carried-out",
            Self::NotPrepared { .. } => "not-prepared",
            Self::Conflict(_) => "conflict",
            Self::Unknown(_) | Self::Stays(StayReason::Slow, _) => "unknown",
            Self::TableFull => "full",
            Self::Busy => "busy",
            Self::UpdateFirst(..) => "update-first",
            Self::NoState(..) => "no-such-state",
            Self::BeingRemoved(_) => "being-removed",
            Self::StateChanged(..) => "state-changed",
            Self::PortTaken(..) => "port-taken",
            Self::AddressTaken(..) => "address-taken",
            Self::NoRoom(_) | Self::NoRoomThere(..) => "no-room",
            Self::NameClash(_) => "name-taken",
            Self::Stopped(_) => "stopped",
            Self::NotNeeded(..) => "not-needed",
            Self::NotReady(_) | Self::NoStandbyWanted(_) => "not-ready",
            Self::StandbyUnable(..) => "standby-unable",
            Self::Leaving(_) => "leaving",
            Self::NotDown(_) => "not-down",
            Self::StillNeeded(..) => "still-needed",
            Self::LeavingAlready => "leaving-already",
            Self::Forced => "forced",
            Self::Stays(StayReason::Needed, _) => "decides-alone",
            Self::Stays(StayReason::Service(_), _) => "services-stay",
            Self::Told(code, _) => code,
        }
    }

    /// What another board answered, by its code and its text.
    pub fn from_remote(code: &str, text: &str) -> Self {
        let text = text.chars().filter(|c| !c.is_control()).collect();
        // A board of another version may send a code that this version does not know.
        let known = REMOTE_CODES.iter().copied().find(|known| *known == code);
        Self::Told(known.unwrap_or("refused"), text)
    }

    #[doc(hidden)]
    pub fn told(code: &str, text: &str) -> Self {
        Self::from_remote(code, text)
    }
}

/// The codes with which a master or another board answers an order.
const REMOTE_CODES: [&str; 25] = [
    "address-taken",
    "being-removed",
    "busy",
    "conflict",
    "full",
    "leaving",
    "name-taken",
    "no-room",
    "no-such-state",
    "not-carried-out",
    "not-down",
    "not-found",
    "not-needed",
    "not-prepared",
    "not-ready",
    "not-serving",
    "port-taken",
    "refused",
    "standby-unable",
    "state-changed",
    "still-needed",
    "stopped",
    "too-many",
    "unknown",
    "update-first",
];
