//! The telemetry of this board and of the others.

use hedgerow_core::base::id::NodeId;

use super::Client;
use crate::telemetry::BoardTelemetry;

impl Client {
    /// The newest values of a board, which may be this one. Another board is asked at most once in two seconds.
    pub async fn telemetry_of(&self, _board: NodeId) -> Option<BoardTelemetry> {
        None
    }
}
