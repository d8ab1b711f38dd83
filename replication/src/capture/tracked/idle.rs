//! Proves that a folder is unchanged while its service keeps running.
//!
//! A folder is *idle* after a scan that found no change, if the times of each file are reliable and no process has one of them
//! mapped. From then on each change leaves a trace that stays: a system call is reported, and the first store into a new mapping
//! changes the times of the file. So no freeze is needed to see all traces, and no list of open files.

use std::collections::BTreeSet;

use super::{Known, TrackedFolder, open};
use crate::capture::read::Stat;
use crate::capture::watch::Watch;
use crate::path::RelPath;

/// A folder with more entries never counts as idle: asking for the times of all files would cost more than a freeze.
const ENTRIES_MAX: usize = 1_000;

impl TrackedFolder {
    /// Marks the folder as idle, if possible. Call it after a scan for which the service was paused, and before the service
    /// continues. `mappings` gives its [`shared_mappings`](crate::capture::shared_mappings).
    pub fn rest(&mut self, now_ns: i64, mappings: impl FnOnce() -> Option<BTreeSet<u64>>) {
        let is_known = !self.changed && self.postponed.is_empty() && self.watch.is_some();
        if !is_known || !self.times_are_reliable || self.entries.len() > ENTRIES_MAX {
            return;
        }
        let mut is_provable = true;
        for (path, known) in &mut self.entries {
            let Some(stat) = known.stat.filter(|_| !known.provable) else { continue };
            is_provable = false;
            // It was read too soon after its last write, and no scan has another reason to read it again.
            if !self.open.may_change(stat.inode) && stat.is_older_than(now_ns, false) {
                known.busy = false;
                self.postponed.insert(path.clone());
            }
        }
        let mut files = self.entries.values().filter_map(|known| known.stat);
        self.is_idle = is_provable
            && mappings().is_some_and(|mapped| !files.any(|stat| mapped.contains(&stat.inode)));
    }

    /// Whether the folder is [idle](Self::rest), and has had no write that ended before this call. The service may run.
    pub fn is_unchanged(&self) -> bool {
        if !self.is_idle || !self.watch.as_ref().is_some_and(Watch::is_silent) {
            return false;
        }
        let Ok(mut root) = open(&self.root) else { return false };
        if !root.top().status().is_ok_and(|top| (top.device, top.inode) == self.place) {
            return false;
        }
        let is_same = |(path, known): (&RelPath, &Known)| {
            let Some(stat) = known.stat else { return true };
            // The times of a file system that is mounted below the folder may be unreliable.
            let found = root.at(path).and_then(|entry_ref| entry_ref.status());
            found.is_ok_and(|found| found.device == self.place.0 && Stat::of(&found) == stat)
        };
        self.entries.iter().all(is_same)
    }
}
