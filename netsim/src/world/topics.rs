//! Applications that subscribe to topics and publish numbered messages. They use their node as the real driver does.

mod reader;

use std::collections::BTreeMap;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::topics::{Delivery, TopicInput};
use hedgerow_core::wire::topics::{Body, Profile, TopicName, is_match};

pub(super) use self::reader::GAPS;
use self::reader::{Reader, Sent, Violation};
use super::World;
use super::task::Task;
use crate::board::{Board, Wake};
use crate::faults::{BROADCAST_TOPIC, Extended, Fault};
use crate::figures::TopicCounts;
use crate::queue::BoardIndex;
use crate::time::{MILLI, Nanos, SECOND};

/// A publisher repeats its position after a pause of up to two minutes.
pub(super) const REPEATED_WITHIN: Nanos = 130 * SECOND;

const REPAIRED: &str = "gaps-are-repaired";

/// A publisher and a topic.
type Source = (NodeId, TopicName);

#[derive(Default)]
pub(super) struct Topics {
    logs: BTreeMap<Source, Vec<Sent>>,
    subscribers: BTreeMap<BoardIndex, Subscriber>,
    counts: TopicCounts,
}

#[derive(Default)]
struct Subscriber {
    /// The oldest first.
    subscriptions: Vec<Subscription>,
    readers: BTreeMap<Source, Reader>,
}

struct Subscription {
    pattern: TopicName,
    /// In true time, and by the board's clock.
    since: (Nanos, Time),
}

impl World {
    pub(super) fn subscribe(&mut self, boards: Option<Vec<BoardIndex>>, pattern: &str) {
        for board in boards.unwrap_or_else(|| (0..self.plan.boards).collect()) {
            let it = Subscription { pattern: Text::capped(pattern), since: self.times(board) };
            self.topics.subscribers.entry(board).or_default().subscriptions.push(it);
            self.send_profile(board);
        }
    }

    /// A new process subscribes again, and remembers no message.
    pub(super) fn restart_subscriber(&mut self, board: BoardIndex) {
        let since = self.times(board);
        let Some(subscriber) = self.topics.subscribers.get_mut(&board) else { return };
        subscriber.subscriptions.iter_mut().for_each(|it| it.since = since);
        subscriber.readers.clear();
        self.send_profile(board);
    }

    /// Publishes the next burst of a `stream`.
    pub(super) fn publish_burst(&mut self, number: u32) {
        let fault = self.active.get(&number).map(|it| &self.plan.schedule[*it as usize].fault);
        let Some(Extended::Stream { node, topic, ms, burst, bytes }) =
            fault.and_then(|it| it.extended())
        else {
            return;
        };
        self.later(self.now + ms * MILLI, Task::Burst(number));
        if self.net.paused[usize::from(node)] || self.board(node).stutters.is_some() {
            return;
        }
        self.fire(node);
        self.work(node);
        let (board, topic) = (&self.boards[usize::from(node)], Text::capped(&topic));
        let Some(core) = board.node.as_ref().filter(|it| it.takes_part()) else { return };
        let (burst, bytes) = (burst.unwrap_or(1), bytes.unwrap_or(100));
        if !core.can_publish(&topic, board.clock.local(self.now)) {
            self.topics.counts.held_back += burst as u64;
            return;
        }
        let log = self.topics.logs.entry((board.id, topic.clone())).or_default();
        let bodies = (log.len()..log.len() + burst).map(|it| body(number, it, bytes)).collect();
        log.resize(log.len() + burst, Sent { at: self.now, process: board.process });
        self.topics.counts.published += burst as u64;
        self.wake(node, Wake::Input(Box::new(Input::Topics(TopicInput::Publish(topic, bodies)))));
    }

    pub(super) fn on_delivery(&mut self, board: BoardIndex, delivery: &Delivery) {
        let source = (delivery.from, delivery.topic.clone());
        if let Err((rule, text)) = self.read_delivery(board, &source, delivery) {
            self.report_violation(rule, Some(board), format!("{}: {text}", self.name_of(&source)));
        }
    }

    /// Whether each running subscriber knows of the last messages of each running publisher.
    pub(super) fn check_last_gaps(&self) -> Result<(), String> {
        for (board, source, reader) in self.running_readers() {
            let publisher = self.boards.iter().find(|it| it.id == source.0 && takes_part(it));
            let Some(publisher) = publisher else { continue };
            reader
                .check_reported(&self.topics.logs[source], publisher.process, self.now)
                .map_err(|(_, text)| format!("n{board} {}: {text}", self.name_of(source)))?;
        }
        Ok(())
    }

    pub(super) fn topic_counts(&self) -> TopicCounts {
        let Topics { logs, counts, .. } = &self.topics;
        let last = self.running_readers().map(|(_, source, it)| it.uncounted(&logs[source]));
        TopicCounts { uncounted: counts.uncounted + last.sum::<u64>(), ..*counts }
    }

    fn read_delivery(
        &mut self,
        board: BoardIndex,
        source: &Source,
        delivery: &Delivery,
    ) -> Result<(), Violation> {
        let since = self.subscribed(board, source).filter(|it| it.1 <= delivery.published);
        let Some((at, local)) = since else { return Ok(()) };
        let missed = delivery.missed_since(local);
        if missed > 0 && self.is_owed_everything(board, source, at) {
            return Err((REPAIRED, format!("{missed} messages are lost with other boards")));
        }

        let first = self.new_reader(board, source, at);
        let Topics { logs, subscribers, counts } = &mut self.topics;
        let readers = &mut subscribers.entry(board).or_default().readers;
        let reader = readers.entry(source.clone()).or_insert(first);
        let log = logs.get(source).map_or(&[][..], Vec::as_slice);
        counts.missed += missed;
        reader.on_missed(missed, log)?;
        for body in &delivery.bodies {
            let (fault, number) = read_body(body).unwrap_or((0, usize::MAX));
            counts.duplicates += u64::from(reader.has_seen(number));
            counts.uncounted += reader.on_message(number, log, self.now)?;
            counts.delivered += 1;
            self.effective.insert(fault);
        }
        Ok(())
    }

    /// Whether the subscription precedes the stream, and nothing goes wrong but the deaths of other boards.
    fn is_owed_everything(&self, board: BoardIndex, source: &Source, subscribed: Nanos) -> bool {
        let is_harmless = |fault: &Fault| match (fault, fault.extended()) {
            (Fault::Crash { node } | Fault::PowerCut { node }, _) => {
                *node != board && self.directory.get(&source.0) != Some(node)
            }
            (_, Some(Extended::Subscribe { .. } | Extended::Stream { .. })) => true,
            _ => false,
        };
        let first = self.topics.logs.get(source).and_then(|log| log.first());
        first.is_some_and(|it| subscribed < it.at)
            && self.plan.older.is_empty()
            && self.plan.loss_percent == 0
            && self.plan.schedule.iter().all(|it| is_harmless(&it.fault))
    }

    /// Includes the readers that have got nothing.
    fn running_readers(&self) -> impl Iterator<Item = (BoardIndex, &Source, Reader)> {
        self.topics.logs.keys().flat_map(move |source| {
            let others = self.boards.iter().filter(|it| takes_part(it) && it.id != source.0);
            others.filter_map(move |&Board { index, .. }| {
                let (at, _) = self.subscribed(index, source)?;
                let known = self.topics.subscribers[&index].readers.get(source).cloned();
                Some((index, source, known.unwrap_or_else(|| self.new_reader(index, source, at))))
            })
        })
    }

    /// Older releases promise neither order nor reports.
    fn new_reader(&self, board: BoardIndex, source: &Source, subscribed: Nanos) -> Reader {
        let is_older = |it: &BoardIndex| self.plan.older.contains(it);
        Reader::new(
            subscribed,
            self.directory.get(&source.0).into_iter().chain([&board]).any(is_older),
        )
    }

    fn subscribed(&self, board: BoardIndex, (_, topic): &Source) -> Option<(Nanos, Time)> {
        let mut all = self.topics.subscribers.get(&board)?.subscriptions.iter();
        all.find(|it| is_match(&it.pattern, topic) && **topic != *BROADCAST_TOPIC)
            .map(|it| it.since)
    }

    fn send_profile(&mut self, board: BoardIndex) {
        let all = self.topics.subscribers[&board].subscriptions.iter();
        let mut profile = Profile::default();
        profile.patterns = List::capped(all.map(|it| it.pattern.clone()));
        self.wake(board, Wake::Input(Box::new(Input::Topics(TopicInput::Profile(profile)))));
    }

    fn times(&self, board: BoardIndex) -> (Nanos, Time) {
        (self.now, self.boards[usize::from(board)].clock.local(self.now))
    }

    fn name_of(&self, (from, topic): &Source) -> String {
        let board = self.directory.get(from).map(|it| format!("n{it}"));
        format!("on `{topic}` from {}", board.unwrap_or_else(|| from.to_string()))
    }
}

fn takes_part(board: &Board) -> bool {
    board.node.as_ref().is_some_and(|it| it.takes_part())
}

/// The numbers of the fault and of the message, repeated.
fn body(fault: u32, number: usize, bytes: usize) -> Body {
    let head = (u64::from(fault) << 32 | number as u64).to_le_bytes();
    let body: Vec<_> = head.into_iter().cycle().take(bytes).collect();
    body.try_into().expect("the size was validated")
}

fn read_body(it: &Body) -> Option<(u32, usize)> {
    let head = u64::from_le_bytes(*it.first_chunk()?);
    let (fault, number) = ((head >> 32) as u32, head as u32 as usize);
    (*it == body(fault, number, it.len())).then_some((fault, number))
}
