//! What a target has of a service with the write log: the real inbox and a [`Mirror`], on disks that tear writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_core::interface::lineage::Position;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{self, Inbox, LogError};
use hedgerow_replication::vfs::{Loss, MemVfs};

use super::mirror::Mirror;
use super::{Records, for_node};
use crate::seed::{Purpose, Stream};
use crate::store::ckpt;

/// The replicas on one host.
#[derive(Debug)]
pub(crate) struct Replicas {
    all: BTreeMap<Instance, Replica>,
    /// Random numbers for the effects of crashes.
    rng: Stream,
}

#[derive(Debug)]
pub(crate) struct Replica {
    /// The segments of the received log.
    disk: MemVfs,
    /// The open inbox, and the newest state that it knows to be here.
    session: Option<(Inbox, CkptId)>,
    pub(crate) mirror: Mirror,
}

impl Replicas {
    pub(crate) fn new(seed: u64, board: u64) -> Self {
        Self { all: BTreeMap::new(), rng: Stream::new(seed, Purpose::Platter, board, 2) }
    }

    /// The replica of an instance. It is made at its first use.
    pub(crate) fn of(&mut self, instance: &Instance) -> &mut Replica {
        let new = || Replica::new(MemVfs::new(self.rng.bits()), self.rng.bits());
        self.all.entry(instance.clone()).or_insert_with(new)
    }

    pub(crate) fn iter(&mut self) -> impl Iterator<Item = (&Instance, &mut Replica)> {
        self.all.iter_mut()
    }

    pub(crate) fn remove(&mut self, instance: &Instance) {
        self.all.remove(instance);
    }

    /// Ends the session of an instance. The batches that it has not synced get no receipt.
    pub(crate) fn close(&mut self, instance: &Instance) {
        if let Some(replica) = self.all.get_mut(instance) {
            replica.session = None;
        }
    }

    /// The agent has ended. `replays` tells the state whose log an instance was about to start with.
    pub(crate) fn agent_gone(&mut self, replays: impl Fn(&Instance) -> Option<CheckpointId>) {
        for (instance, replica) in &mut self.all {
            replica.session = None;
            replica.mirror.interrupt(replays(instance), &mut self.rng);
        }
    }

    /// The board has lost power after the agent ended.
    pub(crate) fn cut_power(&mut self) {
        for replica in self.all.values_mut() {
            let loss = self.rng.pick(&[Loss::Whole, Loss::TornPrefix, Loss::Sectors]);
            replica.disk.crash(loss);
            replica.mirror.lose_power(loss);
        }
    }

    /// Copies of the received logs, for the image of a card. A mirror can be made again from the store.
    pub(crate) fn image(&self) -> BTreeMap<Instance, MemVfs> {
        self.all.iter().map(|(instance, it)| (instance.clone(), it.disk.copied())).collect()
    }

    pub(crate) fn put_back(&mut self, image: &BTreeMap<Instance, MemVfs>) {
        for (instance, disk) in image {
            self.all.insert(instance.clone(), Replica::new(disk.copied(), self.rng.bits()));
        }
    }
}

impl Replica {
    fn new(disk: MemVfs, seed: u64) -> Self {
        Self { mirror: Mirror::new(disk.clone(), seed), disk, session: None }
    }

    /// Opens a session if necessary, and appends the records without a sync. `held` is the newest state here. An error
    /// ends the session, and the next receipt tells the sender where to continue.
    pub(crate) fn append(&mut self, held: CheckpointId, records: Option<&Records>) {
        let held = ckpt(held);
        let session = self.session.take().filter(|(_, it)| it.epoch == held.epoch && *it <= held);
        let open = || Some((Inbox::open_on(Arc::new(self.disk.clone()), held).ok()?, held));
        let Some((mut inbox, before)) = session.or_else(open) else { return };
        inbox.set_compression(true);
        inbox.skip_to(held);
        if before < held {
            inbox.remove_before(before);
        }
        if records.is_none_or(|it| inbox.append(it.at, &it.bytes).is_ok()) {
            self.session = Some((inbox, held));
        }
    }

    /// The end of the inbox, if these records were appended and may stay without a sync. A new segment is synced at once.
    pub(crate) fn delay_sync(&self, records: &Records) -> Option<Position> {
        let end = self.session.as_ref()?.0.end();
        (end.state == records.at.state).then(|| for_node(end))
    }

    /// The receipt, if the session after this state is still open.
    pub(crate) fn sync(&mut self, held: CheckpointId) -> Option<Position> {
        let (inbox, _) = self.session.as_mut().filter(|(_, it)| it.epoch == held.epoch.0)?;
        inbox.sync().ok().map(for_node)
    }

    /// The end of the log after a state, as a starting agent reads it.
    pub(crate) fn end(&self, id: CheckpointId) -> Option<Position> {
        let read =
            log::for_each_change_on(&self.disk, ckpt(id), None, |_, _| Ok::<_, LogError>(()));
        read.ok().map(|it| for_node(it.end))
    }
}
