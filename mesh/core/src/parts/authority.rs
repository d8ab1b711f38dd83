//! Authority: who is master, and the placement table that the master owns.
//!
//! The papers behind this project elect the master with the bully algorithm, which has a winner in every partition.
//! Here the bully order only says which board asks for votes first. A master needs the votes of a majority of the
//! voters, and a lease that this majority renews repeatedly. The protocol is Raft (Ongaro, Ousterhout, USENIX ATC'14;
//! PreVote and CheckQuorum from Ongaro's thesis, sections 9.6 and 6.2) with a log of one entry: the newest table
//! replaces the previous table. A table is *chosen* (committed) when a majority of the voters has stored it. Only one
//! version is in flight at a time.
//!
//! - `voter`: answers candidates and masters. It promises a master the lease that the master asks for, and
//!   votes for nobody while that promise runs. After a restart it stays silent for as long as a forgotten
//!   promise may run.
//! - `candidate`: asks for votes when the promise has run out, the strongest board first.
//! - `leadership`: the master's heartbeats, its lease, and how a table becomes chosen.
//! - [`changes`]: changes that other parts ask for. All that wait go into the next version of the table.
//! - `departure`: whether a board may leave. The remaining boards must keep a quorum.
//! - `withdrawal`: whether a board can stop for a while without costing the master its lease.
//! - `succession`: a master hands its role to another voter.
//! - `partner`: with two boards, the only vote moves before its board stops.
//! - `support`: while no master answers, a majority of the voters extends the leases of services.
//! - `govern`: how many voters there are, and which boards. It replaces a voter that stays away.
//! - `fitness`: a board that is sick, or that stores no table, gives up its vote and its role as master.
//! - [`rank`]: the order in which boards ask for votes.
//! - `setback`: a voter that boots from an old image catches up.
//! - `first_contact`: with two boards, the only voter asks the other board after a boot.
//! - `recovery`: an operator says that a majority of the voters is gone permanently.
//!
//! Votes and leases alone decide here; [`promises`](crate::base::promises) has their arithmetic. Gossip is only a
//! hint.

mod abdication;
mod candidate;
pub mod changes;
mod departure;
mod first_contact;
mod fitness;
mod govern;
mod leadership;
mod outage;
mod partner;
pub mod rank;
mod recovery;
mod setback;
mod succession;
mod support;
mod voter;
mod withdrawal;
mod witness;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::rand_core::Rng;

use self::changes::Moving;
pub(crate) use self::first_contact::PARTNER_TIMEOUT;
use self::leadership::Leadership;
use self::succession::Succession;
use super::call_context::CallContext;
#[doc(hidden)]
pub use super::ops::DurableVote as Stored;
use super::ops::{DurableVote, Purpose};
use crate::base::bounded::List;
use crate::base::id::{Incarnation, NodeId, Term};
use crate::base::machine::{Time, Timeout};
use crate::base::promises::{Preset, Promise, promised};
use crate::interface::io::Event;
/// The names in release 0.1.0.
#[doc(hidden)]
pub use crate::interface::journal::VoterState as Remembered;
use crate::interface::journal::{Record, VoterState};
use crate::state::change::{Change, Verdict};
use crate::state::specs::SpecHash;
use crate::state::table::{Generation, Table, Version};
use crate::state::voters::SignedTable;

/// The shortest time between two attempts to be elected: two fsyncs on a good disk and some round trips (rule
/// `retry-after-fsync`).
const RETRY_MIN: Duration = Duration::from_millis(1500);
/// The longest time between two attempts, however slow the disk is (rule `election-timer-reset`).
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Each next board in the order of rank asks for votes this much later.
const RANK_DELAY: Duration = Duration::from_millis(250);
/// A random delay of at most this much separates boards that would ask at the same moment.
const JITTER: Duration = Duration::from_millis(100);

/// Election, lease and table of one node.
#[derive(Debug)]
pub struct Authority {
    preset: Preset,
    term: Term,
    /// The board that got this node's vote in `term`.
    vote: Option<NodeId>,
    /// The part of term, vote and lease that is durable.
    stored: VoterState,
    /// The newest table that this node has written, chosen or not (rule `joint-majority`).
    table: Table,
    /// A newer table, which waits for its orders or for the end of a promise, and the term in which it was sent.
    offered: Option<(Term, Box<Table>)>,
    /// The orders that are missing here, and when this node asked for each.
    wanted: BTreeMap<SpecHash, Time>,
    /// The version of the newest table that is durable here.
    durable: Version,
    /// The newest version that is known to be chosen.
    committed: Version,
    role: Role,
    promise: Promise,
    /// The master whose heartbeats are being answered.
    master: Option<NodeId>,
    /// The time at which the next heartbeat of that master is overdue.
    master_due: Time,
    outage: outage::Outage,
    /// As master: since when the journal cannot be written.
    disk_failed_at: Option<Time>,
    /// The generation in which this board has abdicated, and for which partner.
    abdication: Option<(Generation, NodeId)>,
    supported: support::Supported,
    holders: support::Holders,
    /// After a restart: the end of the longest promise that this node may have forgotten.
    restart_wait_until: Time,
    /// After a restart as the only voter: until when this node waits for the PreVote of its partner.
    partner_wait_until: Time,
    /// True after a forced recovery, until something is decided: a newer table of the old generation still
    /// counts.
    gathers_tables: bool,
    /// The table of the old generation that the recovered table continues.
    continues_from: Version,
    /// The answer to a heartbeat, which waits until the term and the length of the lease are durable.
    pending_ack: Option<PendingAck>,
    /// When to ask for votes, if no heartbeat of a master arrives earlier.
    next_attempt: Time,
    /// The slowest recent fsync; the value decays.
    slow_disk: Duration,
    persisting_since: Option<Time>,
    announcement: Option<SignedTable>,
    /// Changes that wait until the version in flight is chosen.
    waiting: Vec<Change>,
    /// Changes in the version in flight, and which rows each changes.
    in_flight: Vec<(u64, Vec<Moving>)>,
    verdicts: Vec<(u64, Verdict)>,
    succession: Succession,
    /// Members that have announced that they stop: their incarnation, and when the announcement expires.
    withdrawn: BTreeMap<NodeId, (Incarnation, Time)>,
}

#[derive(Clone, Copy, Debug)]
struct PendingAck {
    to: NodeId,
    sent: u64,
    lease_ms: u32,
}

#[derive(Debug)]
enum Role {
    /// Follows the master, if there is one.
    Follower,
    /// Asks whether the others would vote for it (PreVote), and counts who would.
    PreCandidate(BTreeSet<NodeId>),
    /// Asks for votes, and counts them. Its own vote counts once it is durable.
    Candidate(BTreeSet<NodeId>),
    /// Is master.
    Leader(Box<Leadership>),
}

impl Authority {
    /// The authority of a node that remembers `stored` and `table`.
    pub fn new(preset: Preset, stored: VoterState, table: Option<Table>, now: Time) -> Self {
        let table = table.unwrap_or_default();
        let mut promise = Promise::default();
        // Promises are not written to disk, so the longest one that was ever made may still bind (rule
        // `restart-silence`).
        if stored.lease_ms > 0 {
            let forgotten = Duration::from_millis(u64::from(stored.lease_ms));
            promise.hold_until(now + promised(forgotten));
        }

        Self {
            preset,
            term: stored.term,
            vote: stored.vote,
            stored,
            durable: table.version,
            holders: support::Holders::of(&table),
            table,
            offered: None,
            wanted: BTreeMap::new(),
            committed: Version::default(),
            role: Role::Follower,
            promise,
            master: None,
            master_due: now,
            outage: outage::Outage::default(),
            disk_failed_at: None,
            abdication: None,
            supported: BTreeMap::new(),
            restart_wait_until: promise.until(),
            partner_wait_until: Time::default(),
            gathers_tables: false,
            continues_from: Version::default(),
            pending_ack: None,
            next_attempt: now.max(promise.until()),
            slow_disk: Duration::ZERO,
            persisting_since: None,
            announcement: None,
            waiting: Vec::new(),
            in_flight: Vec::new(),
            verdicts: Vec::new(),
            succession: Succession::default(),
            withdrawn: BTreeMap::new(),
        }
    }

    /// Writes the founder's first table, with the founder as the only voter.
    pub(crate) fn found(&mut self, ctx: &mut CallContext<'_>) {
        if self.table.voters.is_empty() {
            self.table.voters = List::capped([ctx.me.id()]);
            self.table.version.number = 1;
            self.persist_table(ctx);
        }
    }

    /// A table that was chosen just now, to be announced to everyone.
    pub(crate) fn take_announcement(&mut self) -> Option<SignedTable> {
        self.announcement.take()
    }

    /// The master that this node follows (or is), and the term.
    pub fn master(&self) -> (Option<NodeId>, Term) {
        (self.master, self.term)
    }

    /// The newest table here, chosen or not.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// If this node is master and may decide: its term, and the end of its lease.
    pub fn leadership(&self, now: Time) -> Option<(Term, Time)> {
        let Role::Leader(leadership) = &self.role else { return None };
        // A new master decides nothing before a table of its own term is chosen.
        let is_established = self.committed.term == self.term;
        let until = leadership.lease_end(&self.table, now, self.preset.lease)?;
        (is_established && now < until).then_some((self.term, until))
    }

    /// The released name of [`Self::leadership`].
    #[doc(hidden)]
    pub fn reign(&self, now: Time) -> Option<(Term, Time)> {
        self.leadership(now)
    }

    /// A record of this part is durable.
    pub(crate) fn on_stored(&mut self, ctx: &mut CallContext<'_>, stored: DurableVote) {
        if let Some(since) = self.persisting_since.take() {
            let took = ctx.now.since(since);
            self.slow_disk = took.max(self.slow_disk - self.slow_disk / 8);
        }

        match stored {
            DurableVote::Term(remembered) => {
                self.stored = remembered;
                self.on_term_stored(ctx, remembered);
            }
            // That table was given up during its write (rule `old-voter-catches-up`).
            DurableVote::Table(version) if version > self.table.version => {}
            DurableVote::Table(version) => {
                self.durable = self.durable.max(version);
                self.on_table_stored(ctx);
            }
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut CallContext<'_>) {
        if matches!(self.role, Role::Leader(_)) {
            return self.lead(ctx);
        }
        self.want_specs(ctx);

        let is_due = ctx.now >= self.next_attempt;
        if is_due && let Some(partner) = self.abdicated_for() {
            self.send_abdication(ctx, partner);
        } else if is_due && self.may_ask_for_votes(ctx) {
            self.ask_for_votes(ctx);
        } else if is_due {
            self.next_attempt = ctx.now + RETRY_MAX;
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Timeout> {
        Some(match &self.role {
            Role::Leader(leadership) => Timeout { at: leadership.next_at(), reason: "heartbeat" },
            Role::Follower | Role::PreCandidate(_) | Role::Candidate(_) => {
                Timeout { at: self.next_attempt, reason: "election" }
            }
        })
    }

    /// Whether the newest table is chosen, and the voters are not changing.
    fn is_settled(&self) -> bool {
        self.committed == self.table.version && self.table.incoming.is_none()
    }

    /// Becomes a follower in a newer term.
    fn enter_term(&mut self, ctx: &mut CallContext<'_>, term: Term) {
        self.step_down(ctx, "a newer term began");
        self.term = term;
        self.vote = None;
        self.master = None;
        self.pending_ack = None;
    }

    /// Stops being master or candidate. Leases that this node granted as master still bind it (rule
    /// `issued-lease-binds`).
    fn step_down(&mut self, ctx: &mut CallContext<'_>, why: &str) {
        if let Role::Leader(leadership) = &self.role {
            self.promise.hold_until(leadership.issued());
            self.outage.on_stepped_down(ctx.now);
            self.master = None;
            self.abandon_changes();
            ctx.event(Event::SteppedDown { term: self.term.0, why: why.to_owned() });
        }

        self.role = Role::Follower;
        // Another board may be able to win, so this board waits a little (rule `election-timer-reset`).
        self.schedule(ctx, self.promise.until().max(ctx.now + RANK_DELAY));
    }

    /// Sets the time of the next attempt: not before `not_before`, and in the order of rank.
    fn schedule(&mut self, ctx: &mut CallContext<'_>, not_before: Time) {
        self.next_attempt = not_before.max(ctx.now) + self.place(ctx);
    }

    /// How long this board waits after the first board in the order of rank.
    fn place(&self, ctx: &mut CallContext<'_>) -> Duration {
        let me = ctx.me.id();
        let rank_delay = RANK_DELAY * rank::place(&self.table, ctx.members, &me);
        // A board that is drained or leaving lets all others try first.
        let drain_delay =
            if self.table.is_draining_or_leaving(&me) { RETRY_MIN } else { Duration::ZERO };
        let jitter = JITTER / 256 * (ctx.rng.next_u32() >> 24);
        drain_delay + self.sickness_delay(ctx) + rank_delay + jitter
    }

    /// Leaves the voters enough time to write their votes (rule `retry-after-fsync`).
    fn schedule_retry(&mut self, ctx: &mut CallContext<'_>) {
        let wait = RETRY_MIN.max(self.slow_disk * 4).min(RETRY_MAX);
        self.schedule(ctx, ctx.now + wait);
    }

    /// Writes the term and the vote. The stored length of the lease never shrinks.
    fn persist_term(&mut self, ctx: &mut CallContext<'_>, lease_ms: u32) {
        let (term, vote) = (self.term, self.vote);
        let lease_ms = lease_ms.max(self.stored.lease_ms);

        self.persisting_since.get_or_insert(ctx.now);
        let stored = DurableVote::Term(VoterState { term, vote, lease_ms });
        ctx.persist(Record::Term { term, vote, lease_ms }, Purpose::Authority(stored));
    }

    /// Writes the newest table. Its voters count from now on, although it may not be chosen yet (rule `joint-majority`).
    fn persist_table(&mut self, ctx: &mut CallContext<'_>) {
        self.persisting_since.get_or_insert(ctx.now);
        self.end_partner_wait();
        self.holders.follow(&self.table);
        ctx.set_own_voters(&self.table.voters);
        ctx.directory.set_own_pair(&self.table);

        let record = Record::Table(Box::new(self.table.clone()));
        ctx.persist(record, Purpose::Authority(DurableVote::Table(self.table.version)));
    }
}

#[cfg(test)]
mod tests;
