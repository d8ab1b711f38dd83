//! The instances for which this board stands by, and whether their copies are intact and would fit on its disks.
//!
//! When a board dies, all its instances start here at once. So they share the free space.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hedgerow_copies::disk::{Disk, FOLD_RESERVE_BYTES, Space};
use hedgerow_copies::queue::Queue;
use hedgerow_core::base::id::{Epoch, NodeId};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;

use super::Workloads;
use super::backend::Job;
use super::workers::locked;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Standbys(Arc<Mutex<BTreeMap<Instance, Standby>>>);

#[derive(Debug)]
struct Standby {
    active: NodeId,
    is_stopped: bool,
    /// The epoch of the row, if the row calls this board its ready standby.
    ready_in: Option<Epoch>,
    /// The device on which the last check has found space for a start, and that space.
    reserved: Option<(u64, Space)>,
}

impl Workloads {
    /// Tells the drills what cannot wait for the next check. A sick board may lose its roles, and then has no further check.
    pub(crate) fn follow_drills(&self, node: &Node) {
        self.drills.follow_table(node);
        self.drills.repeat_failures(node);
        self.drills.set_sick(node.members().is_sick(&node.id()));
    }

    /// Reads the roles of this board in the placement table. Call it before a check.
    pub(crate) fn follow_standbys(&self, node: &Node) {
        self.drills.follow_table(node);
        let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
        let mut all = locked(&self.standbys.0);
        let before = std::mem::take(&mut *all);
        for row in rows.filter(|row| [row.standby, row.fill].contains(&Some(node.id()))) {
            let reserved = before.get(&row.instance()).and_then(|it| it.reserved);
            let ready_in = (row.ready && row.standby == Some(node.id())).then_some(row.epoch);
            let standby =
                Standby { active: row.active, is_stopped: row.retiring, ready_in, reserved };
            all.insert(row.instance(), standby);
        }
    }
}

impl Standbys {
    /// Whether this board stands by for an instance that an operator has stopped.
    pub(super) fn is_stopped(&self, instance: &Instance) -> bool {
        locked(&self.0).get(instance).is_some_and(|it| it.is_stopped)
    }

    /// Whether this board is the present or the future standby of an instance.
    pub(super) fn has(&self, instance: &Instance) -> bool {
        locked(&self.0).contains_key(instance)
    }

    /// Checks that a takeover would have the newest state in `store`, and the disk space for its files. Blocks.
    pub(super) fn check_copy(&self, job: &Job, store: Option<Queue>) -> Result<(), String> {
        let stands_by = self.has(&job.instance);
        let (Some(state), Some(store), true) = (&job.spec.state, store, stands_by) else {
            return Ok(());
        };
        let ready_in = locked(&self.0).get(&job.instance).and_then(|it| it.ready_in);
        let name = state.to_string();
        let is_damaged = store.wait(move |it| {
            it.storage.check_standby(&name);
            ready_in.is_some_and(|epoch| it.storage.has_lost_newest(epoch))
        });
        if is_damaged.map_err(|why| why.to_string())? {
            return Err("its newest copy is damaged: check the disk".to_owned());
        }
        if let Some(file) =
            store.wait(|worker| worker.storage.damaged_file()).map_err(|why| why.to_string())?
        {
            return Err(format!("its copy of {file} is damaged: check the disk"));
        }
        let needed =
            store.wait(|worker| worker.storage.space_to_start()).map_err(|why| why.to_string())?;
        let Some(disk) = Disk::of(&job.folder.join(&**state)) else { return Ok(()) };
        let reserve = |reclaimable: u64| {
            let bytes = (disk.free.bytes + reclaimable).saturating_sub(FOLD_RESERVE_BYTES);
            self.reserve(&job.instance, needed, Disk { free: Space { bytes, ..disk.free }, ..disk })
        };
        reserve(0).or_else(|_| {
            // Older states give way to a takeover.
            let name = state.to_string();
            reserve(
                store
                    .wait(move |it| it.storage.reclaimable_to_start(&name))
                    .map_err(|why| why.to_string())?,
            )
        })
    }

    fn reserve(&self, instance: &Instance, needed: Space, disk: Disk) -> Result<(), String> {
        let mut all = locked(&self.0);
        let Some(mut own) = all.remove(instance) else { return Ok(()) };
        let others = all.values().filter(|it| it.active == own.active).filter_map(|it| it.reserved);
        let others = others.filter(|(device, _)| *device == disk.device);
        let total = others.fold(needed, |sum, (_, space)| sum + space);
        let lacks = if total.bytes > disk.free.bytes {
            Some(format!("{} MiB", total.bytes.div_ceil(1 << 20)))
        } else {
            (total.inodes > disk.free.inodes).then(|| format!("{} inodes", total.inodes))
        };
        own.reserved = lacks.is_none().then_some((disk.device, needed));
        all.insert(instance.clone(), own);
        lacks.map_or(Ok(()), |amount| {
            Err(format!(
                "its files do not fit beside its copy: a failover needs {amount} of free disk space"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::PublicKey;
    use hedgerow_core::trust::record::Name;

    use super::*;

    #[test]
    fn the_instances_of_one_board_share_the_free_space() {
        let standbys = Standbys::default();
        let [first, second, of_another] = [("a", 1), ("b", 1), ("c", 2)].map(|(name, board)| {
            let instance = Instance { service: Name::capped(name), ordinal: 0 };
            let standby = Standby {
                active: PublicKey([board; 32]),
                is_stopped: false,
                ready_in: None,
                reserved: None,
            };
            locked(&standbys.0).insert(instance.clone(), standby);
            instance
        });
        let disk = Disk { device: 1, free: Space { bytes: 100, inodes: 10 } };
        let fits = |it, bytes, inodes| standbys.reserve(it, Space { bytes, inodes }, disk).is_ok();
        assert!(fits(&first, 60, 1) && fits(&of_another, 60, 1));
        assert!(!fits(&second, 60, 1) && !fits(&second, 1, 10));
        assert!(fits(&first, 60, 1), "an instance that does not fit reserves nothing");
        assert!(fits(&second, 40, 9));
    }
}
