//! Finds the parts of a write that change something. A database writes 8 KiB to change 150 bytes.

use std::ops::Range;

/// The ranges in which `new` differs from `old`, in order. A shorter `old` is padded with zeros.
pub(crate) fn differences(old: &[u8], new: &[u8]) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let old_at = |at: usize| old.get(at).copied().unwrap_or(0);

    // Compare whole blocks, and join the changed ones that are adjacent.
    for (index, block) in new.chunks(BLOCK_BYTES).enumerate() {
        let (start, end) = (index * BLOCK_BYTES, index * BLOCK_BYTES + block.len());
        let before = old.get(start..end.min(old.len())).unwrap_or_default();
        let (overlap, appended) = block.split_at(before.len());
        // `memcmp` of an empty slice touches an unmapped address, which is slow on processors with AVX-512.
        let is_overlap_same = before.is_empty() || overlap == before;
        if is_overlap_same && appended == &[0; BLOCK_BYTES][..appended.len()] {
            continue;
        }

        match ranges.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => ranges.push(start..end),
        }
    }

    // Each range begins and ends with a block that has a difference, so these loops stay inside it.
    for range in &mut ranges {
        while new[range.start] == old_at(range.start) {
            range.start += 1;
        }
        while new[range.end - 1] == old_at(range.end - 1) {
            range.end -= 1;
        }
    }
    ranges
}

/// An unchanged block of this size separates two ranges. One more log record is smaller than the block.
const BLOCK_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_differs_is_left() {
        let old = [7; 8192];
        let mut new = old;
        assert_eq!(differences(&old, &new), []);
        for at in [3, 300, 5000] {
            new[at] = 0;
        }
        assert_eq!(differences(&old, &new), [3..301, 5000..5001]);
    }

    #[test]
    fn zeros_behind_the_end_are_no_difference() {
        assert_eq!(differences(&[], &[0; 1000]), []);
        assert_eq!(
            differences(&[1, 2], &[1, 2, 0, 4, 0]).as_slice(),
            std::slice::from_ref(&(3..4))
        );
        assert_eq!(differences(&[1, 2], &[1, 0, 0]).as_slice(), std::slice::from_ref(&(1..2)));
    }
}
