//! The whole interface between a node and the code that drives it.
//!
//! [`Input`] is everything that can happen to a node, and [`Effect`] everything that a node can ask for.
//! [`Event`] is everything that a node tells the outside world. An operator or an application sends a
//! [`Command`] and gets a [`Reply`]; [`views`](super::views) has the data of most replies.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::journal::Record;
pub use super::log::{FsyncNeed, LogReport};
use super::power::{PowerEvent, PowerView, Switch};
use super::reason::Reason;
pub use super::reply::{Reply, ReplyError};
pub use super::report::{Found, Report};
pub use super::transfer::{Capture, NotFetched, Transferred};
pub use super::views::{
    InstanceView, MasterView, MoveView, NodeView, PublishedView, ResolvedView, StateView,
    StatesView, StatusView, Target, UNKNOWN, ViewState, WhyView,
};
use crate::base::bounded::{Blob, List, Text};
use crate::base::id::{Epoch, MeshId, NodeId, OpId};
use crate::base::machine::Time;
use crate::base::signed::Signed;
use crate::service::drill::DrillResult;
pub use crate::service::exit::Exit;
use crate::service::job::{JobRun, Question};
use crate::service::order::{Instance, SignedOrder};
use crate::service::spec::{HISTORY_MAX, ServiceSpec};
use crate::state::specs::SpecHash;
use crate::state::table::CheckpointId;
use crate::trust::memory_limits::MemoryLimitFault;
use crate::trust::record::Name;
use crate::trust::ticket::{ADDRESSES_MAX, Address, Revocation};
use crate::wire::Message;
use crate::wire::gossip::{PUBLICATION_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::wire::hello::Refusal;

/// The most boards that an active sends its state to: the standby, and a future standby that receives its first copy.
pub const COPIES_MAX: usize = 2;
/// States of one instance that a board keeps at most.
pub const STATES_KEPT_MAX: usize = HISTORY_MAX + 28;

/// Something that happened.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, handled, dropped")]
pub enum Input {
    /// The time of the board's clock in unix seconds. Given at the start and about every ten seconds.
    WallClock(u64),
    /// The addresses under which this node can be reached have changed.
    Addresses(List<Address, ADDRESSES_MAX>),
    /// A node of any mesh was noticed on the LAN, or answered at an address where another node was expected.
    Discovered {
        /// The id that the node claims.
        node: NodeId,
        /// The address where the node answers.
        address: Address,
    },
    /// There is a connection to `peer`. The transport has proved the key of the peer, and nothing else about
    /// it.
    Connected {
        /// The other end.
        peer: NodeId,
        /// The address of the peer, for people.
        address: Address,
    },
    /// The last connection to `peer` is gone.
    Disconnected {
        /// The other end.
        peer: NodeId,
        /// Why, for people.
        why: String,
    },
    /// An attempt to connect to `peer` failed.
    DialFailed {
        /// The node that was dialled.
        peer: NodeId,
        /// Why, for people.
        why: String,
    },
    /// A message arrived.
    Received {
        /// The sender. The transport has proved its key.
        from: NodeId,
        /// The message.
        #[serde(with = "crate::wire::as_frame")]
        message: Message,
    },
    /// Bytes arrived that are no message, or that break a limit of the transport.
    Garbled {
        /// The sender.
        from: NodeId,
        /// What was wrong, for people.
        what: String,
    },
    /// A record is on the disk and fsynced, or could not be written.
    Persisted {
        /// The id from the `Persist` effect.
        op: OpId,
        /// An error stops the node, because an fsync that failed is never tried again.
        result: Result<(), String>,
    },
    /// The runtime reports about an instance on this board.
    Workload {
        /// The instance.
        instance: Instance,
        /// The report.
        report: Report,
    },
    /// A capture has ended. On success the state is complete and durable in this board's store.
    Captured {
        /// The instance.
        instance: Instance,
        /// The id from the `Capture` effect.
        id: CheckpointId,
        /// What was captured, or the reason of the failure, for people.
        result: Result<Capture, String>,
    },
    /// A fetch has ended. On success the state is verified, complete and durable in this board's store.
    Fetched {
        /// The instance.
        instance: Instance,
        /// The id from the `Fetch` effect.
        id: CheckpointId,
        /// The board that the state was fetched from.
        from: NodeId,
        /// What the transfer cost, or why the state did not arrive.
        result: Result<Transferred, NotFetched>,
    },
    /// A command of the operator or of the application.
    Command {
        /// The id for the reply.
        op: OpId,
        /// The command.
        command: Command,
    },
    /// States in this board's own store are not readable, so they count as missing. The next capture writes
    /// the damaged parts again.
    Spoilt {
        /// The instance.
        instance: Instance,
        /// The states that are not readable.
        states: List<CheckpointId, STATES_KEPT_MAX>,
    },
    /// The state after `state` lacks most of the files. So the board keeps `state`, for recovery.
    Emptied {
        /// The instance.
        instance: Instance,
        /// The full state, in this board's own store.
        state: CheckpointId,
    },
    /// The times at which states arrived in this board's store, by this board's clock. Sent at the start, for all
    /// stored states.
    Dated {
        /// The instance.
        instance: Instance,
        /// The states, with unix seconds.
        states: List<(CheckpointId, u64), STATES_KEPT_MAX>,
    },
    /// The disk with this board's store is nearly full. Repeated while the disk stays nearly full.
    DiskNearlyFull,
    /// An update from the driver about network paths across NATs.
    Paths(crate::policy::paths::PathEvent),
    /// The memory that programs other than Hedgerow and its services use, bytes. Given at the start and about every ten seconds.
    OtherMemory(u64),
    /// The status of the write log of an instance on this board. Sent at each change, and every 250 ms while a metric
    /// is not 0.
    Log {
        /// The instance.
        instance: Instance,
        /// The epoch that it runs under.
        epoch: Epoch,
        /// The report.
        report: LogReport,
    },
    /// The Git commit from which this program was built. Given at the start, if it is known.
    BuildCommit(String),
    /// This board cannot enforce memory limits. Given at the start.
    MemoryLimitFault(MemoryLimitFault),
    /// An instance that runs on this board has its data outside of its state folder. Repeated while that lasts.
    DataElsewhere {
        /// The instance.
        instance: Instance,
        /// False: the fault is over.
        is_elsewhere: bool,
    },
    /// The condition of this board. Given about once a second, and at once after an error. An unchanged one may be left out.
    Health(super::health::HealthSample),
    /// A transfer of a state to this peer is at work. Given each second while it lasts.
    Sending(NodeId),
    /// An earlier process has found that this board is a clone. Given at the start.
    KnownClone,
    /// How far the data on this board has got.
    Lineage(super::lineage::LineageReport),
    /// The states of an instance take more space than its default history may. Repeated while that lasts.
    HistoryTooLarge {
        /// The instance.
        instance: Instance,
        /// How much of that space is too much.
        excess_percent: u8,
    },
    /// The newest state of an instance is much smaller than the one before. Only a further state frees that space.
    Shrunk(Instance),
    /// The application publishes, subscribes, or sets its metadata.
    Topics(super::topics::TopicInput),
    /// The shim has paused an instance, because its lease has ended. Repeated twice a second while that lasts.
    Paused {
        /// The instance.
        instance: Instance,
        /// The epoch that it ran under.
        epoch: Epoch,
        /// False: the instance continues.
        is_paused: bool,
    },
    /// The shim will pause this run when its lease ends, and not kill it. Only such a run gets short leases.
    CanPause {
        /// The instance.
        instance: Instance,
        /// The kill bound of the shim. That of an adopted shim may come from another preset.
        kill_bound_ms: u32,
    },
    /// The last drill of each copy on this board. Also given at the start, so that the first record has the failures.
    #[doc(hidden)]
    Drills(Vec<DrillResult>),
    /// Whether any network card of this board has a link. Given at once after a change, and repeated.
    #[doc(hidden)]
    Carrier(bool),
}

/// Something that the driver must do.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::large_enum_variant, reason = "short-lived: built, carried out, dropped")]
pub enum Effect {
    /// Open a connection. Answered by `Connected` or `DialFailed`.
    Connect {
        /// The node to connect to.
        peer: NodeId,
        /// Addresses to try, best first.
        addresses: List<Address, ADDRESSES_MAX>,
    },
    /// Close all connections to `peer`, after everything that was sent earlier has left.
    Disconnect {
        /// The other end.
        peer: NodeId,
    },
    /// The `hello` of the peer was accepted: let the peer use the other protocols.
    Admit {
        /// The peer.
        peer: NodeId,
    },
    /// Send a message.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Append to the journal and fsync. Answered by `Persisted`.
    Persist {
        /// The id for the answer.
        op: OpId,
        /// The record.
        record: Record,
    },
    /// Start an instance through its shim. Answered by `Workload`. A job without a [turn](crate::node::Node::job_turn) is only
    /// prepared: it gets its state, and ends with exit code 0.
    Start {
        /// The instance.
        instance: Instance,
        /// The epoch that it runs under.
        epoch: Epoch,
        /// The end of the lease. No instruction of the instance may run after this time, unless the lease is
        /// extended.
        until: Time,
        /// The kill bound: the shim begins to kill the instance this long before `until`.
        kill_bound: Duration,
        /// What to run.
        spec: Box<ServiceSpec>,
        /// The state that it begins with.
        begin: Begin,
    },
    /// Keep the folder of an instance under another name before the instance starts again here. The folder was
    /// written without a lease, while another board may have run the instance.
    KeepAside {
        /// The instance.
        instance: Instance,
        /// The epoch that the folder was written under.
        epoch: Epoch,
    },
    /// The lease of an instance was extended.
    Extend {
        /// The instance.
        instance: Instance,
        /// The epoch that it runs under.
        epoch: Epoch,
        /// The new end of the lease.
        until: Time,
    },
    /// Check whether this board has the program of an instance. Answered by `Workload`, unless the answer is
    /// not known yet.
    Check {
        /// The instance.
        instance: Instance,
        /// The hash of the order that holds the specification. It is repeated in the answer.
        order: SpecHash,
        /// The specification.
        spec: Box<ServiceSpec>,
    },
    /// Stop an instance. Answered by `Workload` if the instance was running.
    Stop {
        /// The instance.
        instance: Instance,
        /// Kill the instance at once instead of asking it to end.
        kill: bool,
    },
    /// Capture the state of an instance into this board's store. If the instance does not run, capture its
    /// folder as it is. Answered by `Captured`. One instance has at most one capture at a time.
    Capture {
        /// The instance.
        instance: Instance,
        /// The id of the new state. An id is never used twice.
        id: CheckpointId,
        /// Whether the service stays frozen afterwards, until `Thaw` or `Stop`.
        freeze: bool,
        /// If the content still equals this state, no new state is stored.
        unless: Option<CheckpointId>,
    },
    /// Let a frozen instance continue.
    Thaw {
        /// The instance.
        instance: Instance,
    },
    /// From now on exactly these boards may fetch states of the instance from this board.
    Serve {
        /// The instance.
        instance: Instance,
        /// The boards.
        to: List<NodeId, COPIES_MAX>,
    },
    /// Fetch a state from a board that has it, verify it and make it durable. Answered by `Fetched`. A newer
    /// `Fetch` for the same instance replaces the one in progress, which then gets no answer.
    Fetch {
        /// The instance.
        instance: Instance,
        /// The state.
        id: CheckpointId,
        /// The board that has the state.
        from: NodeId,
        /// The specification, if this board has it.
        spec: Option<Box<ServiceSpec>>,
    },
    /// Keep exactly these states of an instance in this board's store. The store may delete the others.
    Keep {
        /// The instance.
        instance: Instance,
        /// The states. If the list is empty, the store deletes everything about the instance.
        states: List<CheckpointId, STATES_KEPT_MAX>,
    },
    /// Answer a service's commit.
    Commit {
        /// The instance.
        instance: Instance,
        /// The number that the service gave with its commit.
        ticket: u64,
        /// The answer.
        outcome: CommitOutcome,
    },
    /// Answer a command.
    Reply {
        /// The id of the command.
        op: OpId,
        /// The answer.
        reply: Reply<Reason>,
    },
    /// Tell the outside world.
    Event(Event),
    /// Find the due times of a job. Answered by `Workload`.
    Calendar {
        /// The job.
        instance: Instance,
        /// The question.
        question: Question,
    },
    /// From now on, an fsync of an instance with the write log must be confirmed by these boards. The driver applies
    /// this effect before any later effect. Fsyncs wait until the first `Fsyncs` effect of an epoch, and likewise after
    /// a restart of the driver.
    Fsyncs {
        /// The instance.
        instance: Instance,
        /// The epoch that it runs under.
        epoch: Epoch,
        /// The boards.
        need: FsyncNeed,
    },
    /// Suspend this board, or switch the power of another board. A failure is answered by `Command::Power`.
    Switch(Switch),
    /// Give messages or metadata to the application.
    Topics(super::topics::TopicEffect),
}

/// The state that an instance starts with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Begin {
    /// No state: this is the first start ever.
    Empty {
        /// True if files in its folder can only be left from a removed service of the same name. False if
        /// they may belong to this service.
        anew: bool,
    },
    /// This state from the board's store. It replaces everything in the folder.
    From(CheckpointId),
    /// Resume with the state in the folder, which the instance left there when it ran under the same epoch.
    GoOn {
        /// The state from the store to use instead if the board has lost power since. The folder was not
        /// synced, so it may then be older than the last commit.
        after_power_cut: Option<CheckpointId>,
    },
}

/// The answer to a commit (rule `commit-on-standby`). `Unknown` is no failure: the commit may have been kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitOutcome {
    /// The data is safe, in the checkpoint with this number. With `commit = "async"`, it is only promised for
    /// the next checkpoint.
    Ok(u64),
    /// No other board holds the state, and the service did not want to wait longer.
    Unprotected,
    /// The epoch ended, or the time ran out, while the commit was in progress.
    Unknown,
    /// The epoch of this instance has ended.
    Fenced,
}

/// What a node tells the outside world: the only source for the application, logs, metrics and timeline.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event {
    /// The node has made its identity durable and takes part.
    Started {
        /// This node.
        node: NodeId,
        /// The mesh that it belongs to.
        mesh: MeshId,
        /// Its incarnation.
        incarnation: u64,
    },
    /// This node let a board in for the first time.
    Admitted {
        /// The board.
        node: NodeId,
        /// Its name.
        name: String,
    },
    /// This node did not let a board in.
    Refused {
        /// The board.
        node: NodeId,
        /// Why.
        reason: Refusal,
    },
    /// A member refused this node.
    RefusedBy {
        /// The member.
        node: NodeId,
        /// Why.
        reason: Refusal,
        /// The text that the member sent.
        text: String,
    },
    /// A member appeared or came back.
    MemberUp {
        /// The member.
        node: NodeId,
        /// Its name.
        name: String,
        /// Its incarnation.
        incarnation: u64,
    },
    /// A member lost contact with another member.
    Suspected {
        /// The silent member.
        node: NodeId,
        /// The member that noticed.
        by: NodeId,
    },
    /// A suspected member answered.
    Refuted {
        /// The member.
        node: NodeId,
    },
    /// A member was declared down.
    MemberDown {
        /// The member.
        node: NodeId,
        /// Its name.
        name: String,
        /// The incarnation that was declared down.
        incarnation: u64,
        /// How many members lost contact with it; 0 if this node learnt it from a comparison of lists.
        alerters: u16,
    },
    /// A member left on purpose.
    MemberLeft {
        /// The member.
        node: NodeId,
        /// Its name.
        name: String,
    },
    /// This node has become isolated, or is no longer isolated. An isolated node reaches too few of the members that it
    /// watches, so it declares no member down.
    Isolated {
        /// How many of the watched members are silent.
        silent: u16,
        /// How many members this node watches.
        of: u16,
        /// True when the isolation begins, false when it ends.
        isolated: bool,
    },
    /// This node stopped being master.
    SteppedDown {
        /// The term that it was master of.
        term: u64,
        /// Why.
        why: String,
    },
    /// The placement table that this master proposed was chosen.
    TableChosen {
        /// The term of the master.
        term: u64,
        /// The version number of the table.
        number: u64,
        /// How many voters have stored it.
        voters: u16,
    },
    /// The mesh has other voters from now on.
    VotersChanged {
        /// Their names.
        voters: Vec<String>,
    },
    /// A master announced itself.
    MasterIs {
        /// The master.
        node: NodeId,
        /// Its name.
        name: String,
        /// Its term.
        term: u64,
    },
    /// A ticket or a board was revoked.
    Revoked {
        /// The ticket or the board.
        target: String,
    },
    /// An instance runs on this board.
    Runs {
        /// The instance.
        instance: String,
        /// The epoch that it runs under.
        epoch: u64,
    },
    /// An instance kept running while this node restarted, and this node has taken it over.
    Adopted {
        /// The instance.
        instance: String,
        /// The epoch that it runs under.
        epoch: u64,
    },
    /// Another board holds a state of an instance of this board durably.
    Copied {
        /// The instance.
        instance: String,
        /// The epoch that the state was captured under.
        epoch: u64,
        /// The number of the capture in that epoch.
        seq: u64,
        /// The board that holds it.
        by: NodeId,
    },
    /// This board fetched a state from the active of an instance.
    Fetched {
        /// The instance.
        instance: String,
        /// The epoch that the state was captured under.
        epoch: u64,
        /// The number of the capture in that epoch.
        seq: u64,
        /// What the transfer cost.
        #[serde(flatten)]
        cost: Transferred,
    },
    /// A state could not be captured or fetched. The board tries again.
    CopyFailed {
        /// The instance.
        instance: String,
        /// Why.
        why: String,
    },
    /// This board asks to take over an instance, because its active is silent.
    Takes {
        /// The instance.
        instance: String,
        /// The epoch that the takeover ends.
        epoch: u64,
    },
    /// This board is the standby of an instance that it could not start.
    Unable {
        /// The instance.
        instance: String,
        /// What is missing.
        why: String,
    },
    /// This board became the active of an instance.
    Appointed {
        /// The instance.
        instance: String,
        /// The new epoch.
        epoch: u64,
    },
    /// An instance got a standby that could take over, or lost it.
    Protected {
        /// The instance.
        instance: String,
        /// The epoch that it runs under.
        epoch: u64,
        /// The standby that holds its state. None: no other board could take over.
        standby: Option<NodeId>,
    },
    /// An instance on this board ended, or was paused. `why` says which.
    Ended {
        /// The instance.
        instance: String,
        /// The epoch that it ran under.
        epoch: u64,
        /// How it ended.
        why: String,
    },
    /// A run of a job has ended, or was missed. Every board reports a run that failed or that follows missed runs. Only
    /// the board of the job reports the other runs.
    JobEnded {
        /// The job.
        instance: String,
        /// The run.
        run: JobRun,
    },
    /// A message on a topic arrived.
    Topic {
        /// The topic.
        topic: String,
        /// The member that published it.
        from: NodeId,
        /// The message.
        #[serde(skip)]
        body: Blob<PUBLICATION_BYTES_MAX>,
    },
    /// A peer broke a rule of the protocol.
    Misbehaved {
        /// The peer.
        node: NodeId,
        /// The rule that it broke.
        what: String,
    },
    /// This board was called too late: the delay was longer than the leases of its preset allow.
    Stalled {
        /// The delay in milliseconds.
        late_ms: u64,
        /// The longest delay that its leases allow, milliseconds.
        carried_ms: u64,
    },
    /// An instance with `keep-running` ran here in isolation while another board had a newer epoch. This
    /// board keeps what the instance wrote here meanwhile, beside its folder.
    SplitRan {
        /// The instance.
        instance: String,
        /// The epoch that it ran under here.
        old: u64,
        /// The epoch of the other board. This is the valid epoch.
        new: u64,
        /// How long it ran without a lease, milliseconds.
        for_ms: u64,
    },
    /// The mesh was recovered by force from a table that does not know this instance. This board keeps its
    /// newest state.
    Orphaned {
        /// The instance.
        instance: String,
    },
    /// Operators recovered the mesh by force in two partitions. This board follows the other partition from now on.
    /// Decisions of this board's partition since its recovery may be lost.
    RecoveredTwice {
        /// How often the mesh has been recovered by force.
        generation: u32,
    },
    /// This node has left the mesh.
    Left,
    /// This node stopped while it was leaving the mesh. After its restart it stays a member.
    Stays,
    /// This node stopped permanently. Only a restart helps.
    Halted {
        /// Why.
        why: String,
    },
    /// A board goes to sleep, wakes or is power-cycled.
    Power {
        /// The board.
        node: NodeId,
        /// Its name.
        name: String,
        /// The step.
        power: PowerView,
    },
}

/// A command of an operator or an application.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Show the mesh as this node sees it.
    Status,
    /// List every member.
    Nodes,
    /// Tell everything known about one object: a service, or a member by its name or the beginning of its id.
    Why(Text<128>),
    /// Leave the mesh. The services of this board move first, and the master must agree that the others can
    /// decide without this board. Answered when the node has left, or when it is clear that it stays.
    Leave {
        /// Leave at once, without asking anybody.
        force: bool,
    },
    /// Move every instance of this board to its standby, because the board is about to stop. An instance
    /// without a standby stays.
    HandOver,
    /// Publish a message on a topic to every member.
    Publish {
        /// The topic.
        topic: Text<TOPIC_BYTES_MAX>,
        /// The message.
        body: Blob<PUBLICATION_BYTES_MAX>,
    },
    /// List everything that was revoked.
    Revocations,
    /// List every instance in the table.
    Instances,
    /// Tell where a service can be reached.
    Resolve(Name),
    /// Carry out an order of an operator.
    Order(Box<SignedOrder>),
    /// Spread a revocation that the root key has signed.
    Revoke(Signed<Revocation>),
    /// List the states of a service, also those that other boards have.
    States(Name),
    /// Give the roles of this board to other boards, because it is about to stop. Answered when it may stop, with
    /// the instances that should have moved and have not.
    Withdraw {
        /// How long its services may take to move. None: only the agent stops, so this board stays their active
        /// or standby.
        move_within: Option<Duration>,
    },
    /// As `Withdraw`, because the whole computer shuts down. The services that cannot move are stopped here.
    Vacate,
    /// Ask the master which moves would spread the services better. Nothing moves.
    PlanMoves,
    /// Let an instance on this board end, and start it again. Answered at once.
    Restart(Instance),
    /// Capture the state of an instance whose active is this board, also if it has no standby or is stopped. `Done`: the store
    /// has all that the instance had written when the command came.
    Capture(Instance),
    /// Apply an update from a scaling policy, or from a `retire` command.
    Provision(super::scaling::Provision),
    /// Apply an update about power from the code that runs the hooks. Answered at once.
    Power(PowerEvent),
}
