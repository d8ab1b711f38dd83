//! What a board says about its health, in an extension of its record.
//!
//! A new record takes an incarnation that is already reserved. So it reaches all members without a write to the disk.

use serde::{Deserialize, Serialize};

use super::record::{ExtensionKind, NodeRecord};
use crate::base::bounded::Text;
use crate::base::codec;
use crate::interface::health::HealthFault;

/// Two names must fit into one extension.
const DISK_NAME_BYTES_MAX: usize = 112;

pub(crate) type DiskName = Text<DISK_NAME_BYTES_MAX>;

/// The verdict of a board about itself. It has no measured values, so it seldom changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Health {
    pub(crate) sickness: Option<Sickness>,
    pub(crate) warning: Option<(Warning, DiskName)>,
}

/// A fault, and the recovery time after it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sickness {
    pub(crate) fault: HealthFault,
    /// Empty for a lack of memory.
    pub(crate) disk: DiskName,
    /// The fault is over, but the board has not been healthy for long enough.
    pub(crate) is_recovering: bool,
    /// How often in a row the board fell sick again after it had recovered.
    pub(crate) relapses: u8,
}

/// A condition of a disk that moves nothing. Of several warnings, the first one in this list is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Warning {
    /// A disk that is not essential has a fault.
    Fault(HealthFault),
    Errors,
    Slow,
}

impl NodeRecord {
    /// A board of an older release counts as healthy.
    pub(crate) fn health(&self) -> Health {
        self.decode_extension(ExtensionKind::Health).unwrap_or_default()
    }

    pub(crate) fn set_health(&mut self, health: &Health) {
        let bytes = codec::encode(health).ok().filter(|_| *health != Health::default());
        self.set_extension(ExtensionKind::Health, bytes);
    }
}
