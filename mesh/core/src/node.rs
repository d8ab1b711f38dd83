//! One node: passes every input to the part that handles it.
//!
//! The node itself handles its phases (starting, running, left, halted) and the admission of peers. The node ignores
//! everything from a peer until the `hello` of that peer was accepted. All later messages go to a part.

mod abdication;
mod accessors;
mod capacity;
mod carrier;
mod clones;
mod commands;
mod compatibility;
pub mod confirmation;
mod departure;
mod drills;
mod findings;
mod followers;
mod handshake;
mod health;
mod incarnations;
mod jobs;
mod lineage;
mod log;
mod moves;
mod neighbours;
mod next_version;
mod paths;
mod power;
mod reboot;
mod recover;
mod remote;
mod retirement;
mod routes;
mod scaling;
mod services;
mod specs;
mod stalls;
mod states;
mod topics;
mod view;
mod withdrawal;

use core::time::Duration;
use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;

pub use self::recover::RecoverError;
use self::specs::{give_spec, keep_spec};
use super::wire::Message;
use super::wire::direct::Direct;
use super::wire::hello::Refusal;
use crate::base::id::{Incarnation, NodeId, OpId, Term};
use crate::base::machine::{Time, Timeout};
use crate::interface::effects::Effects;
use crate::interface::io::{Effect, Event, Input, Reply, Report};
use crate::interface::journal::Record;
use crate::interface::lineage::LineageReport;
use crate::interface::reason::CommandError;
use crate::parts::authority::Authority;
use crate::parts::call_context::CallContext;
use crate::parts::copies::Copies;
use crate::parts::failover::{AuthoritySnapshot, Failover};
use crate::parts::membership::duplicate_key::DuplicateKeys;
use crate::parts::membership::{Membership, Notice};
use crate::parts::ops::{Ops, Purpose};
use crate::parts::topics::Topics;
use crate::parts::{copies, failover};
use crate::service::order::Instance;
use crate::state::directory::Directory;
use crate::state::holdings::Holdings;
use crate::state::links::Links;
use crate::state::members::Members;
use crate::state::specs::Specs;
use crate::trust::effective_time::EffectiveTime;
use crate::trust::myself::OwnIdentity;
use crate::trust::ticket::{Address, Bootstrap, Revoked};

/// How long a peer is not dialled after a refusal, by this node or by the peer.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(60);
/// The same pause if a member below wire version 5 says that two boards have the key of this one.
const DUPLICATE_KEY_PAUSE: Duration = Duration::from_secs(10);
/// How long `status` shows that refusal. The member repeats it while both boards run.
const DUPLICATE_KEY_SHOWN: Duration = Duration::from_secs(60);
/// How long this node tries to reach a node that it noticed on the LAN, to find out whether it is a member.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The time between two attempts to reach the boards that the ticket names, while there is no connection.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_secs(5);

/// How often one call handles timeouts that became due during that call.
const ROUNDS_MAX: usize = 8;
/// The text of [`Event::Halted`] on a node that the operator has revoked.
pub const REVOKED: &str = "this board was revoked by the operator";

/// One node.
#[derive(Debug)]
pub struct Node {
    me: OwnIdentity,
    started_at: Time,
    phase: Phase,
    is_revoked: bool,
    clock: EffectiveTime,
    members: Members,
    links: Links,
    membership: Membership,
    duplicate_keys: DuplicateKeys,
    is_known_clone: bool,
    topics: Topics,
    /// Peers whose `hello` on the present connection was accepted.
    admitted: BTreeSet<NodeId>,
    /// Peers that were refused on the present connection. Their messages are ignored.
    refused: BTreeSet<NodeId>,
    /// Whether this node founded the mesh, or any member has ever admitted this node.
    was_admitted: bool,
    /// When this node replaced its revoked ticket while it ran.
    changed_ticket: Option<Time>,
    /// For `status`.
    last_refusal: Option<LastRefusal>,
    directory: Directory,
    authority: Authority,
    failover: Failover,
    copies: Copies,
    specs: Specs,
    holdings: Holdings,
    ops: Ops,
    bootstrap_at: Time,
    departure: departure::Departure,
    withdrawal: Option<withdrawal::Withdrawal>,
    questions: states::Questions,
    planning: moves::Planning,
    power: power::Power,
    receivers: retirement::Receivers,
    other_memory: capacity::OtherMemory,
    health: crate::policy::health::Assessment,
    /// The time of the last call.
    called_at: Time,
    stalls: stalls::Stalls,
    notes: lineage::Notes,
    rng: ChaCha8Rng,
}

#[derive(Clone, Copy, Debug)]
struct LastRefusal {
    /// The other node.
    node: NodeId,
    reason: Refusal,
    by_me: bool,
    at: Time,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// Created, but not called yet.
    Fresh,
    /// The first records are not durable yet.
    Starting,
    Running,
    /// Another board has this key. This one only reports that.
    Clone {
        report_at: Time,
    },
    Leaving,
    Left,
    Halted(String),
}

impl Node {
    /// Handles an input. Appends effects to `out`; the driver must carry them out in order.
    #[expect(clippy::too_many_lines, reason = "one arm for each input")]
    pub fn handle_input(&mut self, now: Time, input: Input, out: &mut Effects) {
        if let Phase::Halted(why) = &self.phase {
            return answer_halted(input, why, out);
        }
        self.record_call(now, out);
        match input {
            Input::WallClock(unix) => self.clock.read_clock(unix, now),
            Input::Addresses(addresses) => {
                if self.me.set_addresses(addresses) && self.phase == Phase::Running {
                    self.raise_incarnation(now, Incarnation(0), out);
                }
            }
            Input::BuildCommit(commit) => self.on_build_commit(now, &commit, out),
            Input::Carrier(has_carrier) => self.on_carrier(now, has_carrier, out),
            Input::KnownClone => self.is_known_clone = true,
            Input::Paths(update) => self.on_paths(now, update, out),
            Input::Health(sample) => self.judge_health(now, Some(sample), out),
            Input::MemoryLimitFault(fault) => self.on_memory_limit_fault(now, fault, out),
            Input::Drills(results) => self.on_drills(now, results, out),
            Input::Lineage(LineageReport::DiskNearlyFull(instance)) => {
                self.on_disk_nearly_full(now, Some(&instance), out);
            }
            Input::Lineage(report) => _ = self.on_lineage(now, report),
            Input::OtherMemory(bytes) => self.on_other_memory(now, bytes, out),
            Input::Discovered { node, address } => self.on_discovered(now, node, &address),
            Input::Connected { peer, address } => self.on_connected(now, peer, &address, out),
            Input::Disconnected { peer, why } => self.on_disconnected(now, peer, why, out),
            Input::DialFailed { peer, why } => {
                self.links.on_failure(&peer, why, now, &mut self.rng);
            }
            Input::Received { from, message } => self.on_message(now, from, message, out),
            Input::Garbled { from, what } => self.on_garbled(now, from, what, out),
            Input::Persisted { op, result } => self.on_persisted(now, op, result, out),
            Input::Workload { instance, report: Report::Commit { ticket } } => {
                self.on_commit(now, &instance, ticket, out);
            }
            Input::Workload { instance, report } => self.on_workload(now, &instance, report, out),
            Input::Paused { instance, epoch, is_paused } => {
                let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
                failover.on_pause(&mut ctx, instance, epoch, is_paused);
            }
            Input::CanPause { instance, kill_bound_ms } => {
                self.failover.on_can_pause(&instance, kill_bound_ms);
            }
            Input::Captured { instance, id, result } => {
                let (Parts { copies, .. }, mut ctx) = self.ctx(now, out);
                copies.on_captured(&mut ctx, &instance, id, result);
            }
            Input::Fetched { instance, id, from, result } => {
                let (Parts { copies, .. }, mut ctx) = self.ctx(now, out);
                copies.on_fetched(&mut ctx, instance, id, from, result);
            }
            Input::Spoilt { instance, states } => {
                let (Parts { copies, .. }, mut ctx) = self.ctx(now, out);
                copies.on_corrupt(&mut ctx, &instance, &states);
            }
            Input::Emptied { instance, state } => {
                Copies::pin(&mut self.ctx(now, out).1, &instance, state);
            }
            Input::Dated { instance, states } => {
                states.iter().for_each(|(id, unix)| self.holdings.date(&instance, *id, *unix));
            }
            Input::Sending(to) => self.holdings.record_sending(&to, now),
            Input::Shrunk(instance) => self.copies.capture_soon(&instance),
            Input::Topics(input) => self.on_topics(now, input, out),
            Input::DiskNearlyFull => self.on_disk_nearly_full(now, None, out),
            Input::HistoryTooLarge { instance, excess_percent } => {
                self.on_history_too_large(now, &instance, excess_percent, out);
            }
            Input::DataElsewhere { instance, is_elsewhere } => {
                self.on_data_elsewhere(now, &instance, is_elsewhere, out);
            }
            Input::Log { instance, epoch, report } => {
                let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
                failover.on_log(&mut ctx, &instance, epoch, report);
            }
            Input::Command { op, command } => self.on_command(now, op, command, out),
        }
        self.act_on_notices(now, out);
    }

    fn on_workload(&mut self, now: Time, instance: &Instance, report: Report, out: &mut Effects) {
        let (Parts { authority, failover, .. }, mut ctx) = self.ctx(now, out);
        if matches!(report, Report::Found(_)) {
            // A service that still runs proves that only the agent has restarted. It needs a master for its lease.
            authority.end_partner_wait();
        }
        failover.on_report(&mut ctx, instance, report);
    }

    fn on_commit(&mut self, now: Time, instance: &Instance, ticket: u64, out: &mut Effects) {
        let (Parts { copies, failover, .. }, mut ctx) = self.ctx(now, out);
        failover.before_commit(&mut ctx, instance);
        copies.on_commit(&mut ctx, instance, ticket);
    }

    /// Handles the passing of time. A call that comes earlier than [`Node::poll_timeout`] says does nothing.
    pub fn handle_timeout(&mut self, now: Time, out: &mut Effects) {
        self.record_call(now, out);
        match self.phase {
            Phase::Fresh => self.start(out),
            // One timeout can make another due at once. For example, an alert makes a verdict due, the
            // verdict changes the rings, and the new rings start probes.
            Phase::Running => {
                for _ in 0..ROUNDS_MAX {
                    self.run_timeouts(now, out);
                    if self.poll_timeout().is_none_or(|timeout| timeout.at > now) {
                        break;
                    }
                }
            }
            Phase::Clone { report_at } if now >= report_at => self.dial_as_clone(now, out),
            Phase::Clone { .. }
            | Phase::Starting
            | Phase::Leaving
            | Phase::Left
            | Phase::Halted(_) => {}
        }
    }

    /// Records the time of this call, and detects a stall. If the previous call set a timeout in the past, the delay is
    /// measured from that call, since the driver could not have been earlier.
    fn record_call(&mut self, now: Time, out: &mut Effects) {
        let preset = self.me.config().preset;
        let before = core::mem::replace(&mut self.called_at, now);
        if self.phase != Phase::Running
            || self.detect_resume(now, before, out)
            || now.since(before) <= preset.stall_max()
        {
            return;
        }
        let due = self.poll_timeout().map_or(now, |timeout| timeout.at.max(before).min(now));
        if self.stalls.record_delay(&preset, due, now) {
            let (late, allowed) = (now.since(due), preset.stall_max());
            let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let event = Event::Stalled { late_ms: ms(late), carried_ms: ms(allowed) };
            out.push(Effect::Event(event));
        }
    }

    fn run_timeouts(&mut self, now: Time, out: &mut Effects) {
        if now >= self.bootstrap_at {
            self.dial_ticket_boards(now);
        }
        let due = |timeout: Option<Timeout>| timeout.is_some_and(|timeout| timeout.at <= now);
        let snapshot = self.snapshot(now);
        let (Parts { membership, authority, failover, copies, .. }, mut ctx) = self.ctx(now, out);
        membership.handle_timeout(&mut ctx);
        if due(authority.poll_timeout()) {
            authority.handle_timeout(&mut ctx);
        }
        if due(failover.poll_timeout()) {
            failover.handle_timeout(&mut ctx, &snapshot);
        }
        if due(copies.poll_timeout()) {
            copies.handle_timeout(&mut ctx);
        }
        self.links.handle_timeout(now, &self.members, out);
        if due(self.health_timeout()) {
            self.judge_health(now, None, out);
        }
        if due(self.clones_timeout()) {
            self.run_clones(now, out);
        }
        if due(self.lineage_timeout()) {
            self.run_lineages(now, out);
        }
        if due(self.departure_timeout()) {
            self.run_departure(now, out);
        }
        if due(self.withdrawal_timeout()) {
            self.run_withdrawal(now, out);
        }
        if due(self.questions_timeout()) {
            self.run_questions(now, out);
        }
        if due(self.planning_timeout()) {
            self.run_planning(now, out);
        }
        if due(self.power_timeout()) {
            self.run_power(now, out);
        }
        if due(self.retirement_timeout()) {
            self.confirm_receivers(now, out);
        }
        self.act_on_notices(now, out);
    }

    /// Whether this node takes part in its mesh now.
    pub fn takes_part(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Whether this node has halted because the operator revoked it.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.me.id()
    }

    /// A number that rises whenever a service may be reached somewhere else, or the health of a board changes.
    pub fn moves(&self) -> u64 {
        // The order of a service in a shared network may arrive after the report that the service runs.
        self.directory.moves() + self.specs.arrivals() + self.members.health_changes()
    }

    /// When to call [`Node::handle_timeout`] next. None: only after the next input.
    pub fn poll_timeout(&self) -> Option<Timeout> {
        match self.phase {
            Phase::Fresh => Some(Timeout { at: self.started_at, reason: "start" }),
            Phase::Running => {
                let bootstrap = Timeout { at: self.bootstrap_at, reason: "bootstrap" };
                let parts =
                    Timeout::earlier(self.membership.poll_timeout(), self.links.poll_timeout());
                let parts = Timeout::earlier(parts, self.authority.poll_timeout());
                let parts = Timeout::earlier(parts, self.failover.poll_timeout());
                let parts = Timeout::earlier(parts, self.copies.poll_timeout());
                let parts = Timeout::earlier(parts, self.departure_timeout());
                let parts = Timeout::earlier(parts, self.withdrawal_timeout());
                let parts = Timeout::earlier(parts, self.questions_timeout());
                let parts = Timeout::earlier(parts, self.planning_timeout());
                let parts = Timeout::earlier(parts, self.power_timeout());
                let parts = Timeout::earlier(parts, self.retirement_timeout());
                let parts = Timeout::earlier(parts, self.health_timeout());
                let parts = Timeout::earlier(parts, self.clones_timeout());
                let parts = Timeout::earlier(parts, self.lineage_timeout());
                let parts = Timeout::earlier(parts, self.topics.poll_timeout());
                Timeout::earlier(parts, Some(bootstrap))
            }
            Phase::Clone { report_at } => Some(Timeout { at: report_at, reason: "clone" }),
            Phase::Starting | Phase::Leaving | Phase::Left | Phase::Halted(_) => None,
        }
    }

    /// The term of this node and the end of its lease, if it is master and may decide.
    pub fn leadership(&self, now: Time) -> Option<(Term, Time)> {
        self.authority.leadership(now)
    }

    #[doc(hidden)]
    pub fn reign(&self, now: Time) -> Option<(Term, Time)> {
        self.leadership(now)
    }

    /// The authority part, to read.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// What this node knows about services, to read.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    fn on_build_commit(&mut self, now: Time, commit: &str, out: &mut Effects) {
        self.me.set_commit(commit);
        if self.phase == Phase::Running {
            self.raise_incarnation(now, Incarnation(0), out);
        }
    }

    fn on_discovered(&mut self, now: Time, node: NodeId, address: &Address) {
        if node == self.me.id() {
            return;
        }
        self.links.learn(node, address);
        if self.members.get(&node).is_none() {
            self.links.want_until(node, now + DISCOVERY_TIMEOUT, now);
        }
    }

    fn on_garbled(&mut self, now: Time, from: NodeId, what: String, out: &mut Effects) {
        if self.refused.contains(&from) {
            return;
        }
        out.push(Effect::Event(Event::Misbehaved { node: from, what }));
        if !self.admitted.contains(&from) {
            self.refuse(now, from, Refusal::Garbled, out);
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects) {
        if self.phase != Phase::Running || self.refused.contains(&from) {
            return;
        }
        match message {
            Message::Hello(hello) => return self.on_hello(now, from, hello, out),
            Message::Refused(refused) => return self.on_refused(now, from, &refused, out),
            Message::Welcome(welcome) => return self.on_welcome(from, welcome, out),
            _ => {}
        }
        if !self.admitted.contains(&from) {
            let what = format!("{} before its hello had passed", message.name());
            out.push(Effect::Event(Event::Misbehaved { node: from, what }));
            return;
        }
        self.was_admitted = true;
        if self.last_refusal.is_some_and(|last| !last.by_me && last.node == from) {
            self.last_refusal = None;
        }
        self.duplicate_keys.on_heard(&from, now);
        if !matches!(&message, Message::Facts(facts) if self.screen_facts(now, from, facts, out)) {
            self.pass_to_part(now, from, message, out);
        }
    }

    fn pass_to_part(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects) {
        let snapshot = self.snapshot(now);
        let (Parts { membership, authority, failover, copies, topics }, mut ctx) =
            self.ctx(now, out);
        match message {
            Message::Probe(probe) => membership.on_probe(&mut ctx, from, probe),
            Message::ProbeAck(ack) => membership.on_probe_ack(&mut ctx, from, ack),
            Message::Ask(ask) => membership.on_ask(&mut ctx, from, ask),
            Message::Answer(answer) => membership.on_answer(&mut ctx, from, answer),
            Message::Facts(facts) => membership.on_facts(&mut ctx, from, facts),
            Message::News(update) => membership.on_facts(&mut ctx, from, update.known()),
            Message::Summary(summary) => membership.on_summary(&mut ctx, from, &summary),
            Message::Entries(entries) => membership.on_entries(&mut ctx, from, &entries),
            Message::Publication(publication) => match Direct::inside(&publication) {
                Some(Direct::Comparison(theirs)) => self.on_comparison(now, from, &theirs, out),
                Some(Direct::Table(table)) => authority.on_returned_table(&mut ctx, from, *table),
                Some(Direct::Abdication(of)) => self.on_abdication(now, from, of, out),
                Some(Direct::UndoneRow(row)) => {
                    failover.restore_undone_takeover(&mut ctx, &snapshot, from, *row);
                }
                None => topics.on_publication(&mut ctx, from, publication),
            },
            Message::TopicData(data) => topics.on_data(&mut ctx, from, data),
            Message::TopicAck(ack) => topics.queues.on_ack(from, ack, now),
            Message::WantProfiles(want) => topics.profiles.on_want(&mut ctx, from, want),
            Message::ProfileData(data) => topics.profiles.on_data(&mut ctx, data),
            Message::PreVote(question) => authority.on_pre_vote(&mut ctx, from, question),
            Message::PreVoteOk(ok) => authority.on_pre_vote_ok(&mut ctx, from, ok),
            Message::Vote(request) => authority.on_vote(&mut ctx, from, request),
            Message::VoteOk(ok) => authority.on_vote_ok(&mut ctx, from, ok),
            Message::App(app) => authority.on_app(&mut ctx, from, app),
            Message::AppOk(ok) => authority.on_app_ok(&mut ctx, from, ok),
            Message::Signs(signs) => authority.on_signs(&mut ctx, from, &signs),
            Message::Depart(depart) => authority.on_depart(&mut ctx, from, depart),
            Message::Departure(answer) => self.on_departure(now, answer, out),
            Message::Handover(vote) => authority.on_handover(&mut ctx, from, vote),
            Message::Withdraw(withdraw) => authority.on_withdraw(&mut ctx, from, withdraw),
            Message::Withdrawal(answer) => self.on_withdrawal(now, answer),
            Message::Submit(submit) => failover.on_submit(&mut ctx, &snapshot, from, submit),
            Message::Submitted(answer) => failover.on_submitted(&mut ctx, from, &answer),
            Message::Working(working) => failover.on_working(&mut ctx, from, working.seq),
            Message::WantSpec(wanted) => give_spec(&mut ctx, authority, from, &wanted.hash),
            Message::Pass(passed) => failover.on_pass(&mut ctx, &snapshot, from, &passed),
            Message::Prepare(asked) => failover.on_prepare(&mut ctx, &snapshot, from, &asked),
            Message::Spec(spec) => keep_spec(&mut ctx, authority, from, spec.order),
            Message::WantKey(want) => failover.on_want_key(&mut ctx, from, want),
            Message::Key(key) => failover.on_key(&mut ctx, key),
            Message::Renew(renew) => failover.on_renew(&mut ctx, &snapshot, from, renew),
            Message::Grant(grant) => failover.on_grant(&mut ctx, &snapshot, from, &grant),
            Message::WantSupport(want) => {
                authority.support(&ctx, from, want).map(|support| ctx.send(from, support));
            }
            Message::Support(support) => failover.on_support(&mut ctx, from, &support),
            Message::Claim(claim) => failover.on_claim(&mut ctx, &snapshot, from, claim),
            Message::JobClaim(claim) => failover.on_job_claim(&ctx, &snapshot, from, claim),
            Message::Drilled(drilled) => failover.on_drilled(&ctx, from, drilled),
            Message::DrillResult(result) => failover.on_drill_result(&ctx, from, result),
            Message::Shift(shift) => failover.on_shift(&mut ctx, &snapshot, from, &shift),
            Message::AskMoves(asked) => self.on_ask_moves(now, from, asked, out),
            Message::Moves(received) => self.on_moves(now, from, received, out),
            Message::HookFailed(it) => failover.on_hook_failed(&ctx, &snapshot, from, &it),
            Message::Offer(offer) => copies.on_offer(&mut ctx, from, offer),
            Message::Stored(stored) => copies.on_stored(&mut ctx, from, &stored),
            Message::Unstorable(report) => copies.on_unstorable(&mut ctx, from, &report),
            Message::AskStates(asked) => self.on_ask_states(now, from, &asked, out),
            Message::States(received) => self.on_states(now, from, received, out),
            Message::Hello(_) | Message::Refused(_) | Message::Welcome(_) => {}
        }
    }

    fn act_on_notices(&mut self, now: Time, out: &mut Effects) {
        if let Some(announcement) = self.authority.take_announcement() {
            let (Parts { membership, .. }, mut ctx) = self.ctx(now, out);
            membership.announce(&mut ctx, announcement, None);
        }
        self.act_on_membership(now, out);
        self.act_on_copies(now, out);
        if let Some(lease) = self.failover.lease_to_cover.take() {
            self.authority.cover_lease(lease, now);
        }
        for notice in self.failover.take_notices() {
            let (Parts { membership, authority, failover, copies, .. }, mut ctx) =
                self.ctx(now, out);
            match notice {
                failover::Notice::Change(change) => authority.submit(&mut ctx, *change),
                failover::Notice::Serving(signed) => membership.on_serving(&mut ctx, None, &signed),
                failover::Notice::Tell(node) => membership.send_table(&mut ctx, node),
                failover::Notice::Hosting(instance, hosting) => {
                    copies.on_hosting(&mut ctx, instance, hosting);
                }
                failover::Notice::NotHosting(instance) => {
                    copies.on_not_hosting(&mut ctx, &instance)
                }
                failover::Notice::Checkpoint(instance) => copies.capture_now(&mut ctx, &instance),
                failover::Notice::Close(instance, closing) => {
                    copies.close(&mut ctx, &instance, closing);
                }
                failover::Notice::Forget(order) => {
                    membership.on_forgotten(&mut ctx, None, order);
                    // The journal gets the order before the placement table that answers the operator.
                    self.act_on_membership(now, out);
                }
                failover::Notice::WantSupport(want) => {
                    let me = ctx.me.id();
                    if let Some(support) = authority.support(&ctx, me, want) {
                        failover.on_support(&mut ctx, me, &support);
                    }
                }
            }
        }
        self.act_on_copies(now, out);
        for (id, verdict) in self.authority.take_verdicts() {
            let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
            failover.on_verdict(&mut ctx, id, verdict);
        }
        self.advance_topics(now, out);
    }

    fn act_on_copies(&mut self, now: Time, out: &mut Effects) {
        for notice in self.copies.take_notices() {
            let (Parts { failover, copies, .. }, mut ctx) = self.ctx(now, out);
            match notice {
                copies::Notice::Progress(instance) => {
                    let source = copies.source(&instance);
                    failover.on_copied(&instance, source.and_then(copies::Source::confirmed_at));
                    failover.on_progress(&mut ctx, &instance);
                }
                copies::Notice::Final(instance, state) => {
                    failover.on_final(&mut ctx, &instance, state);
                }
                copies::Notice::Proof(instance, catch_up, id) => {
                    failover.on_catch_up(&instance, catch_up, id)
                }
                copies::Notice::Trouble(instance, why) => {
                    failover.on_copy_fault(&ctx, &instance, &why);
                }
            }
        }
    }

    fn act_on_membership(&mut self, now: Time, out: &mut Effects) {
        self.resume_sickness(now, out);
        for notice in self.membership.take_notices() {
            match notice {
                Notice::Chosen => {
                    let (Parts { authority, failover, copies, .. }, mut ctx) = self.ctx(now, out);
                    authority.recall_signed_table(&mut ctx);
                    authority.on_announced(&mut ctx);
                    failover.on_table(&mut ctx);
                    failover.follow_lineages(&mut ctx);
                    copies.on_table(&mut ctx);
                    self.follow_power(now, out);
                    self.follow_retirements(now);
                    self.run_lineages(now, out);
                }
                Notice::Remember(joined) => {
                    self.ops.persist(Record::Member(joined), Purpose::Memory, out);
                }
                Notice::Forgotten(order) => {
                    self.ops.persist(Record::Forgotten(order), Purpose::Memory, out);
                    let (Parts { failover, .. }, ctx) = self.ctx(now, out);
                    failover.record_forgotten(&ctx);
                }
                // The other members regard a sleeping board as down, and the board does not refute that.
                Notice::Refute(_) if self.is_asleep() => {}
                Notice::Refute(incarnation) => {
                    self.check_incarnation(now, incarnation, out);
                    self.raise_incarnation(now, incarnation, out)
                }
                Notice::DuplicateKey(_) => {}
                Notice::CameTooLate(node, signed) => {
                    self.ops.persist(Record::Forget(node), Purpose::Memory, out);
                    self.expel(now, node, signed, Refusal::TicketRevoked, out);
                }
                Notice::Revoked(revocation, signed) => {
                    let record = Record::Revocation(signed.clone());
                    self.ops.persist(record, Purpose::Memory, out);
                    let target = revocation.target.to_string();
                    out.push(Effect::Event(Event::Revoked { target }));
                    if let Revoked::Node(node) = revocation.target {
                        self.expel(now, node, signed, Refusal::NodeRevoked, out);
                    }
                }
            }
        }
    }

    fn on_persisted(&mut self, now: Time, op: OpId, result: Result<(), String>, out: &mut Effects) {
        if let Err(why) = result {
            return self.halt(format!("the journal cannot be written: {why}"), out);
        }
        match self.ops.done(op) {
            Some(Purpose::Incarnations(upto, refute)) => {
                self.me.on_reserved(upto);
                if self.phase == Phase::Starting {
                    self.begin(now, out);
                } else if let Some(above) = refute {
                    self.raise_incarnation(now, above, out);
                }
            }
            Some(Purpose::Leave(command)) => self.finish_leaving(now, command, out),
            Some(Purpose::Revocation(command)) => {
                out.push(Effect::Reply { op: command, reply: Reply::Done });
            }
            Some(Purpose::Spec(order)) => {
                if let Some(hash) = self.specs.put(*order) {
                    let snapshot = self.snapshot(now);
                    let (Parts { authority, failover, .. }, mut ctx) = self.ctx(now, out);
                    authority.take_offered(&mut ctx);
                    authority.on_table_stored(&mut ctx);
                    failover.on_spec_durable(&mut ctx, &snapshot, &hash);
                }
            }
            Some(Purpose::Authority(stored)) => {
                let (Parts { authority, .. }, mut ctx) = self.ctx(now, out);
                authority.on_stored(&mut ctx, stored);
            }
            Some(Purpose::Promise(kept)) => {
                let (Parts { failover, .. }, mut ctx) = self.ctx(now, out);
                failover.on_promise_durable(&mut ctx, kept);
            }
            Some(Purpose::Memory) | None => {}
        }
    }

    fn snapshot(&self, now: Time) -> AuthoritySnapshot {
        // A board that was a voter has an old table and an old master in its authority part.
        let own = self.authority.table();
        let received =
            self.directory.newest().filter(|received| received.table.version > own.version);
        let (known_master, term) = self.authority.master();
        let announced = self.directory.newest();
        let newer = announced.filter(|a| known_master.is_none() || a.table.version.term > term);
        let table = received.map_or(own, |received| &received.table);
        let withdrawn = self.authority.withdrawn(&self.members, now);
        AuthoritySnapshot {
            reign: self.authority.leadership(now),
            master: newer.map(|newer| newer.master).or(known_master),
            electorate: table.electorate().into_iter().collect(),
            changing: self.authority.changing().collect(),
            pending: self.authority.pending(),
            suspected: self.membership.suspicions().subjects().chain(withdrawn).collect(),
            inherits: self.authority.inherits(now) || self.authority.awaits_actives(now),
        }
    }

    /// Tries to reach the boards that the ticket names, if there is no connection.
    fn dial_ticket_boards(&mut self, now: Time) {
        self.bootstrap_at = now + BOOTSTRAP_INTERVAL;
        if self.links.usable().next().is_some() {
            return;
        }
        let Ok(ticket) = self.me.belonging.credential.ticket.peek() else { return };
        for first in ticket.bootstrap {
            self.dial_ticket_board(&first, now + BOOTSTRAP_INTERVAL * 2, now);
        }
    }

    /// Tries to reach a board that a ticket names.
    fn dial_ticket_board(&mut self, contact: &Bootstrap, until: Time, now: Time) {
        if contact.node != self.me.id() && !self.members.is_forgotten(&contact.node) {
            self.links.want_until(contact.node, until, now);
            for address in contact.addresses.iter().rev() {
                self.links.learn(contact.node, address);
            }
        }
    }

    fn halt_as_revoked(&mut self, out: &mut Effects) {
        self.is_revoked = true;
        self.halt(REVOKED.to_owned(), out);
    }

    fn halt(&mut self, why: String, out: &mut Effects) {
        for peer in self.links.connected() {
            out.push(Effect::Disconnect { peer });
        }
        out.push(Effect::Event(Event::Halted { why: why.clone() }));
        self.phase = Phase::Halted(why);
    }

    /// The parts, and the context of this call.
    fn ctx<'a>(&'a mut self, now: Time, out: &'a mut Effects) -> (Parts<'a>, CallContext<'a>) {
        let ctx = CallContext {
            now,
            time: self.clock,
            me: &self.me,
            members: &mut self.members,
            links: &mut self.links,
            directory: &mut self.directory,
            specs: &mut self.specs,
            holdings: &mut self.holdings,
            ops: &mut self.ops,
            rng: &mut self.rng,
            out,
        };
        let parts = Parts {
            membership: &mut self.membership,
            authority: &mut self.authority,
            failover: &mut self.failover,
            copies: &mut self.copies,
            topics: &mut self.topics,
        };
        (parts, ctx)
    }
}

struct Parts<'a> {
    membership: &'a mut Membership,
    authority: &'a mut Authority,
    failover: &'a mut Failover,
    copies: &'a mut Copies,
    topics: &'a mut Topics,
}

fn answer_halted(input: Input, why: &str, out: &mut Effects) {
    if let Input::Command { op, .. } = input {
        out.push(Effect::Reply { op, reply: CommandError::Halted(why.to_owned()).into() });
    }
}
