//! Renewal: the active asks its standby for a lease, the master if the standby does not answer, and the
//! voters if neither does.

use core::time::Duration;
use std::collections::BTreeMap;

use super::{Assignment, Run};
use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::base::promises::{Preset, lease_end, millis};
use crate::interface::io::Effect;
use crate::parts::call_context::CallContext;
use crate::parts::failover::master::without_data::{CONFIRM_INTERVAL, CONFIRMED_FOR};
use crate::parts::failover::{AuthoritySnapshot, Failover, Notice};
use crate::service::order::Instance;
use crate::state::specs::SpecHash;
use crate::state::table::{Row, Voters};
use crate::wire::failover::{Grant, Renew, Support, WantSupport};
use crate::wire::{WIRE_GRACEFUL, WIRE_PLACES, WIRE_SHORT_LEASES};

/// How long one request keeps the link to a grantor open.
const LINK_HOLD_TIME: Duration = Duration::from_secs(30);

/// The most boards that a start waits for: the standby, and the old and the new voters.
const GRANTORS_MAX: usize = 8;

/// A grant is remembered for this many leases: the next request to that grantor must confirm it.
const GRANTS_KEPT: u32 = 8;

/// A grantor is silent only after so many requests. A board that has stalled itself has sent fewer.
const UNANSWERED_MIN: u32 = 4;

/// The lease: what each grantor has granted under this epoch.
#[derive(Debug)]
pub struct Lease {
    grants: BTreeMap<NodeId, Granted>,
    /// The voters whose support adds up, and until when each of them supports the instance.
    voters: Voters,
    supports: BTreeMap<NodeId, Time>,
    /// Until when a majority of the voters supports the instance (rule `voters-extend-lease`).
    supported_until: Time,
    /// The end of the lease that this board has given itself (rule `sole-board-runs-on`).
    own_until: Time,
    /// The length in the last request.
    asked: Duration,
    pub(super) renew_at: Time,
    /// Grants of requests up to this time do not count: they may have been returned.
    discarded_at: Option<Time>,
    /// When the link to the standby last came up.
    linked: Option<Time>,
    /// When the newest request was sent that a master has granted.
    confirmed: Option<Time>,
    /// The order that was checked last, and whether its service may lack data.
    lacks_data: Option<(SpecHash, bool)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Granted {
    /// When the newest request that was granted was sent.
    sent: Time,
    until: Time,
    /// The requests since the last grant arrived.
    unanswered: u32,
}

impl Lease {
    pub(in crate::parts::failover) fn new(now: Time) -> Self {
        Self {
            grants: BTreeMap::new(),
            voters: Voters::default(),
            supports: BTreeMap::new(),
            supported_until: Time::default(),
            own_until: Time::default(),
            asked: Duration::MAX,
            renew_at: now,
            discarded_at: None,
            linked: None,
            confirmed: None,
            lacks_data: None,
        }
    }

    /// Until when the instance may run, by this board's clock.
    pub fn until(&self) -> Time {
        self.granted_until().max(self.own_until)
    }

    /// Until when the instance may run by promises.
    pub(super) fn granted_until(&self) -> Time {
        self.grants.values().map(|granted| granted.until).fold(self.supported_until, Time::max)
    }

    /// Forgets all grants, including those that are still in transit.
    pub(super) fn discard(&mut self, now: Time) {
        *self = Self { discarded_at: Some(now), lacks_data: self.lacks_data, ..Self::new(now) };
    }

    /// Counts the promise of one of these voters.
    fn add_support(&mut self, voters: &Voters, from: NodeId, until: Time) {
        // Only the support among the same voters adds up.
        if self.voters != *voters {
            self.voters = voters.clone();
            self.supports.clear();
        }
        let known = self.supports.entry(from).or_default();
        *known = until.max(*known);

        let mut ends: Vec<_> = voters.iter().map(|node| self.supports.get(node).copied()).collect();
        let majority = lease_end(&mut ends, Duration::ZERO).unwrap_or_default();
        self.supported_until = self.supported_until.max(majority);
    }

    /// Until when the instance may run by the grants of all boards but `node`.
    pub(in crate::parts::failover) fn until_without(&self, node: &NodeId) -> Time {
        let others = self.grants.iter().filter(|(grantor, _)| *grantor != node);
        others.map(|(_, granted)| granted.until).max().unwrap_or_default()
    }

    /// When the newest request that this grantor has granted was sent.
    pub(in crate::parts::failover) fn sent(&self, grantor: &NodeId) -> Option<Time> {
        self.grants.get(grantor).map(|granted| granted.sent)
    }

    /// With the preset `auto`: whether this grantor has been silent for twice the lease and grace of its last grant.
    /// A grant from before the present link does not count: a restarted board grants nothing at first, but stores the log.
    pub(super) fn is_overdue(&self, grantor: &NodeId, preset: &Preset, now: Time) -> bool {
        let Some(last) = self.grants.get(grantor) else { return false };
        let times = preset.for_lease(last.until.since(last.sent));
        let is_silent = now.since(last.sent) > (times.lease + times.grace) * 2;
        let is_same_link = self.linked <= Some(last.sent);
        preset.is_measured() && is_silent && is_same_link && last.unanswered >= UNANSWERED_MIN
    }

    /// Whether the grants of the standby are valid only for a limited time after the last grant of a master (rule
    /// `master-confirms-dataless`).
    fn needs_master(&mut self, ctx: &CallContext<'_>, row: &Row) -> bool {
        if self.lacks_data.is_none_or(|(order, _)| order != row.spec) {
            self.lacks_data = ctx.specs.get(&row.spec).map(|spec| (row.spec, spec.may_lack_data()));
        }
        let knows_rule = row.standby.is_some_and(|standby| ctx.speaks(&standby, WIRE_GRACEFUL));
        knows_rule && self.lacks_data.is_some_and(|(_, lacks)| lacks)
    }

    /// Whether the service of the order that was checked last has data for sure.
    pub(super) fn has_data(&self) -> bool {
        self.lacks_data.is_some_and(|(_, lacks)| !lacks)
    }

    /// Records that the service of this order has data, although its file names none.
    pub(in crate::parts::failover) fn record_data(&mut self, order: SpecHash) {
        self.lacks_data = Some((order, false));
    }

    /// Whether no master has granted a request within that time.
    fn is_unconfirmed(&self, now: Time, within: Duration) -> bool {
        self.confirmed.is_none_or(|confirmed| now.since(confirmed) >= within)
    }

    /// Whether the service has no data, and has stopped because no master answers.
    pub(crate) fn waits_for_master(&self, now: Time) -> bool {
        let lacks_data = self.lacks_data.is_some_and(|(_, lacks)| lacks);
        let has_expired = self.confirmed.is_some() && self.is_unconfirmed(now, CONFIRMED_FOR);
        lacks_data && has_expired && self.own_until <= now
    }

    /// Whether this standby has a new link and has granted nothing since. Perhaps it was restarted, and does
    /// not know its role yet. The promise that it may renew ends soon.
    fn is_urgent(&self, standby: &NodeId, now: Time, heartbeat: Duration) -> bool {
        let granted = |linked| self.sent(standby).is_some_and(|sent| sent >= linked);
        self.linked.is_some_and(|linked| now < linked + heartbeat * 2 && !granted(linked))
    }

    /// How long the instance may still run by the grants of `grantor` alone.
    fn left(&self, grantor: &NodeId, now: Time) -> Duration {
        self.grants.get(grantor).map_or(Duration::ZERO, |granted| granted.until.since(now))
    }

    /// Ignores the grants of a former standby from now on (rule `former-standby-ignored`). Grants of the new
    /// standby and of masters count. Returns until when the removed grant was valid.
    pub(in crate::parts::failover) fn forget(&mut self, grantor: &NodeId) -> Time {
        self.grants.remove(grantor).map_or(Time::default(), |granted| granted.until)
    }
}

impl Failover {
    /// Asks for another lease, if that is due.
    pub(in crate::parts::failover) fn renew(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        if !assignment.needs_lease(ctx.now) || ctx.now < assignment.lease.renew_at {
            return;
        }

        let would_begin = !assignment.has_shim() || assignment.is_paused();
        if would_begin && awaits_grantor(ctx, &assignment.row) {
            assignment.lease.renew_at = ctx.now + self.preset.heartbeat / 4;
            return;
        }

        let times = self.measure_times(ctx, instance).unwrap_or(self.preset);
        self.request_lease(ctx, snapshot, instance, times);
        self.extend_alone(ctx, instance);
    }

    /// From now on, this board asks only for the longest lease, and grants only that one as a standby.
    pub(crate) fn lengthen_leases(&mut self) {
        self.needs_long_leases = true;
    }

    /// Whether a running instance, or the active of this standby, still waits for that lease.
    pub(crate) fn has_short_lease(&self, now: Time) -> bool {
        let mut running = self.assignments.values().filter(|active| active.run == Run::Running);
        let mut granted = self.standby_watches.keys().filter_map(|name| self.granted.get(name));
        let is_short = |until: Time| until <= now + self.preset.lease / 2;
        self.preset.is_measured()
            && (running.any(|active| is_short(active.lease.until()))
                || granted.any(|last| last.promise.binds(now) && is_short(last.promise.until())))
    }

    /// With the preset `auto`: the times for a pair that works.
    fn measure_times(&mut self, ctx: &CallContext<'_>, instance: &Instance) -> Option<Preset> {
        let is_measured = self.preset.is_measured() && !self.needs_long_leases;
        let assignment = self.assignments.get(instance)?;
        // A run that cannot be paused is killed when its lease ends, so it asks for the longest one.
        let may_shorten = is_measured && assignment.workload.can_pause;
        let (row, lease) = (&assignment.row, &assignment.lease);
        let standby =
            row.standby.filter(|node| may_shorten && ctx.speaks(node, WIRE_SHORT_LEASES))?;

        // After two missing answers, the next request is for the longest lease.
        let (due, silence_max) = (lease.renew_at, self.preset.for_lease(lease.asked).heartbeat * 2);
        let sent = lease.sent(&standby).filter(|sent| due.since(*sent) <= silence_max)?;

        let delays = self.link_delays.entry(standby).or_default();
        if let Some(at) = self.needless_takeover_at {
            delays.record_earlier(self.preset.lease, at, ctx.now);
        }
        delays.record(ctx.now.since(due), ctx.now);

        let is_settled = assignment.run == Run::Running && row.ready && row.fill.is_none();
        // Dropping the standby needs a long grant of the master.
        let is_settled = is_settled && !assignment.sheds_standby(ctx);
        let works = assignment.handover.is_none() && ctx.now.since(sent) <= silence_max;
        (is_settled && works).then(|| delays.times(self.preset, ctx.now))
    }

    /// Rule `sole-board-runs-on`. Grants come first, because an own lease delays a first standby.
    fn extend_alone(&mut self, ctx: &mut CallContext<'_>, instance: &Instance) {
        let Some(active) = self.assignments.get_mut(instance) else { return };
        let (before, until) = (active.lease.until(), ctx.now + self.preset.lease);
        let is_needed = active.lease.granted_until() + self.preset.heartbeat * 2 < until;
        if is_needed && !active.is_giving_way() && active.may_run_alone(ctx, self.started_at) {
            (active.lease.own_until, active.sole.ungranted_until) = (until, until);
            ctx.directory.put_sole_row(&active.row);
            self.use_lease(ctx, instance, before);
        }
    }

    /// What `why` says about the length of a lease, on the boards of the pair.
    pub(crate) fn explain_lease(&self, row: &Row, now: Time) -> Option<String> {
        let here = self.assignments.get(&row.instance());
        let own_lease = here.map(|active| &active.lease).filter(|lease| lease.own_until > now);
        if own_lease.is_some_and(|lease| lease.own_until > lease.granted_until()) {
            let reason = "no other board may take it, so this board extends the lease itself";
            return Some(reason.to_owned());
        }

        let standby =
            row.standby.filter(|_| self.preset.is_measured() && row.ready && !row.retiring)?;
        let (times, reason) = match here {
            Some(active) => {
                let times = self.preset.for_lease(active.lease.asked);
                let reason = match self.link_delays.get(&standby) {
                    _ if !active.workload.can_pause => {
                        "this run cannot be paused quickly".to_owned()
                    }
                    Some(delays) if delays.times(self.preset, now).lease >= times.lease => {
                        delays.reason(now)
                    }
                    _ => "its standby is changing, late, or of an older release".to_owned(),
                };
                (times, reason)
            }
            None => {
                self.standby_watches.get(&row.instance())?;
                (self.granted_times(row), "the active has chosen that".to_owned())
            }
        };
        Some(format!("its leases last {} ms (preset `auto`): {reason}", times.lease.as_millis()))
    }

    /// Asks the standby for a lease of these times, and the master and the voters if they are needed.
    fn request_lease(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
        times: Preset,
    ) {
        let Some(assignment) = self.assignments.get_mut(instance) else { return };
        let last = self.preset.for_lease(assignment.lease.asked);
        assignment.lease.asked = times.lease;
        let heartbeat = last.heartbeat;
        let standby = assignment.counted_standby();
        let left = assignment.lease.until().since(ctx.now);
        let is_short = !left.is_zero() && left < last.lease / 2;

        // A master with a short lease grants a shorter one than this board asks for.
        let pause = self.preset.for_lease(left).heartbeat.min(times.heartbeat);
        assignment.lease.renew_at = if is_short || assignment.is_renewal_urgent(ctx.now, heartbeat)
        {
            ctx.now + pause.min(heartbeat / 4)
        } else {
            next_beat(ctx.now, pause)
        };

        // An instance that is being given up needs no lease, and no board is to promise one.
        let is_leaving = assignment.handover.is_some_and(|handover| !handover.can_be_undone());
        if assignment.is_giving_way() || is_leaving {
            return;
        }

        // A service without data needs the grant of a master from time to time (rule `master-confirms-dataless`).
        let needs_master = assignment.lease.needs_master(ctx, &assignment.row);
        let is_overdue = |rounds| {
            needs_master && assignment.lease.is_unconfirmed(ctx.now, CONFIRM_INTERVAL * rounds)
        };
        let row = &assignment.row;
        let has_granted = |node: &NodeId, within: Duration| {
            assignment.lease.sent(node).is_some_and(|sent| ctx.now.since(sent) <= within)
        };
        let mut grantors: Vec<NodeId> = standby.into_iter().collect();

        // Normally the pair needs no master. It needs one if the standby has been silent for two heartbeats
        // or is about to be replaced, or if there is no lease yet.
        let pair_holds = standby.is_some_and(|node| has_granted(&node, heartbeat * 2));
        let granting = snapshot.master.filter(|master| has_granted(master, heartbeat * 3));
        let needs_voters = is_short || (!pair_holds && granting.is_none());
        let needs_grant = !pair_holds || row.fill.is_some() || assignment.sheds_standby(ctx);
        if needs_grant || is_overdue(2) {
            // The known master, or all boards that might be master if it does not grant.
            grantors.extend(granting.map_or_else(|| snapshot.masters(), |master| vec![master]));
        } else if is_overdue(1) {
            grantors.extend(snapshot.master);
        }

        // The master makes its own lease as long as the longest request, and its death then delays each takeover.
        let depends_on_master = needs_grant && !assignment.may_run_alone(ctx, self.started_at);
        let renew = |grantor: NodeId| {
            let is_standby = standby == Some(grantor);
            let needed =
                if is_standby || depends_on_master { times } else { self.preset.shortest() };
            let lease = if ctx.speaks(&grantor, WIRE_SHORT_LEASES) {
                needed.lease
            } else {
                self.preset.lease
            };
            (grantor, assignment.request(ctx, grantor, lease, needs_master && is_standby))
        };
        let (epoch, lease_ms) = (row.epoch, millis(times.lease));
        let renews: Vec<(NodeId, Renew)> = grantors.into_iter().map(renew).collect();

        if let Some(granted) = standby.and_then(|node| assignment.lease.grants.get_mut(&node)) {
            granted.unanswered = granted.unanswered.saturating_add(1);
        }
        // The standby may be among the masters too, and is asked only once.
        for (at, (grantor, renew)) in renews.iter().enumerate() {
            if renews[..at].iter().all(|(asked, _)| asked != grantor) {
                self.send_renew(ctx, snapshot, *grantor, renew.clone());
            }
        }
        if needs_voters {
            let want = WantSupport { instance: instance.clone(), epoch, sent: ctx.now.0, lease_ms };
            self.ask_voters(ctx, want);
        }
    }

    /// Frees all grantors from their promises (rule `returned-lease-is-void`). The instance must have ended, and its
    /// grants must be discarded.
    pub(super) fn return_leases(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        instance: &Instance,
    ) {
        let Some(assignment) = self.assignments.get(instance) else { return };
        let Some(discarded_at) = assignment.lease.discarded_at else { return };
        // A request for no time returns all grants up to `sent`.
        let returned = Renew {
            instance: instance.clone(),
            epoch: assignment.row.epoch,
            sent: discarded_at.0,
            acked: 0,
            left_ms: 0,
            life: ctx.me.record().incarnation,
            lease_ms: 0,
            confirmed: 0,
        };

        let masters = snapshot.masters();
        let standby = assignment.row.standby.filter(|node| !masters.contains(node));
        for grantor in masters.into_iter().chain(standby) {
            self.send_renew(ctx, snapshot, grantor, returned.clone());
        }
    }

    fn send_renew(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        grantor: NodeId,
        renew: Renew,
    ) {
        if grantor == ctx.me.id() {
            self.on_renew(ctx, snapshot, grantor, renew);
        } else {
            ctx.links.want_until(grantor, ctx.now + LINK_HOLD_TIME, ctx.now);
            ctx.send(grantor, renew);
        }
    }

    fn ask_voters(&mut self, ctx: &mut CallContext<'_>, want: WantSupport) {
        // Support keeps a service alive. The first start under an epoch needs the standby or the master, since they know
        // their promises to earlier actives.
        let assignment = self.assignments.get(&want.instance);
        let has_begun = assignment.is_some_and(|active| active.has_shim() || !active.is_unused());
        let voters = ctx.table().map(|table| table.voters.clone());
        for voter in voters.filter(|_| has_begun).into_iter().flatten() {
            if voter == ctx.me.id() {
                self.notices.push(Notice::WantSupport(want.clone()));
            } else if ctx.speaks(&voter, WIRE_PLACES) {
                ctx.links.want_until(voter, ctx.now + LINK_HOLD_TIME, ctx.now);
                ctx.send(voter, want.clone());
            }
        }
    }

    /// Handles the promise of a voter.
    pub(crate) fn on_support(
        &mut self,
        ctx: &mut CallContext<'_>,
        from: NodeId,
        support: &Support,
    ) {
        let Some(assignment) = self.assignments.get_mut(&support.instance) else { return };
        let voters = ctx.table().map(|table| &table.voters);
        let counts = voters == Some(&support.voters) && support.voters.contains(&from);
        if assignment.row.epoch != support.epoch || !assignment.needs_lease(ctx.now) || !counts {
            return;
        }

        let sent = Time(support.sent);
        if sent > ctx.now {
            return ctx.misbehaved(from, "support for a request that was never made");
        }

        let lease = Duration::from_millis(u64::from(support.lease_ms)).min(self.preset.lease);
        let before = assignment.lease.until();
        assignment.lease.add_support(&support.voters, from, sent + lease);
        self.use_lease(ctx, &support.instance, before);
    }

    /// A link to `peer` is up. A restarted standby may renew a forgotten promise only while that promise
    /// lasts, so it is asked at once and often.
    pub(crate) fn on_linked(&mut self, peer: NodeId, now: Time) {
        let heartbeat = self.preset.heartbeat;
        self.link_delays.entry(peer).and_modify(|delays| delays.restart());
        // The restart of an agent says nothing about the link.
        self.standby_watches.values_mut().for_each(|watch| watch.renewed_at = None);

        for assignment in self.assignments.values_mut() {
            // A peer that connects repeatedly is not asked each time.
            let is_throttled =
                assignment.lease.linked.is_some_and(|linked| now < linked + heartbeat);
            if assignment.row.standby == Some(peer) && !is_throttled {
                (assignment.lease.renew_at, assignment.lease.linked) = (now, Some(now));
            }
        }
    }

    /// Handles the grant of a lease.
    pub(crate) fn on_grant(
        &mut self,
        ctx: &mut CallContext<'_>,
        snapshot: &AuthoritySnapshot,
        from: NodeId,
        grant: &Grant,
    ) {
        let Some(assignment) = self.assignments.get_mut(&grant.instance) else { return };
        // A grant of a former standby must not prolong the lease: the new standby counts the silence (rule
        // `former-standby-ignored`).
        let is_standby = assignment.counted_standby() == Some(from);
        let counts = is_standby || (grant.as_master && snapshot.masters().contains(&from));
        if assignment.row.epoch != grant.epoch || !assignment.needs_lease(ctx.now) || !counts {
            return;
        }

        let sent = Time(grant.sent);
        if sent > ctx.now {
            return ctx.misbehaved(from, "a grant of a request that was never made");
        }
        // An earlier process may have returned its grants, too.
        if Some(sent) <= assignment.lease.discarded_at || sent < self.started_at {
            return;
        }

        let lease = Duration::from_millis(u64::from(grant.lease_ms)).min(self.preset.lease);
        let before = assignment.lease.until();
        if is_standby {
            self.link_delays.entry(from).or_default().record(ctx.now.since(sent), ctx.now);
        }

        // While the standby is too old for `master-confirms-dataless`, its grants count as confirmations. So the rule
        // starts from the last such grant.
        let confirms = grant.as_master || !ctx.speaks(&from, WIRE_GRACEFUL);
        let confirmed = if confirms { sent } else { Time(grant.confirmed) };
        if confirmed.0 != 0 && confirmed <= sent {
            assignment.lease.confirmed = assignment.lease.confirmed.max(Some(confirmed));
        }

        let needs_master = assignment.lease.needs_master(ctx, &assignment.row);
        let confirmed_until = assignment.lease.confirmed.map(|at| at + CONFIRMED_FOR);
        let longest = if needs_master { confirmed_until.unwrap_or_default() } else { Time::NEVER };

        // The lease counts from the request, not from this answer (rule `lease-from-request`).
        let granted = assignment.lease.grants.entry(from).or_default();
        (granted.sent, granted.unanswered) = (granted.sent.max(sent), 0);
        granted.until = granted.until.max(longest.min(sent + lease));
        let kept_for = self.preset.lease * GRANTS_KEPT;
        assignment.lease.grants.retain(|_, granted| ctx.now.since(granted.sent) < kept_for);

        if grant.as_master && assignment.row.fill.is_some() {
            // The replacement of the standby may wait for this grant.
            assignment.claim_at = ctx.now;
        }
        self.use_lease(ctx, &grant.instance, before);
    }

    /// Passes the lease on to the instance, if the lease has become longer than `before`.
    fn use_lease(&mut self, ctx: &mut CallContext<'_>, instance: &Instance, before: Time) {
        let Some(assignment) = self.assignments.get(instance) else { return };
        let until = assignment.lease.until();
        if until <= before || until <= ctx.now + self.preset.kill_bound {
            return;
        }

        match assignment.run {
            Run::Stopping if !assignment.is_saving(ctx.now) => {}
            Run::Starting | Run::Running | Run::Stopping => {
                let (instance, epoch) = (instance.clone(), assignment.row.epoch);
                ctx.out.push(Effect::Extend { instance, epoch, until });
            }
            Run::Idle => self.start_if_allowed(ctx, instance),
            Run::Waiting(_) => {}
        }
        self.hand_over(ctx, instance);
    }
}

impl Assignment {
    /// The standby, as long as its grants count (rule `former-standby-ignored`).
    fn counted_standby(&self) -> Option<NodeId> {
        self.row.standby.filter(|_| !self.is_switching())
    }

    /// Whether the next request should not wait for a whole heartbeat.
    fn is_renewal_urgent(&self, now: Time, heartbeat: Duration) -> bool {
        let has_new_link = |standby| self.lease.is_urgent(&standby, now, heartbeat);
        self.counted_standby().is_some_and(has_new_link) || self.depends_on_former(now)
    }

    /// `keeps_confirmation`: the grantor is to remember the last grant of a master.
    fn request(
        &self,
        ctx: &CallContext<'_>,
        grantor: NodeId,
        lease: Duration,
        keeps_confirmation: bool,
    ) -> Renew {
        Renew {
            instance: self.row.instance(),
            epoch: self.row.epoch,
            sent: ctx.now.0,
            acked: self.lease.sent(&grantor).map_or(0, |sent| sent.0),
            left_ms: millis(self.lease.left(&grantor, ctx.now)),
            life: ctx.members.get(&grantor).map_or(Incarnation(0), |peer| peer.incarnation()),
            lease_ms: millis(lease),
            confirmed: self.lease.confirmed.filter(|_| keeps_confirmation).map_or(0, |at| at.0),
        }
    }
}

/// Whether a board that may grant leases to another board with this key has yet to admit this one (rule
/// `grantors-first`). Asks for the missing links.
fn awaits_grantor(ctx: &mut CallContext<'_>, row: &Row) -> bool {
    let is_new =
        ctx.links.oldest_age(ctx.now).is_some_and(|age| age < ctx.me.config().preset.lease);
    if !is_new || ctx.me.record().board.boot().is_none() {
        return false;
    }

    let may_grant =
        |node: &NodeId| row.standby == Some(*node) || ctx.directory.voters().may_vote(node);
    let others = ctx.members.up().map(|(node, _)| *node).filter(|node| *node != ctx.me.id());
    let grantors = others.filter(may_grant).take(GRANTORS_MAX);
    let missing: Vec<NodeId> = grantors.filter(|node| !ctx.links.is_usable(node)).collect();

    for node in &missing {
        ctx.links.want_until(*node, ctx.now + LINK_HOLD_TIME, ctx.now);
    }
    !missing.is_empty()
}

/// The next multiple of `heartbeat`. All instances of a board renew at these moments, so the board wakes up once for all of
/// them, and their messages share packets.
pub(crate) fn next_beat(now: Time, heartbeat: Duration) -> Time {
    let beat = u64::try_from(heartbeat.as_nanos()).unwrap_or(u64::MAX).max(1);
    Time(now.0 - now.0 % beat) + heartbeat
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::call_context::samples::{at, board};

    #[test]
    fn a_standby_is_not_overdue_after_its_restart_or_after_a_stall_of_the_active() {
        let standby = board(1, |_| ()).id();
        let is_overdue = |unanswered, linked_ms| {
            let mut lease = Lease { linked: Some(at(linked_ms)), ..Lease::new(at(0)) };
            lease.grants.insert(standby, Granted { sent: at(1000), until: at(1625), unanswered });
            lease.is_overdue(&standby, &Preset::AUTO, at(20_000))
        };
        assert!(is_overdue(9, 0));
        assert!(!is_overdue(9, 19_000));
        assert!(!is_overdue(1, 0));
    }
}
