//! The receiver's side of the ids of messages (rule `ids-are-reserved`).
//!
//! A sender that starts from an old image of its card has forgotten its last ids, and its clock may be as old. The
//! receiver would drop its new messages as repeats. So the sender asks it for the ids of each segment.

use hedgerow_core::base::id::NodeId;

use crate::disk::Disk;

/// More ids than a segment has.
pub(super) const SEGMENT_IDS: u64 = 1 << 16;
/// Ids also follow the clock, so they still rise after the loss of a folder. They stay exact as JSON numbers.
const IDS_PER_SECOND: u64 = 1_000_000;
const NUMBER_BYTES_MAX: u64 = 20;

/// Returns the first id for the next segment of a sender. The disk has a file with the next free id of each sender.
pub fn reserve_ids(disk: &mut dyn Disk, sender: NodeId, lowest: u64, unix_seconds: u64) -> u64 {
    let name = sender.to_string();
    let stored = disk.read(&name, NUMBER_BYTES_MAX).unwrap_or_default();
    let next_free = String::from_utf8_lossy(&stored).parse().unwrap_or(0);

    // The clock covers the ids that another receiver has reserved.
    let first = lowest.max(next_free).max(id_of_clock(unix_seconds));
    if let Err(error) =
        disk.replace(&name, first.saturating_add(SEGMENT_IDS).to_string().as_bytes())
    {
        tracing::warn!(%error, "only the clocks keep the ids of a queue rising: check the disk");
    }
    first
}

/// The lowest id that a clock allows.
pub(super) fn id_of_clock(unix_seconds: u64) -> u64 {
    unix_seconds.saturating_mul(IDS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;
    use crate::disk::MemoryDisk;

    #[test]
    fn no_id_is_reserved_twice_whatever_the_clocks_say() {
        let (mut disk, now) = (MemoryDisk::default(), id_of_clock(1000));
        let mut reserve = |lowest| reserve_ids(&mut disk, PublicKey([1; 32]), lowest, 1000);

        assert_eq!(reserve(1), now);
        assert_eq!(reserve(2 * now), 2 * now);
        assert_eq!(reserve(now), 2 * now + SEGMENT_IDS);
    }
}
