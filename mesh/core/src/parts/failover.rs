//! Failover: which board runs an instance now, and until when.
//!
//! The placement table says which board *should* run an instance. A lease says whether that board *may* run it at this
//! moment. Each instance has three voters: its active, its standby and the master. Any two of them decide:
//!
//! - The active runs the instance while the standby or the master grants it a lease. Without a master, a majority of the
//!   mesh's voters extends that lease.
//! - The standby takes over with the vote of the master, once no promise to the active binds either of them.
//!
//! Silence alone never starts anything. The shim kills a service when its lease ends, without help. So a
//! board that was cut off has stopped the service before another board may start it.
//!
//! Each role has a folder:
//!
//! - [`active`]: runs an instance on this board, renews its lease, and hands it over.
//! - [`standby`]: measures the silence of the active, and takes over.
//! - `master`: turns claims and [`orders`] into changes of the table.
//!
//! The other modules serve several roles:
//!
//! - [`grantor`]: the standby and the master grant leases.
//! - [`claims`]: what an active or a standby reports to the master about its row.
//! - `keys`, `neighbours`: fetch the keys for secrets, and the orders of services on the same network.
//! - `lineage`: the active and the boards with copies notice a board that went back in time.
//! - `preparation`: a board gets ready for a new version while the old one runs.
//! - `returns`: an instance returns to a board that has rebooted.
//! - `forwarded`, `executed`, `recoveries`: a board executes an order for the master.
//!
//! A lease that a master grants never outlives the master's own lease (*nested*), so a new master inherits no
//! promises. See `docs/design/failover.md`; Das & Sidhanta, section III, for active, standby and super-peer; Gray
//! and Cheriton, SOSP 1989, for leases.

pub mod active;
pub mod claims;
mod executed;
mod forwarded;
pub mod grantor;
mod keys;
mod lineage;
mod master;
mod neighbours;
mod preparation;
mod recoveries;
mod returns;
pub mod standby;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use self::active::{Assignment, Found, jobs};
pub use self::active::{handover, renewal};
use self::executed::ExecutedOrders;
use self::grantor::Granted;
pub use self::master::orders;
use self::master::orders::OrderQueue;
pub(crate) use self::master::rolling::serves_by;
use self::master::{power, provision, repair, rolling, without_data};
use self::standby::StandbyWatch;
use self::standby::ability::Ability;
use super::call_context::CallContext;
#[doc(hidden)]
pub use super::ops::DurablePromise as Kept;
use crate::base::id::{Epoch, NodeId, Term};
use crate::base::machine::{Time, Timeout};
use crate::base::promises::{Preset, promised};
use crate::base::signed::Signed;
use crate::interface::io::Exit;
use crate::policy::lease_times::LinkDelays;
use crate::service::order::{Instance, Serving, SignedOrder};
use crate::state::change::Change;
/// Release 0.1.0 has these here.
#[doc(hidden)]
pub use crate::state::holdings::INSTANCES_MAX;
use crate::state::hosting::Hosting;
use crate::state::table::Row;
use crate::wire::failover::{WantSpec, WantSupport};

/// The name in release 0.1.0.
#[doc(hidden)]
pub type Office = AuthoritySnapshot;

/// The part of the core that runs services on one board at a time.
#[derive(Debug)]
pub struct Failover {
    preset: Preset,
    /// The instances that this board is to run.
    assignments: BTreeMap<Instance, Assignment>,
    /// After a restart: instances that the shims of this board run, while no known row says so.
    found: BTreeMap<Instance, FoundRunning>,
    /// Instances that do not belong to this board any more, and were asked to stop, but have not ended yet. Each
    /// has the epoch under which it runs.
    ending: BTreeMap<Instance, Epoch>,
    /// The instances that this board stands by for.
    standby_watches: BTreeMap<Instance, StandbyWatch>,
    carrier: standby::carrier::Carrier,
    /// Whether this board could start the instances for which it is the standby or the future standby.
    abilities: BTreeMap<Instance, Ability>,
    /// The promises to actives.
    granted: BTreeMap<Instance, Granted>,
    /// For the preset `auto`, by standby.
    link_delays: BTreeMap<NodeId, LinkDelays>,
    /// When this board last took over from a board that was alive. That counts as a delay on all links, because the next
    /// standby may be a board that was never measured.
    needless_takeover_at: Option<Time>,
    /// Whether the agent is about to stop, so that leases must outlast its restart.
    needs_long_leases: bool,
    /// The longest lease that an active has asked of this board as master, until the node takes it.
    pub(crate) lease_to_cover: Option<core::time::Duration>,
    returns: returns::Returns,
    /// When this process began.
    started_at: Time,
    /// After a restart: until when forgotten promises of the earlier process may bind this board.
    restart_wait_until: Time,
    /// As master: when to scan for rows without a standby.
    appoint_at: Time,
    neighbours: neighbours::Search,
    /// As master: boards that were unusable as a standby.
    skipped_boards: BTreeMap<Instance, BTreeMap<NodeId, SkippedBoard>>,
    /// As master: the future standbys, and what they have reported.
    future_standbys: BTreeMap<Instance, FutureStandby>,
    /// The new versions that this board gets ready for.
    preparations: BTreeMap<Instance, preparation::Preparation>,
    recoveries: recoveries::Recoveries,
    /// Whether the computer shuts down, so that nothing starts.
    is_closed: bool,
    /// Whether this process has seen no table yet. Its first rows may be newer than its disk.
    awaits_first_table: bool,
    /// How long an essential disk of this board had completed nothing, at the last sample.
    disk_stall: Duration,
    watched: without_data::Watched,
    serving_since: rolling::ServingSince,
    repairs: repair::Repairs,
    failed_boards: master::spreading::FailedBoards,
    scale_histories: provision::ScaleHistories,
    power_clocks: power::PowerClocks,
    jobs: jobs::Jobs,
    keys: keys::Keys,
    order_queue: OrderQueue,
    executed: ExecutedOrders,
    notices: Vec<Notice>,
}

/// An instance that a shim was running when this node started.
#[derive(Debug)]
struct FoundRunning {
    found: Found,
    /// How it ended, if it has ended since.
    exit: Option<Exit>,
}

/// A board that was unusable as a standby.
#[derive(Clone, Copy, Debug)]
struct SkippedBoard {
    /// Until then, other boards are tried first.
    until: Time,
    /// The length of this backoff.
    duration: Duration,
    why: SkipReason,
}

/// Why a board was unusable as a standby. A later variant is the stronger reason.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum SkipReason {
    /// The board was up, but it did not get its first copy, its disk stored nothing, or no board received its messages.
    Silent,
    /// The board does not have the program.
    Unable,
    /// The board had the epoch, and could not start the service.
    Failed,
}

impl SkippedBoard {
    fn began(&self) -> Time {
        self.until - self.duration
    }
}

/// A future standby (`Row::fill`), which is receiving its first copy.
#[derive(Debug)]
struct FutureStandby {
    node: NodeId,
    /// Whether the present standby is good enough: this board would only be better.
    optional: bool,
    /// Whether the board could start the instance. None: the board has not reported that yet.
    able: Option<bool>,
}

/// A request of this part to the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// Ask the authority for this change.
    Change(Box<Change>),
    /// Tell all members where an instance serves.
    Serving(Box<Signed<Serving>>),
    /// Send this board the newest table: its message is based on an older one.
    Tell(NodeId),
    /// This board runs an instance, under these circumstances.
    Hosting(Instance, Hosting),
    /// This board does not run the instance any more.
    NotHosting(Instance),
    /// Capture the state of the instance now.
    Checkpoint(Instance),
    /// True: capture the last state before a handover. False: the handover is cancelled.
    Close(Instance, bool),
    /// Ask this board's own authority for support.
    WantSupport(WantSupport),
    /// Tell all members of this order to forget a board.
    Forget(Box<SignedOrder>),
}

/// What this part needs to know about the authority.
#[derive(Clone, Debug, Default)]
pub struct AuthoritySnapshot {
    /// If this node is master: its term, and until when it may decide.
    pub reign: Option<(Term, Time)>,
    /// The master, by the last announcement or heartbeat.
    pub master: Option<NodeId>,
    /// The boards that might be master.
    pub electorate: Vec<NodeId>,
    /// Rows that are about to change; true if the epoch changes too.
    pub changing: BTreeMap<Instance, bool>,
    /// These rows as they will be.
    pub pending: Vec<Row>,
    /// Boards that a member has lost contact with, or that are about to stop: no new instance is placed there.
    pub suspected: BTreeSet<NodeId>,
    /// Whether any active may still run on a lease of an earlier master, or may be about to reconnect. No instance is
    /// taken from its active then (rules `heir-inherits-promises`, `actives-reconnect-first`).
    pub inherits: bool,
}

impl AuthoritySnapshot {
    /// The boards to which a request for a change is sent: the master, and all boards that might be master.
    pub(crate) fn masters(&self) -> Vec<NodeId> {
        let others = self.electorate.iter().filter(|node| Some(**node) != self.master);
        self.master.iter().chain(others).copied().collect()
    }
}

/// How many boards are asked for one specification at a time.
const SPEC_ASKED_MAX: usize = 6;

/// Asks for the order behind a row. The boards of the row, the voters (who got the order with the table) and
/// some others are asked.
fn want_spec(ctx: &mut CallContext<'_>, row: &Row) {
    let named = [Some(row.active), row.standby].into_iter().flatten();
    let newest = ctx.directory.newest();
    let voters = newest.map(|newest| newest.table.electorate()).unwrap_or_default();
    let mut asked: Vec<NodeId> = Vec::with_capacity(SPEC_ASKED_MAX);
    for node in named.chain(voters).chain(ctx.links.usable().copied()) {
        if node != ctx.me.id() && !asked.contains(&node) && asked.len() < SPEC_ASKED_MAX {
            asked.push(node);
        }
    }
    for node in asked {
        ctx.send(node, WantSpec { hash: row.spec });
    }
}

impl Failover {
    /// Starts without assignments. `grants_ms` is the longest lease that an earlier process may have granted.
    pub fn new(preset: Preset, grants_ms: u32, now: Time) -> Self {
        let forgotten = promised(Duration::from_millis(u64::from(grants_ms)));
        Self {
            preset,
            assignments: BTreeMap::new(),
            found: BTreeMap::new(),
            ending: BTreeMap::new(),
            standby_watches: BTreeMap::new(),
            carrier: Default::default(),
            abilities: BTreeMap::new(),
            granted: BTreeMap::new(),
            link_delays: BTreeMap::new(),
            needless_takeover_at: None,
            needs_long_leases: false,
            lease_to_cover: None,
            returns: Default::default(),
            started_at: now,
            restart_wait_until: if grants_ms > 0 { now + forgotten } else { now },
            appoint_at: now,
            neighbours: neighbours::Search::default(),
            skipped_boards: BTreeMap::new(),
            future_standbys: BTreeMap::new(),
            preparations: BTreeMap::new(),
            recoveries: Default::default(),
            is_closed: false,
            awaits_first_table: false,
            disk_stall: Duration::ZERO,
            watched: without_data::Watched::default(),
            serving_since: BTreeMap::new(),
            repairs: repair::Repairs::default(),
            failed_boards: master::spreading::FailedBoards::default(),
            scale_histories: BTreeMap::new(),
            power_clocks: power::PowerClocks::default(),
            jobs: jobs::Jobs::default(),
            keys: keys::Keys::default(),
            order_queue: OrderQueue::default(),
            executed: ExecutedOrders::default(),
            notices: Vec::new(),
        }
    }

    /// The requests to the node since the last call.
    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        core::mem::take(&mut self.notices)
    }

    /// The instances that this board runs or is to run.
    pub fn assignments(&self) -> impl Iterator<Item = (&Instance, &Assignment)> {
        self.assignments.iter()
    }

    /// An instance that this board runs or is to run.
    pub(crate) fn assignment(&self, instance: &Instance) -> Option<&Assignment> {
        self.assignments.get(instance)
    }

    /// The board that this board has promised the instance to, and until when; for checkers.
    pub fn promise(&self, instance: &Instance) -> Option<(NodeId, Time)> {
        self.granted.get(instance).map(|granted| (granted.to, granted.promise.until()))
    }

    /// Follows a newer table. Also called when this node has just started.
    pub(crate) fn on_table(&mut self, ctx: &mut CallContext<'_>) {
        let acted = self.follow_active_rows(ctx) | self.follow_standby_rows(ctx);
        if acted {
            let version = ctx.directory.version();
            ctx.persist(
                crate::interface::journal::Record::LastTableActedOn(version),
                super::ops::Purpose::Memory,
            );
        }
        self.follow_jobs(ctx);
        self.power_clocks.follow(ctx);
        self.follow_abilities(ctx);
        self.forget_former_drills(ctx);
        self.record_forgotten(ctx);
        self.keys.follow_table(ctx);
        self.forget_what_is_gone(ctx);
        self.appoint_at = ctx.now;
        self.order_queue_follows_table(ctx);
    }

    /// Forgets instances that no row names any more: services come and go for as long as a board runs.
    fn forget_what_is_gone(&mut self, ctx: &mut CallContext<'_>) {
        let Some(newest) = ctx.directory.newest() else { return };
        let (table, now) = (&newest.table, ctx.now);
        let exists = |instance: &Instance| table.row(instance).is_some();
        self.granted.retain(|instance, g| g.promise.binds(now) || exists(instance));
        self.link_delays.retain(|node, _| ctx.members.get(node).is_some());
        self.skipped_boards.retain(|instance, _| exists(instance));
        let future_standbys = |instance: &Instance| table.row(instance).and_then(|row| row.fill);
        self.future_standbys
            .retain(|instance, next_standby| future_standbys(instance) == Some(next_standby.node));
        self.preparations.retain(|instance, _| exists(instance));
        ctx.holdings.retain(exists);
        let assigned = |hash: &[u8; 32]| self.assignments.values().any(|a| a.row.spec == *hash);
        let named = |hash: &[u8; 32]| table.rows.iter().any(|row| row.spec == *hash);
        ctx.specs.retain(|hash| named(hash) || assigned(hash));
        self.recoveries.forget_past(ctx);
    }

    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
    ) {
        self.run_actives(ctx, snapshot);
        self.check_abilities(ctx, snapshot);
        self.watch_actives(ctx, snapshot);
        self.appoint(ctx, snapshot);
        self.want_neighbours(ctx);
        self.forget_preparations(ctx.now);
        self.order_queue.expire(ctx);
        self.send_to_master(ctx, snapshot);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Timeout> {
        let at = |at: Option<Time>, reason| {
            at.filter(|at| *at != Time::NEVER).map(|at| Timeout { at, reason })
        };
        let renew = at(self.assignments.values().map(Assignment::due).min(), "renew");
        let watch = at(self.standby_watches.values().map(|watch| watch.poll_at).min(), "watch");
        let ability = at(self.abilities.values().map(|a| a.poll_at).min(), "ability");
        let watch = Timeout::earlier(watch, ability);
        let orders = at(self.order_queue.due(), "orders");
        let appoint = at(Some(self.appoint_at), "appoint");
        Timeout::earlier(Timeout::earlier(renew, watch), Timeout::earlier(orders, appoint))
    }

    /// The newest row that is known here. After a restart, the journal may hold a newer row than any table received
    /// since.
    fn row(&self, ctx: &CallContext<'_>, instance: &Instance) -> Option<Row> {
        let reported = ctx.directory.newest().and_then(|newest| newest.table.row(instance));
        let remembered = self.assignments.get(instance).map(|assignment| &assignment.row);
        reported.into_iter().chain(remembered).max_by_key(|row| row.age()).cloned()
    }
}

#[cfg(test)]
mod tests;
