//! Finds the parts of a new chunk that the receiver has already.
//!
//! The *shift* of a copy is its source position minus its target position. The first pass finds *anchors*: long copies,
//! with a recently used shift or with a shift from the index. The second pass looks for short copies between two
//! anchors, with the shifts of these anchors. So a changed number in a moved record costs only its own bytes. bsdiff
//! uses the same idea (Percival, 2003).

use std::collections::HashMap;
use std::ops::Range;

use super::index::{BLOCK_BYTES, Index, Key};
use super::sequence::Sequence;
use crate::chunk::ChunkSource;

/// The shortest anchor with a known shift.
const ANCHOR_BYTES_MIN: usize = 24;
/// The shortest anchor from the index. Its shift costs about four bytes.
const FAR_BYTES_MIN: usize = 48;
/// The shortest match that counts as long. Similar records often share shorter ranges by chance.
const LONG_BYTES_MIN: usize = 128;
/// A new shift must match this many bytes that the known shifts miss.
const GAIN_BYTES_MIN: usize = 20;
/// The shortest copy that continues with the same shift within `NEAR_BYTES`.
const SHORT_BYTES_MIN: usize = 4;
/// The maximum distance between a short copy and the previous copy.
const NEAR_BYTES: usize = 12;
/// The shortest copy elsewhere between two anchors.
const ISOLATED_BYTES_MIN: usize = 20;
/// The search for an anchor advances by this many bytes.
const WINDOW_BYTES: usize = 256;
/// Following a hint of the index costs as much as this many look-ups.
const HINT_COST: usize = 100;
/// A byte of a long copy is worth this many look-ups.
const BYTE_CREDIT: usize = 32;
/// Each multiple of this [`Debt`] selects the next step size for look-ups.
const DEBT_LEVEL: usize = 32 << 10;

/// The bytes `start..end` of the new chunk are in the sequence with this shift.
#[derive(Clone, Copy)]
pub(super) struct Match {
    pub(super) start: usize,
    pub(super) end: usize,
    pub(super) shift: i64,
}

/// A backoff for the index: the cost of unsuccessful searches, counted in look-ups.
///
/// A look-up misses the processor's cache, and a hint may read a chunk. So where the index does not help, fewer offsets
/// are looked up. Long copies are still found then, and reduce the debt.
#[derive(Default)]
pub(super) struct Debt(usize);

impl Debt {
    /// The distance between look-ups. A prime distance hits some blocks of the index, whatever the shift is.
    fn step(&self) -> usize {
        [1, 7, 7, 29, 29][self.0 / DEBT_LEVEL]
    }

    fn add(&mut self, work: usize) {
        self.0 = (self.0 + work).min(4 * DEBT_LEVEL);
    }

    fn pay(&mut self, copied_bytes: usize) {
        self.0 = self.0.saturating_sub(copied_bytes.saturating_sub(LONG_BYTES_MIN) * BYTE_CREDIT);
    }
}

/// The search in one new chunk.
pub(super) struct Matcher<'a> {
    pub(super) sequence: &'a mut Sequence,
    pub(super) chunks: &'a dyn ChunkSource,
    pub(super) index: &'a Index,
    pub(super) debt: &'a mut Debt,
    /// The number of the first occurrence of each chunk in the sequence.
    pub(super) numbers: &'a HashMap<Key, u32>,
    /// The number of the new chunk. The receiver has only the chunks before it.
    pub(super) number: usize,
    pub(super) new: &'a [u8],
}

impl Matcher<'_> {
    /// All matches, ascending and without overlap. `last` is the shift of the bytes before the chunk. `unmoved` is the
    /// shift to the same offset of the old file.
    pub(super) fn matches(&mut self, mut last: i64, unmoved: i64) -> Vec<Match> {
        let (mut all, mut at) = (Vec::new(), 0);
        for anchor in self.anchors([last, last, unmoved]) {
            self.match_gap(at..anchor.start, [last, anchor.shift, unmoved], &mut all);
            all.push(anchor);
            (at, last) = (anchor.end, anchor.shift);
        }
        self.match_gap(at..self.new.len(), [last, last, unmoved], &mut all);
        all
    }

    /// The source bytes for the offset `at` with this shift, up to the end of their chunk.
    #[inline]
    pub(super) fn source(&mut self, at: usize, shift: i64) -> &[u8] {
        let (number, offset) = self.locate(at, shift);
        self.chunk(number).get(offset..).unwrap_or_default()
    }

    pub(super) fn locate(&self, at: usize, shift: i64) -> (usize, usize) {
        self.sequence.locate(self.sequence.start(self.number) + at as i64 + shift)
    }

    fn anchors(&mut self, mut shifts: [i64; 3]) -> Vec<Match> {
        let (mut anchors, mut at, len) = (Vec::<Match>::new(), 0, self.new.len());
        while at < len {
            let done = anchors.last().map_or(0, |last| last.end);
            let to = (at + WINDOW_BYTES).min(len);
            let near = self.earliest(&shifts, at..to, done..len, ANCHOR_BYTES_MIN);
            // A short anchor may be a coincidence, so also search the index for its bytes.
            let to = near.map_or(to, |near| match near.end - near.start < LONG_BYTES_MIN {
                true => near.end,
                false => near.start,
            });
            let alternatives = [shifts[0], near.map_or(shifts[2], |near| near.shift)];
            let Some(mut found) = self.by_index(at..to, alternatives).or(near) else {
                at = to;
                continue;
            };
            anchors.extend(near.filter(|near| near.start + ISOLATED_BYTES_MIN < found.start));
            while anchors.pop_if(|last| last.start >= found.start).is_some() {}
            found.start = found.start.max(anchors.last().map_or(0, |last| last.end));
            at = found.end.max(found.start);
            if found.start < found.end {
                anchors.push(found);
                if found.shift != shifts[0] {
                    shifts = [found.shift, shifts[0], shifts[2]];
                }
            }
        }
        anchors
    }

    /// The first match from the index that is better than the shifts in `alternatives`.
    fn by_index(&mut self, starts: Range<usize>, alternatives: [i64; 2]) -> Option<Match> {
        let step = self.debt.step();
        for at in (starts.start.next_multiple_of(step)..starts.end).step_by(step) {
            self.debt.add(1);
            let Some((key, offset)) = self.index.find(self.new[at..].first_chunk()?) else {
                continue;
            };
            let Some(number) = self.numbers.get(&key) else { continue };
            let source = self.sequence.start(*number as usize) + offset as i64;
            let shift = source - self.sequence.start(self.number) - at as i64;
            if alternatives.contains(&shift) {
                continue;
            }
            self.debt.add(HINT_COST);
            let found = self.grow(at, shift, 0..self.new.len());
            if found.end >= at + BLOCK_BYTES
                && found.end - found.start >= FAR_BYTES_MIN
                && alternatives.iter().all(|alternative| self.misses_much(found, *alternative))
            {
                self.debt.pay(found.end - found.start);
                return Some(found);
            }
        }
        None
    }

    fn misses_much(&mut self, Match { start: mut at, end, .. }: Match, shift: i64) -> bool {
        (0..GAIN_BYTES_MIN).all(|_| {
            at = self.grow(at, shift, at..end).end + 1;
            at <= end
        })
    }

    /// Appends the short matches in a gap between anchors. The first shift is the shift before the gap.
    fn match_gap(&mut self, mut gap: Range<usize>, shifts: [i64; 3], all: &mut Vec<Match>) {
        let mut last = shifts[0];
        while gap.len() >= SHORT_BYTES_MIN {
            let near = gap.start..gap.end.min(gap.start + NEAR_BYTES);
            let found = self
                .first(last, near, gap.clone(), SHORT_BYTES_MIN)
                .or_else(|| self.earliest(&shifts, gap.clone(), gap.clone(), ISOLATED_BYTES_MIN));
            let Some(found) = found else { return };
            all.push(found);
            (gap.start, last) = (found.end, found.shift);
        }
    }

    /// Like [`Matcher::first`], for several shifts.
    fn earliest(
        &mut self,
        shifts: &[i64],
        mut search: Range<usize>,
        bounds: Range<usize>,
        len_min: usize,
    ) -> Option<Match> {
        let mut best: Option<Match> = None;
        for (index, shift) in shifts.iter().enumerate() {
            if !shifts[..index].contains(shift)
                && let Some(found) = self.first(*shift, search.clone(), bounds.clone(), len_min)
                && best.is_none_or(|best| is_better(found, best))
            {
                search.end = search.end.min(found.start + len_min);
                best = Some(found);
            }
        }
        best
    }

    /// The first match of at least `len_min` bytes that overlaps `search` and is within `bounds`.
    fn first(
        &mut self,
        shift: i64,
        search: Range<usize>,
        bounds: Range<usize>,
        len_min: usize,
    ) -> Option<Match> {
        // Each match that is long enough holds one of the words that are compared.
        let (new, step, mut at) = (self.new, len_min - 3, search.start);
        while at < search.end {
            let (old, new) = (self.source(at, shift), &new[at..bounds.end]);
            let words = old.len().min(new.len()).saturating_sub(3).min(search.end - at);
            let equal = (0..words).step_by(step).find(|&at| old[at..at + 4] == new[at..at + 4]);
            let Some(skipped) = equal else {
                at += self.sequence.start(1) as usize - self.locate(at, shift).1;
                continue;
            };
            let found = self.grow(at + skipped, shift, bounds.clone());
            if found.end - found.start >= len_min {
                return Some(found);
            }
            at = found.end + step;
        }
        None
    }

    /// The longest match around `at` within `bounds`. It may be empty.
    fn grow(&mut self, at: usize, shift: i64, bounds: Range<usize>) -> Match {
        let (new, mut start, mut end) = (self.new, at, at);
        while end < bounds.end {
            let old = self.source(end, shift);
            let equal = equal_bytes(old, &new[end..bounds.end]);
            end += equal;
            if equal < old.len().max(1) {
                break;
            }
        }
        while start > bounds.start {
            let (number, offset) = self.locate(start - 1, shift);
            let old = self.chunk(number).get(..=offset).unwrap_or_default();
            let pairs = old.iter().rev().zip(new[bounds.start..start].iter().rev());
            let equal = pairs.take_while(|(old, new)| old == new).count();
            start -= equal;
            if equal <= offset {
                break;
            }
        }
        Match { start, end, shift }
    }

    /// A chunk that cannot be read is empty: the delta is then larger, but correct.
    #[inline]
    fn chunk(&mut self, number: usize) -> &[u8] {
        if number >= self.number {
            return &[];
        }
        let read = &mut |id: &_| Ok(self.chunks.read_chunk(id).unwrap_or_default());
        self.sequence.content(number, read).unwrap_or_default()
    }
}

/// Whether `other` is worth a change of the shift: it starts clearly earlier, or it reaches clearly further.
fn is_better(other: Match, best: Match) -> bool {
    other.start + 8 < best.start || other.start <= best.start + 8 && other.end > best.end + 32
}

/// The number of equal bytes at the start of two slices.
fn equal_bytes(one: &[u8], other: &[u8]) -> usize {
    let mut equal = 0;
    for (one, other) in one.as_chunks::<16>().0.iter().zip(other.as_chunks().0) {
        match u128::from_le_bytes(*one) ^ u128::from_le_bytes(*other) {
            0 => equal += 16,
            bits => return equal + bits.trailing_zeros() as usize / 8,
        }
    }
    equal + one[equal..].iter().zip(&other[equal..]).take_while(|(a, b)| a == b).count()
}
