//! Decides when the node learns that a [parked](super::parking) run has ended.
//!
//! From that report until the next start, the processes must not write. They may have unsaved data, so the node gets the
//! report only when it answers with that start at once. Each run must report its end exactly once.

use std::time::{Duration, Instant};

/// How long frozen processes wait until the node can start their next version. Then they restart, too.
const POSTPONED_MAX: Duration = Duration::from_secs(5);

/// What the node would do if it got the report now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outlook {
    /// It would continue with the expected version.
    Continues,
    /// It would wait first, for example for the order or for the disk.
    Waits,
    /// It would start another version, or none.
    Differs,
}

/// What has become of the report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// It is in the queue of the driver.
    Sent,
    /// The driver has dropped it, and it must be sent again.
    Postponed,
    /// The processes end gracefully, and their real end is reported.
    Refused,
    Accepted,
}

/// The report that a frozen run has ended, on its way to the node.
#[derive(Debug)]
pub(super) struct Offer {
    stage: Stage,
    deadline: Instant,
}

impl Offer {
    pub(super) fn new(now: Instant) -> Self {
        Self { stage: Stage::Sent, deadline: now + POSTPONED_MAX }
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.stage == Stage::Accepted
    }

    pub(super) fn is_refused(&self) -> bool {
        self.stage == Stage::Refused
    }

    /// The report has reached the driver.
    pub(super) fn decide(&mut self, outlook: Outlook, now: Instant) {
        if self.stage == Stage::Sent {
            self.stage = self.stage_for(outlook, now);
        }
    }

    /// Repeats a postponed report when a decision is possible. `send` returns false if the queue is full.
    pub(super) fn repeat(&mut self, outlook: Outlook, now: Instant, send: impl FnOnce() -> bool) {
        let is_due = self.stage == Stage::Postponed && self.stage_for(outlook, now) != self.stage;
        if is_due && send() {
            self.stage = Stage::Sent;
        }
    }

    /// The processes are dead, or belong to the next run. Returns whether the node still needs a report.
    pub(super) fn finish(&mut self) -> bool {
        let stage = std::mem::replace(&mut self.stage, Stage::Accepted);
        matches!(stage, Stage::Postponed | Stage::Refused)
    }

    fn stage_for(&self, outlook: Outlook, now: Instant) -> Stage {
        match outlook {
            Outlook::Continues => Stage::Accepted,
            Outlook::Waits if now < self.deadline => Stage::Postponed,
            Outlook::Waits | Outlook::Differs => Stage::Refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_waits_too_long_ends_gracefully() {
        let start = Instant::now();
        let mut offer = Offer::new(start);
        offer.decide(Outlook::Waits, start);
        offer.repeat(Outlook::Waits, start, || panic!("nothing has changed"));

        offer.repeat(Outlook::Waits, start + POSTPONED_MAX, || true);
        offer.decide(Outlook::Waits, start + POSTPONED_MAX);
        assert!(offer.is_refused());
    }

    /// Tries all sequences of up to five steps, and ends the processes after each.
    #[test]
    fn the_node_gets_one_report_and_an_early_one_only_if_it_continues() {
        const OUTLOOKS: [Outlook; 3] = [Outlook::Continues, Outlook::Waits, Outlook::Differs];
        let now = Instant::now();
        let sequences =
            (0..=5).flat_map(|length| (0..9usize.pow(length)).map(move |it| (length, it)));
        for (length, digits) in sequences {
            let (mut offer, mut queued, mut delivered) = (Offer::new(now), 1, 0);
            for digit in (0..length).map(|place| digits / 9usize.pow(place) % 9) {
                let (action, outlook) = (digit / 3, OUTLOOKS[digit % 3]);
                if action == 0 && queued > 0 {
                    queued -= 1;
                    offer.decide(outlook, now);
                    delivered += u32::from(offer.is_accepted());
                    assert_eq!(offer.is_accepted(), outlook == Outlook::Continues);
                } else {
                    let is_sent = action == 1;
                    offer.repeat(outlook, now, || {
                        queued += u32::from(is_sent);
                        is_sent
                    });
                }
            }

            queued += u32::from(offer.finish());
            offer.decide(Outlook::Differs, now);
            assert!(offer.is_accepted());
            assert_eq!(delivered + queued, 1, "{length} steps: {digits}");
        }
    }
}
