//! The topics and the metadata of an application: what waits for the driver, and who gets what arrives.

mod flush;
mod mailbox;
mod outgoing;
mod retained;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::topics::{Delivery, Retained, TopicInput};
use hedgerow_core::node::Node;
use hedgerow_core::wire::topics::{Body, PATTERNS_MAX, Profile, TopicName, is_match};
use hedgerow_sys::clock::now_ns;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::flush::Backlog;
pub(crate) use self::mailbox::{Mailbox, Published};
use self::outgoing::{Outgoing, Run};
pub(crate) use self::outgoing::{Request, Retain};
pub(crate) use self::retained::{RETAINED_BYTES_MAX, RETAINED_TOPICS_MAX};

/// How long one read of the past events subscribes to all topics.
#[cfg(feature = "control")]
const POLL_SUBSCRIPTION: std::time::Duration = std::time::Duration::from_secs(600);

/// Shared by the driver and all handles of a board.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    state: Mutex<State>,
    /// Wakes the driver.
    pub(super) changed: Notify,
    /// Wakes the publishers that wait for capacity.
    pub(crate) taken: Notify,
}

#[derive(Debug, Default)]
struct State {
    refusal: Option<Refusal>,
    outgoing: Outgoing,
    unacknowledged_batches: usize,
    has_published: bool,
    subscriptions: Vec<Subscription>,
    own_retained: retained::Own,
    copies: retained::Copies,
    /// Each follower of the events has a clone.
    followers: Arc<()>,
    polled_until: Option<Time>,
    meta: BTreeMap<String, String>,
    /// What the node was told last.
    profile: Profile,
    may_have_changed: bool,
    is_profile_frozen: bool,
}

#[derive(Debug)]
struct Subscription {
    pattern: TopicName,
    wants_own: bool,
    since: Time,
    mailbox: Weak<Mailbox>,
}

/// Why a message was not taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    Full,
    TooManyRetained,
    NotRunning,
    Gone,
}

impl Topics {
    /// Takes `request`, unless it returns an error.
    pub(crate) fn publish(
        &self,
        topic: &TopicName,
        request: &mut Option<Request>,
    ) -> Result<(), Refusal> {
        let mut state = self.state();
        state.refusal.map_or(Ok(()), Err)?;
        state.has_published = true;
        state.outgoing.push(topic, request).then(|| self.changed.notify_one()).ok_or(Refusal::Full)
    }

    pub(crate) fn has_published(&self) -> bool {
        self.state().has_published
    }

    /// Waits until the next hops have acknowledged all messages. Returns false if that stalls, or at the deadline.
    pub(crate) async fn flush(&self, deadline: Instant) -> bool {
        flush::wait_while_shrinking(|| self.state().backlog(), deadline).await
    }

    /// Announces no further change of subscriptions or metadata. During a shutdown, the master would conclude from such
    /// a change that this board is back, and give it new roles.
    pub(crate) fn freeze_profile(&self) {
        self.state().is_profile_frozen = true;
    }

    pub(crate) fn subscribe(&self, pattern: TopicName, wants_own: bool) -> Arc<Mailbox> {
        let mailbox = Arc::<Mailbox>::default();
        self.change(|state| match state.refusal {
            Some(Refusal::Gone) => mailbox.close(),
            _ => {
                // The time is read under the lock, so no message is both among the retained ones and later than this.
                let since = Time(now_ns());
                let subscription =
                    Subscription { pattern, wants_own, since, mailbox: Arc::downgrade(&mailbox) };
                mailbox.push(0, &state.retained_for(&subscription));
                state.subscriptions.push(subscription);
            }
        });
        mailbox
    }

    /// The messages of all topics are events of this board while the result exists.
    pub(crate) fn follow_all(&self) -> Arc<()> {
        self.change(|state| state.followers.clone())
    }

    /// A program that polls the events gets the messages between its reads.
    #[cfg(feature = "control")]
    pub(crate) fn poll_all(&self) {
        self.change(|state| state.polled_until = Some(Time(now_ns()) + POLL_SUBSCRIPTION));
    }

    pub(super) fn set_meta(&self, meta: BTreeMap<String, String>) {
        self.change(|state| state.meta = meta);
    }

    /// Ends the subscriptions that were dropped. That is not urgent, and they often return.
    pub(super) fn clean_up(&self) {
        self.change(|_| {});
    }

    /// What the node can take now.
    pub(super) fn take(&self, node: &Node) -> Vec<TopicInput> {
        let (mut state, mut inputs) = (self.state(), Vec::new());
        state.refusal = (!node.takes_part()).then_some(Refusal::NotRunning);
        inputs.extend(state.changed_profile().map(TopicInput::Profile));
        let now = Time(now_ns());
        let runs = state.outgoing.take(|topic| node.can_publish(topic, now));
        state.unacknowledged_batches = runs.len() + node.unacknowledged_batches();
        if !runs.is_empty() || state.refusal.is_some() {
            self.taken.notify_waiters();
        }
        if !runs.is_empty() {
            // More may wait, and the node may be flushed already.
            self.changed.notify_one();
        }
        for (topic, run) in runs {
            match run {
                Run::Publish(bodies) => {
                    let own = Delivery::new(node.id(), topic, now, bodies);
                    state.deliver(&own, true);
                    inputs.push(TopicInput::Publish(own.topic, own.bodies));
                }
                Run::Retain(Retain { body, answer }) => {
                    let mut own = Delivery::new(node.id(), topic, now, Vec::from_iter(body));
                    let result = state.retain(&own);
                    inputs.extend(result.map(|()| TopicInput::Retain(own.topic, own.bodies.pop())));
                    // The caller may have stopped waiting.
                    let _ = answer.send(result);
                }
            }
        }
        inputs
    }

    pub(super) fn deliver(&self, delivery: &Delivery, is_own: bool) {
        self.state().deliver(delivery, is_own);
    }

    pub(super) fn on_retained(&self, from: NodeId, topic: &str, message: Option<Retained>) {
        self.state().on_retained(from, topic, message);
    }

    pub(super) fn close(&self) {
        let mut state = self.state();
        state.refusal = Some(Refusal::Gone);
        // That wakes the callers that wait for an answer.
        state.outgoing = Outgoing::default();
        state
            .subscriptions
            .drain(..)
            .filter_map(|it| it.mailbox.upgrade())
            .for_each(|it| it.close());
        self.taken.notify_waiters();
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        state.may_have_changed = true;
        self.changed.notify_one();
        change(&mut state)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn backlog(&self) -> Backlog {
        // A node that takes no part in the mesh sends nothing.
        if self.refusal.is_some() {
            return Backlog::EMPTY;
        }
        Backlog { messages: self.outgoing.len(), batches: self.unacknowledged_batches }
    }

    fn changed_profile(&mut self) -> Option<Profile> {
        if self.is_profile_frozen || !std::mem::take(&mut self.may_have_changed) {
            return None;
        }

        self.subscriptions.retain(|it| it.mailbox.strong_count() > 0);
        let mut patterns: Vec<_> = self.subscriptions.iter().map(|it| it.pattern.clone()).collect();
        patterns.sort_unstable();
        patterns.dedup();
        let mut profile = Profile::default();
        profile.wants_all = Arc::strong_count(&self.followers) > 1
            || self.polled_until > Some(Time(now_ns()))
            || patterns.len() > PATTERNS_MAX;
        (profile.patterns, profile.meta) = (List::capped(patterns), self.meta.clone());
        if profile == self.profile {
            return None;
        }

        // Without a subscription, this board would not learn that a copy is outdated.
        self.copies.keep_topics(|topic| profile.wants(topic));
        self.profile = profile.clone();
        Some(profile)
    }

    /// Makes the message in `own` the retained one of this board, and delivers it here. Without a message, clears it.
    fn retain(&mut self, own: &Delivery) -> Result<(), Refusal> {
        self.refusal.map_or(Ok(()), Err)?;
        let Some(body) = own.bodies.first() else {
            self.own_retained.remove(&own.topic, own.from);
            return Ok(());
        };
        if !self.own_retained.insert(&retained_message(own.from, &own.topic, body)) {
            return Err(Refusal::TooManyRetained);
        }
        self.deliver(own, true);
        Ok(())
    }

    /// Updates the copy, and gives it to the subscriptions that began after its publication.
    fn on_retained(&mut self, from: NodeId, topic: &str, retained: Option<Retained>) {
        if retained.as_ref().is_some_and(|it| it.is_repeat) && self.copies.contains(topic, from) {
            return;
        }
        self.copies.remove(topic, from);
        let Some(retained) = retained.filter(|_| self.profile.wants(topic)) else { return };

        // Only a copy shows that a later arrival is a repeat. So a message without room for one counts as missed.
        let message = [retained_message(from, topic, &retained.body)];
        let (missed, messages) =
            if self.copies.insert(&message[0]) { (0, &message[..]) } else { (1, &[][..]) };
        for it in &self.subscriptions {
            if it.since > retained.published
                && is_match(&it.pattern, topic)
                && let Some(mailbox) = it.mailbox.upgrade()
            {
                mailbox.push(missed, messages);
            }
        }
    }

    fn retained_for(&self, subscription: &Subscription) -> Vec<Published> {
        let own = self.own_retained.iter().filter(|_| subscription.wants_own);
        let all = own.chain(self.copies.iter());
        all.filter(|it| is_match(&subscription.pattern, &it.topic)).cloned().collect()
    }

    fn deliver(&self, delivery: &Delivery, is_own: bool) {
        let messages = std::cell::LazyCell::new(|| {
            let (topic, from) = (Arc::<str>::from(&*delivery.topic), delivery.from);
            let publish = |body: &Body| Published {
                topic: topic.clone(),
                from,
                body: Arc::from(&**body),
                is_retained: false,
            };
            Vec::from_iter(delivery.bodies.iter().map(publish))
        });
        for it in &self.subscriptions {
            if (it.wants_own || !is_own)
                && it.since <= delivery.published
                && is_match(&it.pattern, &delivery.topic)
                && let Some(mailbox) = it.mailbox.upgrade()
            {
                mailbox.push(delivery.missed_since(it.since), &messages);
            }
        }
    }
}

fn retained_message(from: NodeId, topic: &str, body: &[u8]) -> Published {
    Published { topic: topic.into(), from, body: body.into(), is_retained: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_that_ends_during_a_shutdown_is_not_announced() {
        for is_stopping in [false, true] {
            let topics = Topics::default();
            let follower = topics.follow_all();
            assert!(topics.state().changed_profile().is_some());

            if is_stopping {
                topics.freeze_profile();
            }
            drop(follower);
            topics.clean_up();

            assert_eq!(topics.state().changed_profile().is_none(), is_stopping);
        }
    }
}
