//! Compares what one subscriber gets from one publisher on one topic with what was published.

use std::collections::BTreeSet;

use crate::time::{Nanos, SECOND};

pub(super) const ONCE: &str = "publications-are-told-once";
pub(super) const IN_ORDER: &str = "messages-keep-their-order";
pub(in crate::world) const GAPS: &str = "gaps-are-told";

/// A node cannot know the time that a batch spent on links. So it may count messages from this long before a subscription.
const LINK_TIME_MAX: Nanos = 60 * SECOND;

/// A broken rule, and what happened.
pub(super) type Violation = (&'static str, String);

/// A published message. Its number is its index in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) at: Nanos,
    pub(super) process: u32,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Reader {
    subscribed: Nanos,
    /// Order and gaps are not checked.
    is_best_effort: bool,
    seen: BTreeSet<usize>,
    /// The messages that were reported as missed since the last one arrived.
    reported: u64,
}

impl Reader {
    pub(super) fn new(subscribed: Nanos, is_best_effort: bool) -> Self {
        Self { subscribed, is_best_effort, ..Self::default() }
    }

    pub(super) fn has_seen(&self, number: usize) -> bool {
        self.seen.contains(&number)
    }

    pub(super) fn on_missed(&mut self, count: u64, log: &[Sent]) -> Result<(), Violation> {
        self.reported += count;
        if count == 0 { Ok(()) } else { self.check_not_too_many(log) }
    }

    /// Returns how many messages before this one were missed beyond the reported number.
    pub(super) fn on_message(
        &mut self,
        number: usize,
        log: &[Sent],
        now: Nanos,
    ) -> Result<u64, Violation> {
        let Some(sent) = log.get(number) else {
            return Err((ONCE, "a message arrives that was never published".to_owned()));
        };
        if self.has_seen(number) {
            return Err((ONCE, format!("message {number} arrives a second time")));
        }
        if number < self.next() && !self.is_best_effort {
            return Err((IN_ORDER, format!("message {number} arrives after {}", self.next() - 1)));
        }
        let before = &log[..number];
        self.check_not_too_many(before)?;
        self.check_reported(before, sent.process, now)?;
        let uncounted = self.uncounted(before);
        self.seen.insert(number);
        self.reported = 0;
        Ok(uncounted)
    }

    /// Checks the gap at the end of `log`. Only the publisher's present `process` knows what it has sent.
    pub(super) fn check_reported(
        &self,
        log: &[Sent],
        process: u32,
        now: Nanos,
    ) -> Result<(), Violation> {
        // The age of a message is measured by another clock, and each may drift by 1 %.
        let is_owed =
            |it: &&Sent| it.process == process && it.at > self.subscribed + (now - it.at) / 40;
        let owed = self.gap(log).iter().filter(is_owed).count() as u64;
        // A subscription that begins in a gap learns only that there is one.
        let from_last = log.iter().skip(self.next().saturating_sub(1));
        let is_exact = from_last.filter(|it| it.process == process).all(|it| is_owed(&it));
        if self.reported < if is_exact { owed } else { owed.min(1) } {
            return Err(self.wrong_count(owed, log));
        }
        Ok(())
    }

    /// The messages in the gap at the end of `log`, beyond the reported number.
    pub(super) fn uncounted(&self, log: &[Sent]) -> u64 {
        self.missed_since(self.subscribed, log).saturating_sub(self.reported)
    }

    fn check_not_too_many(&self, log: &[Sent]) -> Result<(), Violation> {
        let most = self.missed_since(self.subscribed.saturating_sub(LINK_TIME_MAX), log);
        if self.reported > most && !self.is_best_effort {
            return Err(self.wrong_count(most, log));
        }
        Ok(())
    }

    fn wrong_count(&self, missed: u64, log: &[Sent]) -> Violation {
        let (number, reported) = (log.len(), self.reported);
        (
            GAPS,
            format!(
                "{missed} messages before number {number} are missing, and {reported} were reported"
            ),
        )
    }

    fn missed_since(&self, since: Nanos, log: &[Sent]) -> u64 {
        self.gap(log).iter().filter(|it| it.at >= since).count() as u64
    }

    fn gap<'a>(&self, log: &'a [Sent]) -> &'a [Sent] {
        if self.is_best_effort { &[] } else { &log[self.next()..] }
    }

    fn next(&self) -> usize {
        self.seen.last().map_or(0, |last| last + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Five messages are published, 100 s apart. Each step reports a gap, and then delivers a message.
    fn broken_rule(subscribed_s: u64, steps: &[(u64, usize)]) -> Option<&'static str> {
        let log = [100, 200, 300, 400, 500].map(|s| Sent { at: s * SECOND, process: 1 });
        let (mut reader, now) = (Reader::new(subscribed_s * SECOND, false), 600 * SECOND);
        let read = steps.iter().try_for_each(|(missed, number)| {
            reader.on_missed(*missed, &log)?;
            reader.on_message(*number, &log, now).map(drop)
        });
        read.and_then(|()| reader.check_reported(&log, 1, now)).err().map(|it| it.0)
    }

    #[test]
    fn repeats_inventions_and_disorder_are_found() {
        assert_eq!(broken_rule(0, &[(0, 0), (0, 0)]), Some(ONCE));
        assert_eq!(broken_rule(0, &[(0, 5)]), Some(ONCE));
        assert_eq!(broken_rule(0, &[(1, 1), (0, 0)]), Some(IN_ORDER));
    }

    #[test]
    fn a_gap_needs_its_exact_size_at_the_start_in_the_middle_and_at_the_end() {
        assert_eq!(broken_rule(0, &[(1, 1), (2, 4)]), None);
        for steps in [&[(3, 4)][..], &[(1, 1), (1, 4)], &[(1, 1), (3, 4)], &[(3, 3)]] {
            assert_eq!(broken_rule(0, steps), Some(GAPS), "{steps:?}");
        }
    }

    #[test]
    fn a_late_subscriber_learns_only_of_a_gap_after_its_subscription() {
        assert_eq!(broken_rule(150, &[(1, 4)]), None);
        assert_eq!(broken_rule(150, &[(0, 4)]), Some(GAPS));
        assert_eq!(broken_rule(480, &[(1, 4)]), Some(GAPS));
    }
}
