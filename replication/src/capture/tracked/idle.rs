//! Proves that a folder is unchanged while its service keeps running.
//!
//! A folder is *idle* after a scan that found no change, if the timestamps of each file are reliable and no file is
//! mapped. From then on each change is detectable: inotify reports a system call, and the first write to a new mapping
//! changes the timestamps. So the check needs no freeze, and no list of open files.

use std::collections::BTreeSet;

use super::{CachedEntry, TrackedFolder, open};
use crate::capture::read::Stat;
use crate::capture::watch::Watch;
use crate::path::RelPath;

/// A folder with more entries never counts as idle: a `stat` of all files would cost more than a freeze.
const ENTRIES_MAX: usize = 1_000;

impl TrackedFolder {
    /// Marks the folder as idle, if possible. Call this after a scan for which the service was paused, and before the
    /// service continues. `mappings` returns the service's [`shared_mappings`](crate::capture::shared_mappings).
    pub fn rest(&mut self, now_ns: i64, mappings: impl FnOnce() -> Option<BTreeSet<u64>>) {
        let is_up_to_date = !self.changed && self.postponed.is_empty() && self.watch.is_some();
        if !is_up_to_date || !self.times_are_reliable || self.entries.len() > ENTRIES_MAX {
            return;
        }
        let mut all_trusted = true;
        for (path, cached) in &mut self.entries {
            let Some(stat) = cached.stat.filter(|_| !cached.times_trusted) else { continue };
            all_trusted = false;
            // The file was read too soon after its last write. Queue it, because no scan would otherwise read it again.
            if !self.open.may_change(stat.inode) && stat.is_older_than(now_ns, false) {
                cached.busy = false;
                self.postponed.insert(path.clone());
            }
        }
        let mut files = self.entries.values().filter_map(|cached| cached.stat);
        self.is_idle = all_trusted
            && mappings().is_some_and(|mapped| !files.any(|stat| mapped.contains(&stat.inode)));
    }

    /// Whether the folder is [idle](Self::rest), and has had no write that ended before this call. The service may run.
    pub fn is_unchanged(&self) -> bool {
        if !self.is_idle || !self.watch.as_ref().is_some_and(Watch::has_no_events) {
            return false;
        }
        let Ok(mut root) = open(&self.root) else { return false };
        if !root.top().status().is_ok_and(|top| (top.device, top.inode) == self.root_id) {
            return false;
        }
        let is_same = |(path, cached): (&RelPath, &CachedEntry)| {
            let Some(stat) = cached.stat else { return true };
            // The times of a file system that is mounted below the folder may be unreliable.
            let found = root.at(path).and_then(|entry_ref| entry_ref.status());
            found.is_ok_and(|found| found.device == self.root_id.0 && Stat::of(&found) == stat)
        };
        self.entries.iter().all(is_same)
    }
}
