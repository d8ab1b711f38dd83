//! The details of `Verb::Reset`.

use hedgerow_core::state::table::CheckpointId;
use serde::{Deserialize, Serialize};

/// What the active resets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Nothing. It only checks that it could reset this volume once the service is stopped.
    Check(String),
    /// This volume. The service must be stopped.
    Volume(String),
    /// As `Volume`, but the new volume gets no files of an image.
    EmptyVolume(String),
    /// The files that the containers have outside of their volumes, at their next start.
    Layers,
    /// Nothing yet. The service stops gracefully, because an order is about to replace its data. It keeps running if
    /// the board lacks this state, because the order will fail then.
    Quiesce(Option<CheckpointId>),
}
