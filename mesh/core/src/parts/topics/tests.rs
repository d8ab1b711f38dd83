//! The topics of several boards, with links that the test controls.

use super::*;
use crate::base::bounded::{List, Text};
use crate::parts::call_context::samples::{TestBoard, at, board};
use crate::wire::Message;
use crate::wire::topics::{Profile, ProfileData};

/// Board 0 publishes.
struct Run {
    boards: Vec<(TestBoard, Topics)>,
    ms: u64,
    /// These boards get no message.
    deaf: Vec<usize>,
    heard: Vec<Vec<Delivery>>,
    /// Sender, receiver and content.
    frames: Vec<(usize, usize, TopicData)>,
}

impl Run {
    fn new(count: u8, subscribers: impl IntoIterator<Item = usize>) -> Self {
        let start = |number| {
            let mut it = TestBoard::new();
            it.me = board(number, |_| ());
            (0..count).filter(|other| *other != number).for_each(|other| _ = it.peer(other));
            (it, Topics::default())
        };
        let (boards, heard) = ((0..count).map(start).collect(), vec![Vec::new(); count.into()]);
        let mut run = Self { boards, ms: 100_000, deaf: Vec::new(), heard, frames: Vec::new() };
        subscribers.into_iter().for_each(|it| run.subscribe(it));
        run
    }

    fn subscribe(&mut self, index: usize) {
        let (it, topics) = &mut self.boards[index];
        let profile = Profile { patterns: List::capped([Text::capped("*")]), ..Profile::default() };
        topics.profiles.set_own(profile, at(self.ms));
        it.me.set_profile(topics.profiles.take_change(&it.me, at(self.ms)).unwrap());
        let record = it.me.record().clone();
        let members = &mut self.boards[0].0.members;
        let known = members.get(&record.node).unwrap().clone();
        members.put(crate::state::members::Member { record, ..known }).unwrap();
        self.wait(0);
    }

    fn publish(&mut self, topic: &str, bytes: usize) {
        let ((it, topics), body) = (&mut self.boards[0], vec![7; bytes].try_into().unwrap());
        topics.publish(&mut it.ctx(self.ms), &Text::capped(topic), vec![body], false);
        self.wait(1);
    }

    fn wait(&mut self, ms: u64) {
        self.ms += ms;
        while (0..self.boards.len()).map(|it| self.step(it)).sum::<usize>() > 0 {}
    }

    fn step(&mut self, from: usize) -> usize {
        let (it, topics) = &mut self.boards[from];
        topics.advance(&mut it.ctx(self.ms));
        assert!(topics.poll_timeout().is_none_or(|it| it.at > at(self.ms)));
        let effects = it.effects();
        for effect in effects.clone() {
            match effect {
                Effect::Topics(TopicEffect::Delivery(it)) => self.heard[from].push(it),
                Effect::Send { to, message } => {
                    let to = self.boards.iter().position(|it| it.0.me.id() == to).unwrap();
                    self.receive(from, to, message);
                }
                _ => {}
            }
        }
        effects.len()
    }

    fn receive(&mut self, from: usize, to: usize, message: Message) {
        if let Message::TopicData(data) = &message {
            self.frames.push((from, to, data.clone()));
        }
        let (from, (it, topics)) = (self.boards[from].0.me.id(), &mut self.boards[to]);
        let ctx = &mut it.ctx(self.ms);
        match message {
            _ if self.deaf.contains(&to) => {}
            Message::TopicData(data) => topics.on_data(ctx, from, data),
            Message::TopicAck(ack) => topics.queues.on_ack(from, ack, ctx.now),
            Message::WantProfiles(want) => topics.profiles.on_want(ctx, from, want),
            Message::ProfileData(data) => topics.profiles.on_data(ctx, data),
            Message::Publication(it) => topics.on_publication(ctx, from, it),
            other => panic!("{other:?}"),
        }
    }

    /// The messages that a subscriber since `ms` has heard, and has missed.
    fn counts(&self, index: usize, ms: u64) -> (usize, u64) {
        let all = self.heard[index].iter();
        let heard = all.clone().filter(|it| it.published >= at(ms)).map(|it| it.bodies.len());
        (heard.sum(), all.map(|it| it.missed_since(at(ms))).sum())
    }

    fn can_publish(&self) -> bool {
        self.boards[0].1.can_publish(&Text::capped("a"), at(self.ms))
    }
}

#[test]
fn each_subscriber_gets_one_copy_and_no_other_board_gets_any() {
    let mut run = Run::new(18, 1..16);
    run.publish("no:subscriber", 9);
    run.publish("a", 9);
    let mut receivers: Vec<_> = run.frames.iter().map(|it| it.1).collect();
    receivers.sort_unstable();
    assert_eq!(receivers, Vec::from_iter(1..16));
    assert!(run.frames.iter().filter(|it| it.0 == 0).count() <= tree::FANOUT);
    assert!((1..16).all(|it| run.counts(it, 0) == (1, 0)));
}

#[test]
fn a_repeat_is_dropped_also_after_its_position_was_evicted() {
    let (mut run, count) = (Run::new(2, [1]), 3 * positions::POSITIONS_MAX);
    (0..count).for_each(|number| run.publish(&number.to_string(), 9));
    for (from, to, data) in run.frames.clone() {
        run.receive(from, to, data.into());
    }
    run.publish("0", 9);
    assert_eq!(run.counts(1, 0), (count + 1, 0));
}

#[test]
fn no_member_can_publish_in_the_name_of_another() {
    let mut run = Run::new(3, [1]);
    run.publish("a", 9);
    let envelope = run.frames[0].2.envelopes[0].clone();
    let forged = run.boards[1].0.me.keypair().sign(Domain::Topic, &envelope.batch);
    for signature in [None, Some(forged)] {
        let envelopes = List::capped([Envelope { signature, ..envelope.clone() }]);
        run.receive(1, 2, TopicData { number: 1, envelopes }.into());
    }
    let (from, topic, body) = (run.boards[0].0.me.id(), Text::capped("a"), Body::default());
    run.receive(1, 2, Publication { from, seq: 1, topic, body }.into());
    run.wait(0);
    assert_eq!(run.heard[2], []);
}

#[test]
fn no_member_can_forge_the_profile_of_another() {
    let mut run = Run::new(3, []);
    run.deaf = vec![1];
    run.subscribe(1);
    let bytes = codec::encode(&Profile::default()).unwrap().try_into().unwrap();
    run.receive(2, 0, ProfileData { node: run.boards[1].0.me.id(), bytes }.into());
    run.deaf.clear();
    run.wait(100);
    run.publish("a", 9);
    assert_eq!(run.counts(1, 0), (1, 0));
}

#[test]
fn the_loss_of_the_first_and_last_messages_is_reported() {
    for count in [2, 15] {
        let mut run = Run::new(count, 1..count.into());
        run.publish("b", 9);
        let leaf = run.frames.last().unwrap().1;
        run.deaf = vec![leaf];
        (0..3).for_each(|_| run.publish("a", 9));
        run.deaf.clear();
        (0..15).for_each(|_| run.wait(1000));
        assert_eq!(run.counts(leaf, 0), (1, 3));
    }
}

#[test]
fn a_subscription_counts_before_the_publisher_knows_it() {
    for (delay_ms, expected) in [(1000, (2, 0)), (5000, (0, 1))] {
        let mut run = Run::new(2, []);
        run.publish("a", 9);
        let since = run.ms;
        (0..2).for_each(|_| run.publish("a", 9));
        run.wait(delay_ms);
        run.subscribe(1);
        assert_eq!((run.counts(1, since), run.counts(1, run.ms)), (expected, (0, 0)));
    }
}

#[test]
fn a_subscriber_delays_the_publisher_only_until_it_counts_as_slow() {
    for count in [3, 15] {
        let mut run = Run::new(count, 1..count.into());
        run.publish("a", 9);
        run.deaf = vec![run.frames.last().unwrap().1];
        for _ in 0..50 {
            run.can_publish().then(|| run.publish("a", 16 << 10));
        }
        assert!(!run.can_publish(), "{count}");
        run.wait(2000);
        assert!(run.can_publish(), "{count}");
    }
}

#[test]
fn a_batch_takes_a_detour_around_a_broken_route() {
    let mut run = Run::new(3, [1]);
    let peer = run.boards[1].0.me.id();
    run.boards[0].0.links.on_disconnected(&peer, String::new(), at(0));
    run.publish("a", 9);
    let ctx = run.boards[0].0.ctx(run.ms);
    ctx.links.on_failure(&peer, String::new(), ctx.now, ctx.rng);
    run.publish("a", 9);
    assert_eq!(run.counts(1, 0), (2, 0));
}

#[test]
fn a_flooded_message_is_delivered_once_however_late_its_repeat_is() {
    let mut run = Run::new(2, []);
    let from = run.boards[0].0.member(1, |config| config.board.wire.1 = 4);
    for seq in [1, 0].into_iter().chain(0..9000).chain([5, 1 << 50, 7]) {
        run.receive(
            1,
            0,
            Publication { from, seq, topic: Text::capped("a"), body: Body::default() }.into(),
        );
    }
    run.wait(0);
    assert_eq!(run.counts(0, 0), (9001, 0));
}
