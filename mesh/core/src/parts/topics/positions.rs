//! How far a subscriber has got in each stream. That shows repeats (rule `told-once`) and gaps (rule `gaps-are-told`).

use core::time::Duration;
use std::collections::BTreeMap;

use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::topics::{Delivery, Gap};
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
}

impl Positions {
    /// None if this batch or a later one has arrived before.
    pub(super) fn advance(&mut self, batch: Batch, published: Time) -> Option<Delivery> {
        let Batch { from, serial, topic, stream, offset, bodies, .. } = batch;
        let streams = self.publishers.entry(from).or_default();
        let known = streams.topics.get(&topic);
        if known.map(|it| it.serial).or(streams.evicted) >= Some(serial) {
            return None;
        }
        let [began, until] = [batch.since_first_us, batch.since_last_us]
            .map(|us| published - Duration::from_micros(us));
        let gap = match known {
            Some(it) if it.stream == stream => {
                Gap { count: offset.saturating_sub(it.offset), from: it.published, until }
            }
            None if streams.evicted >= Some(stream) => Gap::default(),
            _ => Gap { count: offset, from: began, until },
        };
        let offset = offset.saturating_add(bodies.len() as u64);
        let position = Position { serial, stream, offset, published };
        self.count += usize::from(streams.topics.insert(topic.clone(), position).is_none());
        if self.count > POSITIONS_MAX {
            self.evict();
        }
        let is_news = gap.count > 0 || !bodies.is_empty();
        is_news.then(|| Delivery { from, topic, published, bodies: bodies.into_vec(), gap })
    }

    fn evict(&mut self) {
        let Some(streams) = self.publishers.values_mut().max_by_key(|it| it.topics.len()) else {
            return;
        };
        let mut serials: Vec<_> = streams.topics.values().map(|it| it.serial).collect();
        serials.sort_unstable();
        let middle = serials[serials.len() / 2];
        streams.topics.retain(|_, it| it.serial > middle);
        streams.evicted = streams.evicted.max(Some(middle));
        self.count -= serials.len() - streams.topics.len();
    }
}
