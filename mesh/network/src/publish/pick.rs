//! The choice among the instances of a service. Published ports and the library's callers use the same one.
//!
//! Instances take turns. A board without power refuses nothing, so an attempt that gets no answer soon has the next one beside
//! it, as in Happy Eyeballs ([RFC 8305, section 5](https://www.rfc-editor.org/rfc/rfc8305#section-5)). An attempt only connects.
//! The client's bytes go to the winner alone.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::ResolvedView;
use tokio::time::{Instant, sleep};

/// An instance that has failed gets no clients for this time, unless no other one takes them.
const SKIP_FOR: Duration = Duration::from_secs(5);
/// An attempt without an answer counts as failed after this time, and the next one begins. RFC 8305 recommends this value.
const NEXT_AFTER: Duration = Duration::from_millis(250);

/// An instance that serves.
pub trait Choice: Clone {
    /// Which instance it is, and where. A failure says nothing about the next place of the instance.
    fn place(&self) -> Place;

    /// Whether its port may accept clients that nobody answers. It is then the last choice.
    fn is_unsteady(&self) -> bool;
}

/// The ordinal of an instance, its board and its epoch.
pub type Place = (u16, NodeId, u64);

impl Choice for ResolvedView {
    fn place(&self) -> Place {
        (self.ordinal, self.node, self.epoch)
    }

    fn is_unsteady(&self) -> bool {
        self.is_unsteady
    }
}

/// Spreads the clients of one port of one service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Picker(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    turn: usize,
    /// Until when each instance is skipped. Old entries are removed, so the number of instances bounds it.
    skipped: BTreeMap<Place, Instant>,
}

impl Default for Picker {
    fn default() -> Self {
        // Programs that connect only once must not all choose the first instance.
        let turn = getrandom::u32().unwrap_or_default() as usize;
        Self(Arc::new(Mutex::new(State { turn, skipped: BTreeMap::new() })))
    }
}

impl Picker {
    /// Removes the instance whose turn it is from `choices`, and returns it. None if there is none.
    pub fn take<C: Choice>(&self, choices: &mut Vec<C>) -> Option<C> {
        let (mut state, now) = (self.state(), Instant::now());
        state.skipped.retain(|_, until| now < *until);
        let doubts =
            |choice: &C| (choice.is_unsteady(), state.skipped.contains_key(&choice.place()));
        let least = choices.iter().map(doubts).min()?;
        let best: Vec<usize> =
            (0..choices.len()).filter(|at| doubts(&choices[*at]) == least).collect();
        state.turn = state.turn.wrapping_add(1);
        Some(choices.remove(best[state.turn % best.len()]))
    }

    /// Opens a connection to one of `choices`, and tries each of them once at most. The other attempts are dropped.
    ///
    /// # Errors
    /// The error of the attempt that failed last. None if there was no choice.
    pub async fn connect<C: Choice, T, E, F: Future<Output = Result<T, E>>>(
        &self,
        mut choices: Vec<C>,
        open: impl Fn(C) -> F,
    ) -> Result<(T, C), Option<E>> {
        let (mut attempts, mut last_error) = (FuturesUnordered::new(), None);
        loop {
            let newest = self.take(&mut choices);
            if let Some(choice) = newest.clone() {
                let opened = open(choice.clone());
                attempts.push(async move { (opened.await, choice) });
            }
            tokio::select! {
                biased;
                ended = attempts.next() => match ended {
                    Some((Ok(connection), choice)) => {
                        self.state().skipped.remove(&choice.place());
                        return Ok((connection, choice));
                    }
                    Some((Err(error), choice)) => {
                        self.skip(&choice);
                        last_error = Some(error);
                    }
                    None => return Err(last_error),
                },
                () = sleep(NEXT_AFTER), if newest.is_some() => newest.iter().for_each(|it| self.skip(it)),
            }
        }
    }

    /// Notes that an instance has failed.
    pub(super) fn skip(&self, choice: &impl Choice) {
        self.state().skipped.insert(choice.place(), Instant::now() + SKIP_FOR);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
