//! Sets aside the folders on this board that the placement table no longer needs. The node cannot do that, because it
//! knows no folders.

#![warn(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hedgerow_copies::aside::Aside;
use hedgerow_copies::error::FolderError;
use hedgerow_copies::folder::EpochMarker;
use hedgerow_copies::queue::StoreWorkers;
use hedgerow_copies::superseded::Superseded;
use hedgerow_copies::trial;
use hedgerow_copies::worker::StoreWorker;
use hedgerow_copies::worker::preserve::adopt_earlier;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::Effect;
use hedgerow_core::interface::lineage::Preserve;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Fsync, is_service_name};
use hedgerow_core::state::table::{CheckpointId, Row, Table, Version};
use hedgerow_core::trust::record::Name;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::places;
use hedgerow_sys::threads::SpawnThread as _;

use crate::board::home::{COPIES, SERVICES};
use crate::runtime::Workers;

/// How often a store is checked that the node has forgotten.
const FORGOTTEN_INTERVAL: Duration = Duration::from_secs(3600);

/// Decides when a sweep is due.
pub(super) struct Sweeper {
    home: PathBuf,
    stores: StoreWorkers,
    workers: Workers,
    /// The last table that was checked, and its services.
    seen: Option<(Version, Vec<Instance>)>,
    /// The result of [`rewound`] for that table, with the epochs.
    rewound: Vec<(Instance, Epoch)>,
    /// The instances that have had checkpoints here. The node forgets these before it deletes their store.
    with_checkpoints: BTreeSet<Instance>,
    /// The epoch of the last state that was fetched, for each instance.
    fetched: BTreeMap<Instance, Epoch>,
    /// The instances whose stores were told that no trial is open.
    accepted: BTreeSet<Instance>,
    /// The instances whose active this board was in the last table.
    active_here: Vec<Instance>,
    /// The stores that the node has forgotten, with their last checks. States from before takeovers may keep them on the disk.
    forgotten: BTreeMap<Instance, Instant>,
    /// Whether a folder waits for its service to end, or for its disk.
    is_due: Arc<AtomicBool>,
}

/// One scan of all folders.
pub(super) struct Sweep {
    pub(super) home: PathBuf,
    pub(super) stores: StoreWorkers,
    workers: Workers,
    /// The epoch of each instance.
    pub(super) epochs: BTreeMap<Instance, Epoch>,
    /// The instances that begin here with a given state. Their start sets the folder aside, after it has kept an undo state.
    starting: Vec<Instance>,
    /// The instances that may continue in their folder here. Only their start decides that.
    continuing: Vec<Instance>,
    /// The instances whose active is another board, each with the state from which its epoch has begun.
    elsewhere: BTreeMap<Instance, CheckpointId>,
    /// See [`rewound`].
    rewound: BTreeMap<Instance, Row>,
    with_checkpoints: BTreeSet<Instance>,
    last: Epoch,
    is_due: Arc<AtomicBool>,
}

impl Sweeper {
    pub(super) fn new(home: &Path, stores: StoreWorkers, workers: Workers) -> Self {
        Self {
            home: home.to_owned(),
            stores,
            workers,
            seen: None,
            rewound: Vec::new(),
            with_checkpoints: BTreeSet::new(),
            fetched: BTreeMap::new(),
            accepted: BTreeSet::new(),
            active_here: Vec::new(),
            forgotten: BTreeMap::new(),
            is_due: Arc::default(),
        }
    }

    /// Sweeps at the first table, and when an instance was removed or recovered, or has left this board.
    pub(super) fn watch(&mut self, node: &Node) {
        self.accept_passed_trials(node);
        for instance in node.instances_with_checkpoints() {
            if !self.with_checkpoints.contains(instance) {
                self.with_checkpoints.insert(instance.clone());
            }
        }
        let Some(table) = table_of(node) else { return };
        if self.seen.as_ref().is_some_and(|(version, _)| *version == table.version) {
            return;
        }
        // Once the table has passed that epoch again, the folder would look like an older version.
        for (instance, epoch) in node.undone_takeovers() {
            self.put(instance, move |worker| worker.preserve(Preserve::NewerFolder(epoch)));
        }
        self.fetched.retain(|instance, _| table.row(instance).is_some());
        let services = table.rows.iter().map(|row| row.instance()).collect();
        let before = self.seen.replace((table.version, services));
        let rewound: Vec<_> = rewound(node).map(|row| (row.instance(), row.epoch)).collect();
        let has_rewound = rewound.iter().any(|it| !self.rewound.contains(it));
        self.rewound = rewound;

        let active_here = table.rows.iter().filter(|row| row.active == node.id());
        let was_active =
            mem::replace(&mut self.active_here, active_here.map(Row::instance).collect());
        let has_left = was_active.iter().any(|instance| !self.active_here.contains(instance));
        self.delete_forgotten(node);
        if has_rewound
            || has_left
            || before.is_none_or(|(_, before)| before.iter().any(|it| table.row(it).is_none()))
        {
            self.start(node);
        }
    }

    /// Also covers a trial that has passed just before a restart of this agent.
    fn accept_passed_trials(&mut self, node: &Node) {
        if node.outside_trials().map(|(instance, _)| instance).eq(&self.accepted) {
            return;
        }
        let tell = |instance: &Instance, epoch| {
            let store = self.stores.known(instance);
            store.is_none_or(|queue| queue.put(move |worker| trial::accept(&worker.site, epoch)))
        };
        let told = node
            .outside_trials()
            .filter(|&(it, epoch)| self.accepted.contains(it) || tell(it, epoch));
        self.accepted = told.map(|(instance, _)| instance.clone()).collect();
    }

    /// Schedules a sweep for the first state of each epoch, which may show that the folder here was replaced.
    pub(super) fn on_fetched(&mut self, instance: &Instance, epoch: Epoch) {
        if self.fetched.insert(instance.clone(), epoch) != Some(epoch) {
            self.schedule_sweep();
        }
    }

    /// Sweeps if a folder had to wait. Call it periodically.
    pub(super) fn retry(&mut self, node: &Node) {
        self.delete_forgotten(node);
        if self.is_due.swap(false, Ordering::Relaxed) {
            self.start(node);
        }
    }

    /// Call this before an effect is executed, because the effect may replace a folder or delete a store.
    pub(super) fn before(&mut self, effect: &Effect, node: &Node) {
        if let Effect::Start { instance, .. } | Effect::Fetch { instance, .. } = effect {
            self.forgotten.remove(instance);
        }
        match effect {
            Effect::Start { instance, .. } | Effect::Stop { instance, .. } => {
                self.before_change(instance, node);
            }
            Effect::Keep { instance, states } if states.is_empty() => {
                self.before_forgetting(instance, node);
            }
            Effect::Fetch { instance, spec: Some(spec), .. } => {
                self.before_fetch(instance, spec.later.log, node);
            }
            Effect::KeepAside { .. } => self.schedule_sweep(),
            _ => {}
        }
    }

    pub(super) fn schedule_sweep(&self) {
        self.is_due.store(true, Ordering::Relaxed);
    }

    fn before_change(&self, instance: &Instance, node: &Node) {
        let Some((epoch, base)) = node.goes_back(instance) else { return };
        self.schedule_sweep();
        let continues_folder = node.continues_folder(instance);
        self.put(instance, move |worker| worker.before_restore(epoch, base, continues_folder));
    }

    /// Tells the store whether the state folder and the copy may be replaced. The node fetches only after it has compared its
    /// data with the active, and all that it preserves has a note (rule `newer-copy-is-kept`).
    fn before_fetch(&self, instance: &Instance, fsync: Option<Fsync>, node: &Node) {
        let row = table_of(node).and_then(|table| table.row(instance));
        let base = row.map(|row| row.base);
        // The copy of a follower may become the last one, so it does not give up its space either.
        let is_ready = row.is_none_or(|row| {
            let follows = node.best_table().follower(row) == Some(node.id());
            follows || row.ready && row.standby == Some(node.id())
        });
        let row = row.filter(|row| row.active != node.id() && continues_fsyncs(row, fsync));
        let epoch = row.filter(|_| !self.workers.has(instance)).map(|row| row.epoch);
        if let Ok(queue) = self.stores.of(instance) {
            // If the queue is full, the next state tries again.
            queue.put(move |worker| {
                worker.base = base;
                if fsync.is_some() {
                    worker.continued_by = epoch;
                    worker.is_not_ready = !is_ready;
                }
            });
        }
    }

    fn before_forgetting(&mut self, instance: &Instance, node: &Node) {
        let Some(table) = table_of(node) else { return };
        let Some(&Row { epoch, base, .. }) = table.row(instance) else {
            let has_checkpoints = self.with_checkpoints.remove(instance);
            return self.put(instance, move |worker| worker.retire_store(has_checkpoints));
        };

        // After a long absence, this comes before the first sweep.
        self.put(instance, move |worker| {
            worker.base = Some(base);
            worker.keep_last_run(epoch, false);
            worker.hold_last_runs();
            Ok(())
        });
        self.forgotten.insert(instance.clone(), Instant::now());
    }

    /// Deletes the stores that have stayed only for their states from before takeovers, once those have expired.
    fn delete_forgotten(&mut self, node: &Node) {
        let Some(table) = table_of(node) else { return };
        let has_role = |row: &Row| table.holders(row).any(|board| board == node.id());

        self.forgotten.retain(|instance, checked_at| {
            // With a role, the node uses the store again.
            let row = table.row(instance);
            let Some(queue) = self.stores.known(instance).filter(|_| !row.is_some_and(has_role))
            else {
                return false;
            };
            let is_removed = row.is_none();
            if !is_removed && checked_at.elapsed() < FORGOTTEN_INTERVAL {
                return true;
            }

            // If the node has the service's file, the states age together with those from before updates.
            *checked_at = Instant::now();
            let age_s =
                if node.ordered(instance).is_some() { 0 } else { FORGOTTEN_INTERVAL.as_secs() };
            let of = instance.clone();
            let is_queued = queue.put(move |worker| {
                if let Err(error) = worker.delete_forgotten(is_removed, age_s) {
                    tracing::warn!(instance = %of, %error, "old snapshots stay for now");
                }
            });
            !(is_removed && is_queued)
        });
    }

    /// None until a master has informed this board which services there are.
    pub(super) fn sweep(&self, node: &Node) -> Option<Sweep> {
        let table = table_of(node)?;
        Some(Sweep {
            home: self.home.clone(),
            stores: self.stores.clone(),
            workers: self.workers.clone(),
            epochs: table.rows.iter().map(|row| (row.instance(), row.epoch)).collect(),
            starting: table
                .rows
                .iter()
                .filter(|row| row.active == node.id() && row.base.is_given() && !row.retiring)
                .map(|row| row.instance())
                .collect(),
            continuing: table
                .rows
                .iter()
                .map(Row::instance)
                .filter(|it| node.continues_folder(it))
                .collect(),
            elsewhere: table
                .rows
                .iter()
                .filter(|row| row.active != node.id())
                .map(|row| (row.instance(), row.base))
                .collect(),
            rewound: rewound(node).map(|row| (row.instance(), row.clone())).collect(),
            with_checkpoints: self.with_checkpoints.clone(),
            // An upper bound: each new epoch needs a new table, and a new service begins above the number of its table.
            last: Epoch(table.version.generation.first_epoch().0 + table.version.number),
            is_due: self.is_due.clone(),
        })
    }

    fn start(&self, node: &Node) {
        let Some(sweep) = self.sweep(node) else { return };
        let thread = std::thread::Builder::new().name("hedgerow-sweep".to_owned());
        if thread.spawn_boxed(move || sweep.run()).is_err() {
            self.schedule_sweep();
        }
    }

    fn put(
        &self,
        instance: &Instance,
        job: impl FnOnce(&mut StoreWorker) -> Result<(), FolderError> + Send + 'static,
    ) {
        let of = instance.clone();
        let job = move |worker: &mut StoreWorker| {
            if let Err(error) = job(worker) {
                tracing::error!(instance = %of, %error, "its data cannot be set aside");
            }
        };
        if !self.stores.put(instance, job) {
            tracing::error!(%instance, "the disk does not keep up: its data cannot be set aside");
        }
    }
}

impl Sweep {
    /// Sets aside all data that is ready for that, and records it in the list. Blocks.
    pub(super) fn run(&self) {
        for instance in self.folders() {
            let folder = self.folder(&instance);
            let data_folder = places::data_folder_of(&self.home, &instance.to_string());
            let stores = Folder::open(data_folder.join(COPIES));
            let (epoch, last) = (self.epochs.get(&instance).copied(), self.last);
            let last_run = EpochMarker::read(&folder).ok().flatten().map(|mark| mark.epoch);
            let row = self.rewound.get(&instance);
            let abandoned = last_run.filter(|it| row.is_some_and(|row| abandons(row, *it)));
            let is_due = match epoch {
                Some(epoch) => {
                    let may_be_replaced = last_run.is_some_and(|it| it < epoch)
                        && self.stores.known(&instance).is_some();
                    abandoned.is_some() || may_be_replaced || Superseded::is_due(&folder, epoch)
                }
                None => last_run.is_some_and(|it| it <= last),
            };
            if epoch.is_some() && Superseded::Older.recorded_epoch(&folder) == epoch {
                // The standby is about to take over.
                self.is_due.store(true, Ordering::Relaxed);
            }
            #[cfg(feature = "containers")]
            if (epoch.is_none() || self.elsewhere.contains_key(&instance))
                && !self.workers.has(&instance)
            {
                crate::runtime::remove_layers(&folder);
            }
            adopt_earlier(&folder);
            if let Ok(stores) = &stores {
                for Instance { service, ordinal } in shown_as(&instance.to_string()) {
                    let _ = Aside::of(&folder).adopt(stores, &format!("{service}.{ordinal}~"));
                }
            }
            if is_due
                && !self.continuing.contains(&instance)
                && (self.starting.contains(&instance)
                    || !self.set_aside(&instance, epoch, abandoned))
            {
                self.is_due.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns false if it must be tried again.
    fn set_aside(
        &self,
        instance: &Instance,
        epoch: Option<Epoch>,
        abandoned: Option<Epoch>,
    ) -> bool {
        let (workers, of, last) = (self.workers.clone(), instance.clone(), self.last);
        let has_checkpoints = self.with_checkpoints.contains(instance);
        let base_elsewhere = self.elsewhere.get(instance).copied();
        // A start prepares its folder on the same thread.
        let job = move |worker: &mut StoreWorker| {
            if workers.has(&of) {
                return false;
            }
            let done = match epoch {
                Some(epoch) => worker
                    .set_superseded_aside(epoch)
                    .and_then(|()| worker.set_replaced_aside(abandoned)),
                None => {
                    worker.has_checkpoints |= has_checkpoints;
                    worker.retire(last)
                }
            };
            if let (Ok(()), Some(epoch), Some(base)) = (&done, epoch, base_elsewhere) {
                worker.base = Some(base);
                worker.keep_last_run(epoch, false);
            }
            done.inspect_err(|error| tracing::debug!(instance = %of, %error, "its files stay"))
                .is_ok()
        };
        self.stores.of(instance).and_then(|queue| queue.wait(job)).unwrap_or(false)
    }

    /// The instances that have a folder or a damaged store here.
    pub(super) fn folders(&self) -> Vec<Instance> {
        let names = |folder| {
            let names = Folder::open(self.home.join(folder)).and_then(|folder| folder.list());
            names.into_iter().flatten().filter_map(|name| name.ok()?.into_string().ok())
        };
        let damaged = names(COPIES).filter_map(|it| Instance::with_ordinal(it.split_once('~')?.0));
        let names = names(SERVICES).chain(damaged.map(|instance| instance.to_string()));
        let further = places::on_further_disks(&self.home).into_iter().map(|(name, _)| name);
        names.chain(further).filter_map(|name| self.owner(&name)).collect()
    }

    /// The instance that owns the folder with this name. `web.2` may be a service or an instance of `web`, and the
    /// table has at most one of them. If the table has neither, the one with a worker or a store on this board wins.
    pub(super) fn owner(&self, name: &str) -> Option<Instance> {
        shown_as(name).max_by_key(|it| {
            let has_siblings = self.epochs.keys().any(|known| known.service == it.service);
            let has_store = self.stores.known(it).is_some();
            (self.epochs.contains_key(it), self.workers.has(it), has_store, has_siblings)
        })
    }

    pub(super) fn folder(&self, instance: &Instance) -> PathBuf {
        self.stores.service_folder(instance)
    }
}

/// The instances that are shown by this name. The service with that name comes last.
fn shown_as(name: &str) -> impl Iterator<Item = Instance> + use<> {
    let service = Name::try_from(name).ok().filter(|name| is_service_name(name));
    let further = Instance::further(name).filter(|_| service.is_some());
    further.into_iter().chain(service.map(|service| Instance { service, ordinal: 0 }))
}

/// The rows of other boards that may not continue the last run on this board.
fn rewound(node: &Node) -> impl Iterator<Item = &Row> {
    let (me, rows) = (node.id(), table_of(node).into_iter().flat_map(|table| &table.rows));
    rows.filter(move |row| row.active != me && (is_restored(row) || first_cut_off(row).is_some()))
}

/// Whether the epoch began with a chosen state, and continues no earlier epoch.
fn is_restored(row: &Row) -> bool {
    row.previous == Epoch::default() && !row.is_first()
}

/// After a forced recovery of the mesh: the first epoch in which a board that was declared dead
/// may have written on its own (rule `survivor-continues`).
fn first_cut_off(row: &Row) -> Option<Epoch> {
    let first = row.generation.first_epoch();
    if row.epoch < first {
        return Some(Epoch(row.epoch.0 + 1));
    }
    if (Epoch(1)..=row.previous).contains(&first) {
        // The row no longer tells which run the recovered mesh has continued.
        return Some(Epoch(1));
    }
    (Epoch(1)..first)
        .contains(&row.previous)
        .then(|| Epoch(row.previous.0 + u64::from(row.released)))
}

/// Whether a recovery has dropped the last run on this board. A restored row that directly follows that run is a
/// recovery: a restore and a failed trial stay on their board.
fn abandons(row: &Row, last_run: Epoch) -> bool {
    let next = Row { epoch: last_run, ..row.clone() }.next_epoch(row.generation);
    let is_cut_off = |from| (from..row.generation.first_epoch()).contains(&last_run);
    is_restored(row) && next == row.epoch && last_run >= row.base.epoch
        || first_cut_off(row).is_some_and(is_cut_off)
}

/// Whether the active of this row should have all fsyncs of the former active.
fn continues_fsyncs(row: &Row, fsync: Option<Fsync>) -> bool {
    let is_forced = first_cut_off(row) == Some(row.previous);
    row.previous != Epoch::default()
        && !row.lost
        && !is_forced
        && (row.released || fsync != Some(Fsync::Local))
}

fn table_of(node: &Node) -> Option<&Table> {
    node.directory().newest().map(|newest| &newest.table)
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::state::table::Generation;

    use super::*;

    fn recovered() -> Row {
        Row {
            generation: Generation(0),
            service: Name::capped("web"),
            ordinal: 0,
            epoch: Epoch(6),
            previous: Epoch::default(),
            revision: 0,
            active: Keypair::from_seed(&[1; 32]).public(),
            standby: None,
            ready: false,
            able: None,
            fill: None,
            released: false,
            lost: false,
            retiring: false,
            removing: false,
            base: CheckpointId { epoch: Epoch(4), seq: 9 },
            spec: [0; 32],
        }
    }

    #[test]
    fn local_fsyncs_are_continued_only_by_a_planned_move() {
        let taken = Row { previous: Epoch(5), ..recovered() };
        assert!(!continues_fsyncs(&recovered(), Some(Fsync::Standby)));
        assert!(continues_fsyncs(&taken, Some(Fsync::Standby)));
        assert!(!continues_fsyncs(&taken, Some(Fsync::Local)));
        assert!(continues_fsyncs(&Row { released: true, ..taken }, Some(Fsync::Local)));
    }

    #[test]
    fn a_recovery_abandons_only_the_run_that_it_follows() {
        let row = recovered();
        let abandoned =
            |row: &Row| (3..8).filter(|it| abandons(row, Epoch(*it))).collect::<Vec<_>>();
        assert_eq!(abandoned(&row), [5], "epoch 4 was continued, as before a failed trial");

        // After a forced recovery of the mesh, the epochs in between are unknown.
        let generation = Generation(1 << 16);
        let forced = Row { generation, epoch: generation.first_epoch(), ..row };
        assert_eq!(abandoned(&forced), [4, 5, 6, 7]);
        assert!(!abandons(&forced, forced.epoch));

        let taken = Row { previous: Epoch(5), ..forced };
        assert_eq!(abandoned(&taken), [5, 6, 7]);
        assert!(!continues_fsyncs(&taken, Some(Fsync::Standby)));
        let moved = Row { previous: taken.epoch, epoch: Epoch(taken.epoch.0 + 1), ..taken.clone() };
        assert!(abandons(&moved, Epoch(5)) && !abandons(&moved, taken.epoch));
        assert_eq!(abandoned(&Row { released: true, ..taken.clone() }), [6, 7]);
        assert_eq!(abandoned(&Row { epoch: Epoch(6), ..taken }), [7], "the survivor was active");
    }
}
