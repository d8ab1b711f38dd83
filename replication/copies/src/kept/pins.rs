//! Keeps a state in its store while it is read (rule `lent-states-stay`).

use std::sync::{Arc, Weak};

use hedgerow_core::state::table::CheckpointId;

/// Keeps a state in its store until it is dropped.
#[derive(Debug)]
pub struct Pin(#[expect(dead_code, reason = "the store watches it")] Arc<()>);

/// The states of one store that have a [`Pin`], or had one.
#[derive(Debug, Default)]
pub(crate) struct Pins(Vec<(CheckpointId, Weak<()>)>);

impl Pins {
    pub(crate) fn add(&mut self, id: CheckpointId) -> Pin {
        let pin = Arc::new(());
        self.0.retain(|(_, pin)| pin.strong_count() > 0);
        self.0.push((id, Arc::downgrade(&pin)));
        Pin(pin)
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = CheckpointId> {
        self.0.iter().filter(|(_, pin)| pin.strong_count() > 0).map(|(id, _)| *id)
    }
}
