//! Classifies the events of a board.

use hedgerow::control::schema::EventLine;
use serde_json::Value;

/// Whether only `events --verbose` shows it. A board of release 0.3.0 marks nothing as routine.
pub(crate) fn is_routine(event: &EventLine) -> bool {
    event.fields.get("routine") == Some(&Value::Bool(true)) || event.event == "topic"
}
