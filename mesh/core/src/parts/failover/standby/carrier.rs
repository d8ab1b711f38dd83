//! The silence of an active proves nothing while the standby itself has no network (rule `own-link-blames-nobody`).

use core::time::Duration;

use crate::base::machine::Time;
use crate::parts::failover::Failover;

/// Two boards on one cable lose their link when either dies. So the takeover is only delayed, by as long as a switch may
/// need to reboot.
const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// A switch may block a new port for 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// After a longer gap, a connection waits for seconds before it retransmits. A new one is faster.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// The last change of this board's network link.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::parts::failover) enum Carrier {
    #[default]
    Unchanged,
    Lost(Time),
    /// The link is back, and no peer has connected since.
    Silent(Time),
    Returned(Time),
}

impl Failover {
    /// Whether any network card of this board has a link. Returns whether the connections must be replaced.
    pub(crate) fn on_carrier(&mut self, has_carrier: bool, now: Time) -> bool {
        match (self.carrier, has_carrier) {
            (Carrier::Lost(since), true) => {
                let is_stale = now.since(since) >= STALE_AFTER;
                self.set_carrier(
                    if is_stale { Carrier::Silent(now) } else { Carrier::Returned(now) },
                    now,
                );
                return is_stale;
            }
            (Carrier::Lost(_), false) | (_, true) => {}
            (_, false) => self.carrier = Carrier::Lost(now),
        }
        false
    }

    /// A peer on another computer has connected, so the network works.
    pub(crate) fn on_remote_peer(&mut self, now: Time) {
        if matches!(self.carrier, Carrier::Silent(_)) {
            self.set_carrier(Carrier::Returned(now), now);
        }
    }

    pub(crate) fn lacks_carrier(&self) -> bool {
        matches!(self.carrier, Carrier::Lost(_))
    }

    fn set_carrier(&mut self, carrier: Carrier, now: Time) {
        self.carrier = carrier;
        self.standby_watches.values_mut().for_each(|watch| watch.poll_at = now);
    }

    /// Until then, the own link may explain the silence of an active that was last heard at `contact`.
    pub(super) fn carrier_explains_until(&self, contact: Time) -> Time {
        let until = match self.carrier {
            Carrier::Lost(at) => at.min(contact) + OUTAGE_MAX,
            Carrier::Silent(at) if contact < at => at + SILENCE_MAX,
            Carrier::Returned(at) if contact < at => at + self.preset.lease + self.preset.grace,
            Carrier::Unchanged | Carrier::Silent(_) | Carrier::Returned(_) => Time::default(),
        };
        // A link that comes and goes must not prevent the takeover.
        until.min(contact + 2 * OUTAGE_MAX)
    }
}
