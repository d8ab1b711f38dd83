//! Keeps the hourly and daily states that nobody has asked for within their share of the disk.

use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Input;
use hedgerow_core::service::spec::{KeepStates, ServiceSpec};

use super::states::NEWEST_KEPT;
use crate::store_worker::{StoreWorker, StoreWorkerError};

/// The states may take one part in so many of the space that would be free without them.
const SHARE_DIVISOR: u64 = 4;
/// The node needs a moment to drop states.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Limbo can have millions of files. So the pause after a check is this many times as long as the check.
const PAUSE_FACTOR: u32 = 50;

/// Why a service keeps hourly and daily states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum History {
    /// Its file asks for them, so a loss is reported. This also holds while the file is unknown.
    #[default]
    Asked,
    /// They are kept as far as there is space.
    Unasked,
    /// It keeps none.
    Off,
}

impl History {
    pub fn of(spec: &ServiceSpec) -> Self {
        match spec.has_default_history() {
            true => Self::Unasked,
            false if spec.later.keep_states == KeepStates::default() => Self::Off,
            false => Self::Asked,
        }
    }
}

impl StoreWorker {
    pub fn set_history(&mut self, history: History) {
        self.in_place.history = history;
    }

    /// Tells the node if the default history takes too much space.
    pub fn check_history(&mut self) -> Result<(), StoreWorkerError> {
        let began = Instant::now();
        if self.in_place.history != History::Unasked
            || self.in_place.next_history_check > Some(began)
            || !self.folder().exists()
        {
            return Ok(());
        }
        let excess = self.excess_percent();
        let pause = CHECK_INTERVAL_MIN.max(began.elapsed() * PAUSE_FACTOR);
        self.in_place.next_history_check = Some(began + pause);
        if let excess_percent @ 1.. = excess? {
            self.report(Input::HistoryTooLarge { instance: self.instance.clone(), excess_percent });
        }
        Ok(())
    }

    /// Asks the node to drop all of the default history. Returns whether there may be any.
    pub(crate) fn drop_default_history(&mut self) -> Result<bool, StoreWorkerError> {
        let has_any =
            self.in_place.history == History::Unasked && self.stored_states()?.len() > NEWEST_KEPT;
        if has_any {
            self.report(Input::HistoryTooLarge {
                instance: self.instance.clone(),
                excess_percent: 100,
            });
        }
        Ok(has_any)
    }

    fn excess_percent(&mut self) -> Result<u8, StoreWorkerError> {
        let all = self.stored_states()?;
        let Some(newest) = all.last().filter(|_| all.len() > NEWEST_KEPT) else { return Ok(0) };
        if self.kept_root(*newest)?.is_none() {
            // Each removal of a state reads all manifests that stay.
            return Ok(100);
        }
        let volume = self.volume_index()?;
        if volume.target().is_some() {
            // Limbo also has the new files of a transfer.
            return Ok(0);
        }
        let space = volume.space()?;
        Ok(excess_percent(space.limbo_bytes + space.pack_bytes, space.free_bytes))
    }
}

fn excess_percent(used: u64, free: u64) -> u8 {
    let excess = used.saturating_sub(used.saturating_add(free) / SHARE_DIVISOR);
    (excess * 100).div_ceil(used.max(1)) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_may_take_a_quarter_of_what_would_be_free() {
        let all = [(0, 0), (1000, 3000), (1000, 2990), (1000, 1000)];
        assert_eq!(all.map(|(used, free)| excess_percent(used, free)), [0, 0, 1, 50]);
    }
}
