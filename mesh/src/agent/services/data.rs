//! Executes a [`DataTask`]: for the control socket, and for an operator on another board.

use std::path::Path;
use std::time::Duration;

use hedgerow_copies::aside::{self, Entry};
use hedgerow_copies::folder::EpochMarker;
use hedgerow_copies::folder::legacy::is_in_image;
use hedgerow_copies::worker::StoreWorker;
use hedgerow_copies::{kept, legacy};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::{Instance, Update};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::DataTask;
use hedgerow_replication::btrfs::BtrfsError;
use hedgerow_sys::threads::SpawnThread as _;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::Services;
use super::client::ImagesError;
use super::sweep::Sweep;
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::board::home::IMAGES;
use crate::runtime::data::{Leftover, NotPruned, ServiceData};

/// How long a list waits for data that is being set aside.
const SWEEP_WAIT: Duration = Duration::from_secs(10);
/// The start of the id of a mount. No name of a service has a colon.
const MOUNT: &str = "mount:";
/// The id of the images that no service needs.
const UNUSED_IMAGES: &str = ":images";

/// A function that runs in the driver, with access to its data.
pub(in crate::agent) type Query = Box<dyn FnOnce(&Services, &Node) + Send>;

impl Client {
    /// Executes a task, and returns the answer as JSON.
    pub(crate) async fn data(&self, task: DataTask) -> Result<Vec<u8>, Gone> {
        fn texts<const MAX: usize>(all: &[Text<MAX>]) -> Vec<String> {
            all.iter().map(ToString::to_string).collect()
        }
        Ok(match task {
            DataTask::Look { service, paths } => {
                json(&self.inspect_service(service, texts(&paths)).await?)
            }
            DataTask::List => json(&self.leftovers().await?),
            DataTask::Prune(ids) => json(&self.prune(texts(&ids)).await?),
        })
    }

    /// The instance with this name, for `exec` and `cp`.
    #[cfg(feature = "containers")]
    pub(in crate::agent) async fn site(
        &self,
        name: Name,
    ) -> Result<crate::runtime::inside::Site, Gone> {
        self.query(move |services, node| {
            let instance = node.directory().instance_named(&name);
            services.workloads.site(&instance, node.ordered(&instance).map(|(it, _)| it.clone()))
        })
        .await
    }

    /// Delays the start of a stopped instance. None: it is not stopped.
    #[cfg(feature = "containers")]
    pub(in crate::agent) async fn lock_start(
        &self,
        name: Name,
    ) -> Result<Option<crate::runtime::start_locks::StartLock>, Gone> {
        let instance = self.query(move |_, node| node.directory().instance_named(&name)).await?;
        Ok(self.services.workers.lock_start(&instance))
    }

    async fn inspect_service(
        &self,
        service: Name,
        paths: Vec<String>,
    ) -> Result<ServiceData, Gone> {
        let found = self.query(move |services, node| {
            let instance = node.directory().instance_named(&service);
            let everywhere = || Some((services.workloads.everywhere.spec(&service)?, Epoch(0)));
            let ordered = node.ordered(&instance).map(|(it, at)| (it.clone(), at));
            (instance.to_string(), ordered.or_else(everywhere))
        });
        let (name, known) = found.await?;
        let folder = self.service_folder(&name);
        on_thread(move || ServiceData::inspect(&folder, known, &paths)).await
    }

    pub(super) async fn leftovers(&self) -> Result<Vec<Leftover>, Gone> {
        if let Some(sweep) = self.sweep().await? {
            // Data that takes longer appears in the next list.
            let _ = timeout(SWEEP_WAIT, on_thread(move || sweep.run())).await;
        }
        let (home, sweep) = (self.home.clone(), self.sweep().await?);
        let mut all = on_thread(move || {
            let entries = aside::entries(&home);
            let mounts = sweep.iter().flat_map(|sweep| mounts(sweep, &entries));
            let files = kept::files_in(&home).into_iter();
            files.map(|kept| Leftover::of(&kept.data, kept.bytes)).chain(mounts).collect::<Vec<_>>()
        })
        .await?;
        let bytes = self.unused_images(false).await?.unwrap_or(0);
        if bytes > 0 {
            let (about, path) = ("images that no service here needs", self.home.join(IMAGES));
            all.push(undated(UNUSED_IMAGES.to_owned(), None, ("images", about), &path, bytes));
        }
        Ok(all)
    }

    async fn prune(&self, ids: Vec<String>) -> Result<NotPruned, Gone> {
        let (home, sweep) = (self.home.clone(), self.sweep().await?);
        let has_images = ids.iter().any(|id| id == UNUSED_IMAGES);
        let mut failed = on_thread(move || remove(&home, sweep.as_ref(), &ids)).await?;
        if has_images && let Err(why) = self.unused_images(true).await? {
            failed.insert(UNUSED_IMAGES.to_owned(), why.to_string());
        }
        Ok(failed)
    }

    /// The bytes of the images that no service needs. They are removed if `remove` is set.
    async fn unused_images(&self, remove: bool) -> Result<Result<u64, ImagesError>, Gone> {
        // Until a service runs as ordered and is protected, its boards may fetch blobs that only this board has.
        let is_settled = |it: &InstanceView| {
            let runs = it.is_up() && it.current && it.update != Some(Update::OnTrial);
            it.service_state() == ServiceState::Stopped
                || runs && it.fill.is_none() && (it.ready || it.standby.is_none())
        };
        let also_parts = self.instances().await.is_ok_and(|all| all.iter().all(is_settled));
        let needed = self.query(|services, node| {
            Some([needed_containers(node)?, services.workloads.everywhere.containers()].concat())
        });
        let (Some(needed), Some(_)) = (needed.await?, &self.services.images) else {
            return Ok(Ok(0));
        };
        Ok(self.with_images(move |images| images.unused(&needed, also_parts, remove)).await)
    }

    async fn sweep(&self) -> Result<Option<Sweep>, Gone> {
        self.query(|services, node| services.sweeper.sweep(node)).await
    }

    pub(in crate::agent) async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Services, &Node) -> T + Send + 'static,
    ) -> Result<T, Gone> {
        query_through(&self.services.queries, query).await
    }
}

/// The names of all boards of the mesh. None when the node has stopped.
pub(super) async fn board_names(queries: mpsc::Sender<Query>) -> Vec<String> {
    let names = query_through(&queries, |_, node| {
        let members = node.members().iter().filter(|(id, _)| !node.members().has_left(id));
        members.map(|(_, member)| member.record.name.to_string()).collect()
    });
    names.await.unwrap_or_default()
}

pub(super) async fn query_through<T: Send + 'static>(
    queries: &mpsc::Sender<Query>,
    query: impl FnOnce(&Services, &Node) -> T + Send + 'static,
) -> Result<T, Gone> {
    let (answer, answered) = oneshot::channel();
    let query: Query = Box::new(move |services, node| drop(answer.send(query(services, node))));
    queries.send(query).await.map_err(|_| Gone)?;
    answered.await.map_err(|_| Gone)
}

/// The btrfs subvolumes and images of removed services, unless they hold data that is listed by itself.
fn mounts(sweep: &Sweep, entries: &[Entry]) -> Vec<Leftover> {
    let left = removed(sweep).filter_map(|instance| {
        let (path, bytes) = legacy::place_and_bytes(&sweep.folder(&instance))?;
        let name = instance.to_string();
        let about = ("mount", "the btrfs image and the mount of a removed service");
        (!image_has_data(entries, &name))
            .then(|| undated(format!("{MOUNT}{name}"), Some(name.clone()), about, &path, bytes))
    });
    left.collect()
}

/// Whether one of these entries is in the image of a service.
fn image_has_data(entries: &[Entry], service: &str) -> bool {
    entries.iter().any(|it| it.note.service == service && is_in_image(&it.path()))
}

/// The removed services whose folders have no state.
fn removed(sweep: &Sweep) -> impl Iterator<Item = Instance> {
    let gone = sweep.folders().into_iter().filter(|it| !sweep.epochs.contains_key(it));
    gone.filter(|it| EpochMarker::read(&sweep.folder(it)).is_ok_and(|mark| mark.is_none()))
}

/// Removes the data and the mounts with these ids. An id that names nothing counts as removed. Blocks.
fn remove(home: &Path, sweep: Option<&Sweep>, ids: &[String]) -> NotPruned {
    let mut failed = NotPruned::new();
    let mut chosen = aside::entries(home);
    chosen.retain(|entry| ids.contains(&entry.id));
    let on_store = |service: &str, job: fn(&mut StoreWorker) -> Result<(), BtrfsError>| {
        let instance = sweep?.owner(service)?;
        let done = sweep?.stores.of(&instance).and_then(|queue| queue.wait(job));
        done.map_or_else(|error| Some(error.to_string()), |it| it.err().map(|it| it.to_string()))
    };
    for entry in &chosen {
        let fault = is_in_image(&entry.path())
            .then(|| on_store(&entry.note.service, |worker| worker.images.mount_image()));
        let fault = fault.flatten().or_else(|| {
            let (error, path) = (entry.remove().err()?, entry.path());
            Some(format!("{}: {error}; if it is on another disk, mount that", path.display()))
        });
        failed.extend(fault.map(|why| (entry.id.clone(), why)));
    }
    // An image that cannot be mounted is deleted with all that is in it.
    let left = aside::entries(home);
    for name in sweep.into_iter().flat_map(removed).map(|instance| instance.to_string()) {
        let id = format!("{MOUNT}{name}");
        if image_has_data(&left, &name) {
            if ids.contains(&id) {
                failed.insert(id, "it holds data that is set aside: prune that first".to_owned());
            }
        } else if ids.contains(&id) || image_has_data(&chosen, &name) {
            failed.extend(
                on_store(&name, |worker| worker.images.remove_image()).map(|why| (id, why)),
            );
        }
    }
    failed
}

fn undated(
    id: String,
    service: Option<String>,
    (reason, about): (&str, &str),
    path: &Path,
    bytes: u64,
) -> Leftover {
    let (reason, about, path) = (reason.to_owned(), about.to_owned(), path.display().to_string());
    Leftover { id, service, at: None, age: None, reason, about, path, bytes }
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are texts")
}

/// Not `spawn_blocking`: the runtime waits for such tasks when it stops, and a disk can be slow.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Gone> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("hedgerow-data".to_owned());
    thread.spawn_boxed(move || drop(done.send(work()))).map_err(|_| Gone)?;
    result.await.map_err(|_| Gone)
}

/// The containers whose images and archives stay on this board. None if it does not know all of them.
pub(super) fn needed_containers(node: &Node) -> Option<Vec<String>> {
    let mut all = node.containers()?;
    // Only the encrypted part of an order names its archives.
    let table = &node.directory().newest()?.table;
    for row in &table.rows {
        if table.holders(row).any(|board| board == node.id()) {
            let instance = row.instance();
            let decrypted = node.ordered(&instance).and_then(|(it, _)| node.decrypt(&instance, it));
            all.extend(
                decrypted.map(|it| it.later.containers.to_string()).filter(|it| !it.is_empty()),
            );
        }
    }
    Some(all)
}
