//! Keeps the write log as history, with the states that it follows, and removes both when they are too old.
//!
//! The standby keeps it, or an active without one.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_replication::CkptId;
use hedgerow_replication::log::Position;
use hedgerow_volume::Error;

use crate::disk::{is_nearly_full, lacks_space};
use crate::error::StorageError;
use crate::kept::LOG_HOURS_MAX;
use crate::kept::chains::{self, Chain};
use crate::state::ckpt;
use crate::storage::Storage;

type Result<T> = std::result::Result<T, StorageError>;

impl Storage {
    /// Removes the logs that are too old or useless, and the states that only they have needed. Returns the other chains.
    pub(crate) fn trim_history(&mut self) -> Result<Vec<Chain>> {
        let newest = self.stored_states()?.pop().map(ckpt).unwrap_or_default();
        self.site.record_log(Position::of(newest));
        let states = self.bases_for_chains()?;
        let hours = self.catalog.log_hours;
        let old_logs = &mut self.catalog.old_logs;

        let mut all = Vec::new();
        if hours == Some(0) || (newest.epoch != 0 && !states.contains_key(&newest)) {
            old_logs.turn_off().map_err(Error::from)?;
        } else if !states.is_empty() {
            if hours.is_some() {
                old_logs.turn_on().map_err(Error::from)?;
            }
            if old_logs.has_lost_any() {
                self.site.report_shorter_history();
            }
            let segments = old_logs.list(newest).map_err(Error::from)?;
            all = chains::divide(&segments, &states);
            chains::thin(&mut all, hours.unwrap_or(LOG_HOURS_MAX));

            // The state of a later segment may be on its way.
            let needed = BTreeSet::from_iter(all.iter().flat_map(|chain| &chain.segments));
            let unneeded = segments.iter().filter(|it| it.id < newest && !needed.contains(&it.id));
            unneeded.for_each(|it| old_logs.remove(it.id));
        }

        let mut unused = self.catalog.bare_bases.clone();
        all.iter().for_each(|chain| _ = unused.remove(&chain.base));
        let kept_anyway = self.catalog.pins.states().chain(self.catalog.full_state());
        kept_anyway.for_each(|id| _ = unused.remove(&ckpt(id)));
        let dropped = Vec::from_iter(unused.iter().copied().filter(|id| states.contains_key(id)));
        if !dropped.is_empty() {
            self.in_place().volume_index()?.drop_states(&dropped)?;
        }
        self.catalog.bare_bases.retain(|id| !unused.contains(id));
        Ok(all)
    }

    /// As [`Self::trim_history`]. The history must not stop a copy, so an error is only logged.
    pub fn maintain_history(&mut self) {
        if let Err(error) = self.trim_history() {
            tracing::warn!(instance = %self.site.instance, %error, "its history may have a gap");
        }
    }

    /// The captured states in place, each with the time at which it was stored.
    fn bases_for_chains(&mut self) -> Result<BTreeMap<CkptId, u64>> {
        let mut states = BTreeMap::new();
        for id in self.in_place().kept_ids()?.into_iter().filter(|id| id.epoch != 0) {
            let at = self.in_place().volume_index()?.kept_at(id);
            states.insert(id, at.unwrap_or(u64::MAX));
        }
        Ok(states)
    }

    /// Removes the oldest chains until `bytes` are free, but never the newest one. Returns whether there was any.
    pub(super) fn drop_oldest_chains(&mut self, bytes: u64) -> Result<bool> {
        let mut all = self.trim_history()?;
        let count = all.len();
        for _ in 1..count {
            let [oldest, _, ..] = &all[..] else { break };
            if !lacks_space(self.site.folder(), bytes) {
                break;
            }
            oldest.segments.iter().for_each(|id| self.catalog.old_logs.remove(*id));
            // Its base may hold much more than its log.
            all = self.trim_history()?;
        }

        if all.len() < count {
            self.site.report_shorter_history();
        }
        Ok(all.len() < count)
    }

    /// Whether a capture of the running service with the state folder `state` would begin a chain.
    pub fn can_begin_chain(&mut self, state: &str) -> bool {
        let can_adopt = || {
            let server = self.site.log_folder().control().ok()??;
            Some(self.site.may_migrate() && self.site.can_adopt(state, &server).ok()?)
        };
        (self.site.is_live() || can_adopt() == Some(true)) && !is_nearly_full(self.site.folder())
    }
}
