//! The subscriptions and the metadata of all members. A record is too small for them, so it has only their hash, and
//! each board fetches the bytes from its neighbours.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::base::bounded::{Blob, List};
use crate::base::codec;
use crate::base::id::{Digest16, Incarnation, NodeId};
use crate::base::machine::Time;
use crate::interface::io::Effect;
use crate::interface::topics::TopicEffect;
use crate::parts::call_context::CallContext;
use crate::trust::myself::OwnIdentity;
use crate::wire::WIRE_TOPICS;
use crate::wire::topics::{
    Announced, PROFILE_BYTES_MAX, Profile, ProfileData, WANTED_PROFILES_MAX, WantProfiles,
};

/// Each change costs every member a message. After a burst, changes are merged into one for each interval.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);
const CHANGE_BURST: u32 = 16;
/// The neighbours may not have a new profile yet.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// After this delay, a board also dials the owner. Its neighbours may all be of an earlier release.
const DIAL_AFTER: Duration = Duration::from_secs(1);
/// The most neighbours that are asked for one profile.
const NEIGHBOURS_MAX: usize = 8;

#[derive(Default, Debug)]
pub(crate) struct Profiles {
    own: Announced,
    is_own_changed: bool,
    next_change: Time,
    known: BTreeMap<NodeId, Known>,
    missing: BTreeMap<NodeId, Missing>,
    ask_at: Option<Time>,
    arrived: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct Known {
    digest: Digest16,
    bytes: Blob<PROFILE_BYTES_MAX>,
    /// Without the metadata, which only the application keeps.
    announced: Announced,
}

#[derive(Debug)]
struct Missing {
    digest: Digest16,
    ask_at: Time,
    delay: Duration,
}

impl Profiles {
    pub(super) fn own(&self) -> &Announced {
        &self.own
    }

    pub(crate) fn set_own(&mut self, profile: Profile, now: Time) {
        if self.own.profile == profile {
            return;
        }

        let earlier: BTreeMap<_, _> = self.own.patterns().collect();
        let since = profile.patterns.iter().map(|it| earlier.get(it).copied().unwrap_or(now.0));
        self.own.patterns_since = List::capped(since);
        if profile.wants_all && !self.own.profile.wants_all {
            self.own.all_since = now.0;
        }
        self.own.profile = profile;
        self.is_own_changed = true;
    }

    /// Lets this process have a profile, even an empty one. Other boards notice its end by that.
    pub(super) fn require_own(&mut self, me: &NodeId) {
        self.is_own_changed |= !self.known.contains_key(me);
    }

    pub(crate) fn postpone(&mut self, until: Time) {
        self.next_change = self.next_change.max(until);
    }

    /// The hash for the record of this board, if a change is due.
    pub(crate) fn take_change(&mut self, me: &OwnIdentity, now: Time) -> Option<Digest16> {
        if !self.is_own_changed || now < self.next_change {
            return None;
        }
        self.is_own_changed = false;
        self.next_change =
            self.next_change.max(now - CHANGE_INTERVAL * CHANGE_BURST) + CHANGE_INTERVAL;
        if !self.known.contains_key(&me.id()) {
            self.own.started = me.record().incarnation;
        }

        let encode = |it: &Announced| Blob::try_from(codec::encode(it).ok()?).ok();
        let bytes = encode(&self.own).or_else(|| encode(&self.own_without_patterns()))?;
        let digest = Digest16::of(&bytes);
        self.known.insert(me.id(), Known { digest, bytes, announced: Announced::default() });
        Some(digest)
    }

    /// Replaces a profile that is too long. Each new pattern counts as a new subscription to all topics.
    fn own_without_patterns(&self) -> Announced {
        let own = &self.own;
        Announced {
            profile: Profile { patterns: List::new(), wants_all: true, ..own.profile.clone() },
            patterns_since: List::new(),
            all_since: own.patterns_since.iter().copied().fold(own.all_since, u64::max),
            started: own.started,
        }
    }

    /// Since when another member subscribes to a topic, by its own clock. `None` also if it is not up.
    pub(super) fn subscribed(
        &self,
        ctx: &CallContext<'_>,
        node: &NodeId,
        topic: &str,
    ) -> Option<Time> {
        self.known.get(node)?.announced.subscribed(topic).filter(|_| ctx.members.is_up(node))
    }

    pub(super) fn subscribers(&self, ctx: &CallContext<'_>, topic: &str) -> BTreeMap<NodeId, Time> {
        let subscription = |node: &NodeId| Some((*node, self.subscribed(ctx, node, topic)?));
        self.known.keys().filter_map(subscription).collect()
    }

    /// What a member has retained below this incarnation is gone, because it has restarted or left since then.
    pub(super) fn started(&self, ctx: &CallContext<'_>, node: &NodeId) -> Incarnation {
        let Some(member) = ctx.members.get(node).filter(|_| !ctx.members.has_left(node)) else {
            return Incarnation(u64::MAX);
        };
        match member.record.profile() {
            Some(_) => self.known.get(node).map_or(Incarnation(0), |it| it.announced.started),
            // A process announces a profile with its first retained message, and never withdraws it.
            None => member.record.incarnation,
        }
    }

    pub(crate) fn on_want(&self, ctx: &mut CallContext<'_>, from: NodeId, want: WantProfiles) {
        for (node, digest) in want.wanted {
            if let Some(known) = self.known.get(&node).filter(|it| it.digest == digest) {
                ctx.send(from, ProfileData { node, bytes: known.bytes.clone() });
            }
        }
    }

    pub(crate) fn on_data(
        &mut self,
        ctx: &mut CallContext<'_>,
        ProfileData { node, bytes }: ProfileData,
    ) {
        let digest = Digest16::of(&bytes);
        if self.missing.get(&node).is_none_or(|it| it.digest != digest) {
            return;
        }
        let mut announced: Announced = codec::decode(&bytes).unwrap_or_default();
        let meta = core::mem::take(&mut announced.profile.meta);
        ctx.out.push(Effect::Topics(TopicEffect::Meta(node, meta)));
        self.missing.remove(&node);
        self.known.insert(node, Known { digest, bytes, announced });
        self.arrived.insert(node);
    }

    /// Returns the members whose process or subscriptions may have begun or ended.
    pub(super) fn advance(&mut self, ctx: &mut CallContext<'_>) -> BTreeSet<NodeId> {
        let mut changed = core::mem::take(&mut self.arrived);
        for node in ctx.members.take_changed() {
            if node != ctx.me.id() && ctx.me.record().board.wire.1 >= WIRE_TOPICS {
                changed.insert(node);
                self.follow_record(ctx, node);
            }
        }
        if self.ask_at.is_some_and(|at| at <= ctx.now) {
            self.ask(ctx);
        }
        changed
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.ask_at.into_iter().chain(self.is_own_changed.then_some(self.next_change)).min()
    }

    /// The earlier profile of a member counts until the new one has arrived.
    fn follow_record(&mut self, ctx: &mut CallContext<'_>, node: NodeId) {
        self.missing.remove(&node);
        let member = ctx.members.get(&node).filter(|_| !ctx.members.has_left(&node));
        match member.and_then(|it| it.record.profile()) {
            Some(digest) if self.known.get(&node).is_none_or(|it| it.digest != digest) => {
                self.missing.insert(node, Missing { digest, ask_at: ctx.now, delay: RETRY_MIN });
                self.ask_at = Some(ctx.now);
            }
            None if self.known.remove(&node).is_some() => {
                ctx.out.push(Effect::Topics(TopicEffect::Meta(node, BTreeMap::new())));
            }
            _ => {}
        }
    }

    fn ask(&mut self, ctx: &mut CallContext<'_>) {
        let neighbours = ctx.links.usable().filter(|it| ctx.speaks(it, WIRE_TOPICS));
        let neighbours: Vec<_> = neighbours.take(NEIGHBOURS_MAX).copied().collect();
        let (mut requests, now) = (BTreeMap::<_, Vec<_>>::new(), ctx.now);
        let due = self.missing.iter_mut().filter(|(_, it)| it.ask_at <= now);
        for (node, missing) in due.take(WANTED_PROFILES_MAX) {
            let is_slow = missing.delay >= DIAL_AFTER;
            let owner = Some(node).filter(|it| ctx.links.is_usable(it));
            for peer in neighbours.iter().filter(|_| owner.is_none() || is_slow).chain(owner) {
                requests.entry(*peer).or_default().push((*node, missing.digest));
            }
            let is_up = ctx.members.is_up(node);
            if is_slow && is_up && ctx.links.usable().next().is_some() {
                ctx.links.want_until(*node, now + missing.delay * 2, now);
            }
            missing.ask_at = now + missing.delay;
            missing.delay =
                (missing.delay * 3 / 2).min(if is_up { 2 * DIAL_AFTER } else { RETRY_MAX });
        }
        for (peer, mut wanted) in requests {
            wanted.dedup();
            ctx.send(peer, WantProfiles { wanted: List::capped(wanted) });
        }
        self.ask_at = self.missing.values().map(|it| it.ask_at.max(now + RETRY_MIN)).min();
    }
}
