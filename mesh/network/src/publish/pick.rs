//! Load balancing over the instances of a service, both for published ports and for programs that use the library.
//!
//! Instances are chosen round robin, by their [`weights`]. A board without power does not refuse connections. So an
//! attempt that gets no quick answer runs in parallel with the next attempt, as in Happy Eyeballs ([RFC 8305, section
//! 5](https://www.rfc-editor.org/rfc/rfc8305#section-5)). An attempt only connects. The client's bytes go only to the
//! first connection that succeeds.

mod weights;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::ResolvedView;
use hedgerow_core::service::routing::Weighing;
use tokio::time::{Instant, sleep};

pub use self::weights::FreeCpu;
use self::weights::Weights;

/// An instance that has failed gets no clients for this time, unless no other one takes them.
const SKIP_FOR: Duration = Duration::from_secs(5);
/// An attempt without an answer counts as failed after this time, and the next one begins. RFC 8305 recommends this value.
pub(super) const NEXT_AFTER: Duration = Duration::from_millis(250);

/// An instance that serves.
pub trait Choice: Clone {
    /// Identifies the instance and its location. A recorded failure no longer applies after the instance has moved.
    fn place(&self) -> Place;

    /// Whether the port may accept connections that get no response. Such an instance is the last choice.
    fn is_unsteady(&self) -> bool;

    /// How the weight of the instance is determined.
    fn weighing(&self) -> Weighing;

    /// Whether the instance gets new clients only while no other instance serves.
    fn is_drained(&self) -> bool {
        self.weighing() == Weighing::Manual(0)
    }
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

    fn weighing(&self) -> Weighing {
        self.weighing
    }
}

/// Balances the clients of one port of one service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Picker(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The round-robin counter for instances with equal weights.
    turn: usize,
    /// Until when each instance is skipped. Old entries are removed, so the number of instances bounds it.
    skipped: BTreeMap<Place, Instant>,
    weights: Weights,
    cpu: Option<Arc<FreeCpu>>,
    /// The last result of [`State::best`]. It is kept to save an allocation for each client.
    best: Vec<(usize, u32)>,
}

impl State {
    /// The indices of the eligible instances that get the next clients, with their weights.
    fn best<C: Choice>(
        &self,
        choices: &[C],
        is_eligible: impl Fn(&C) -> bool,
        now: Instant,
    ) -> impl Iterator<Item = (usize, u32)> {
        let penalties = move |at: usize| {
            let choice = Some(&choices[at]).filter(|it| is_eligible(it))?;
            let is_skipped = self.skipped.get(&choice.place()).is_some_and(|until| now < *until);
            Some((choice.is_drained(), choice.is_unsteady(), is_skipped))
        };
        let least = (0..choices.len()).filter_map(&penalties).min();
        let best = (0..choices.len()).filter(move |at| least.is_some() && penalties(*at) == least);
        best.map(move |at| (at, self.weights.of(&choices[at], now)))
    }
}

impl Default for Picker {
    fn default() -> Self {
        // Programs that connect only once must not all choose the first instance.
        let turn = getrandom::u32().unwrap_or_default() as usize;
        let (skipped, weights, best) = Default::default();
        Self(Arc::new(Mutex::new(State { turn, skipped, weights, cpu: None, best })))
    }
}

impl Picker {
    /// A picker that knows the free CPU of boards.
    pub(super) fn with(cpu: Arc<FreeCpu>) -> Self {
        let picker = Self::default();
        picker.state().cpu = Some(cpu);
        picker
    }

    /// Removes the instance whose turn it is from `choices`, and returns it. None if there is none.
    pub fn take<C: Choice>(&self, choices: &mut Vec<C>) -> Option<C> {
        self.choose(choices, |_| true).map(|at| choices.remove(at))
    }

    /// The index of the eligible instance whose turn it is. The others keep their weights and metrics.
    pub(super) fn choose<C: Choice>(
        &self,
        choices: &[C],
        is_eligible: impl Fn(&C) -> bool,
    ) -> Option<usize> {
        let (state, now) = (&mut *self.state(), Instant::now());
        state.skipped.retain(|_, until| now < *until);
        state.weights.offer(choices, state.cpu.as_deref(), now);
        let mut best = std::mem::take(&mut state.best);
        best.clear();
        best.extend(state.best(choices, is_eligible, now));
        let (_, first) = *best.first()?;
        let chosen = if best.iter().all(|(_, weight)| *weight == first) {
            state.turn = state.turn.wrapping_add(1);
            state.turn % best.len()
        } else {
            state.weights.turn(best.iter().map(|(at, weight)| (choices[*at].place(), *weight)))
        };
        state.best = best;
        Some(state.best[chosen].0)
    }

    /// Records how long an instance has needed to answer a request.
    pub fn observe(&self, place: Place, latency: Duration) {
        self.state().weights.answered(place, latency, Instant::now());
    }

    /// The fraction of the next clients that each instance gets. This call changes no state.
    pub(super) fn shares(&self, choices: &[impl Choice]) -> Vec<f64> {
        let best: Vec<_> = self.state().best(choices, |_| true, Instant::now()).collect();
        let total: u32 = best.iter().map(|(_, weight)| weight).sum();
        let mut shares = vec![0.0; choices.len()];
        for (at, weight) in best {
            shares[at] = f64::from(weight) / f64::from(total);
        }
        shares
    }

    /// Whether a clone of this picker exists.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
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
        if !choices.iter().all(Choice::is_drained) {
            choices.retain(|choice| !choice.is_drained());
        }
        let (mut attempts, mut last_error) = (FuturesUnordered::new(), None);
        loop {
            let newest = self.take(&mut choices);
            if let Some(choice) = newest.clone() {
                let (begun, opened) = (Instant::now(), open(choice.clone()));
                attempts.push(async move { (opened.await, choice, begun) });
            }
            tokio::select! {
                biased;
                ended = attempts.next() => match ended {
                    Some((Ok(connection), choice, begun)) => {
                        let (mut state, now) = (self.state(), Instant::now());
                        state.skipped.remove(&choice.place());
                        state.weights.connected(choice.place(), now - begun, now);
                        return Ok((connection, choice));
                    }
                    Some((Err(error), choice, _)) => {
                        self.skip(&choice);
                        last_error = Some(error);
                    }
                    None => return Err(last_error),
                },
                () = sleep(NEXT_AFTER), if newest.is_some() => newest.iter().for_each(|it| self.skip(it)),
            }
        }
    }

    /// Records that an instance has failed.
    pub(super) fn skip(&self, choice: &impl Choice) {
        self.state().skipped.insert(choice.place(), Instant::now() + SKIP_FOR);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
