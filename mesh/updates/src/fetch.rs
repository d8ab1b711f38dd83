//! One download: which neighbour is asked for which chunk.
//!
//! - **LAN first.** A neighbour is asked only for chunks that no neighbour of a lower [`Cost`] has.
//! - **Rarest first.** So neighbours have something to give to each other.
//! - **The publisher gives each chunk once**, and again only to a board that starves.
//! - **Queues stay short.** The window of a neighbour shrinks when its answers come later, so heartbeats pass.
//! - **No neighbour can hold a download up.** A late chunk is asked for elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use crate::bits::Bits;
use crate::content::Item;
use crate::index::CHUNKS_MAX;
use crate::message::Head;
use crate::{Cost, Id};

/// The maximum number of chunks in flight from one neighbour, and from all.
const WINDOW_MAX: usize = 8;
const ASKED_MAX: usize = 32;
/// The delay that a download may add to a link.
const QUEUE_MS: u64 = 50;
/// After this time, another neighbour is asked too.
const LATE_MS: u64 = 2_000;
/// After this time, a request counts as lost.
const LOST_MS: u64 = 15_000;
/// A board starves if it gets nothing for this long.
const STARVES_MS: u64 = 4_000;
/// The rarest chunk is chosen among this many.
const SAMPLE: usize = 16;
/// The time between two messages about new chunks, and between two questions for the chunks of the neighbours.
const ANNOUNCE_MS: u64 = 100;
const ASK_MS: u64 = 1_000;
/// The interval between two such requests grows to this while no neighbour has any chunk.
const ASK_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct Download {
    content: Id,
    sources: BTreeMap<Id, Source>,
    rng: Id,
    /// When the last chunk arrived that this board did not have to request as a starving board.
    fed_ms: u64,
    has_new_chunks: bool,
    announce_ms: u64,
    ask_ms: u64,
    index_ms: u64,
}

#[derive(Default, Debug)]
struct Source {
    have: Bits,
    /// The chunks that it gives only to a board that starves.
    given: Bits,
    /// The open requests, and their times.
    asked: BTreeMap<usize, u64>,
    /// The requests that may be open beside the first one.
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
            fed_ms: now_ms,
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

    pub(crate) fn on_given(&mut self, from: Id, chunk: usize, bits: &[u8], now_ms: u64) {
        let starves = self.starves(now_ms);
        let Some(source) = self.sources.get_mut(&from) else { return };
        source.asked.remove(&chunk);
        source.given = capped(bits);
        source.given.add(chunk);
        if starves {
            // It is not asked again before it says what it has.
            source.have = Bits::default();
        }
    }

    pub(crate) fn on_chunk(&mut self, from: Id, chunk: usize, now_ms: u64) {
        self.has_new_chunks = true;
        let Some(source) = self.sources.get_mut(&from) else { return };
        let Some(asked_ms) = source.asked.remove(&chunk) else { return };
        let took_ms = now_ms - asked_ms;
        let fastest_ms =
            *source.fastest_ms.insert(source.fastest_ms.unwrap_or(took_ms).min(took_ms));
        source.is_late = took_ms > LATE_MS;
        source.window = match took_ms > fastest_ms + QUEUE_MS {
            true => source.window.saturating_sub(1),
            false => (source.window + 1).min(WINDOW_MAX - 1),
        };
        if !source.given.has(chunk) && !source.is_late {
            self.fed_ms = now_ms;
        }
    }

    pub(crate) fn retain(&mut self, is_usable: impl Fn(&Id) -> bool) {
        self.sources.retain(|peer, _| is_usable(peer));
    }

    /// The message that all neighbours shall get now.
    pub(crate) fn announcement(&mut self, now_ms: u64) -> Option<Head> {
        let asks = now_ms >= self.ask_ms;
        if asks {
            self.ask_ms = now_ms + ((now_ms - self.fed_ms) / 8).clamp(ASK_MS, ASK_MS_MAX);
        } else if !self.has_new_chunks || now_ms < self.announce_ms {
            return None;
        }
        (self.has_new_chunks, self.announce_ms) = (false, now_ms + ANNOUNCE_MS);
        Some(Head::Have { content: self.content, asks, starves: self.starves(now_ms) })
    }

    /// The requests that are due. `item` is none until the index is here.
    pub(crate) fn requests(&mut self, item: Option<&Item>, now_ms: u64) -> Vec<(Id, Head)> {
        let (content, starves) = (self.content, self.starves(now_ms));
        let useful = self.sources.iter().filter(|(_, source)| !source.have.0.is_empty());
        let mut peers: Vec<Id> = useful.map(|(peer, _)| *peer).collect();
        let Some(first) = self.roll().checked_rem(peers.len()) else { return Vec::new() };
        peers.rotate_left(first);
        let Some(item) = item else {
            if now_ms < self.index_ms {
                return Vec::new();
            }
            self.index_ms = now_ms + LATE_MS;
            // Round robin, so that a silent neighbour costs its time only once.
            peers.sort_by_key(|peer| self.sources[peer].index_requests);
            self.sources.entry(peers[0]).or_default().index_requests += 1;
            return vec![(peers[0], Head::WantIndex { content })];
        };
        let (mut coming, mut requests) = (self.coming(now_ms), Vec::new());
        for peer in peers {
            while coming.len() < ASKED_MAX
                && let Some(chunk) = self.choose(peer, item, &coming, starves)
            {
                coming.insert(chunk);
                self.sources.entry(peer).or_default().asked.insert(chunk, now_ms);
                requests.push((peer, Head::Want { content, chunk: chunk as u16, starves }));
            }
        }
        requests
    }

    /// The chunks that are asked for, and not late.
    fn coming(&mut self, now_ms: u64) -> BTreeSet<usize> {
        let mut coming = BTreeSet::new();
        for source in self.sources.values_mut() {
            for (chunk, asked_ms) in &source.asked {
                match now_ms - asked_ms > LATE_MS {
                    true => (source.is_late, source.window) = (true, 0),
                    false => drop(coming.insert(*chunk)),
                }
            }
            source.asked.retain(|_, asked_ms| now_ms - *asked_ms < LOST_MS);
        }
        coming
    }

    fn choose(
        &mut self,
        peer: Id,
        item: &Item,
        coming: &BTreeSet<usize>,
        starves: bool,
    ) -> Option<usize> {
        self.sources.get(&peer).filter(|it| it.asked.len() <= it.window)?;
        let count = item.index.chunks.len();
        let bytes = count.div_ceil(8);
        let first = self.roll().checked_rem(bytes)?;
        let source = &self.sources[&peer];
        let prompt = || self.sources.values().filter(|it| !it.is_late);
        let offered = |at| {
            let useful = source.have.byte(at) & !item.have.byte(at);
            if starves || useful == 0 {
                return useful;
            }
            let cheaper = prompt().filter(|it| it.cost < source.cost);
            cheaper.fold(useful & !source.given.byte(at), |left, it| {
                left & !(it.have.byte(at) & !it.given.byte(at))
            })
        };
        let groups =
            (first..bytes).chain(0..first).map(|at| (at, offered(at))).filter(|it| it.1 != 0);
        groups
            .flat_map(|(at, bits)| {
                (0..8).filter(move |bit| bits & 1 << bit != 0).map(move |bit| at * 8 + bit)
            })
            .filter(|chunk| {
                *chunk < count && !coming.contains(chunk) && !source.asked.contains_key(chunk)
            })
            .take(SAMPLE)
            .min_by_key(|chunk| prompt().filter(|it| it.have.has(*chunk)).count())
    }

    fn starves(&self, now_ms: u64) -> bool {
        now_ms - self.fed_ms > STARVES_MS
    }

    fn roll(&mut self) -> usize {
        self.rng = Id::of(&self.rng.0);
        self.rng.short() as u32 as usize
    }
}

fn capped(bits: &[u8]) -> Bits {
    Bits(bits[..bits.len().min(CHUNKS_MAX / 8)].to_vec())
}
