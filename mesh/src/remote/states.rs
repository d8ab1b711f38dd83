//! The tasks that move a state between a board and a command, or from the board that has an upload to the board that
//! needs it.
//!
//! | verb | the target |
//! |---|---|
//! | `GetState` | sends a [`Head`], and [offers](chunks) a state of its store |
//! | `PutState` | asks for all chunks of the state that the command offers, and keeps it as an upload. For a state in parts, it sends the name. With details, it takes large imports instead |
//! | `FindRemoved` | lists the data of a removed service that it has set aside |
//! | `UploadRemoved` | copies such data into an upload, and sends the name of that state |
//! | `GetProgress` | sends how far its work on the data of the instance is |
//! | `Scrub` | verifies and repairs its copies, and sends its progress and the result |
//! | `GetUpload` | sends a [`Head`], and offers the upload that the row of the instance names, or the stored state that is asked for |

pub(crate) mod chunks;
pub(crate) mod pinned;
#[cfg_attr(
    not(feature = "orders"),
    allow(dead_code, unreachable_pub, reason = "only `orders` needs all of it")
)]
mod reader;
pub(crate) mod source;

use hedgerow_core::state::table::CheckpointId;
use serde::{Deserialize, Serialize};

#[cfg_attr(
    not(feature = "orders"),
    allow(unreachable_pub, reason = "only `orders` exports it")
)]
pub use self::reader::StateReader;
pub(crate) use self::reader::on_thread;

/// The board offers the state on a bulk stream.
pub(crate) const BY_BULK: &str = "by-bulk";

/// The details of `GetState`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Which {
    /// None: the current state.
    pub(crate) state: Option<CheckpointId>,
    /// Only this folder of the state.
    pub(crate) volume: Option<String>,
    /// Whether the asker reads a large state [in parts](hedgerow_volume::parts). Otherwise it gets a manifest or an error.
    #[serde(default)]
    pub(crate) in_parts: bool,
    /// Whether the asker fetches a given state in place on a bulk stream. The answer is then the code [`BY_BULK`].
    #[serde(default)]
    pub(crate) by_bulk: bool,
}

/// The header before a manifest. `at` is when the state was stored. `doubt` is a warning: why the state may lack the
/// newest writes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) at: Option<u64>,
    pub(crate) doubt: Option<String>,
}
