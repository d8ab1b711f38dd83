//! The faults: one variant of [`Fault`] for each, and one table each in a scenario file.
//!
//! A fault begins at a time. Some faults also last for a time. The simulator counts a fault as *injected* when it
//! begins, and as *felt* when it has an effect on a board. A partition that blocked no message has tested nothing.

mod envelope;
mod extended;
mod kinds;
mod roles;

use serde::{Deserialize, Serialize};

use crate::cue::Cue;
use crate::net::nat::{EXPIRES, Filter, Mapping};
use crate::queue::BoardIndex;
use crate::scenario::span;
use crate::time::Nanos;

pub(crate) use extended::{Extended, Sickness};
pub use kinds::Sort;
pub(crate) use roles::{ByRole, Role};

/// A fault, or an action of an operator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// The process ends at once. The host stays up and resets the connections, and written data survives. The
    /// process starts again when the fault ends.
    Crash {
        /// The board.
        node: BoardIndex,
    },
    /// The whole board loses power. Data that was not synced is lost, torn or full of holes. The board is
    /// switched on again when the fault ends.
    PowerCut {
        /// The board.
        node: BoardIndex,
    },
    /// The board loses power and its disk, with its identity. When the fault ends, a new board with the same
    /// name joins with a new ticket. (A lost journal alone has the same effect on a node, because the driver
    /// refuses a key without its journal.)
    Wipe {
        /// The board.
        node: BoardIndex,
    },
    /// The process gives its roles to other boards, ends, and starts again some time later.
    Shutdown {
        /// The board.
        node: BoardIndex,
        /// Time from the end of the process to its next start, milliseconds.
        ms: u64,
        /// The board stays the active or standby of its services, which keep running under their shims.
        #[serde(default, rename = "agent-only", skip_serializing_if = "core::ops::Not::not")]
        agent_only: bool,
    },
    /// Starts a board that is down.
    Restart {
        /// The board.
        node: BoardIndex,
    },
    /// The process gets no input and no timers. At the end it gets everything at once.
    Pause {
        /// The board.
        node: BoardIndex,
    },
    /// Every fsync takes 50 ms to 3 s.
    SlowFsync {
        /// The board.
        node: BoardIndex,
    },
    /// Nothing passes between two boards that share no group. Boards that are not named form one more group.
    /// A board in two groups is a bridge between them.
    Partition {
        /// The groups of boards that stay connected.
        groups: Vec<Vec<BoardIndex>>,
    },
    /// Nothing passes in one direction. The other direction works.
    OneWayCut {
        /// The senders whose packets are lost.
        from: Vec<BoardIndex>,
        /// The receivers that do not get them.
        to: Vec<BoardIndex>,
    },
    /// This percentage of segments is lost everywhere. Streams are reliable, so the loss shows as delay.
    Loss {
        /// 0 to 50.
        percent: u8,
    },
    /// Packets in one direction take longer.
    Delay {
        /// The senders.
        from: Vec<BoardIndex>,
        /// The receivers.
        to: Vec<BoardIndex>,
        /// Additional delay, milliseconds.
        ms: u64,
    },
    /// Every packet takes longer by a random time.
    Jitter {
        /// The highest additional delay, milliseconds.
        ms: u64,
    },
    /// Packets to and from the board wait in a queue. At the end all of them arrive at once.
    Clog {
        /// The board.
        node: BoardIndex,
    },
    /// The board's uplink is slow, so packets that it sends queue up.
    Bandwidth {
        /// The board.
        node: BoardIndex,
        /// Kilobits per second.
        kbit: u64,
    },
    /// The board's link comes and goes.
    Flap {
        /// The board.
        node: BoardIndex,
        /// Length of each phase, with the link and without it, milliseconds.
        ms: u64,
    },
    /// Every connection of the board breaks, and both ends notice. One flipped bit has this effect on an
    /// authenticated stream.
    Reset {
        /// The board.
        node: BoardIndex,
    },
    /// A middlebox forgets the board's connections: their packets vanish in both directions, and neither end
    /// is notified. New connections work.
    HalfOpen {
        /// The board.
        node: BoardIndex,
    },
    /// The board is behind a NAT. [`crate::net::nat`] says which boards can dial it.
    Nat {
        /// The board.
        node: BoardIndex,
        /// How the NAT chooses the external port.
        #[serde(default, skip_serializing_if = "is_default")]
        mapping: Mapping,
        /// Which packets the NAT lets in.
        #[serde(default, skip_serializing_if = "is_default")]
        filter: Filter,
        /// A mapping ends when no packet has left through it for this time, ns. In files it is a text such as
        /// "30s".
        #[serde(default = "expires", skip_serializing_if = "expires_as_usual", with = "span")]
        expires: Nanos,
    },
    /// The board gets another address. Its connections are dead, and nobody can dial the old address.
    Roam {
        /// The board.
        node: BoardIndex,
    },
    /// The process ends some time after each start, and starts again half a second later.
    CrashLoop {
        /// The board.
        node: BoardIndex,
        /// Time from a start to the end of the process, milliseconds.
        ms: u64,
    },
    /// The process gets the processor only occasionally, and then handles all waiting input.
    Stutter {
        /// The board.
        node: BoardIndex,
        /// Time between two such moments, milliseconds.
        ms: u64,
    },
    /// The whole board sleeps, with its services and their shims. Its lease clock keeps running.
    Suspend {
        /// The board.
        node: BoardIndex,
    },
    /// The time of day is set. This does not change the lease clock.
    ClockJump {
        /// The board.
        node: BoardIndex,
        /// Seconds to add; negative to set the time back.
        seconds: i64,
    },
    /// The board loses power, and one synced bit of the journal flips. The board refuses to start with that
    /// journal, and its operator puts in a new disk, as after a wipe.
    BitRot {
        /// The board.
        node: BoardIndex,
    },
    /// The same, but another write has overwritten a sector of the journal.
    MisdirectedWrite {
        /// The board.
        node: BoardIndex,
    },
    /// An image of the journal is taken. When the fault ends, the board loses power and comes back with the
    /// image. So it has forgotten what it promised since then.
    RestoredSnapshot {
        /// The board.
        node: BoardIndex,
    },
    /// A copy of the board's card starts on a board that was never on. Both
    /// boards have the same key and the same journal. When the fault ends the copy is switched off, and its
    /// card is gone.
    ClonedIdentity {
        /// The board that is copied.
        node: BoardIndex,
        /// The board that starts with the copy.
        onto: BoardIndex,
    },
    /// Fsyncs of the journal fail. The process stops itself, and starts again a second later.
    FsyncError {
        /// The board.
        node: BoardIndex,
    },
    /// The journal cannot grow, and half of a record is written. The process stops itself, as above.
    FullDisk {
        /// The board.
        node: BoardIndex,
    },
    /// The process sends nonsense to another board.
    Garbage {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process sends a message that is longer than allowed, or a list that claims to have no end.
    Oversize {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process repeats its last message to another board, with the end cut off.
    Truncated {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process repeats its last messages to another board.
    Replay {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process repeats old messages about terms and epochs. They are authentic but out of date.
    StaleTerm {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process repeats the operator's last order about a service, as if it were the master.
    RepeatedOrder {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process reports boards as unreachable in incarnations that they never had, and raises its own incarnation by
    /// a large step.
    FalseIncarnation {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process says that it runs every service, under the present epoch of the service and under one far above.
    FalseServing {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process announces a newer table that makes it the standby of every service, and says that it is the
    /// master.
    FalseTable {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process sends what only a later version would understand: unknown kinds of message, and a record
    /// of itself with unknown signed fields.
    VersionSkew {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
    },
    /// The process resends its last messages to another board at a high rate.
    Flood {
        /// The sender.
        node: BoardIndex,
        /// The receiver.
        to: BoardIndex,
        /// Messages per second.
        #[serde(rename = "per-second")]
        per_second: u64,
    },
    /// Several boards lose power in one instant.
    Blackout {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// The board's clock runs too fast or too slow.
    ClockRate {
        /// The board.
        node: BoardIndex,
        /// Parts per million, −10,000 to 10,000.
        ppm: i32,
    },
    /// The operator tells the board to leave the mesh.
    Leave {
        /// The board.
        node: BoardIndex,
        /// Leave at once: ask nobody, and hand nothing over.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        force: bool,
    },
    /// A board is switched on for the first time.
    Join {
        /// The board.
        node: BoardIndex,
    },
    /// Several boards are switched on for the first time in one instant.
    JoinStorm {
        /// The boards.
        nodes: Vec<BoardIndex>,
    },
    /// Every service on the board ends by itself, with an exit code.
    ServiceCrash {
        /// The board.
        node: BoardIndex,
    },
    /// The board is short of memory. Every three seconds the kernel kills the largest user of memory: the
    /// services, or the agent if no service runs.
    LowMemory {
        /// The board.
        node: BoardIndex,
    },
    /// No service can be started on the board.
    CannotStart {
        /// The board.
        node: BoardIndex,
    },
    /// The programs of the services are missing on the board. It can start none of them, and it knows that.
    LacksProgram {
        /// The board.
        node: BoardIndex,
    },
    /// Services on the board do not end when they are asked to. The shim kills them when their time is over.
    SlowStop {
        /// The board.
        node: BoardIndex,
    },
    /// The board's disk has no space for states of services, its own or others'.
    FullStore {
        /// The board.
        node: BoardIndex,
    },
    /// Bits flip in every file of the board's stores of states. They stay flipped when the fault ends.
    StoreRot {
        /// The board.
        node: BoardIndex,
    },
    /// Every fsync of the board's stores of states fails. If a store has stopped, the operator starts the
    /// agent again when the fault ends, as the error message asks.
    StoreSyncError {
        /// The board.
        node: BoardIndex,
        /// Only fsyncs of folders fail. These make file names durable.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        names: bool,
    },
    /// The board loses power, the folders of services and the store of their states. The journal and the
    /// identity survive.
    StateLost {
        /// The board.
        node: BoardIndex,
    },
    /// The operator orders that a service runs again.
    Run {
        /// The name of the service.
        service: String,
    },
    /// The operator moves a service to its standby.
    Move {
        /// The name of the service.
        service: String,
    },
    /// The operator moves an instance to a board.
    MoveTo {
        /// The name of the service.
        service: String,
        /// The board.
        node: BoardIndex,
    },
    /// The operator gives a service this number of instances.
    Scale {
        /// The name of the service.
        service: String,
        /// How many.
        count: u16,
    },
    /// The operator orders the next version of a service.
    Update {
        /// The name of the service.
        service: String,
        /// This version ends by itself soon after each start.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        fails: bool,
        /// The memory that this version reserves, MiB. `None`: as much as the first one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reserve: Option<u32>,
    },
    /// The operator asks which moves would spread the services better, and orders them one after the other.
    Rebalance,
    /// The operator stops a service.
    ///
    /// This variant also encodes the faults of scenario files that have no variant, such as `sick-disk`. For those,
    /// [`Fault::name`] is not `stop`.
    Stop {
        /// The name of the service.
        service: String,
    },
    /// The operator removes a service: it stops, and the mesh forgets it.
    Remove {
        /// The name of the service.
        service: String,
    },
    /// The operator lets a service continue from an earlier state that its board keeps.
    Restore {
        /// The name of the service.
        service: String,
        /// How many states to go back from the newest one.
        back: usize,
    },
    /// The operator lets this board run a service with the state that it has. Boards with newer states are
    /// declared gone forever.
    Recover {
        /// The name of the service.
        service: String,
        /// The board.
        node: BoardIndex,
    },
    /// The operator makes this board the only voter, by force. Most of the voters are declared gone forever.
    RecoverMesh {
        /// The board.
        node: BoardIndex,
        /// The boards that are declared gone.
        dead: Vec<BoardIndex>,
    },
    /// The operator revokes the identity of the board. Its agent stops when it receives the revocation. When the fault
    /// ends, a new board with the same name joins with a new ticket.
    Revoke {
        /// The board.
        node: BoardIndex,
    },
    /// The operator's key is revoked. When the fault ends, the operator has a new one.
    RevokeOperator,
    /// An application on the board publishes something to all members.
    Publish {
        /// The board.
        node: BoardIndex,
    },
    /// The operator drains the board: it shall run no service and be no voter. When the fault ends, the
    /// operator lifts the drain.
    Drain {
        /// The board.
        node: BoardIndex,
    },
    /// The operator puts the board to sleep, wakes it, or power-cycles it.
    Power {
        /// The board.
        node: BoardIndex,
        /// What to do.
        verb: hedgerow_core::state::power::PowerVerb,
    },
    /// The board's power management hooks fail.
    HooksFail {
        /// The board.
        node: BoardIndex,
        /// The hooks hang until they are killed.
        #[serde(default, skip_serializing_if = "core::ops::Not::not")]
        hangs: bool,
    },
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn expires() -> Nanos {
    EXPIRES
}

fn expires_as_usual(expires: &Nanos) -> bool {
    *expires == EXPIRES
}

/// The topic of [`Fault::Publish`].
pub(crate) const BROADCAST_TOPIC: &str = "news";

/// The highest loss at which a stream is simulated, per cent.
pub const LOSS_PERCENT_MAX: u8 = 50;
/// The highest loss at which progress is checked, per cent.
pub(crate) const CALM_LOSS_PERCENT_MAX: u8 = 5;

/// The longest delay, jitter, interval of a crash loop and so on, milliseconds.
pub const MILLISECONDS_MAX: u64 = 600_000;
/// The highest bandwidth of a narrow uplink, kilobits per second.
pub const KBIT_MAX: u64 = 10_000_000;
/// The highest rate of a flood, messages per second. A node that is called more often would be reported as a
/// livelock.
pub const FLOOD_MAX: u64 = 1000;
/// The largest jump of the time of day, seconds.
pub const JUMP_MAX: u64 = 10 * 366 * 86_400;

/// A fault with the time when it begins and how long it lasts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timed {
    /// The simulated time at which the fault begins, ns. With a `cue`: the earliest time.
    pub at: Nanos,
    /// The event that triggers the fault, if any.
    pub cue: Option<Cue>,
    /// How long it lasts. `None`: until the end of the run, or the fault has no duration.
    pub lasts: Option<Nanos>,
    /// The fault.
    pub fault: Fault,
}
