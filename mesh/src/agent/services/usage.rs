//! Measures what takes the space of this board's disks.

use std::collections::BTreeMap;
use std::path::Path;

use hedgerow_copies::aside::walk;
use hedgerow_copies::offline::{folder_bytes, is_on_other_disk, stored_bytes};
use hedgerow_core::service::containers::VOLUMES;
use hedgerow_core::service::order::Instance;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::places;

use super::data::on_thread;
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::board::faults;
use crate::board::home::{Home, IMAGES};
use crate::remote::usage::{BoardUsage, DiskUsage, InstanceUsage};
use crate::runtime::data::Leftover;

/// An instance, the role of this board for it, and the name of its state folder if this board has its order.
type Known = (Instance, &'static str, Option<String>);

impl Client {
    /// Serves `Verb::GetUsage`. It visits each file.
    pub(in crate::agent) async fn usage(&self) -> Result<BoardUsage, Gone> {
        let known = self.query(|_, node| {
            let Some(newest) = node.directory().newest() else { return Vec::new() };
            let known = newest.table.rows.iter().map(|row| {
                let role = match row.boards().position(|board| board == node.id()) {
                    Some(0) => "active",
                    Some(_) => "standby",
                    None if newest.table.follower(row) == Some(node.id()) => "follower",
                    None => "other",
                };
                let spec = node.ordered(&row.instance()).map(|(spec, _)| spec);
                (row.instance(), role, spec.and_then(|it| Some(it.state.as_ref()?.to_string())))
            });
            Vec::from_iter(known)
        });
        let (known, leftovers, home) = (known.await?, self.leftovers().await?, self.home.clone());

        on_thread(move || {
            let folders = places::data_folders(&home);
            let mut disks = folders.iter().map(|folder| measure_disk(folder, &leftovers));
            let first = disks.next().unwrap_or_default();

            let images = Folder::open(&*home).map(|top| walk::disk_bytes(&top, Path::new(IMAGES)));
            let unused_images = leftovers.iter().filter(|it| it.service.is_none());
            BoardUsage {
                disk_bytes: first.disk_bytes,
                free_bytes: first.free_bytes,
                images_bytes: images.unwrap_or(0),
                set_aside_bytes: first.set_aside_bytes,
                prunable_bytes: unused_images.fold(first.set_aside_bytes, |sum, it| sum + it.bytes),
                further_disks: disks.collect(),
                instances: known.into_iter().filter_map(|it| measure(&home, it)).collect(),
            }
        })
        .await
    }
}

fn measure_disk(data_folder: &Path, leftovers: &[Leftover]) -> DiskUsage {
    let is_here = |it: &&Leftover| {
        let further = Path::new(&it.path).ancestors().find(|it| places::is_further(it));
        it.service.is_some() && further.unwrap_or(places::home_of(data_folder)) == data_folder
    };
    let size = rustix::fs::statvfs(data_folder).map_or(0, |disk| disk.f_blocks * disk.f_frsize);
    DiskUsage {
        path: mount_point_of(data_folder).unwrap_or_default(),
        is_missing: !data_folder.exists(),
        disk_bytes: size,
        free_bytes: faults::free(data_folder).unwrap_or(0),
        set_aside_bytes: leftovers.iter().filter(is_here).map(|it| it.bytes).sum(),
    }
}

fn mount_point_of(data_folder: &Path) -> Option<String> {
    Some(places::mount_point_of(data_folder)?.display().to_string())
}

/// None: the board has nothing of the instance.
fn measure(home: &Path, (instance, role, state): Known) -> Option<InstanceUsage> {
    let store = Home::at(home).store(&instance);
    let service = places::service_folder(home, &instance.to_string());
    let mut volumes = folder_bytes(&store, &service);
    let (data_bytes, history_bytes) = (volumes.values().sum(), stored_bytes(&store));

    match state {
        // The other entries are notes and the kept layers of containers.
        Some(state) if state == VOLUMES => {
            volumes.retain(|name, _| !name.starts_with('.') && !name.is_empty())
        }
        Some(state) => volumes = BTreeMap::from([(state, data_bytes)]),
        None => volumes.clear(),
    }
    let is_here =
        data_bytes > 0 || history_bytes != Some(0) || role == "active" && !volumes.is_empty();
    let (instance, role) = (instance.to_string(), role.to_owned());
    let is_on_other_disk = is_on_other_disk(&store, &service);
    let disk = mount_point_of(&places::data_folder_of(home, &instance));
    is_here.then_some(InstanceUsage {
        disk,
        instance,
        role,
        data_bytes,
        is_on_other_disk,
        history_bytes,
        volumes,
    })
}
