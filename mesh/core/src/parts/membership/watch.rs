//! How this node observes one member: it probes, waits, asks the other observers, and raises the alert.
//!
//! ```text
//!  ┌─────────── ack ───────────┐
//!  ▼                           │
//! idle ──ack timeout──▶ asked ─┴─no confirmation comes───▶ alerted ──ack──▶ idle
//!                        └─an observer confirms──▶ idle (until the next probe is missed)
//! ```
//!
//! Only the answer to this node's own probe counts as contact with the member, because it proves both directions.
//! Another observer can confirm that the member is alive, but that only postpones the alert. This file
//! knows nothing of the mesh and sends no messages.
//!
//! Another observer may have had contact with the member before the question. That counts if its probe was sent well
//! after the probe that timed out here: a member that was dead at that time has answered no later probe. So an observer
//! mostly has its confirmation ready, which helps where a fifth of the packets is lost.
//!
//! The wait for a confirmation depends on how many other observers have lost contact too (rule `observers-confirm`).
//! All observers of a dead member lose contact within a second, and each asks the others. A stalled link affects one
//! observer, and seldom two at once. A false alert would travel through the whole mesh, and so would the refutation. So
//! an observer waits longer if at most one other observer has lost contact. The third alert decides.

use core::time::Duration;

use crate::base::id::NodeId;
use crate::base::machine::Time;
use crate::interface::config::MembershipTiming;

/// A link is new, with a longer timeout, until this many probes were answered.
const NEW_LINK_ACKS: u32 = 3;
/// How long the first answer may take if this node observes a member because that member's observers are
/// suspected. It is enough to dial and to say hello with a delay of 300 ms.
const COVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first answer may take across NATs. The link may need a reservation at a relay, and a second dial.
const NAT_TIMEOUT: Duration = Duration::from_secs(15);
/// How slowly the slowest round trip is forgotten: half of it after 22 answers. If a fifth of the packets is
/// lost, one probe in thirty takes ten times as long as the others.
const SLOWEST_DECAY: u32 = 32;
/// Another observer's loss of contact counts for this long, since all observers of a dead member lose contact within a
/// second.
const MISS_REPORT_LIFETIME: Duration = Duration::from_secs(1);
/// The last probes whose times are kept, so that a late answer still shows how slow the link is.
const RECENT: usize = 8;

/// The watch over one member.
#[derive(Clone, Debug)]
pub struct Watch {
    /// Answered probes since the link counts as new.
    acks: u32,
    next_probe: Time,
    /// When the newest probe was sent, until it is answered or counts as missed.
    outstanding: Option<Time>,
    seq: u64,
    recent: [(u64, Time); RECENT],
    asked: Option<Time>,
    /// The maximum age of another observer's contact that still confirms the member. Such a contact came after the
    /// missed probe.
    fresh: Duration,
    /// The last two other observers that have lost contact with the member, and when.
    doubted: [Option<(NodeId, Time)>; 2],
    /// When no other observer was left that could confirm the member.
    sole_observer_at: Option<Time>,
    alerted: bool,
    /// When another observer last had contact with the member.
    confirmed_at: Option<Time>,
    /// When the last answer came.
    pub heard: Option<Time>,
    /// When the newest answered probe was sent. The member was alive after that time.
    pub proven: Option<Time>,
    /// True until the first answer, if this node observes the member because its observers are suspected.
    covers: bool,
    /// The link to the member must be made first, and may cross NATs.
    is_far: bool,
    /// The round trip of the last answered probe.
    pub rtt: Option<Duration>,
    /// The slowest recent round trip; the value decays.
    slowest: Duration,
}

/// The next task for a member that is observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Send a probe with this number.
    Probe(u64),
    /// Ask the other observers whether the member answers them.
    Ask,
    /// The member answers no observer: alert all members.
    Alert,
}

impl Watch {
    /// Begins to observe a member. The first probe leaves after `phase`.
    pub fn new(now: Time, phase: Duration) -> Self {
        Self {
            acks: 0,
            next_probe: now + phase,
            outstanding: None,
            seq: 0,
            recent: [(0, now); RECENT],
            asked: None,
            fresh: Duration::ZERO,
            doubted: [None; 2],
            sole_observer_at: None,
            alerted: false,
            confirmed_at: None,
            heard: None,
            proven: None,
            covers: false,
            is_far: false,
            rtt: None,
            slowest: Duration::ZERO,
        }
    }

    /// Begins to observe a member whose observers are suspected. The first probe is sent at once. The member may be
    /// dead too, so the first timeout is shorter than for a new member.
    pub fn covering(now: Time) -> Self {
        Self { covers: true, ..Self::new(now, Duration::ZERO) }
    }

    /// If `is_far`, the first probe gets the longer timeout of a new link across NATs.
    pub(super) fn far(self, is_far: bool) -> Self {
        Self { is_far, ..self }
    }

    /// The next thing that is due. Call this until it returns `None`.
    pub fn step(&mut self, now: Time, timing: &MembershipTiming) -> Option<Step> {
        if let Some(sent) = self.outstanding
            && let timeout = self.timeout(timing)
            && now >= sent + timeout
        {
            self.outstanding = None;
            if !self.alerted && self.asked.is_none() {
                self.asked = Some(now);
                // A probe that was sent this recently reached the member later than the missed probe would have.
                self.fresh = timeout * 3 / 4;
                return Some(Step::Ask);
            }
        }
        if let Some(asked) = self.asked
            && now >= asked + self.confirmation_timeout(asked, timing)
        {
            self.asked = None;
            self.alerted = true;
            return Some(Step::Alert);
        }
        if self.outstanding.is_none() && now >= self.next_probe {
            self.next_probe =
                (self.next_probe + timing.probe_interval).max(now + timing.probe_interval / 2);
            return Some(Step::Probe(self.probe(now)));
        }
        None
    }

    /// The time when [`Watch::step`] next has something to do.
    pub fn due(&self, timing: &MembershipTiming) -> Time {
        let miss = self.outstanding.map(|sent| sent + self.timeout(timing));
        let verdict = self.asked.map(|asked| asked + self.confirmation_timeout(asked, timing));
        let probe = self.outstanding.is_none().then_some(self.next_probe);
        [miss, verdict, probe].into_iter().flatten().min().unwrap_or(Time::NEVER)
    }

    /// Sends an extra probe because another observer asked. `None` if a probe was sent a moment ago.
    pub fn probe_now(&mut self, now: Time) -> Option<u64> {
        let fresh =
            self.outstanding.is_some_and(|sent| now.since(sent) < Duration::from_millis(200));
        if fresh {
            return None;
        }
        let waiting_since = self.outstanding;
        let seq = self.probe(now);
        // The earlier probe keeps its deadline. Otherwise many questions would postpone the alert.
        self.outstanding = waiting_since.or(self.outstanding);
        Some(seq)
    }

    /// An answer came. Returns whether it belongs to a recent probe.
    pub fn on_ack(&mut self, seq: u64, now: Time) -> bool {
        let Some((_, sent)) = self.recent.iter().find(|(known, _)| *known == seq && seq != 0)
        else {
            return false;
        };
        let rtt = now.since(*sent);
        self.slowest = rtt.max(self.slowest - self.slowest / SLOWEST_DECAY);
        self.acks = self.acks.saturating_add(1);
        self.rtt = Some(rtt);
        self.heard = Some(now);
        self.proven = self.proven.max(Some(*sent));
        self.covers = false;
        self.outstanding = None;
        self.asked = None;
        self.alerted = false;
        true
    }

    /// Another observer has lost contact too: it asked about the member, or raised an alert.
    pub fn on_doubted(&mut self, now: Time, by: NodeId) {
        let other = self.doubted.into_iter().flatten().find(|(who, _)| *who != by);
        self.doubted = [Some((by, now)), other];
    }

    /// No other observer is left that could confirm the member.
    pub fn on_forsaken(&mut self, now: Time) {
        self.sole_observer_at = Some(now);
    }

    /// Another observer confirms the member: it had contact `ago` before now.
    pub fn on_confirmed(&mut self, now: Time, ago: Duration) {
        self.confirmed_at = self.confirmed_at.max(Some(now - ago));
        if self.confirmed_at >= self.asked || ago <= self.fresh {
            self.asked = None;
        }
    }

    /// The released name of [`Self::on_confirmed`].
    #[doc(hidden)]
    pub fn on_vouched(&mut self, now: Time, ago: Duration) {
        self.on_confirmed(now, ago);
    }

    /// The link is lost, so no answer will come. Returns whether to ask the other observers now.
    pub fn on_link_lost(&mut self, now: Time) -> bool {
        self.outstanding = None;
        if self.alerted || self.asked.is_some() {
            return false;
        }
        self.asked = Some(now);
        self.fresh = Duration::ZERO;
        true
    }

    /// How old an answer may be that another observer has from this member.
    pub fn fresh(&self) -> Duration {
        self.fresh
    }

    /// The member refuted a suspicion or came back. Treats its link as new.
    pub fn renew(&mut self, now: Time) {
        self.acks = 0;
        self.reset(now);
    }

    /// This node had lost its own links. Forgets the missed probes, and keeps the measured round trips.
    pub fn reset(&mut self, now: Time) {
        self.asked = None;
        self.alerted = false;
        self.outstanding = None;
        self.next_probe = self.next_probe.min(now);
    }

    /// The released name of [`Self::reset`].
    #[doc(hidden)]
    pub fn begin_anew(&mut self, now: Time) {
        self.reset(now);
    }

    /// Whether the member has missed a probe, and no other observer has confirmed it.
    pub fn is_silent(&self) -> bool {
        self.alerted || self.asked.is_some()
    }

    /// How long an answer may take on this link.
    pub fn answer_timeout(&self, timing: &MembershipTiming) -> Duration {
        (self.slowest * 5 / 2).clamp(timing.ack_timeout_min, timing.ack_timeout_max)
    }

    /// The released name of [`Self::answer_timeout`].
    #[doc(hidden)]
    pub fn patience(&self, timing: &MembershipTiming) -> Duration {
        self.answer_timeout(timing)
    }

    /// How long after the question this node waits for a confirmation by another observer.
    fn confirmation_timeout(&self, asked: Time, timing: &MembershipTiming) -> Duration {
        let counts = |at: Time| at + MISS_REPORT_LIFETIME >= asked;
        let others = self.doubted.into_iter().flatten().filter(|(_, at)| counts(*at)).count();
        match others {
            _ if self.sole_observer_at.is_some_and(counts) => timing.ask_wait,
            0 => timing.ask_wait_alone,
            1 => timing.ask_wait * 2,
            _ => timing.ask_wait,
        }
    }

    /// How long to wait for the answer to a probe.
    fn timeout(&self, timing: &MembershipTiming) -> Duration {
        match self.acks < NEW_LINK_ACKS {
            true if self.is_far && self.heard.is_none() => NAT_TIMEOUT,
            true if self.covers => self.answer_timeout(timing).max(COVER_TIMEOUT),
            true => self.answer_timeout(timing).max(timing.ack_timeout_new),
            false => self.answer_timeout(timing),
        }
    }

    fn probe(&mut self, now: Time) -> u64 {
        self.seq += 1;
        self.recent[(self.seq as usize) % RECENT] = (self.seq, now);
        self.outstanding = Some(now);
        self.seq
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::PublicKey;

    const TIMING: fn() -> MembershipTiming = MembershipTiming::default;

    fn at(ms: u64) -> Time {
        Time(ms * 1_000_000)
    }

    /// Two other observers have lost contact with the member.
    fn doubted(watch: &mut Watch, now: Time) {
        for other in [1, 2] {
            watch.on_doubted(now, PublicKey([other; 32]));
        }
    }

    /// Observes a member over a known link. The probe of 20 s has just left.
    fn probed() -> Watch {
        let mut watch = Watch::new(at(0), Duration::ZERO);
        watch.acks = NEW_LINK_ACKS;
        watch.next_probe = at(20_000);
        assert_eq!(watch.step(at(20_000), &TIMING()), Some(Step::Probe(1)));
        watch
    }

    #[test]
    fn only_the_first_answer_across_nats_may_take_long() {
        let mut watch = Watch::new(at(0), Duration::ZERO).far(true);
        assert_eq!(watch.step(at(0), &TIMING()), Some(Step::Probe(1)));
        assert_eq!(watch.due(&TIMING()), at(15_000));
        watch.on_ack(1, at(100));
        assert_eq!(watch.step(at(1_000), &TIMING()), Some(Step::Probe(2)));
        assert_eq!(watch.due(&TIMING()), at(4_000));
    }

    #[test]
    fn silence_leads_to_asking_and_then_to_an_alert() {
        let mut watch = probed();
        doubted(&mut watch, at(20_500));
        assert_eq!(watch.step(at(20_999), &TIMING()), None);
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Probe(2)));
        assert_eq!(watch.step(at(21_599), &TIMING()), None);
        assert_eq!(watch.step(at(21_600), &TIMING()), Some(Step::Alert));
        assert!(watch.is_silent());
        assert!(watch.on_ack(2, at(21_700)));
        assert!(!watch.is_silent());
    }

    #[test]
    fn an_observer_that_is_alone_with_its_doubt_waits_longer() {
        let mut watch = probed();
        doubted(&mut watch, at(18_900));
        assert_eq!(
            watch.step(at(21_000), &TIMING()),
            Some(Step::Ask),
            "the others' doubt is too old"
        );
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Probe(2)));
        let mut alone = watch.clone();
        assert_eq!(alone.step(at(21_999), &TIMING()), None);
        alone.outstanding = None;
        alone.next_probe = at(99_000);
        assert_eq!(alone.due(&TIMING()), at(24_500));
        assert_eq!(alone.step(at(24_500), &TIMING()), Some(Step::Alert));
        let mut sole_observer = watch.clone();
        sole_observer.on_forsaken(at(21_900));
        assert_eq!(sole_observer.step(at(21_900), &TIMING()), Some(Step::Alert));
        for _ in 0..2 {
            watch.on_doubted(at(21_900), PublicKey([3; 32]));
        }
        assert_eq!(watch.step(at(21_999), &TIMING()), None, "one other observer that asked twice");
        let mut two = watch.clone();
        two.on_doubted(at(21_950), PublicKey([4; 32]));
        assert_eq!(two.step(at(21_950), &TIMING()), Some(Step::Alert));
        watch.outstanding = None;
        watch.next_probe = at(99_000);
        assert_eq!(watch.step(at(22_199), &TIMING()), None);
        assert_eq!(watch.step(at(22_200), &TIMING()), Some(Step::Alert));
    }

    #[test]
    fn a_confirmation_postpones_the_alert_to_the_next_missed_probe() {
        let mut watch = probed();
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
        watch.on_confirmed(at(21_300), Duration::from_millis(100));
        assert_eq!(watch.step(at(21_300), &TIMING()), Some(Step::Probe(2)));
        assert_eq!(watch.step(at(21_700), &TIMING()), None);
        assert_eq!(watch.step(at(22_300), &TIMING()), Some(Step::Ask));
    }

    #[test]
    fn a_confirmation_counts_if_its_probe_was_sent_well_after_the_missed_one() {
        let is_confirmed = |ago| {
            let mut watch = probed();
            doubted(&mut watch, at(21_000));
            assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
            watch.on_confirmed(at(21_300), Duration::from_millis(ago));
            watch.outstanding = None;
            watch.next_probe = at(99_000);
            watch.step(at(21_600), &TIMING()) != Some(Step::Alert)
        };
        assert_eq!(
            [is_confirmed(750), is_confirmed(751)],
            [true, false],
            "the missed probe left at 20 s"
        );
    }

    #[test]
    fn after_a_lost_link_only_later_answers_count() {
        let mut watch = probed();
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
        assert_eq!(watch.fresh(), Duration::from_millis(750));
        watch.on_confirmed(at(21_010), Duration::ZERO);
        assert!(watch.on_link_lost(at(21_100)));
        assert_eq!(watch.fresh(), Duration::ZERO);
        watch.on_confirmed(at(21_150), Duration::from_millis(51));
        assert!(watch.is_silent());
        watch.on_confirmed(at(21_150), Duration::from_millis(50));
        assert!(!watch.is_silent());
    }

    #[test]
    fn a_slow_ack_teaches_a_longer_timeout() {
        let mut watch = probed();
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
        assert!(watch.on_ack(1, at(21_500)));
        assert_eq!(watch.answer_timeout(&TIMING()), Duration::from_millis(3750));
        assert!(!watch.on_ack(77, at(21_500)), "this probe was never sent");
    }

    #[test]
    fn after_a_lost_link_the_others_are_asked_at_once() {
        let mut watch = probed();
        doubted(&mut watch, at(20_000));
        assert!(watch.on_link_lost(at(20_100)));
        assert!(!watch.on_link_lost(at(20_200)), "the others have already been asked");
        assert_eq!(watch.step(at(20_699), &TIMING()), None);
        assert_eq!(watch.step(at(20_700), &TIMING()), Some(Step::Alert));
    }

    #[test]
    fn after_all_steps_the_next_one_is_later() {
        let mut watch = Watch::new(at(0), Duration::from_millis(300));
        let mut now = at(0);
        for _ in 0..200 {
            while watch.step(now, &TIMING()).is_some() {}
            let due = watch.due(&TIMING());
            assert!(due > now, "due {due:?} at {now:?}");
            now = due;
        }
    }

    #[test]
    fn an_extra_probe_delays_no_alert_and_does_not_follow_another_one_at_once() {
        let mut watch = probed();
        assert_eq!(watch.probe_now(at(20_199)), None);
        assert_eq!(watch.probe_now(at(20_200)), Some(2));
        assert_eq!(watch.step(at(20_999), &TIMING()), None);
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask), "the first probe counts");
        let mut idle = Watch::new(at(0), Duration::from_secs(9));
        assert_eq!(idle.probe_now(at(0)), Some(1));
        assert!(idle.on_ack(1, at(10)));
    }

    #[test]
    fn new_links_and_renewed_ones_have_a_longer_timeout() {
        let timeout = |acks| {
            let mut watch = Watch { acks, ..probed() };
            (20_000..30_000).find(|ms| watch.step(at(*ms), &TIMING()) == Some(Step::Ask))
        };
        assert_eq!([timeout(2), timeout(3)], [Some(23_000), Some(21_000)]);
        let mut watch = probed();
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
        watch.renew(at(21_100));
        assert!(!watch.is_silent());
        assert_eq!(watch.step(at(21_100), &TIMING()), Some(Step::Probe(2)), "at once");
        assert_eq!(watch.step(at(24_099), &TIMING()), None);
        assert_eq!(watch.step(at(24_100), &TIMING()), Some(Step::Ask));
    }

    #[test]
    fn a_member_with_suspected_observers_is_probed_at_once_for_two_seconds() {
        let mut watch = Watch::covering(at(20_000));
        assert_eq!(watch.step(at(20_000), &TIMING()), Some(Step::Probe(1)));
        assert_eq!(watch.step(at(21_999), &TIMING()), None);
        let mut met = watch.clone();
        met.renew(at(21_000));
        assert_eq!(watch.step(at(22_000), &TIMING()), Some(Step::Ask));
        // The member's hello has arrived. The member is probed at once, and the timeout stays the same.
        assert_eq!(met.step(at(21_000), &TIMING()), Some(Step::Probe(2)));
        assert_eq!(met.step(at(22_999), &TIMING()), None);
        assert_eq!(met.clone().step(at(23_000), &TIMING()), Some(Step::Ask));
        assert!(met.on_ack(2, at(21_010)));
        assert_eq!(met.proven, Some(at(21_000)), "when the probe was sent");
        met.next_probe = at(30_000);
        assert_eq!(met.step(at(30_000), &TIMING()), Some(Step::Probe(3)));
        assert_eq!(met.step(at(32_999), &TIMING()), None, "its link is now like any new link");
        assert_eq!(met.step(at(33_000), &TIMING()), Some(Step::Ask));
    }

    #[test]
    fn a_slow_round_trip_is_forgotten_slowly() {
        let mut watch = probed();
        assert!(watch.on_ack(1, at(22_000)));
        assert_eq!(watch.answer_timeout(&TIMING()), Duration::from_secs(5));
        for _ in 0..22 {
            let seq = watch.probe(at(30_000));
            assert!(watch.on_ack(seq, at(30_001)));
        }
        let half = watch.slowest.as_millis();
        assert!((950..1_050).contains(&half), "{half}");
    }

    #[test]
    fn the_others_are_asked_only_once_about_a_silent_member() {
        let mut watch = probed();
        doubted(&mut watch, at(21_000));
        assert_eq!(watch.step(at(21_000), &TIMING()), Some(Step::Ask));
        assert_eq!(watch.step(at(21_600), &TIMING()), Some(Step::Alert));
        let asks = |ms: &u64| watch.step(at(*ms), &TIMING()) == Some(Step::Ask);
        assert_eq!((21_600..60_000).step_by(100).find(asks), None);
    }

    #[test]
    fn probes_keep_their_interval_and_do_not_pile_up_after_a_pause() {
        let mut watch = Watch::new(at(0), Duration::ZERO);
        let mut seq = 0;
        let mut probes = |ms| {
            let probe = watch.step(at(ms), &TIMING());
            seq += u64::from(probe.is_some());
            watch.on_ack(seq, at(ms));
            probe == Some(Step::Probe(seq))
        };
        assert_eq!([probes(0), probes(999), probes(1_000)], [true, false, true]);
        assert_eq!([probes(7_900), probes(8_399), probes(8_400)], [true, false, true]);
    }
}
