//! Rate limits for each member's messages, and bans.
//!
//! A ban needs a violation that the member has committed itself (rule `bans-need-own-offence`). Honest members forward
//! gossip and topic messages, so too many of those are only dropped. Topics have a separate budget, so they cannot
//! displace gossip.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::wire;

use super::{Bucket, Rate};

/// How long a board refuses the connections of a member that has misbehaved.
pub(in crate::swarm) const BAN: Duration = Duration::from_secs(60);

/// The token buckets of each member. They outlive the connections, so reconnecting does not reset the limits.
#[derive(Default)]
pub(in crate::swarm) struct RateLimiter(BTreeMap<NodeId, Account>);

#[derive(Default)]
struct Account {
    own: Bucket,
    gossip: Bucket,
    topics: Bucket,
    batches: Bucket,
    malformed: Bucket,
    has_too_many_malformed: bool,
    banned_until: Option<Instant>,
}

/// What happens to a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::swarm) enum Verdict {
    Pass,
    Drop,
    Violation(&'static str),
}

/// The budget that a frame counts against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::swarm) enum Traffic {
    Own,
    Gossip,
    Topic,
}

impl Traffic {
    /// Whether the core limits such frames by a window of its own.
    pub(in crate::swarm) fn is_batch(frame: &[u8]) -> bool {
        matches!(wire::name_of(frame), Some("TopicData" | "TopicAck"))
    }

    pub(in crate::swarm) fn of(frame: &[u8]) -> Self {
        match wire::name_of(frame) {
            Some("Publication") if !wire::is_direct(frame) => Self::Topic,
            Some("TopicData" | "TopicAck" | "ProfileData") => Self::Topic,
            Some("Ask" | "Answer" | "Facts" | "News" | "WantProfiles") => Self::Gossip,
            _ => Self::Own,
        }
    }
}

impl RateLimiter {
    /// Checks a control frame against the limits before it is decoded.
    pub(in crate::swarm) fn check_frame(
        &mut self,
        member: NodeId,
        frame: &[u8],
        now: Instant,
    ) -> Verdict {
        let account = self.account(member, now);
        if std::mem::take(&mut account.has_too_many_malformed) {
            return Verdict::Violation("too many messages that cannot be read");
        }
        let is_batch = Traffic::is_batch(frame);
        let (bucket, rate, otherwise) = match Traffic::of(frame) {
            Traffic::Topic if is_batch => (&mut account.batches, BATCHES, Verdict::Drop),
            Traffic::Own => (&mut account.own, OWN, Verdict::Violation("a flood of messages")),
            Traffic::Gossip => (&mut account.gossip, GOSSIP, Verdict::Drop),
            Traffic::Topic => (&mut account.topics, TOPICS, Verdict::Drop),
        };
        let token_bytes = if is_batch { BATCH_TOKEN_BYTES } else { TOKEN_BYTES };
        let tokens = u32::try_from(1 + frame.len() / token_bytes).unwrap_or(u32::MAX);
        if bucket.take(rate, tokens, now) { Verdict::Pass } else { otherwise }
    }

    /// Counts a frame that could not be decoded. After too many, the next frame is a violation.
    pub(in crate::swarm) fn note_garbled(&mut self, member: NodeId, now: Instant) {
        if !self.is_banned(&member, now) {
            let account = self.account(member, now);
            account.has_too_many_malformed |= !account.malformed.take(MALFORMED, 1, now);
        }
    }

    pub(in crate::swarm) fn ban(&mut self, member: NodeId, now: Instant) {
        *self.account(member, now) =
            Account { banned_until: Some(now + BAN), ..Account::default() };
    }

    pub(in crate::swarm) fn is_banned(&self, peer: &NodeId, now: Instant) -> bool {
        self.0.get(peer).is_some_and(|account| account.banned_until > Some(now))
    }

    fn account(&mut self, member: NodeId, now: Instant) -> &mut Account {
        if self.0.len() >= ACCOUNTS_MAX && !self.0.contains_key(&member) {
            self.0.retain(|_, it| {
                it.banned_until > Some(now)
                    || ![it.own, it.gossip, it.topics, it.batches, it.malformed]
                        .iter()
                        .all(|it| it.is_full(now))
            });
            if self.0.len() >= ACCOUNTS_MAX {
                self.0.pop_first();
            }
        }
        self.0.entry(member).or_default()
    }
}

/// A frame costs one token, plus one for each multiple of this size.
const TOKEN_BYTES: usize = 1024;
const OWN: Rate = Rate { per_second: 4096, burst: 16_384 };
/// The burst is large enough for all gossip records of the largest mesh.
const GOSSIP: Rate = Rate { per_second: 512, burst: 8192 };
const TOPICS: Rate = Rate { per_second: 4096, burst: 8192 };
/// An honest member paces its batches, and stays below this rate.
const BATCHES: Rate = Rate { per_second: 16_384, burst: 8192 };
const BATCH_TOKEN_BYTES: usize = 32 * 1024;
const MALFORMED: Rate = Rate { per_second: 4, burst: 32 };
const ACCOUNTS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;

    use super::*;

    const MEMBER: NodeId = PublicKey([1; 32]);
    const PROBE: [u8; 2] = [16, 0];

    /// The number of frames that pass at once, and the verdict on the next frame.
    fn flood(rate_limiter: &mut RateLimiter, frame: &[u8], now: Instant) -> (usize, Verdict) {
        let mut verdicts =
            (0..100_000).map(|count| (count, rate_limiter.check_frame(MEMBER, frame, now)));
        verdicts.find(|(_, verdict)| *verdict != Verdict::Pass).unwrap()
    }

    #[test]
    fn a_flood_that_may_be_passed_on_is_dropped_and_only_an_own_flood_is_an_violation() {
        let (mut rate_limiter, now) = (RateLimiter::default(), Instant::now());
        assert_eq!(flood(&mut rate_limiter, &[32, 0], now), (8192, Verdict::Drop));
        assert_eq!(flood(&mut rate_limiter, &[23, 0], now), (8192, Verdict::Drop));
        for kind in [18, 19, 20] {
            assert_eq!(flood(&mut rate_limiter, &[kind, 0], now), (0, Verdict::Drop));
        }
        assert!(matches!(flood(&mut rate_limiter, &PROBE, now), (16_384, Verdict::Violation(_))));
        assert_eq!(rate_limiter.check_frame(PublicKey([2; 32]), &PROBE, now), Verdict::Pass);
        let large = PROBE.repeat(128 * 1024 - 1);
        assert_eq!(flood(&mut rate_limiter, &large, now + BAN).0, 64);
    }

    #[test]
    fn a_ban_ends_and_leaves_no_debt() {
        let (mut rate_limiter, now) = (RateLimiter::default(), Instant::now());
        let send_malformed = |rate_limiter: &mut RateLimiter, count| {
            (0..count).for_each(|_| rate_limiter.note_garbled(MEMBER, now))
        };
        send_malformed(&mut rate_limiter, 32);
        assert_eq!(rate_limiter.check_frame(MEMBER, &PROBE, now), Verdict::Pass);
        send_malformed(&mut rate_limiter, 1);
        assert!(matches!(rate_limiter.check_frame(MEMBER, &PROBE, now), Verdict::Violation(_)));
        rate_limiter.ban(MEMBER, now);
        // These frames were in the driver's queue.
        send_malformed(&mut rate_limiter, 64);
        assert!(
            rate_limiter.is_banned(&MEMBER, now + BAN / 2)
                && !rate_limiter.is_banned(&MEMBER, now + BAN)
        );
        assert_eq!(rate_limiter.check_frame(MEMBER, &PROBE, now + BAN), Verdict::Pass);
    }
}
