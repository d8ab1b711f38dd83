//! Rate limits for log lines that peers can trigger. Without them, a non-member could slowly fill an SD card.
//!
//! The first lines of each kind are written. Further lines are only counted. The first summary follows after a minute,
//! and the interval grows while such lines continue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::Event;
use hedgerow_network::bucket::Bucket;

/// This many lines of one kind are written at once.
const BURST: u32 = 5;
/// After this time, one more line may be written.
const REFILL: Duration = Duration::from_secs(600);
/// The time from the first line that is only counted to the summary. It doubles with each summary.
const SUMMARY_MIN: Duration = Duration::from_secs(60);
const SUMMARY_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of boards that are counted separately.
const BOARDS_MAX: usize = 1000;

/// The category of a line. Each member has its own limit. Non-members share one limit, because their number is
/// unbounded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// This board did not admit others.
    Refused,
    /// Others did not admit this board.
    RefusedBy,
    /// Messages broke the protocol.
    Misbehaved,
    /// This board refused remote commands.
    Remote,
    /// This member is up, or down.
    Changes(NodeId),
    /// The link to this member is too slow.
    Slow(NodeId),
}

/// Decides which lines are written.
#[derive(Default, Debug)]
pub(crate) struct Rate(BTreeMap<Kind, Lines>);

#[derive(Debug)]
struct Lines {
    bucket: Bucket,
    /// The lines that were suppressed since the last summary.
    suppressed: u64,
    boards: BTreeSet<NodeId>,
    last: String,
    summary_at: Instant,
    summary_delay: Duration,
}

impl Kind {
    /// The kind of an event that others can cause as often as they like, and the board that caused it.
    pub(super) fn of(event: &Event) -> Option<(Self, NodeId)> {
        Some(match event {
            Event::Refused { node, .. } => (Self::Refused, *node),
            Event::RefusedBy { node, .. } => (Self::RefusedBy, *node),
            Event::Misbehaved { node, .. } => (Self::Misbehaved, *node),
            Event::MemberUp { node, .. } | Event::MemberDown { node, .. } => {
                (Self::Changes(*node), *node)
            }
            _ => return None,
        })
    }
}

impl Rate {
    /// Whether this line may be written. If not, it is counted.
    pub(crate) fn allows(&mut self, kind: Kind, by: NodeId, text: &str, now: Instant) -> bool {
        let new = || Lines {
            bucket: Bucket::default(),
            suppressed: 0,
            boards: BTreeSet::new(),
            last: String::new(),
            summary_at: now,
            summary_delay: SUMMARY_MIN,
        };
        let lines = self.0.entry(kind).or_insert_with(new);
        if lines.bucket.try_charge(REFILL, REFILL * BURST, now) {
            return true;
        }
        if lines.suppressed == 0 {
            lines.summary_at = now + lines.summary_delay;
        }
        lines.suppressed += 1;
        if lines.boards.len() < BOARDS_MAX {
            lines.boards.insert(by);
        }
        text.clone_into(&mut lines.last);
        false
    }

    /// The summaries that are due.
    pub(crate) fn summaries(&mut self, now: Instant) -> Vec<String> {
        let due = |lines: &&mut Lines| lines.suppressed > 0 && now >= lines.summary_at;
        let summaries = self.0.values_mut().filter(due).map(Lines::summary).collect();
        // After a long quiet period, the limit starts over.
        self.0.retain(|_, lines| lines.suppressed > 0 || !lines.bucket.is_full(now));
        summaries
    }
}

impl Lines {
    fn summary(&mut self) -> String {
        let boards = match self.boards.len() {
            1 => String::new(),
            BOARDS_MAX.. => format!(", about {BOARDS_MAX} boards or more"),
            count => format!(", about {count} boards"),
        };
        let text = format!("{} more lines like this one{boards}: {}", self.suppressed, self.last);
        self.suppressed = 0;
        self.boards.clear();
        self.summary_delay = (self.summary_delay * 2).min(SUMMARY_MAX);
        text
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    #[test]
    fn a_flood_costs_few_lines_and_nothing_is_uncounted() {
        let (mut rate, begin) = (Rate::default(), Instant::now());
        let (mut written, mut counted) = (0, 0);
        // A day with ten broken messages a second, each from a new board.
        for tenth in 0..24 * 3600 * 10_u64 {
            let now = begin + Duration::from_millis(tenth * 100);
            let mut node = [0; 32];
            node[..8].copy_from_slice(&tenth.to_le_bytes());
            written += u64::from(rate.allows(Kind::Misbehaved, PublicKey(node), "broken", now));
            if tenth % 100 == 0 {
                for summary in rate.summaries(now) {
                    written += 1;
                    let (count, _) = summary.split_once(' ').unwrap();
                    counted += count.parse::<u64>().unwrap();
                }
            }
        }
        assert!((100..250).contains(&written), "{written}");
        let last_hour = 2 * 3600 * 10;
        assert!(counted + written + last_hour > 24 * 3600 * 10, "{counted}");
    }

    #[test]
    fn a_member_that_comes_and_goes_hides_no_other() {
        let (mut rate, now) = (Rate::default(), Instant::now());
        let (one, two) = (PublicKey([1; 32]), PublicKey([2; 32]));
        let ups = (0..20).filter(|_| rate.allows(Kind::Changes(one), one, "one is up", now));
        assert_eq!(ups.count(), BURST as usize);
        assert!(rate.allows(Kind::Changes(two), two, "two is up", now));
        assert!(rate.summaries(now).is_empty());
        assert_eq!(rate.summaries(now + SUMMARY_MIN), ["15 more lines like this one: one is up"]);
        rate.summaries(now + REFILL * BURST);
        assert!(rate.0.is_empty(), "what is over is forgotten");
    }
}
