//! What a board says about power in its signed record. The hooks themselves never leave the board.

use core::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::record::{ExtensionKind, NodeRecord};
use crate::base::bounded::List;

/// The most boards whose power one board can switch. This number fits into one extension of a record.
pub const SWITCHED_MAX: usize = 32;

/// What the settings of a board allow.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PowerAbilities {
    /// Whether the board has a hook that suspends it.
    pub can_sleep: bool,
    /// The idle time after which the board may sleep, seconds. None: only on an order.
    pub sleep_after_s: Option<u32>,
    /// The board is idle while it runs no instance and its CPU usage is at most this percentage.
    pub idle_percent: u8,
    /// The network card that wakes the board on a magic packet.
    pub wake_mac: Option<[u8; 6]>,
    /// Its address and the length of its prefix, in the network where that packet must be sent.
    pub wake_network: Option<(Ipv4Addr, u8)>,
    /// The downtime of another board after which this board power-cycles it, seconds. None: only on an order.
    pub cycle_after_s: Option<u32>,
    /// The boards that it can switch.
    pub switches: List<Switched, SWITCHED_MAX>,
}

/// A board that another one can switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Switched {
    /// A hash of its name, which has a fixed length.
    name: [u8; 4],
    pub(crate) can_wake: bool,
    pub(crate) can_cycle: bool,
}

/// The content of the extension.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct PowerClaims {
    pub(crate) abilities: PowerAbilities,
    /// The highest use of the processors in percent, if the board has been idle for long enough.
    pub(crate) idle: Option<u8>,
    /// The board runs its hook `suspend` next. Members count the board as down at once, without an event.
    pub(crate) is_asleep: bool,
    /// The computer shuts down on purpose.
    pub(crate) is_off: bool,
    /// When the computer began to reboot, unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reboot_began: Option<u64>,
}

impl Switched {
    /// The board with that name, and which hooks there are for it.
    pub fn new(name: &str, can_wake: bool, can_cycle: bool) -> Self {
        Self { name: short_hash(name), can_wake, can_cycle }
    }
}

impl PowerAbilities {
    /// The hooks for the board with that name.
    pub(crate) fn switch_of(&self, name: &str) -> Option<Switched> {
        let name = short_hash(name);
        self.switches.iter().find(|it| it.name == name).copied()
    }
}

impl NodeRecord {
    /// Whether the board says anything about power.
    pub(crate) fn has_power_claims(&self) -> bool {
        self.extension(ExtensionKind::Power).is_some()
    }

    /// The power claims of the board. Unreadable claims count as absent.
    pub(crate) fn power(&self) -> PowerClaims {
        self.decode_extension(ExtensionKind::Power).unwrap_or_default()
    }

    /// Whether the board has a hook that suspends it.
    pub fn can_sleep(&self) -> bool {
        self.power().abilities.can_sleep
    }
}

fn short_hash(name: &str) -> [u8; 4] {
    blake3::hash(name.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;
    use crate::trust::record::EXTENSION_BYTES_MAX;

    #[test]
    fn the_largest_claims_fit_one_extension() {
        let abilities = PowerAbilities {
            sleep_after_s: Some(u32::MAX),
            wake_mac: Some([255; 6]),
            wake_network: Some((Ipv4Addr::BROADCAST, 30)),
            cycle_after_s: Some(u32::MAX),
            switches: List::capped([Switched::new("pi", true, true); SWITCHED_MAX]),
            ..PowerAbilities::default()
        };
        let claims = PowerClaims {
            abilities,
            idle: Some(100),
            reboot_began: Some(u64::MAX),
            ..PowerClaims::default()
        };
        assert!(codec::encode(&claims).unwrap().len() <= EXTENSION_BYTES_MAX);
    }
}
