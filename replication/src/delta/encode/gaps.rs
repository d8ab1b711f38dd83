//! Chooses how the bytes between two copies are sent: as literals, or as differences to the old bytes.
//!
//! A time stamp gets the same *value* in many places. A counter or an address in a program changes by the same
//! *amount* in many places. So a short gap takes the form that was seen more often. A long gap, such as a picture with
//! noise, takes the form with less entropy.

const SHORT_BYTES_MAX: usize = 16;
const LONG_BYTES_MIN: usize = 512;
/// The entropy of a long gap is judged by this many bytes.
const SAMPLE_BYTES: usize = 1024;
const COUNTS_BITS: u32 = 14;

/// Statistics of the gaps in one frame.
pub(super) struct Gaps {
    /// How often each short literal and each short difference was seen, by hash.
    counts: Vec<[u16; 2]>,
    difference: Vec<u8>,
}

impl Gaps {
    pub(super) fn new() -> Self {
        Self { counts: vec![[0; 2]; 1 << COUNTS_BITS], difference: Vec::new() }
    }

    /// The difference of `new` to the start of `old`, if it will probably compress better than `new`.
    pub(super) fn difference(&mut self, old: &[u8], new: &[u8]) -> Option<&[u8]> {
        if old.len() < new.len() || (SHORT_BYTES_MAX + 1..LONG_BYTES_MIN).contains(&new.len()) {
            return None;
        }
        self.difference.clear();
        self.difference.extend(new.iter().zip(old).map(|(new, old)| new.wrapping_sub(*old)));
        let is_better = if new.len() <= SHORT_BYTES_MAX {
            let mut count = |form: usize, bytes: &[u8]| {
                let count = &mut self.counts[hash(bytes)][form];
                *count = count.saturating_add(1);
                u32::from(*count)
            };
            count(0, &self.difference) > count(1, new) + 1
        } else {
            collisions(&self.difference) > collisions(new) * 2
        };
        is_better.then_some(&self.difference)
    }
}

fn hash(bytes: &[u8]) -> usize {
    let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x9e37_79b1);
    (bytes.iter().fold(1 << 8, mix) >> (32 - COUNTS_BITS)) as usize
}

/// The number of pairs of equal bytes. Twice as many pairs mean about one bit less entropy for each byte.
fn collisions(bytes: &[u8]) -> u32 {
    let mut counts = [0u32; 256];
    bytes.iter().take(SAMPLE_BYTES).for_each(|byte| counts[usize::from(*byte)] += 1);
    counts.iter().map(|count| count * count).sum()
}
