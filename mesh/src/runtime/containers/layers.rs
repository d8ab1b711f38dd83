//! Keeps the files that containers write outside of their volumes, for as long as Docker would.
//!
//! They outlast a stop, a restart and a reboot. A container begins without them if its settings or its image have changed, in
//! each new epoch, and after [`discard`].

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use hedgerow_containers::LOCAL_LAYERS;
use hedgerow_containers::plan::{Plan, Planned};
use hedgerow_containers::stopped::LABEL;
use hedgerow_core::base::id::Epoch;
use hedgerow_sys::beneath::{Folder, Status};

use crate::runtime::backend::Kept;

/// The file in a layer that identifies its container.
const ID: &str = "id";
const ID_BYTES_MAX: u64 = 128;

/// Removes the layers that no container of this plan continues, and makes the missing ones. Only the `kept` containers may run.
pub(super) fn prepare(
    service: &Path,
    plan: &Plan,
    epoch: Epoch,
    kept: Option<&Kept>,
) -> io::Result<()> {
    // Each run of a job is a new container.
    let is_local = !plan.memory && !plan.disk && !plan.is_job;
    let containers = plan.containers.iter().filter(|_| is_local);
    let ids: BTreeMap<&str, String> =
        containers.map(|it| (it.container.name.as_str(), id_of(it, epoch))).collect();

    let all = Folder::open(service)?.make_folders(LOCAL_LAYERS, 0o700)?;
    // A process with another user may have had this folder.
    let is_trusted = Status::of(&all)?.uid == rustix::process::geteuid().as_raw();
    for name in all.list()?.collect::<io::Result<Vec<_>>>()? {
        let recorded = all.read_to_string(Path::new(&name).join(ID), ID_BYTES_MAX).ok();
        let wanted = name.to_str().and_then(|name| ids.get(name)).filter(|_| is_trusted);
        let is_in_use = kept.zip(name.to_str()).is_some_and(|(kept, name)| kept.contains(name));
        if !is_in_use && (wanted.is_none() || recorded.as_ref() != wanted) {
            // A crash must not leave a part of the files with a valid id.
            let _ = all.remove_file(Path::new(&name).join(ID));
            all.remove_tree(&name)?;
        }
    }

    for (name, id) in ids.iter().filter(|(name, _)| is_trusted && !all.has(name)) {
        all.make_folders(name, 0o755)?.replace(ID, id.as_bytes(), 0o600)?;
    }
    Ok(())
}

/// Lets the containers of the service in this folder begin without their files at their next start. They may run.
pub(crate) fn discard(service: &Path) -> io::Result<()> {
    let Ok(all) = Folder::open(service).and_then(|it| it.folder(LOCAL_LAYERS)) else {
        return Ok(());
    };
    for name in all.list()? {
        let layer = all.folder(name?)?;
        if layer.has(ID) {
            layer.remove_file(ID).and_then(|()| layer.sync())?;
        }
    }
    Ok(())
}

/// Frees the space of a service that has left this board.
pub(crate) fn remove(service: &Path) {
    // A service that runs everywhere is in no placement table. Its plan exists while it runs.
    if Plan::load(service).is_err() && discard(service).is_ok() {
        // The next start removes what stays.
        let _ = Folder::open(service).and_then(|folder| folder.remove_tree(LOCAL_LAYERS));
    }
}

fn id_of(planned: &Planned, epoch: Epoch) -> String {
    let mut container = planned.container.clone();
    // A container that an order leaves stopped is still the same one.
    container.change_options(|options| drop(options.labels.remove(LABEL)));
    let json = serde_json::to_vec(&(epoch, container)).expect("its maps have texts as keys");
    blake3::hash(&json).to_string()
}
