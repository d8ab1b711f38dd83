//! Maps and leaderships: their protocol and their limits.
//!
//! ```text
//!       each board                               the board that runs the service
//! WriteNumbers, Lease ── Request, Response ──▶ Service ── Record ──▶ Log
//!             Watches ◀─ WatchRequest, Update ─┘  └─ State: the table, and the results of recent writes
//! ```

mod feed;
mod lease;
pub mod legacy;
mod log;
mod selectors;
mod service;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod watches;
mod writes;

use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use serde::{Deserialize, Serialize};

pub use self::feed::FeedId;
pub use self::lease::Lease;
pub use self::log::{Extras, Log, LogError, SEGMENT_BYTES};
pub use self::service::{Format, Service};
pub use self::state::{Record, State};
pub use self::watches::Watches;
pub use self::writes::{WriteId, WriteNumbers};

pub const KEY_BYTES_MAX: usize = 256;
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// All maps together. They are in the memory of one board.
pub const BYTES_MAX: usize = 256 << 20;
/// What an entry counts beside its name, key and value.
pub const ENTRY_BYTES: usize = 96;
/// The conditions and the changes of one transaction.
pub const TRANSACTION_KEYS_MAX: usize = 128;
/// The watches and lists of one board.
pub const WATCHES_MAX: usize = 1 << 16;
pub const LEADERS_MAX: usize = 4096;
pub const LEASE_MAX: Duration = Duration::from_secs(60);
/// How long the service waits for a change before it answers.
pub const POLL_TIME: Duration = Duration::from_secs(5);

/// The name of a map, and a key in it. The maps whose name begins with a dot belong to the service.
pub type Key = (String, String);

/// The content of a key. The default stands for an absent key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Versioned {
    pub version: u64,
    pub json: Option<String>,
}

/// The request of a call, as JSON. Each one can be repeated. Release 0.4.0 knows all but the last two.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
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
    Transact {
        id: WriteId,
        transaction: Transaction,
    },
    Leader {
        name: String,
    },
}

/// Changes of one map that take effect together, or not at all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    pub map: String,
    /// The versions that these keys must have.
    pub expected: Vec<(String, u64)>,
    /// None removes a key.
    pub changes: Vec<(String, Option<String>)>,
    /// The values expire after this time.
    pub ttl_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    Value(Versioned),
    /// With the new version, or the epoch.
    Done(u64),
    Conflict,
    Full,
    /// The epoch and the board of the leader. Release 0.4.0 has not recorded the board.
    Leader(Option<(u64, Option<NodeId>)>),
    /// The maps still have the format of release 0.4.0, which cannot hold this write.
    Outdated,
}

/// The keys that a watch or a list is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Selector {
    pub key: Key,
    pub is_prefix: bool,
}

/// What a board sends on its watch stream. It chooses the numbers of its watches.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchRequest {
    Add(u64, Selector),
    Remove(u64),
}

/// What the service sends on a watch stream. An empty one shows that it still has its lease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Update {
    /// From this update on, the entries also count for these watches.
    pub begun: Vec<u64>,
    /// The present content of keys that have changed, or that a new watch selects.
    pub entries: Vec<(Key, Versioned)>,
    /// These watches now have all their keys, as they were at one moment.
    pub complete: Vec<u64>,
}

/// The memory that an entry is assumed to take.
pub fn cost((map, key): &Key, json: Option<&str>) -> usize {
    ENTRY_BYTES + map.len() + key.len() + json.map_or(0, str::len)
}

impl Transaction {
    /// The request for this transaction. Release 0.4.0 understands it if it is a plain write of one key.
    pub fn into_request(mut self, id: WriteId) -> Request {
        let is_plain = match (&self.changes[..], &self.expected[..]) {
            ([_], []) => true,
            ([(changed, _)], [(checked, _)]) => changed == checked,
            _ => false,
        };
        if !is_plain || self.ttl_ms.is_some() {
            return Request::Transact { id, transaction: self };
        }

        let (key, json) = self.changes.remove(0);
        let expected = self.expected.pop().map(|(_, version)| version);
        Request::Write { id, key: (self.map, key), json, expected }
    }

    /// Whether a board that checks the limits could have sent this.
    fn is_valid(&self) -> bool {
        let keys = self.changes.iter().map(|(key, _)| key);
        let mut values = self.changes.iter().flat_map(|(_, json)| json);

        !is_internal(&self.map)
            && self.expected.len() + self.changes.len() <= TRANSACTION_KEYS_MAX
            && keys.chain([&self.map]).all(|key| key.len() <= KEY_BYTES_MAX)
            && values.all(|json| json.len() <= VALUE_BYTES_MAX)
    }
}

fn is_internal(map: &str) -> bool {
    map.starts_with('.')
}
