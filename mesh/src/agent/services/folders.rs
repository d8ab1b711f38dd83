//! Looks after the state folders of the instances whose active is this board.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow_copies::folder::legacy::is_in_image;
use hedgerow_copies::folder::links;
use hedgerow_copies::worker::undo::{NextVersion, adopt};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::Commit;
use hedgerow_core::state::table::Row;
use hedgerow_sys::places;
use hedgerow_sys::tasks::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use super::Services;
use super::local_paths::Proofs;
use super::states::keeps_memory;
use crate::agent::Client;
use crate::board::home::{COPIES, Home, SERVICES};

/// The time between two inspections. A fault counts when both have seen it: a service that starts may write other
/// files before its data.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two comparisons of local paths.
const PAUSE: Duration = Duration::from_millis(100);

impl Services {
    /// Prepares the capture of a stopped instance, or the last one of a version. No start may have accepted its folder after a reboot.
    pub(super) fn adopt_stopped_folder(&self, instance: &Instance, node: &Node, is_last: bool) {
        let row = node.directory().newest().and_then(|it| it.table.row(instance));
        let stopped =
            node.ordered(instance).filter(|_| is_last || row.is_some_and(|row| row.retiring));
        let Some((spec, epoch)) = stopped else { return };
        if let Some(queue) = self.copies.store_for(instance).ok().filter(|_| !keeps_memory(spec)) {
            let next = NextVersion::of(node, instance, spec);
            let replays_log = node.replays_log(instance);
            queue.put(move |it| it.adopt_after_reboot(epoch, next, replays_log));
        }
    }

    /// Records how the last runs were, if an earlier release has started them. Call it before the node gets an input: the
    /// files of the services may have changed while this board was off.
    pub(in crate::agent) fn adopt_last_runs(&self, node: &Node) {
        for (instance, spec, epoch) in node.assigned_versions() {
            let (version, commits) = (spec.digest(), spec.replicate.commit == Commit::Standby);
            if spec.state.is_some()
                && let Ok(queue) = self.copies.store_for(instance)
            {
                // A record that does not fit stays in memory, and is written later.
                queue.put(move |worker| {
                    let adopted = adopt(worker, (version, epoch), commits);
                    drop(adopted.and_then(|()| worker.sync_ended_run()));
                });
            }
        }
    }
}

impl Client {
    /// Tells the node which instances have their data outside of their state folders. Ends when the node stops.
    pub(super) async fn inspect_folders(self) -> Option<()> {
        let [mut suspected, mut lasting, mut reported] = [const { BTreeSet::new() }; 3];
        let (mut moves, mut proofs) = (self.moves(), Proofs::new());
        let mut inspect_at = Instant::now() + INSPECTION_INTERVAL;
        loop {
            // A new standby must not count as protection before its local paths are compared.
            sleep(PAUSE).await;
            if let Ok(changed) = timeout_at(inspect_at, moves.changed()).await {
                changed.ok()?;
            }

            if Instant::now() >= inspect_at {
                let faulty = self.with_faulty_folders().await?;
                lasting = &faulty & &suspected;
                (suspected, inspect_at) = (faulty, Instant::now() + INSPECTION_INTERVAL);
            }
            let elsewhere = &lasting | &self.inspect_local_paths(&mut proofs).await?;
            reported = self.report_data_elsewhere(elsewhere, &reported).await?;
        }
    }

    /// The instances here that write beside their state folders.
    async fn with_faulty_folders(&self) -> Option<BTreeSet<Instance>> {
        let here = self.query(|_, node| running_here(node)).await.ok()?;
        let home = Home::at(&self.home);
        let is_faulty = move |it: &Instance| home.fault_of_state(&it.to_string()).is_some();
        spawn_blocking(|| here.into_iter().filter(is_faulty).collect()).await.ok()
    }

    /// Returns the instances that the node may still regard as faulty.
    async fn report_data_elsewhere(
        &self,
        elsewhere: BTreeSet<Instance>,
        reported: &BTreeSet<Instance>,
    ) -> Option<BTreeSet<Instance>> {
        let mut due = reported | &elsewhere;
        let report = self.query(move |services, _| {
            due.retain(|it| {
                let is_elsewhere = elsewhere.contains(it);
                let is_delivered = services.copies.report_data_elsewhere(it.clone(), is_elsewhere);
                is_elsewhere || !is_delivered
            });
            due
        });
        report.await.ok()
    }
}

/// The stores and the state folders of the board with the data folder `home`, without links. Each has the name of its instance,
/// unless all instances depend on its disk. A folder also counts while its service runs elsewhere: otherwise the service would
/// return to a disk that has failed. Blocks.
pub(in crate::agent) fn folders_with_states(home: &Path) -> Vec<(PathBuf, Option<String>)> {
    let entries = |name: &str| {
        let all = fs::read_dir(home.join(name)).into_iter().flatten().flatten();
        all.filter(|it| !it.file_name().as_encoded_bytes().starts_with(b".")).map(|it| it.path())
    };
    let stores = entries(COPIES).filter_map(|store| Some((fs::canonicalize(store).ok()?, None)));

    let states = entries(SERVICES).filter_map(|service| {
        let state = links::prepared_in(&service)?;
        // A btrfs image grows on demand, so the disk around it counts.
        let folder = state.ancestors().find(|it| !is_in_image(it))?.to_owned();
        Some((folder, service.file_name()?.to_str().map(str::to_owned)))
    });

    let further = places::on_further_disks(home).into_iter().filter_map(|(name, data_folder)| {
        Some((fs::canonicalize(data_folder.join(COPIES)).ok()?, Some(name)))
    });
    stores.chain(states).chain(further).collect()
}

fn running_here(node: &Node) -> Vec<Instance> {
    let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
    rows.filter(|row| row.active == node.id() && !row.retiring).map(Row::instance).collect()
}
