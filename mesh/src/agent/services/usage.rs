//! Measures what takes the space of this board's disk.

use std::collections::BTreeMap;
use std::path::Path;

use hedgerow_copies::aside::walk;
use hedgerow_copies::offline::{folder_bytes, stored_bytes};
use hedgerow_core::service::containers::VOLUMES;
use hedgerow_core::service::order::Instance;
use hedgerow_sys::beneath::Folder;

use super::data::on_thread;
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::board::faults;
use crate::board::home::{Home, IMAGES, SERVICES};
use crate::remote::usage::{BoardUsage, InstanceUsage};

/// An instance, the role of this board for it, and the name of its state folder if this board has its order.
type Known = (Instance, &'static str, Option<String>);

impl Client {
    /// Serves `Verb::GetUsage`. It visits each file.
    pub(in crate::agent) async fn usage(&self) -> Result<BoardUsage, Gone> {
        let known = self.query(|_, node| {
            let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
            let known = rows.map(|row| {
                let role = match row.boards().position(|board| board == node.id()) {
                    Some(0) => "active",
                    Some(_) => "standby",
                    None => "other",
                };
                let spec = node.ordered(&row.instance()).map(|(spec, _)| spec);
                (row.instance(), role, spec.and_then(|it| Some(it.state.as_ref()?.to_string())))
            });
            Vec::from_iter(known)
        });
        let (known, leftovers, home) = (known.await?, self.leftovers().await?, self.home.clone());
        let set_aside = leftovers.iter().filter(|it| it.service.is_some());
        let set_aside_bytes = set_aside.map(|it| it.bytes).sum();
        let prunable_bytes = leftovers.iter().map(|it| it.bytes).sum();

        on_thread(move || {
            let disk = rustix::fs::statvfs(&*home);
            let images = Folder::open(&*home).map(|top| walk::disk_bytes(&top, Path::new(IMAGES)));
            BoardUsage {
                disk_bytes: disk.map_or(0, |disk| disk.f_blocks * disk.f_frsize),
                free_bytes: faults::free(&home).unwrap_or(0),
                images_bytes: images.unwrap_or(0),
                set_aside_bytes,
                prunable_bytes,
                instances: known.into_iter().filter_map(|it| measure(&home, it)).collect(),
            }
        })
        .await
    }
}

/// None: the board has nothing of the instance.
fn measure(home: &Path, (instance, role, state): Known) -> Option<InstanceUsage> {
    let store = Home::at(home).store(&instance);
    let mut volumes = folder_bytes(&store, &home.join(SERVICES).join(instance.to_string()));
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
    is_here.then_some(InstanceUsage { instance, role, data_bytes, history_bytes, volumes })
}
