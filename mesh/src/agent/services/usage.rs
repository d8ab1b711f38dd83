//! Measures what takes the space of this board's disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_copies::aside::walk;
use hedgerow_copies::offline::{folder_bytes, is_on_other_disk, stored_bytes};
use hedgerow_core::service::containers::VOLUMES;
use hedgerow_core::service::order::Instance;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::tasks::spawn;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::data::on_thread;
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::board::faults;
use crate::board::home::{Home, IMAGES, SERVICES};
use crate::remote::usage::{BoardUsage, InstanceUsage};

/// `status` waits no longer for the largest user. A later one gets the result.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// That result is used for this long, or for [`PAUSE_FACTOR`] times as long as its measurement has taken.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_FACTOR: u32 = 50;

/// The last result of [`Client::largest_user`]. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct LargestUser(Arc<Mutex<Option<Measured>>>);

#[derive(Debug)]
struct Measured {
    sentence: Option<String>,
    valid_until: Instant,
}

/// An instance, the role of this board for it, and the name of its state folder if this board has its order.
type Known = (Instance, &'static str, Option<String>);

impl Client {
    /// Says what takes most of the disk. None: that is unknown, or still being measured.
    pub(super) async fn largest_user(&self) -> Option<String> {
        let mut known = self.services.largest_user.0.clone().try_lock_owned().ok()?;
        let client = self.clone();
        let measured = spawn(async move {
            let began = Instant::now();
            if known.as_ref().is_none_or(|it| began >= it.valid_until) {
                let sentence = name_largest(&client.usage().await.ok()?);
                let valid_until = Instant::now() + PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR);
                *known = Some(Measured { sentence, valid_until });
            }
            known.as_ref()?.sentence.clone()
        });
        timeout(ANSWER_TIMEOUT, measured).await.ok()?.ok()?
    }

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
    let service = home.join(SERVICES).join(instance.to_string());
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
    is_here.then_some(InstanceUsage {
        instance,
        role,
        data_bytes,
        is_on_other_disk,
        history_bytes,
        volumes,
    })
}

/// None: a history has too many files to count.
fn name_largest(usage: &BoardUsage) -> Option<String> {
    let mut users = vec![
        (usage.images_bytes, "images".to_owned()),
        (usage.set_aside_bytes, "data that is set aside".to_owned()),
    ];
    for it in &usage.instances {
        let bytes = it.history_bytes? + if it.is_on_other_disk { 0 } else { it.data_bytes };
        users.push((bytes, format!("the service {}", it.instance)));
    }

    let own_bytes: u64 = users.iter().map(|(bytes, _)| bytes).sum();
    let other_bytes = usage.disk_bytes.saturating_sub(usage.free_bytes + own_bytes);
    users.push((other_bytes, "other files than those of services".to_owned()));

    let (bytes, user) = users.into_iter().max()?;
    Some(format!("The largest part, {} MiB, is used by {user}", bytes >> 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_user_may_be_another_program() {
        let named = |disk_mib: u64, is_on_other_disk| {
            let photos = InstanceUsage {
                instance: "photos".to_owned(),
                data_bytes: 60 << 20,
                is_on_other_disk,
                history_bytes: Some(0),
                ..InstanceUsage::default()
            };
            let (disk_bytes, instances) = (disk_mib << 20, vec![photos]);
            name_largest(&BoardUsage { disk_bytes, instances, ..BoardUsage::default() }).unwrap()
        };
        assert!(named(100, false).ends_with("60 MiB, is used by the service photos"));
        assert!(named(200, false).contains("140 MiB, is used by other files"));
        assert!(named(100, true).contains("100 MiB, is used by other files"));
    }
}
