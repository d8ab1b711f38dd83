//! Records how late the driver called this node. Leases allow only short delays. After a longer delay the shim kills
//! healthy services, so the node reports the stall (see the presets in docs/reference/settings.md).

use core::time::Duration;

use crate::base::machine::Time;
use crate::base::promises::Preset;
use crate::interface::reason::BoardReason;

/// How long a stall is reported.
const STALL_SHOWN: Duration = Duration::from_secs(600);

/// The longest recent stall.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Stalls {
    worst: Duration,
    at: Time,
}

impl Stalls {
    /// Records a call at `now` that was due at `due`. Returns whether the delay is longer than `preset` allows, and
    /// longer than all recent delays.
    pub(super) fn record_delay(&mut self, preset: &Preset, due: Time, now: Time) -> bool {
        let late = now.since(due);
        let worst = self.worst(now).unwrap_or_default();
        if late <= worst {
            return false;
        }
        (self.worst, self.at) = (late, now);
        late > preset.stall_max()
    }

    /// The longest recent stall.
    fn worst(&self, now: Time) -> Option<Duration> {
        (now.since(self.at) < STALL_SHOWN && !self.worst.is_zero()).then_some(self.worst)
    }

    /// What to report, if the delay is longer than the leases of `preset` allow.
    pub(super) fn reason(&self, preset: &Preset, now: Time) -> Option<BoardReason> {
        let worst = self.worst(now).filter(|worst| *worst > preset.stall_max())?;
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (worst_ms, allowed_ms) = (ms(worst), ms(preset.stall_max()));
        Some(BoardReason::Stalled { worst_ms, preset: preset.name, carried_ms: allowed_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_beyond_the_leases_is_reported_once_and_forgotten_later() {
        let mut stalls = Stalls::default();
        let at = |ms: u64| Time(ms * 1_000_000);
        assert!(!stalls.record_delay(&Preset::LAN, at(1_000), at(1_550)), "`lan` allows 550 ms");
        assert_eq!(stalls.reason(&Preset::LAN, at(2_000)), None);
        assert!(stalls.record_delay(&Preset::LAN, at(2_000), at(2_600)));
        assert!(
            !stalls.record_delay(&Preset::LAN, at(3_000), at(3_590)),
            "not longer than the last stall"
        );
        assert!(matches!(
            stalls.reason(&Preset::LAN, at(4_000)),
            Some(BoardReason::Stalled { worst_ms: 600, .. })
        ));
        assert_eq!(stalls.reason(&Preset::WAN, at(4_000)), None);
        assert_eq!(stalls.reason(&Preset::LAN, at(603_000)), None);
    }
}
