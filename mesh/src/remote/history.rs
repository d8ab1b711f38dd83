//! The remote task `UseHistory`. Its details are a [`Request`].

use hedgerow_copies::storage::seconds::Point;
use serde::{Deserialize, Serialize};

/// What a board does with its [history](hedgerow_copies::storage::history) of an instance.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Send the point for the unix second `at`, if there is one. `now` is by the same clock.
    Find { at: u64, now: u64 },
    /// Send the last point before this epoch, if there is one.
    FindEnd { before_epoch: u64 },
    /// Make a state of a point that it has found, and send the id.
    Keep(Point),
}
