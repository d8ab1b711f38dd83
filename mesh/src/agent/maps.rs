//! The built-in service that holds all maps and leaderships of a mesh, and its protocol. `docs/design/maps.md` has the rules.

#[cfg(feature = "net")]
mod declare;
#[cfg(feature = "net")]
mod service;
#[cfg(feature = "net")]
mod table;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) const SERVICE: &str = hedgerow_core::service::spec::MAPS_SERVICE;
/// The name of its calls. A board that needs the service has this key in its metadata.
pub(crate) const NAME: &str = ".maps";
pub(crate) const KEY_BYTES_MAX: usize = 256;
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;
/// All maps together. Each commit reads them once.
pub(crate) const BYTES_MAX: usize = 8 << 20;
/// What an entry counts beside its name, key and value.
pub(crate) const ENTRY_BYTES: usize = 96;
/// The distance between the oldest and the newest open write of one process.
pub(crate) const OPEN_WRITES_MAX: u64 = 256;
/// How long the service waits for a change before it answers.
pub(crate) const POLL_TIME: Duration = Duration::from_secs(5);

/// The name of a map, and a key in it.
pub(crate) type Key = (String, String);

/// The content of a key. The default stands for an absent key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Versioned {
    pub(crate) version: u64,
    pub(crate) json: Option<String>,
}

/// Each request can be repeated.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// With `unless`, it first waits for another version than that.
    Get {
        key: Key,
        unless: Option<u64>,
    },
    Write {
        id: WriteId,
        key: Key,
        json: Option<String>,
        expected: Option<u64>,
    },
    /// Begins a leadership. If another candidate leads, it waits for the end of that, and answers `Conflict`.
    Acquire {
        name: String,
        candidate: u64,
        lease_ms: u32,
    },
    Renew {
        name: String,
        epoch: u64,
    },
    Release {
        name: String,
        candidate: u64,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WriteId {
    /// A random number for each start of a board.
    pub(crate) process: u64,
    pub(crate) number: u64,
    /// The process waits for no write below this number.
    pub(crate) oldest: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Value(Versioned),
    /// With the new version, or the epoch.
    Done(u64),
    Conflict,
    Full,
}
