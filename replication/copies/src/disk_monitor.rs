//! Closes the stores on a further disk while it is missing, and tells the node what they hold when it returns.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::lineage::LineageReport;
use hedgerow_core::service::order::Instance;
use hedgerow_sys::files::write_durably;
use hedgerow_sys::places;
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::error::{FolderError, failed};
use crate::folder::{EpochMarker, boot, links};
use crate::further_disk::{MountId, is_given_up};
use crate::layout::{CHECKED, home};
use crate::locked;
use crate::log::log_ends;
use crate::queue::{StoreWorkers, instances_named};

const INTERVAL: Duration = Duration::from_secs(2);
/// It takes the place of the name of a boot.
const UNPLUGGED: &str = "unplugged";

/// The mount on which each further data folder was seen last.
type Mounts = BTreeMap<PathBuf, MountId>;

/// Runs until its task is aborted.
pub(crate) async fn run(stores: StoreWorkers, inputs: mpsc::Sender<Input>) {
    let mut mounts = Mounts::new();
    loop {
        // A board without further disks needs no timer.
        while places::on_further_disks(&stores.home).is_empty() {
            stores.reopened.notified().await;
        }

        let (stores, inputs) = (stores.clone(), inputs.clone());
        let checked = spawn_blocking(move || check(&stores, &mounts, &inputs)).await;
        mounts = checked.unwrap_or_default();
        sleep(INTERVAL).await;
    }
}

/// Returns the present mounts. Blocks.
fn check(stores: &StoreWorkers, before: &Mounts, inputs: &mpsc::Sender<Input>) -> Mounts {
    let placed = places::on_further_disks(&stores.home);
    let mount_of = |(_, folder): &(String, PathBuf)| Some((folder.clone(), MountId::of(folder)?));
    let mounts: Mounts = placed.iter().filter_map(mount_of).collect();

    // An error means that the driver is gone.
    let report = |input| drop(inputs.blocking_send(input));
    for (name, folder) in placed {
        let mount = mounts.get(&folder);
        let is_gone = mount.is_none() || before.get(&folder).is_some_and(|it| Some(it) != mount);

        for instance in instances_named(&name) {
            if !is_gone && !stores.is_missing(&instance) {
                continue;
            }
            let lock = stores.place_lock(&instance);
            let _no_move = locked(&lock);
            if !stores.is_missing(&instance) && stores.data_folder(&instance) == folder {
                tracing::error!(%instance, "its disk is missing");
                stores.mark_missing(&instance);
                report(Input::Lineage(LineageReport::DiskMissing(instance.clone())));
                stores.close_store(&instance);
                // The service must end before its store is opened again.
                continue;
            }

            let has_left = is_given_up(&folder)
                && (stores.is_placed(&instance, None) || places::set(&name, &stores.home).is_ok());
            if (mount.is_some() || has_left) && !stores.has_store(&instance) {
                reopen(stores, &instance).into_iter().for_each(report);
            }
        }
    }
    mounts
}

/// Opens a store again, and returns what the node must learn, as at a start.
fn reopen(stores: &StoreWorkers, instance: &Instance) -> Vec<Input> {
    if let Err(error) = note_unplugged(stores, instance) {
        tracing::warn!(%instance, %error, "its disk is back, but takes no writes");
        return Vec::new();
    }
    let Some(queue) = stores.reopen(instance) else { return Vec::new() };
    let states = queue.wait(|worker| worker.storage.stored_states());
    let states = states.and_then(|it| it).unwrap_or_default();

    let ends = queue.wait(log_ends).unwrap_or_default().into_iter();
    let returned = LineageReport::DiskReturned(instance.clone(), states);
    ends.chain([returned]).map(Input::Lineage).chain(queue.dates()).collect()
}

/// A disk that is unplugged loses what a power cut would lose. So its notes must not name the present boot.
fn note_unplugged(stores: &StoreWorkers, instance: &Instance) -> Result<(), FolderError> {
    let (service, checked) =
        (stores.service_folder(instance), home(&stores.folder(instance)).join(CHECKED));
    // The end of its last run could not be recorded.
    links::ended(&service);

    if let Some(mark) = EpochMarker::read(&service)?.filter(|it| !it.lost_power()) {
        EpochMarker { boot: UNPLUGGED.to_owned(), ..mark }.write(&service)?;
    }
    if fs::read_to_string(&checked).is_ok_and(|it| it == boot()) {
        write_durably(&checked, UNPLUGGED.as_bytes()).map_err(failed(&checked))?;
    }
    Ok(())
}
