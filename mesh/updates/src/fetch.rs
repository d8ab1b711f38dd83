//! Schedules one download: which connected board (neighbour) is asked for which chunk.
//!
//! - **LAN first.** A neighbour is asked only for chunks that no neighbour of a lower [`Cost`] has.
//! - **Rarest first.** So neighbours have different chunks to exchange.
//! - **The publisher sends each chunk once.** Only a starving board, whose download makes no progress, gets the chunk
//!   again.
//! - **Queues stay short.** The request window of a neighbour shrinks when its latency grows, so heartbeats are not
//!   delayed.
//! - **No neighbour can block a download.** A late chunk is requested from another neighbour.

use std::collections::{BTreeMap, BTreeSet};

use crate::bits::Bits;
use crate::content::Item;
use crate::index::CHUNKS_MAX;
use crate::message::Head;
use crate::{Cost, Id};

/// The maximum number of chunks in flight from one neighbour, and from all.
const WINDOW_MAX: usize = 8;
const IN_FLIGHT_MAX: usize = 32;
/// The delay that a download may add to a link.
const QUEUE_MS: u64 = 50;
/// After this time, another neighbour is asked too.
const LATE_MS: u64 = 2_000;
/// After this time, a request counts as lost.
const LOST_MS: u64 = 15_000;
/// A board counts as starving if its download makes no progress for this long.
const STARVATION_MS: u64 = 4_000;
/// The rarest chunk is chosen among this many.
const SAMPLE: usize = 16;
/// The intervals for announcing new chunks, and for asking the neighbours which chunks they have.
const ANNOUNCE_MS: u64 = 100;
const ASK_MS: u64 = 1_000;
/// The interval between two such requests grows to this while no neighbour has any chunk.
const ASK_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct Download {
    content: Id,
    sources: BTreeMap<Id, Source>,
    rng: Id,
    /// When the last chunk arrived in time, not counting the chunks that only a starving board gets.
    progress_ms: u64,
    has_new_chunks: bool,
    announce_ms: u64,
    ask_ms: u64,
    index_ms: u64,
}

#[derive(Default, Debug)]
struct Source {
    have: Bits,
    /// The chunks that this publisher has already sent to a board. Only a starving board gets them again.
    served: Bits,
    /// The open requests, and their times.
    pending: BTreeMap<usize, u64>,
    /// The number of open requests allowed in addition to the first.
    window: usize,
    index_requests: u64,
    fastest_ms: Option<u64>,
    is_late: bool,
    cost: Cost,
}

impl Download {
    pub(crate) fn new(me: Id, content: Id, now_ms: u64) -> Self {
        let (sources, rng) = (BTreeMap::new(), Id::of(&[me.0, content.0].concat()));
        Self {
            content,
            sources,
            rng,
            progress_ms: now_ms,
            has_new_chunks: false,
            announce_ms: 0,
            ask_ms: 0,
            index_ms: 0,
        }
    }

    pub(crate) fn on_have(&mut self, from: Id, cost: Cost, bits: &[u8]) {
        let source = self.sources.entry(from).or_default();
        (source.have, source.cost) = (capped(bits), cost);
    }

    pub(crate) fn on_served(&mut self, from: Id, chunk: usize, bits: &[u8], now_ms: u64) {
        let starves = self.starves(now_ms);
        let Some(source) = self.sources.get_mut(&from) else { return };
        source.pending.remove(&chunk);
        source.served = capped(bits);
        source.served.add(chunk);
        if starves {
            // The neighbour is not asked again until it announces its chunks.
            source.have = Bits::default();
        }
    }

    pub(crate) fn on_chunk(&mut self, from: Id, chunk: usize, now_ms: u64) {
        self.has_new_chunks = true;
        let Some(source) = self.sources.get_mut(&from) else { return };
        let Some(asked_ms) = source.pending.remove(&chunk) else { return };
        let took_ms = now_ms - asked_ms;
        let fastest_ms =
            *source.fastest_ms.insert(source.fastest_ms.unwrap_or(took_ms).min(took_ms));
        source.is_late = took_ms > LATE_MS;
        source.window = match took_ms > fastest_ms + QUEUE_MS {
            true => source.window.saturating_sub(1),
            false => (source.window + 1).min(WINDOW_MAX - 1),
        };
        if !source.served.has(chunk) && !source.is_late {
            self.progress_ms = now_ms;
        }
    }

    pub(crate) fn retain(&mut self, is_usable: impl Fn(&Id) -> bool) {
        self.sources.retain(|peer, _| is_usable(peer));
    }

    /// The announcement for all neighbours, if one is due.
    pub(crate) fn announcement(&mut self, now_ms: u64) -> Option<Head> {
        let asks = now_ms >= self.ask_ms;
        if asks {
            self.ask_ms = now_ms + ((now_ms - self.progress_ms) / 8).clamp(ASK_MS, ASK_MS_MAX);
        } else if !self.has_new_chunks || now_ms < self.announce_ms {
            return None;
        }
        (self.has_new_chunks, self.announce_ms) = (false, now_ms + ANNOUNCE_MS);
        Some(Head::Have { content: self.content, asks, starves: self.starves(now_ms) })
    }

    /// The requests that are due. `item` is None until the index has arrived.
    pub(crate) fn requests(&mut self, item: Option<&Item>, now_ms: u64) -> Vec<(Id, Head)> {
        let (content, starves) = (self.content, self.starves(now_ms));
        let useful = self.sources.iter().filter(|(_, source)| !source.have.0.is_empty());
        let mut peers: Vec<Id> = useful.map(|(peer, _)| *peer).collect();
        let Some(first) = self.random().checked_rem(peers.len()) else { return Vec::new() };
        peers.rotate_left(first);
        let Some(item) = item else {
            if now_ms < self.index_ms {
                return Vec::new();
            }
            self.index_ms = now_ms + LATE_MS;
            // Round robin, so that an unresponsive neighbour causes only one timeout.
            peers.sort_by_key(|peer| self.sources[peer].index_requests);
            self.sources.entry(peers[0]).or_default().index_requests += 1;
            return vec![(peers[0], Head::WantIndex { content })];
        };
        let (mut in_flight, mut requests) = (self.in_flight(now_ms), Vec::new());
        for peer in peers {
            while in_flight.len() < IN_FLIGHT_MAX
                && let Some(chunk) = self.choose(peer, item, &in_flight, starves)
            {
                in_flight.insert(chunk);
                self.sources.entry(peer).or_default().pending.insert(chunk, now_ms);
                requests.push((peer, Head::Want { content, chunk: chunk as u16, starves }));
            }
        }
        requests
    }

    /// The requested chunks that are not late.
    fn in_flight(&mut self, now_ms: u64) -> BTreeSet<usize> {
        let mut in_flight = BTreeSet::new();
        for source in self.sources.values_mut() {
            for (chunk, asked_ms) in &source.pending {
                match now_ms - asked_ms > LATE_MS {
                    true => (source.is_late, source.window) = (true, 0),
                    false => drop(in_flight.insert(*chunk)),
                }
            }
            source.pending.retain(|_, asked_ms| now_ms - *asked_ms < LOST_MS);
        }
        in_flight
    }

    fn choose(
        &mut self,
        peer: Id,
        item: &Item,
        in_flight: &BTreeSet<usize>,
        starves: bool,
    ) -> Option<usize> {
        self.sources.get(&peer).filter(|it| it.pending.len() <= it.window)?;
        let count = item.index.chunks.len();
        let bytes = count.div_ceil(8);
        let first = self.random().checked_rem(bytes)?;
        let source = &self.sources[&peer];
        let responsive = || self.sources.values().filter(|it| !it.is_late);
        let offered = |at| {
            let useful = source.have.byte(at) & !item.have.byte(at);
            if starves || useful == 0 {
                return useful;
            }
            let cheaper = responsive().filter(|it| it.cost < source.cost);
            cheaper.fold(useful & !source.served.byte(at), |left, it| {
                left & !(it.have.byte(at) & !it.served.byte(at))
            })
        };
        let groups =
            (first..bytes).chain(0..first).map(|at| (at, offered(at))).filter(|it| it.1 != 0);
        groups
            .flat_map(|(at, bits)| {
                (0..8).filter(move |bit| bits & 1 << bit != 0).map(move |bit| at * 8 + bit)
            })
            .filter(|chunk| {
                *chunk < count && !in_flight.contains(chunk) && !source.pending.contains_key(chunk)
            })
            .take(SAMPLE)
            .min_by_key(|chunk| responsive().filter(|it| it.have.has(*chunk)).count())
    }

    fn starves(&self, now_ms: u64) -> bool {
        now_ms - self.progress_ms > STARVATION_MS
    }

    fn random(&mut self) -> usize {
        self.rng = Id::of(&self.rng.0);
        self.rng.short() as u32 as usize
    }
}

fn capped(bits: &[u8]) -> Bits {
    Bits(bits[..bits.len().min(CHUNKS_MAX / 8)].to_vec())
}
