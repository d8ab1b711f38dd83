//! The table of wire versions: what each version can do, and what happens with a board below it.
//!
//! Each section is one version, with the release that introduced it. Each constant is one capability, and its value is
//! the first version that has it. Code names the capability that it needs, never the number.
//!
//! A mesh speaks the version of its oldest member. So "refused" means that an order fails with `update-first` until all
//! members are updated. `docs/reference/upgrading.md` says what operators must do in a mesh of several releases.
//!
//! To add a version, raise [`WIRE_VERSION`] and begin a new section. A released value never changes.

/// The wire version of this build. It also speaks every version from [`WIRE_VERSION_MIN`] on.
pub const WIRE_VERSION: u16 = 6;

// ---- Version 1, since release 0.1.0 ----

/// The oldest wire version that this build speaks.
pub const WIRE_VERSION_MIN: u16 = 1;

// ---- Version 2, since release 0.2.0 ----

/// Values may grow at their end, and gossip travels as [`News`](super::gossip::News).
/// Below: a board refuses more bytes than it expects, and gets only the facts that it knows.
pub const WIRE_GROWS: u16 = 2;

/// Voters sign tables, and boards make all security checks.
/// Below: each [`Gap`](crate::interface::reason::Gap) is open.
pub(crate) const WIRE_SIGNS: u16 = 2;

// ---- Version 3, since release 0.3.0 ----

/// A specification has containers, published ports, secrets, and the other fields from `user` to `update_by_move`.
/// Below: such a specification is refused.
pub(crate) const WIRE_CONTAINERS: u16 = 3;

/// Relays, tunnels and metered boards.
/// Below: a board needs direct connections, and metered or relayed members observe on all rings.
pub(crate) const WIRE_PATHS: u16 = 3;

/// Signed releases.
/// Below: a board neither installs nor forwards them, and no wave waits for it.
#[doc(hidden)]
pub const WIRE_UPDATES: u16 = 3;

// ---- Version 4, since release 0.3.1 ----

/// [`Handover`](super::authority::Handover) and [`Withdraw`](super::authority::Withdraw).
/// Below: a board is not chosen as the successor of a master that stops.
pub(crate) const WIRE_HANDS_OVER: u16 = 4;

/// An order may take long, and a service without data needs a master.
/// Below: a board is not asked to prepare a new version, and the trials of such a master use the fast move.
pub(crate) const WIRE_GRACEFUL: u16 = 4;

/// [`Support`](super::failover::Support), replicas, capacity by memory, uploaded states, and moves to a chosen board.
/// Below: a voter supports no lease, and such orders are refused.
pub const WIRE_PLACES: u16 = 4;

/// A master starts a stopped service without its file.
/// Below: `start` is refused.
pub const WIRE_STARTS: u16 = 4;

/// Services share networks and may have more ports and containers, and a tunnel tells the address of its client.
/// Below: a board takes fewer clients through tunnels, and a specification beyond the limits of version 3 is refused.
pub const WIRE_NETWORKS: u16 = 4;

/// Jobs.
/// Below: a job is refused.
pub const WIRE_JOBS: u16 = 4;

/// Weights, and ports that speak HTTP.
/// Below: both are refused, and `app_protocol: http` in a compose file has no effect.
pub const WIRE_ROUTES: u16 = 4;

/// The write log.
/// Below: a service gets no log by default, and one that asks for it is refused.
pub const WIRE_LOG: u16 = 4;

/// Services scale by a policy.
/// Below: a policy is refused.
pub const WIRE_SCALES: u16 = 4;

/// Boards sleep.
/// Below: orders about power are refused, and the master does not begin to manage it.
pub const WIRE_POWER: u16 = 4;

/// Telemetry.
/// Below: a board is not asked for it.
#[doc(hidden)]
pub const WIRE_TELEMETRY: u16 = 4;

/// A signed release can remove a package.
/// Below: a board keeps the package, and no removal waits for it.
#[doc(hidden)]
pub const WIRE_REMOVALS: u16 = 4;

// ---- Version 5, since release 0.4.0 ----

/// [Extensions](crate::base::extensions) in specifications, orders and placement tables, and ranges of ports. A board
/// also answers questions about its boot.
/// Below: a board would drop extensions, so they are refused or left out. It notices no clones.
#[doc(hidden)]
pub const WIRE_EXTENSIONS: u16 = 5;

/// Boards hold states in place.
/// Below: data stays in manifests, and an import that does not fit into one is refused.
#[doc(hidden)]
pub const WIRE_IN_PLACE: u16 = 5;

/// An active confirms that its data is safe on the standby.
/// Below: the data is copied as usual, and the command warns that it is not confirmed.
#[doc(hidden)]
pub const WIRE_CONFIRMS: u16 = 5;

/// Boards offer the data of removed services, and describe images.
/// Below: no board is asked for either.
pub const WIRE_RESUMES: u16 = 5;

/// The uploaded states of a `run` order also replace the data of existing instances.
/// Below: a restore of a stopped service or of another version is refused.
pub const WIRE_REPLACES: u16 = 5;

/// An active fills a new standby of a stopped service.
/// Below: a stopped service gets no new standby.
pub(crate) const WIRE_COPIES_STOPPED: u16 = 5;

/// An active can try a new version on its own board.
/// Below: only a standby can try it.
pub const WIRE_TRIES_IN_PLACE: u16 = 5;

/// Boards compare their copies to notice an old image.
/// Below: a board does not compare.
pub(crate) const WIRE_COMPARES: u16 = 5;

/// Subscriptions, metadata, and streams of applications.
/// Below: a board gets and sends topics by flooding, and holds no maps.
pub const WIRE_TOPICS: u16 = 5;

/// The second of two boards takes the only vote.
/// Below: a board does not become the partner of the only voter.
pub(crate) const WIRE_PAIRS: u16 = 5;

/// A standby grants a lease that is shorter than its own heartbeat.
/// Below: a board is asked for the full lease of the preset.
#[doc(hidden)]
pub(crate) const WIRE_SHORT_LEASES: u16 = 5;

/// An instance that no other board may take extends its own lease, and masters expect that.
/// Below: no active extends its own lease.
#[doc(hidden)]
pub(crate) const WIRE_RUNS_ALONE: u16 = 5;

/// [`Message::DrillResult`](super::Message::DrillResult).
/// Below: the active gets `Drilled`, which does not say which version was tried.
pub(crate) const WIRE_DRILL_RESULTS: u16 = 5;

// ---- Version 6, since release 0.5.0 ----

/// A container may have a socket for topics, queues, maps and leaders.
/// Below: such a specification is refused.
#[doc(hidden)]
pub const WIRE_MESSAGING: u16 = 6;

/// The service of the maps has the write log, and answers lists, watches and transactions.
/// Below: that service commits whole states, and a board does not hold it once it has the log.
#[doc(hidden)]
pub const WIRE_MAP_LOG: u16 = 6;

/// Retained messages on topics.
/// Below: a subscriber gets such a message like any other, and only if it has subscribed before.
pub(crate) const WIRE_RETAINS: u16 = 6;

/// A subscriber asks the publisher for the messages that it has missed.
/// Below: a board neither asks nor is asked, so the messages that die with a forwarder are only reported.
pub(crate) const WIRE_REPAIRS: u16 = 6;

/// One of two boards may sign a forced recovery with its own key, also beside a witness.
/// Below: a board refuses that order, so nobody gives it.
pub(crate) const WIRE_SURVIVES_WITH_WITNESS: u16 = 6;

/// The only voter abdicates when its disk fails, and its partner continues.
/// Below: the voter stays master, and no service can move.
pub(crate) const WIRE_ABDICATES: u16 = 6;

/// A third board follows an instance.
/// Below: a board is no follower. As master it names none, and as active it sends none the data.
pub(crate) const WIRE_FOLLOWERS: u16 = 6;

/// An active lists the parts of its images that a service has used.
/// Below: its standby reads them only at a takeover.
#[doc(hidden)]
pub const WIRE_HOT_BLOCKS: u16 = 6;

/// A process has long variables or more than 32, and containers share variables that would not fit into an order otherwise.
/// Below: such a specification is refused.
#[doc(hidden)]
pub const WIRE_LARGE_ENV: u16 = 6;

/// A board takes the write logs of 64 instances from one peer.
/// Below: a board gets at most 32 instances, as active and standby together.
pub(crate) const WIRE_MORE_INSTANCES: u16 = 6;
