//! How far a subscriber has got in each stream. That shows repeats (rule `told-once`) and gaps (rule `gaps-are-told`).

use core::time::Duration;
use std::collections::BTreeMap;

use crate::base::id::{Incarnation, NodeId};
use crate::base::machine::Time;
use crate::interface::effects::Effects;
use crate::interface::io::Effect;
use crate::interface::topics::{Delivery, Gap, Retained, TopicEffect};
use crate::wire::topics::{Batch, Serial, TopicName};

/// Beyond this number of streams, the publisher with the most loses its older half.
pub(super) const POSITIONS_MAX: usize = if cfg!(test) { 8 } else { 16_384 };

#[derive(Default, Debug)]
pub(super) struct Positions {
    publishers: BTreeMap<NodeId, Streams>,
    count: usize,
}

#[derive(Default, Debug)]
struct Streams {
    topics: BTreeMap<TopicName, Position>,
    /// The highest serial of the positions that were evicted.
    evicted: Option<Serial>,
}

#[derive(Debug)]
struct Position {
    serial: Serial,
    stream: Serial,
    offset: u64,
    published: Time,
    /// The offset of the retained message.
    retained: Option<u64>,
}

impl Positions {
    /// None if this batch or a later one has arrived before. Changes of the retained message go to `out`.
    pub(super) fn advance(
        &mut self,
        batch: Batch,
        published: Time,
        out: &mut Effects,
    ) -> Option<Delivery> {
        let gap = self.gap_before(&batch, published);
        self.report_retained(&batch, published, gap.is_none(), out);
        let gap = gap?;

        let Batch { from, serial, topic, stream, offset, bodies, retained, .. } = batch;
        let offset = offset.saturating_add(bodies.len() as u64);
        let position = Position { serial, stream, offset, published, retained };
        let topics = &mut self.publishers.entry(from).or_default().topics;
        self.count += usize::from(topics.insert(topic.clone(), position).is_none());
        if self.count > POSITIONS_MAX {
            self.evict(out);
        }

        let is_news = gap.count > 0 || !bodies.is_empty();
        is_news.then(|| Delivery { from, topic, published, bodies: bodies.into_vec(), gap })
    }

    /// The messages that are missing before a batch. None if this batch or a later one has arrived before.
    pub(super) fn gap_before(&self, batch: &Batch, published: Time) -> Option<Gap> {
        let known = self.get(&batch.from, &batch.topic);
        let evicted = self.publishers.get(&batch.from).and_then(|it| it.evicted);
        if known.map(|it| it.serial).or(evicted) >= Some(batch.serial) {
            return None;
        }

        let [began, until] = [batch.since_first_us, batch.since_last_us]
            .map(|us| published - Duration::from_micros(us));
        Some(match known {
            Some(it) if it.stream == batch.stream => {
                Gap { count: batch.offset.saturating_sub(it.offset), from: it.published, until }
            }
            None if evicted >= Some(batch.stream) => Gap::default(),
            _ => Gap { count: batch.offset, from: began, until },
        })
    }

    /// Ends the retained messages of a publisher from before the incarnation `started`.
    pub(super) fn end_retained(&mut self, from: NodeId, started: Incarnation, out: &mut Effects) {
        let Some(streams) = self.publishers.get_mut(&from) else { return };
        for (topic, position) in &mut streams.topics {
            if position.retained.take_if(|_| position.serial.0 < started).is_some() {
                out.push(retained_effect(from, topic, None));
            }
        }
    }

    fn get(&self, from: &NodeId, topic: &TopicName) -> Option<&Position> {
        self.publishers.get(from)?.topics.get(topic)
    }

    fn report_retained(&self, batch: &Batch, published: Time, is_repeat: bool, out: &mut Effects) {
        let known = self.get(&batch.from, &batch.topic).filter(|it| it.retained.is_some());
        let is_same =
            known.is_some_and(|it| (it.stream, it.retained) == (batch.stream, batch.retained));
        let news = match batch.retained_body() {
            // A board that subscribes again needs the message again, unless a later one has replaced it.
            Some(body) if is_same || !is_repeat => {
                Some(Retained { published, body: body.clone(), is_repeat })
            }
            None if known.is_some() && !is_same && !is_repeat => None,
            _ => return,
        };
        out.push(retained_effect(batch.from, &batch.topic, news));
    }

    fn evict(&mut self, out: &mut Effects) {
        let largest = self.publishers.iter_mut().max_by_key(|(_, it)| it.topics.len());
        let Some((from, streams)) = largest else { return };
        let mut serials: Vec<_> = streams.topics.values().map(|it| it.serial).collect();
        serials.sort_unstable();
        let middle = serials[serials.len() / 2];

        for (topic, position) in streams.topics.extract_if(.., |_, it| it.serial <= middle) {
            self.count -= 1;
            // Without the position, the end of this message would go unnoticed.
            if position.retained.is_some() {
                out.push(retained_effect(*from, &topic, None));
            }
        }
        streams.evicted = streams.evicted.max(Some(middle));
    }
}

fn retained_effect(from: NodeId, topic: &TopicName, message: Option<Retained>) -> Effect {
    Effect::Topics(TopicEffect::Retained(from, topic.clone(), message))
}
