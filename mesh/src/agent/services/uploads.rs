//! Fetches a state that an operator has uploaded into the store of the board that starts from it. Removes uploads after
//! their use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_copies::kept::pins::Pin;
use hedgerow_copies::progress::{self, Meter, Phase, Report};
use hedgerow_copies::queue::Queue;
use hedgerow_copies::uploads::in_place::comes_in_parts;
use hedgerow_copies::uploads::{Upload, Uploads, check_name};
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Input, ReplyError, Transferred};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_sys::places;
use hedgerow_sys::tasks::{SpawnTask as _, spawn_blocking};
use hedgerow_volume::parts::Part;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::states::{row_of, with_names};
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::remote::pipe::{NO_STATE, Pipe, failed};
use crate::remote::states::chunks::distinct;
use crate::remote::states::{BY_BULK, StateReader, Which, on_thread, source};

/// The time until the boards are asked again. It doubles after each round: at first, they may not know the placement
/// table row yet.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

/// Why instances of this board wait for their states. The text is for users.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiting(Arc<Mutex<BTreeMap<String, String>>>);

/// The fetches of uploaded states. Dropping this value ends them.
#[derive(Default)]
pub(super) struct UploadFetcher {
    client: Option<Client>,
    fetching: BTreeMap<(Instance, CheckpointId), AbortHandle>,
    tasks: JoinSet<()>,
}

impl UploadFetcher {
    pub(super) fn start(&mut self, client: Client) {
        self.client = Some(client.clone());
        self.tasks.spawn_boxed(async move {
            while clean_up(&client).await.is_ok() {
                sleep(CLEANUP_INTERVAL).await;
            }
        });
    }

    /// Begins to fetch the states that the node waits for. Call it after each round of inputs.
    pub(super) fn watch(&mut self, node: &Node) {
        let Some(client) = &self.client else { return };
        for (instance, id) in node.awaited_states() {
            while self.tasks.try_join_next().is_some() {}
            self.fetching.retain(|_, task| !task.is_finished());
            self.fetching.entry((instance.clone(), id)).or_insert_with(|| {
                let (client, instance) = (client.clone(), instance.clone());
                self.tasks.spawn_boxed(async move {
                    // An error means that the node has stopped.
                    let _ = fetch_with_retries(&client, &instance, id).await;
                    client.services.waiting.set(&instance, None);
                })
            });
        }
    }
}

impl Client {
    /// Serves `Verb::GetProgress`. It does not touch the disk, which may be busy.
    pub(in crate::agent) async fn progress_of(&self, instance: &str) -> Report {
        let work = progress::of(&self.service_folder(instance));
        let mut activity = self.images().ok().and_then(|images| images.activity(instance));
        if activity.is_none()
            && let Ok(local) = self.local_instances(|it| it.instance == instance).await
            && let Some(local) = local.first()
        {
            activity = local.awaited_containers().await;
        }
        Report { work, fault: self.services.waiting.of(instance), activity }
    }

    /// Makes an upload of the state that begins with the part `first`, and returns its id.
    pub(in crate::agent) async fn receive_upload(
        &self,
        name: &Name,
        pipe: Pipe<'_>,
        first: Part,
        in_use: Option<CheckpointId>,
    ) -> Result<CheckpointId, ReplyError> {
        let (store, service) = (self.store_folder(name).await?, self.service_folder(name));
        let (uploads, name, metered) =
            (Uploads::of(&self.home, name), name.to_string(), service.clone());
        let stored = source::feed(pipe, first, |mut source| {
            on_thread(move || {
                let _meter = Meter::start(&metered, Phase::Store);
                uploads.receive((&name, &store), &mut source, in_use)
            })
        });
        pipe.without_work_limit()
            .keep_alive(progress::unless_stalled(&service, Box::pin(stored)))
            .await????
            .map_err(failed)
    }

    /// The store that must take an upload with this first part itself, because a separate upload does not fit.
    pub(in crate::agent) async fn store_for_direct_upload(
        &self,
        name: &Name,
        first: &Part,
    ) -> Option<Queue> {
        let (queue, first, name) =
            (self.store_queue(name).await.ok()??, first.clone(), name.clone());
        let instance = self.query(move |_, node| {
            let instance = node.directory().instance_named(&name);
            row_of(node, &instance).is_some_and(|row| row.active == node.id()).then_some(instance)
        });
        let instance = instance.await.ok()??;
        let is_needed = queue.run(move |worker| worker.storage.needs_direct_upload(&first));
        (is_needed.await.ok()? && self.capture(&instance).await.is_ok()).then_some(queue)
    }

    /// Lets the boards of an instance fetch a given state. False: it is not in place here.
    pub(in crate::agent) async fn offer_by_bulk(
        &self,
        name: &Name,
        id: CheckpointId,
    ) -> Result<bool, ReplyError> {
        let Some(queue) = self.store_queue(name).await?.filter(|_| id.is_given()) else {
            return Ok(false);
        };
        let needs_bulk = queue.run(move |worker| worker.storage.needs_bulk_transfer(id)).await;
        if !needs_bulk.map_err(failed)?.map_err(failed)? {
            return Ok(false);
        }
        let name = name.clone();
        let offered = self.query(move |services, node| {
            let instance = node.directory().instance_named(&name);
            services.copies.offer_given(instance.clone(), id, boards_of(node, &instance));
        });
        offered.await.map(|()| true).map_err(failed)
    }

    /// The id of such a state proves nothing about its content. So it comes only from a board of the instance.
    pub(super) async fn fetch_by_bulk(
        &self,
        instance: &Instance,
        id: CheckpointId,
        from: NodeId,
    ) -> Result<Transferred, ReplyError> {
        let (swarm, instance) = (self.tunnels.swarm(), instance.clone());
        let fetch = self.query(move |services, node| {
            boards_of(node, &instance)
                .contains(&from)
                .then(|| services.copies.fetch_given(swarm, instance, id, from))
        });
        let other = || {
            failed(
                "it has the snapshot, but is neither the active nor the standby. Restore it again",
            )
        };
        fetch.await.map_err(failed)?.ok_or_else(other)?.await.map_err(failed)
    }

    pub(super) fn service_folder(&self, instance: &str) -> PathBuf {
        places::service_folder(&self.home, instance)
    }

    /// Chooses the disk for the upload of an instance that does not exist yet. Fails if its disk is missing.
    pub(in crate::agent) async fn place_upload(
        &self,
        name: &Name,
        disk: Option<String>,
    ) -> Result<(), ReplyError> {
        let name = name.clone();
        let new = self.query(move |services, node| {
            let instance = node.directory().instance_named(&name);
            (services.copies.stores(), row_of(node, &instance).is_none(), instance)
        });
        let (stores, is_new, instance) = new.await.map_err(failed)?;
        if !is_new {
            return stores.why_closed(&instance).map(failed).map_or(Ok(()), Err);
        }
        on_thread(move || stores.place(&instance, disk.as_deref())).await?.map_err(failed)
    }
}

impl Waiting {
    pub(super) fn of(&self, instance: &str) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(instance).cloned()
    }

    fn set(&self, instance: &Instance, why: Option<String>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match why {
            Some(why) => all.insert(instance.to_string(), why),
            None => all.remove(&instance.to_string()),
        };
    }
}

fn boards_of(node: &Node, instance: &Instance) -> Vec<NodeId> {
    row_of(node, instance)
        .into_iter()
        .flat_map(|row| [Some(row.active), row.standby])
        .flatten()
        .collect()
}

/// Retries as long as the node waits for the state.
async fn fetch_with_retries(
    client: &Client,
    instance: &Instance,
    id: CheckpointId,
) -> Result<(), Gone> {
    let (mut delay, mut stored) = (RETRY_DELAY_MIN, None::<(Queue, Pin)>);
    loop {
        let of = instance.clone();
        let awaits = client.query(move |_, node| node.awaited_states().any(|it| it == (&of, id)));
        if !awaits.await? {
            break;
        }
        // The state may have been found damaged since.
        match fetch(client, instance, id).await {
            Ok(fetched) => stored = Some(fetched),
            Err(ReplyError { message, .. }) => {
                let why = format!("it waits for the snapshot from which it is restored: {message}");
                client.services.waiting.set(instance, Some(why));
            }
        }
        sleep(delay).await;
        delay = (delay * 2).min(RETRY_DELAY_MAX);
    }
    if let Some((queue, pin)) = stored {
        // Unpins through the queue, after the removals that the node ordered before it knew the state.
        let _ = queue.run(move |_| drop(pin)).await;
    }
    Ok(())
}

/// Chooses the disk of an instance that has no data here. Other data moves at its start, when the old version has ended.
async fn place_first_state(client: &Client, instance: &Instance) -> Result<(), ReplyError> {
    let of = instance.clone();
    let found = client.query(move |services, node| {
        let disk = node.ordered(&of).map(|(spec, _)| spec.disk().map(str::to_owned));
        (services.copies.stores(), disk, node.newest_state(&of).is_some())
    });
    let (stores, disk, has_data) = found.await.map_err(failed)?;
    let disk = disk.ok_or_else(|| failed("its deployment has not arrived yet"))?;
    if disk.is_none() || has_data || client.services.workers.has(instance) {
        return Ok(());
    }

    let instance = instance.clone();
    on_thread(move || stores.place(&instance, disk.as_deref())).await?.map_err(failed)
}

/// Asks this board for the upload, and then each other one.
async fn fetch(
    client: &Client,
    instance: &Instance,
    id: CheckpointId,
) -> Result<(Queue, Pin), ReplyError> {
    place_first_state(client, instance).await?;
    let of = instance.clone();
    let found = client.query(move |services, node| {
        let others = node.members().iter().map(|(id, _)| *id).filter(|id| *id != node.id());
        let boards = with_names(node, [node.id()].into_iter().chain(others));
        (boards, services.copies.store_for(&of), services.copies.inputs())
    });
    let (boards, queue, inputs) = found.await.map_err(failed)?;
    let (queue, name) = (queue.map_err(failed)?, instance.to_string());
    let (uploads, of) = (Uploads::of(&client.home, &name), name.clone());
    let here = queue.run(move |worker| {
        uploads.movable(&of, id).map_or(Ok(false), |it| worker.storage.take_upload(&it))?;
        worker.storage.pin_given(id)
    });
    let (pin, is_here) = here.await.map_err(failed)?.map_err(failed)?;
    let which = Which { in_parts: true, by_bulk: true, ..Which::default() };
    let mut failure = failed("no board that is up has it. Start that board, or restore it again");
    for (from, board) in boards {
        let offer = client.open_state((from, &board), &name, Verb::GetUpload, &which);
        let result = match if is_here { Ok(None) } else { offer.await } {
            _ if is_here => Ok(Transferred::default()),
            Ok(Some(reader)) => download(&queue, &reader, id).await,
            Err(error) if error.code == BY_BULK => client.fetch_by_bulk(instance, id, from).await,
            Err(error) if error.code != NO_STATE && error.code != "refused" => Err(error),
            Ok(None) | Err(_) => continue,
        };
        match result {
            Ok(cost) => {
                let (uploads, name) = (Uploads::of(&client.home, &name), name.clone());
                on_thread(move || uploads.remove_if_space_is_low(&name, id)).await?;
                let instance = instance.clone();
                let fetched = Input::Fetched { instance, id, from, result: Ok(cost) };
                return inputs.send(fetched).await.map(|()| (queue, pin)).map_err(failed);
            }
            Err(error) => failure = failed(format!("{board}: {}", error.message)),
        }
    }
    Err(failure)
}

/// Brings a state with a given id into a store. Only the chunks that the store lacks travel. Pin the state first.
pub(super) async fn download(
    queue: &Queue,
    reader: &StateReader,
    id: CheckpointId,
) -> Result<Transferred, ReplyError> {
    if comes_in_parts(reader.part()) {
        let stored = reader.feed_parts(|mut source| {
            queue.run(move |worker| worker.storage.receive_upload(id, &mut source))
        });
        stored.await?.map_err(failed)?.map_err(failed)?;
        let state_bytes = reader.part().bytes;
        return Ok(Transferred { wire_bytes: state_bytes, state_bytes, full: true });
    }
    let state = reader.manifest().clone();
    let of = state.clone();
    let lacking = queue.run(move |worker| {
        check_name(&of, id).and_then(|()| worker.storage.lacking(distinct(&of)))
    });
    let wanted = lacking.await.map_err(failed)?.map_err(failed)?;
    let wire_bytes = wanted.iter().map(|(_, length)| u64::from(*length)).sum();
    let state_bytes = state.files().map(|(_, body)| body.size).sum();
    let stored = reader.feed(&wanted, |arriving| {
        queue.run(move |worker| {
            worker.storage.store_upload(&state, std::iter::from_fn(|| arriving.next()))
        })
    });
    stored.await?.map_err(failed)?.map_err(failed)?;
    Ok(Transferred { wire_bytes, state_bytes, full: true })
}

/// Removes the uploads from which a service has started, and the old uploads for which no service waits.
async fn clean_up(client: &Client) -> Result<(), Gone> {
    let further = places::on_further_disks(&client.home).into_iter().map(|(_, folder)| folder);
    for data_folder in BTreeSet::from_iter(further.chain([client.home.to_path_buf()])) {
        clean_up_disk(client, Uploads::at(&data_folder)).await?;
    }
    Ok(())
}

async fn clean_up_disk(client: &Client, uploads: Uploads) -> Result<(), Gone> {
    let listed = uploads.clone();
    let mut all = spawn_blocking(move || listed.list()).await.unwrap_or_default();
    if all.is_empty() {
        return Ok(());
    }
    let obsolete = client.query(move |_, node| {
        all.retain(|upload| is_obsolete(node, upload));
        all
    });
    let obsolete = obsolete.await?;
    // The next check tries again.
    let _ = on_thread(move || obsolete.iter().for_each(|upload| uploads.remove(upload))).await;
    Ok(())
}

fn is_obsolete(node: &Node, upload: &Upload) -> bool {
    let directory = node.directory();
    let instance = directory.instance_named(&Name::capped(&upload.instance));
    match row_of(node, &instance).filter(|row| row.base == upload.id) {
        Some(row) => {
            directory.serving(&instance).is_some_and(|it| it.epoch == row.epoch && it.runs)
        }
        None => upload.is_old && directory.newest().is_some(),
    }
}
