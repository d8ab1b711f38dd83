//! The answers of a node to questions about the mesh, a member or a service, as this node sees them now. The
//! library, HTTP and the command line show the same views.
//!
//! `W` is the type of explanations: a [`Reason`](super::reason::Reason) in the core, a sentence everywhere
//! else.

mod extended;
mod states;

use serde::{Deserialize, Serialize};

pub use self::extended::{ExtendedNodeView, FollowerView};
use self::states::one_of_names;
pub use self::states::{BoardRole, BoardState, FsyncState, LinkState, ServiceState};
use crate::base::id::{Digest16, MeshId, NodeId};
use crate::service::drill::Drill;
use crate::service::job::{JobRun, Turn};
use crate::service::order::Update;
pub use crate::service::routing::Http;
use crate::trust::record::Class;

/// The epoch in the views of services that run on every board. No row of the placement table has it.
pub const NO_EPOCH: u64 = 0;

/// One of a fixed list of short texts. It is an alias, because serde would borrow a plain `&str`.
pub type StateName = &'static str;

/// The state of an instance if no master has sent the node a table since the node started.
pub const UNKNOWN: StateName = "unknown";

/// The mesh as seen from one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(bound = "W: schemars::JsonSchema + Default + Serialize")
)]
pub struct StatusView<W = String> {
    /// The node that answers.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The mesh.
    pub mesh: MeshId,
    /// The name that its operator gave it.
    pub mesh_name: String,
    /// Its incarnation.
    pub incarnation: u64,
    /// How much of the mesh this node sees.
    pub view: ViewState,
    /// A sentence about `view`. It says what to do next if `view` is not `whole`.
    pub view_why: W,
    /// How many members are up.
    pub up: u32,
    /// How many members are suspected: another member lost contact with them.
    pub suspect: u32,
    /// How many members were declared down.
    pub down: u32,
    /// How many members left.
    pub left: u32,
    /// The members that run an older version, and what they leave open. Empty if there are none.
    #[serde(default)]
    pub outdated: W,
    /// The newest wire version that all members speak. 0: the node that answers is too old to tell.
    #[serde(default)]
    pub wire: u16,
    /// How often the mesh was recovered by force.
    #[serde(default)]
    pub recoveries: u32,
    /// The master. None if this node does not know one.
    pub master: Option<MasterView<W>>,
    /// The boards that must be up before this node can know a master. Empty if none is missing.
    #[serde(default)]
    pub waits_for: W,
    /// Whether all services would run again after the failure of any one board. None: no service runs, or this node knows no table.
    #[serde(default)]
    pub survives: Option<bool>,
    /// A sentence about `survives`. It says what is missing.
    #[serde(default)]
    pub survives_why: W,
    /// Every member.
    pub nodes: Vec<NodeView<W>>,
}

/// The master and the voters, as seen from one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MasterView<W = String> {
    /// The master that announced itself last.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its term.
    pub term: u64,
    /// The version number of the table. It rises with every change.
    pub version: u64,
    /// The names of the voters.
    pub voters: Vec<String>,
    /// How many voters are up.
    pub voters_up: u32,
    /// True on the master itself while it has a lease.
    pub reigns: bool,
    /// What is wrong with the master or the voters, and what to do about it.
    pub why: W,
}

/// How much of the mesh a node sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ViewState {
    /// The first record of the node is not on disk yet.
    Starting,
    /// The node has a ticket, but no member has admitted the node yet.
    Joining,
    /// The node knows no other member that is up.
    Alone,
    /// The normal case: enough of the monitored members answer.
    Whole,
    /// Too few of the monitored members answer, so the node declares no member down.
    Isolated,
    /// The node has left the mesh.
    Left,
    /// The node stopped permanently.
    Halted,
}

/// One member as seen from one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeView<W = String> {
    /// The member.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// True for the node that answers.
    pub me: bool,
    /// `up`, `suspect`, `down`, `asleep` or `left`.
    #[serde(deserialize_with = "one_of_names")]
    pub state: StateName,
    /// The size class, which limits what the member may run.
    pub class: Class,
    /// The highest incarnation known.
    pub incarnation: u64,
    /// The version of Hedgerow that it runs.
    pub version: String,
    /// `self`, `linked` (a connection is open), or `-` (known through others).
    #[serde(deserialize_with = "one_of_names")]
    pub path: StateName,
    /// Milliseconds since the last direct contact with the member. None if this node does not monitor the member.
    pub seen_ms: Option<u64>,
    /// Round trip of the last probe, microseconds.
    pub rtt_us: Option<u64>,
    /// The addresses that the member advertises.
    pub addresses: Vec<String>,
    /// Why the member is not `up`.
    pub why: W,
    /// The last decision about its power, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub power: Option<super::power::PowerView>,
}

/// One instance as seen from one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InstanceView<W = String> {
    /// Its name.
    pub instance: String,
    /// `running`, `paused`, `starting`, `down`, `stopping`, `stopped`, `removing`, `idle` (a job between runs), or `unknown`.
    /// With `unknown`, this node has received no table from a master since it started, so the other fields have stored
    /// values.
    #[serde(deserialize_with = "one_of_names")]
    pub state: StateName,
    /// The name of the board that runs the instance. Empty if this node knows only the instance's state.
    pub active: String,
    /// The name of the standby. None: the instance is unprotected.
    pub standby: Option<String>,
    /// The epoch that it runs under.
    pub epoch: u64,
    /// `name=host:port`.
    pub endpoints: Vec<String>,
    /// The number of starts in this epoch. Only the active board reports this.
    pub starts: Option<u64>,
    /// The milliseconds until the lease ends. Only the active board reports this.
    pub lease_ms: Option<u64>,
    /// Whether the instance is protected: its standby could continue now. The standby is up, and has the data, the disk
    /// space, the program and a fitting processor.
    pub ready: bool,
    /// Whether the standby reported that it lacks the program or the disk space to start.
    #[serde(default)]
    pub unable: bool,
    /// The name of the future standby, which is receiving its first copy of the state.
    pub fill: Option<String>,
    /// The age of the newest copy on another board, milliseconds. Only the active board reports this.
    pub copy_age_ms: Option<u64>,
    /// The digest of its specification. None if this node does not know the order with the specification.
    #[serde(default)]
    pub spec: Option<Digest16>,
    /// Whether the running process was started with the present specification of its service. With containers, their start must be over, too.
    #[serde(default)]
    pub current: bool,
    /// Why the instance is not running or not protected, and what to do next.
    pub why: W,
    /// The purpose of the service, from its service file. Empty if the file names none.
    #[serde(default)]
    pub about: String,
    /// Whether the instance is being restarted after an exit or a failed start, has a failing container, or is a job
    /// that [went wrong](JobView::went_wrong).
    #[serde(default)]
    pub failing: bool,
    /// The ports on which every board answers, `name=port`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<String>,
    /// The ports that answer on one address only, `name=127.0.0.1:8080`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bound: Vec<String>,
    /// The addresses that move with the service, such as `192.168.1.50/24`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Why one of these addresses does not lead to the service. Empty: each one does.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address_fault: String,
    /// The last test start of the copy on the standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
    /// The state of an update by a planned move. None: there is none, or it is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<Update>,
    /// Its number among the replicas or shards of its service. From 1 on, `instance` ends with a dot and this number.
    #[serde(default)]
    pub ordinal: u16,
    /// Its runs, if it is a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobView>,
    /// The ids of the active, the standby and the future standby. Board names need not be unique.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub boards: Vec<NodeId>,
    /// The guarantee that an fsync gives. `protected`: each acknowledged fsync is on the ready standby. `unprotected`:
    /// fsyncs are acknowledged without another board. `waiting`: fsyncs wait for a standby. `local`: fsyncs never wait
    /// for a standby. `off`: the board cannot intercept fsyncs. Empty: the instance has no write log.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub fsync: String,
    /// How the service scales, if its file has `scale`. Only the first instance has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<super::scaling::ScalingView>,
}

/// The runs of a job. Times are unix seconds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobView {
    /// Its cron expression. Empty: it runs once, or this node does not know its order.
    pub schedule: String,
    /// The time zone of that expression.
    pub time_zone: String,
    /// The next due time.
    pub next: Option<u64>,
    /// Whether a run that was requested outside the schedule waits to start.
    pub is_asked: bool,
    /// The run in progress.
    pub running: Option<Turn>,
    /// The last finished run.
    pub last: Option<JobRun>,
    /// Whether `next` has passed without a run, by the clock of this node.
    pub is_overdue: bool,
    /// Whether the job is overdue, or its last run has not succeeded.
    pub went_wrong: bool,
}

/// A move that would spread the services better.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MoveView {
    /// The instance.
    pub instance: String,
    /// The name of the board that runs it.
    pub from: String,
    /// The name of the better board.
    pub to: String,
    /// The id of that board.
    pub node: NodeId,
    /// Why that board is better, for people.
    pub why: String,
}

impl<W> InstanceView<W> {
    /// Whether the instance runs, or is a job that waits for its next run.
    pub fn is_up(&self) -> bool {
        matches!(self.service_state(), ServiceState::Running | ServiceState::Idle)
    }

    /// The name of its service.
    pub fn service(&self) -> &str {
        let parts = self.instance.rsplit_once('.').filter(|_| self.ordinal > 0);
        parts.map_or(&self.instance, |(service, _)| service)
    }

    /// Whether the service runs on every board that fits. This is then the instance of the asked board, and it has no epoch.
    pub fn is_everywhere(&self) -> bool {
        self.epoch == 0 && self.active == "everywhere"
    }
}

/// Where a service can be reached, as far as one node knows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ResolvedView {
    /// The service.
    pub service: String,
    /// The epoch that it runs under.
    pub epoch: u64,
    /// The board that runs it.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Port name → `host:port`.
    pub endpoints: std::collections::BTreeMap<String, String>,
    /// The number of the replica or shard that these fields describe.
    #[serde(default)]
    pub ordinal: u16,
    /// As [`Target::is_unsteady`].
    #[serde(skip)]
    pub is_unsteady: bool,
    /// The source of the instance's load-balancing weight.
    #[serde(skip)]
    pub weighing: crate::service::routing::Weighing,
    /// All serving instances that match the name, each under its own name. The other fields describe the first one.
    #[serde(skip)]
    pub instances: Vec<ResolvedView>,
}

/// A port that this node answers on for an instance of a service, wherever the instance runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PublishedView {
    /// The instance: `web`, `web.1`, and so on.
    pub service: String,
    /// Its number among the replicas or shards of its service.
    #[serde(default)]
    pub ordinal: u16,
    /// The name of its port.
    pub name: String,
    /// The port that clients use.
    pub port: u16,
    /// Where the service runs. None while another board takes over.
    pub target: Option<Target>,
    /// The addresses that move with the service. The node answers there, too, when it has one of them.
    #[serde(skip)]
    pub addresses: Vec<std::net::IpAddr>,
    /// Where the port answers.
    #[serde(flatten)]
    pub scope: Scope,
}

/// Where a published port answers. The default is all addresses, for TCP and UDP.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Scope {
    /// The only protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<crate::service::networks::Protocol>,
    /// The only address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<std::net::IpAddr>,
    /// For a port on loopback: the boards that answer on it.
    #[serde(skip)]
    pub boards: Vec<NodeId>,
    /// For a port that speaks HTTP: its settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<Http>,
    /// Where the weight of the instance comes from.
    #[serde(skip)]
    pub weighing: crate::service::routing::Weighing,
}

/// How a client is connected to a target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Dial {
    /// Whether the target's board receives all clients through a tunnel, which preserves their addresses.
    pub takes_tunnel: bool,
    /// For a process on this board: whether all clients come from loopback.
    pub loopback: bool,
    /// For a process on this board: whether a connection begins with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// For a service that runs everywhere: the ordinal of the instance that gets the clients.
    pub ordinal: Option<u16>,
}

impl Dial {
    /// How to connect to a port of a service on this board.
    pub fn to(spec: &crate::service::spec::ServiceSpec, port: &str) -> Self {
        let has = |names: &[crate::trust::record::Name]| names.iter().any(|name| **name == *port);
        let access = &spec.later.access;
        Self {
            loopback: has(&access.loopback),
            proxy_protocol: has(&access.proxy_protocol),
            ..Self::default()
        }
    }
}

/// The current location of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Target {
    /// The board.
    pub node: NodeId,
    /// The epoch that the service runs under.
    pub epoch: u64,
    /// `host:port` of the service's own port. Empty: the port of a container that answers on single addresses only.
    pub address: String,
    /// Whether the service runs on this node.
    pub is_here: bool,
    /// All hosts of the board. A service without connections may answer from any of them.
    #[serde(skip)]
    pub hosts: Vec<String>,
    /// Whether the containers are still starting or keep failing. The port may then accept clients and never answer.
    #[serde(skip)]
    pub is_unsteady: bool,
    /// How a client is connected.
    #[serde(skip)]
    pub dial: Dial,
}

/// The stored states of a service. A state is a snapshot of the service's data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StatesView {
    /// The service.
    pub service: String,
    /// The states, newest first. A state that several boards have is there several times.
    pub states: Vec<StateView>,
    /// The names of boards that should have states and did not answer.
    pub silent: Vec<String>,
}

/// A state in the store of one board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StateView {
    /// Its name: `EPOCH.NUMBER`.
    pub state: String,
    /// When the board stored the state, in unix seconds by that board's clock. None: unknown.
    pub at: Option<u64>,
    /// The board.
    pub node: NodeId,
    /// Its name.
    pub board: String,
    /// `active`, `standby` or `other`.
    pub role: String,
    /// Whether `checkpoint` or `restore` has pinned the state. The state is then kept until newer states are pinned.
    pub pinned: bool,
}

/// Everything known about one object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WhyView<W = String> {
    /// The object that was found.
    pub object: String,
    /// One sentence for each fact, most important first.
    pub findings: Vec<W>,
}

impl<W> StatusView<W> {
    /// Turns every explanation into another type.
    pub fn map<V>(self, convert: &impl Fn(W) -> V) -> StatusView<V> {
        let Self { node, name, mesh, mesh_name, incarnation, view, .. } = self;
        let Self { up, suspect, down, left, .. } = self;
        StatusView {
            node,
            name,
            mesh,
            mesh_name,
            incarnation,
            view,
            view_why: convert(self.view_why),
            up,
            suspect,
            down,
            left,
            outdated: convert(self.outdated),
            wire: self.wire,
            recoveries: self.recoveries,
            master: self.master.map(|master| master.map(convert)),
            waits_for: convert(self.waits_for),
            survives: self.survives,
            survives_why: convert(self.survives_why),
            nodes: self.nodes.into_iter().map(|node| node.map(convert)).collect(),
        }
    }
}

impl<W> MasterView<W> {
    /// Turns the explanation into another type.
    pub fn map<V>(self, convert: &impl Fn(W) -> V) -> MasterView<V> {
        let Self { node, name, term, version, voters, voters_up, reigns, why } = self;
        MasterView { node, name, term, version, voters, voters_up, reigns, why: convert(why) }
    }
}

impl<W> NodeView<W> {
    /// Turns the explanation into another type.
    pub fn map<V>(self, convert: &impl Fn(W) -> V) -> NodeView<V> {
        NodeView {
            node: self.node,
            name: self.name,
            me: self.me,
            state: self.state,
            class: self.class,
            incarnation: self.incarnation,
            version: self.version,
            path: self.path,
            seen_ms: self.seen_ms,
            rtt_us: self.rtt_us,
            addresses: self.addresses,
            why: convert(self.why),
            power: self.power,
        }
    }
}

impl<W> InstanceView<W> {
    /// Turns the explanation into another type.
    pub fn map<V>(self, convert: &impl Fn(W) -> V) -> InstanceView<V> {
        InstanceView {
            instance: self.instance,
            state: self.state,
            active: self.active,
            standby: self.standby,
            epoch: self.epoch,
            endpoints: self.endpoints,
            starts: self.starts,
            lease_ms: self.lease_ms,
            ready: self.ready,
            unable: self.unable,
            fill: self.fill,
            copy_age_ms: self.copy_age_ms,
            spec: self.spec,
            current: self.current,
            why: convert(self.why),
            about: self.about,
            failing: self.failing,
            published: self.published,
            bound: self.bound,
            addresses: self.addresses,
            address_fault: self.address_fault,
            drill: self.drill,
            update: self.update,
            ordinal: self.ordinal,
            boards: self.boards,
            job: self.job,
            fsync: self.fsync,
            scaling: self.scaling,
        }
    }
}
