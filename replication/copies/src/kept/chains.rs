//! Divides the [old logs](super::old_logs) into chains, and decides which of them stay.
//!
//! A *chain* is a kept state, its *base*, with the unbroken log after it. So each second of a chain can be restored. The order
//! of chains is that of their states, whatever the clock has said.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::times::Outline;

const HOUR: u64 = 3600;
/// A restore replays one chain, so a longer log begins another one if it can.
const CHAIN_BYTES: u64 = 128 << 20;
/// In a very long log, a chain may have this fraction of it. That limits the number of states.
const LONG_LOG_DIVISOR: u64 = 24;
/// Bulk data breaks the log once a second, and each chain keeps a state.
const CHAINS_MAX: usize = 64;
/// So many of the newest chains stay, however short they are.
const NEWEST_CHAINS: usize = 8;

/// One file of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub(crate) id: CkptId,
    pub(crate) outline: Outline,
    pub(crate) disk_bytes: u64,
    /// Whether it may still grow.
    pub(crate) is_open: bool,
}

/// A kept state, and the unbroken log after it. Times are unix seconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Chain {
    pub(crate) base: CkptId,
    /// The base has no change of this second or a later one.
    pub(crate) from: u64,
    /// The time of the last change.
    pub(crate) to: u64,
    pub(crate) segments: Vec<CkptId>,
    pub(crate) disk_bytes: u64,
    record_bytes: u64,
    /// The state at which its log continues.
    pub(crate) next: Option<CkptId>,
    pub(crate) is_open: bool,
}

impl Chain {
    fn add(&mut self, segment: &Segment) {
        let Segment { id, outline, disk_bytes, is_open } = *segment;
        self.segments.push(id);
        self.disk_bytes += disk_bytes;
        self.record_bytes += outline.bytes;
        self.to = outline.times.map_or(self.to, |(_, last)| last);
        (self.next, self.is_open) = (outline.next, is_open);
    }
}

/// The chains, oldest first. `states` has the time at which each kept state was stored.
pub(crate) fn divide(segments: &[Segment], states: &BTreeMap<CkptId, u64>) -> Vec<Chain> {
    let all_bytes: u64 = segments.iter().map(|it| it.outline.bytes).sum();
    let bytes_max = CHAIN_BYTES.max(all_bytes / LONG_LOG_DIVISOR);

    let mut chains = Vec::<Chain>::new();
    for segment in segments {
        let first = segment.outline.times.map(|(first, _)| first);
        if first.is_none() && segment.outline.next.is_none() && !segment.is_open {
            // Its log has ended before the first change, or is from an earlier release.
            continue;
        }

        let is_complete = |chain: &Chain| {
            chain.record_bytes >= bytes_max
                || first.is_some_and(|first| first / HOUR != chain.from / HOUR)
        };
        let continued = chains.last_mut().filter(|chain| chain.next == Some(segment.id));
        match (continued, states.get(&segment.id)) {
            (Some(chain), state) if state.is_none() || !is_complete(chain) => chain.add(segment),
            (_, Some(&stored_at)) => {
                // A state reaches the standby later than the first changes after it.
                let from = first.map_or(stored_at, |first| stored_at.min(first + 1));
                let mut chain = Chain { base: segment.id, from, to: from, ..Chain::default() };
                chain.add(segment);
                chains.push(chain);
            }
            (_, None) => {}
        }
    }
    chains
}

/// Keeps the chains of the last `hours` hours with changes, and of the present one. So a clock that jumps costs one hour.
/// If they are too many, the shortest ones go.
pub(crate) fn thin(chains: &mut Vec<Chain>, hours: u16) {
    let mut seen = BTreeSet::new();
    let is_too_old =
        |chain: &Chain| seen.insert(chain.to / HOUR) && seen.len() > usize::from(hours) + 1;
    if let Some(newest_old) = chains.iter().rposition(is_too_old) {
        chains.drain(..=newest_old);
    }

    while chains.len() > CHAINS_MAX {
        // The time of a dropped chain counts for the one before it, so those that stay are evenly spaced.
        let seconds = |index: &usize| chains[index + 1].from.saturating_sub(chains[*index].from);
        chains.remove((0..chains.len() - NEWEST_CHAINS).min_by_key(seconds).unwrap_or(0));
    }
}

/// The chain that has the second `unix`, or the last one before it. A time after `now` is from a wrong clock, and hides no
/// later chain.
pub(crate) fn covering(chains: &[Chain], unix: u64, now: u64) -> Option<&Chain> {
    let is_later = |time: u64| unix < time && time <= now;
    let mut chosen = None;
    for chain in chains.iter().take_while(|chain| !is_later(chain.from)) {
        chosen = Some(chain).filter(|chain| chain.from <= unix).or(chosen);
        if is_later(chain.to) {
            break;
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn state(seq: u64) -> CkptId {
        CkptId { epoch: 1, seq }
    }

    /// Each segment has its first and its last time, and whether it names the next one. All states are kept but `lost`.
    fn chains_of(segments: &[(u64, u64, bool)], lost: &[u64]) -> Vec<Chain> {
        let (mut all, mut states) = (Vec::new(), BTreeMap::new());
        for (seq, &(first, last, continues)) in (0..).zip(segments) {
            let next = continues.then_some(state(seq + 1));
            let outline = Outline { times: Some((first, last)), next, ..Outline::default() };
            all.push(Segment { id: state(seq), outline, disk_bytes: 1, is_open: false });
            states.extend((!lost.contains(&seq)).then_some((state(seq), first)));
        }
        divide(&all, &states)
    }

    fn bases(chains: &[Chain]) -> Vec<u64> {
        chains.iter().map(|chain| chain.base.seq).collect()
    }

    #[test]
    fn a_chain_begins_after_a_break_and_in_each_hour_if_its_state_is_kept() {
        let segments = [
            (10, 20, true),
            (20, 30, false),
            (40, 50, true),
            (3700, 3800, true),
            (7300, 7400, false),
        ];
        assert_eq!(bases(&chains_of(&segments, &[])), [0, 2, 3, 4]);
        assert_eq!(chains_of(&segments, &[3])[1].segments, [state(2), state(3)]);
        assert_eq!(
            bases(&chains_of(&segments, &[0, 1, 2])),
            [3, 4],
            "a log without its state is useless"
        );
    }

    #[test]
    fn a_day_stays_whole_through_an_upload_and_a_clock_that_jumps() {
        let hourly = (0..30).map(|hour| (hour * HOUR, hour * HOUR + 3000, true));
        let upload = (0..500).map(|second| (30 * HOUR + second, 30 * HOUR + second, false));
        let segments = Vec::from_iter(hourly.chain(upload).chain([(1 << 35, 1 << 35, false)]));

        let mut chains = chains_of(&segments, &[]);
        thin(&mut chains, 24);
        assert_eq!(chains.len(), CHAINS_MAX);
        assert_eq!(bases(&chains)[..23], Vec::from_iter(7..30));
        let gaps = chains[23..CHAINS_MAX - 1].windows(2).map(|pair| pair[1].from - pair[0].from);
        assert!(gaps.max() <= Some(40));
    }

    #[test]
    fn a_wrong_clock_hides_no_chain_and_brings_no_later_data() {
        let chains = chains_of(
            &[(100, 200, false), (5, 9, false), (9000, 9001, false), (300, 400, false)],
            &[],
        );
        let base_at = |unix| covering(&chains, unix, 1000).map(|chain| chain.base.seq);
        assert_eq!([50, 150, 350, 999].map(base_at), [None, Some(0), Some(3), Some(3)]);
    }
}
