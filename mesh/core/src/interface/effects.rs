//! The list of effects that one call of a node fills.

use super::io::Effect;

/// The tasks that one call gives to the driver, in order.
#[derive(Default, Debug)]
pub struct Effects(Vec<Effect>);

impl Effects {
    /// Adds a task.
    pub fn push(&mut self, effect: Effect) {
        self.0.push(effect);
    }

    /// Takes all effects out, in order. The buffer keeps its capacity for the next call.
    pub fn drain(&mut self) -> impl Iterator<Item = Effect> + '_ {
        self.0.drain(..)
    }

    /// The effects so far.
    pub fn as_slice(&self) -> &[Effect] {
        &self.0
    }
}
