//! Runs [scrubs](hedgerow_copies::storage::scrub), monthly and by command, and fetches damaged chunks from the other board.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use hedgerow_copies::damage::{
    DamageLog, Message, Note, Position, Scrubbed, Step, WantedChunks, in_head,
};
use hedgerow_copies::error::StorageError;
use hedgerow_copies::log::Repair;
use hedgerow_copies::storage::give_way::reclaim_space_for_plain_services;
use hedgerow_copies::storage::scrub::wanted_after_takeover;
use hedgerow_copies::worker::StoreWorker;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::Row;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_replication::ChunkId;
use hedgerow_replication::store::SliceStart;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::places;
use hedgerow_sys::tasks::spawn;
use hedgerow_volume::volume::{Chunk, Slot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::states::{row_of, with_names};
use crate::agent::Client;
use crate::board::home::Home;
use crate::remote::pipe::{NO_STATE, Pipe, Result, failed, garbled};
use crate::remote::states::Which;
use crate::remote::states::chunks::Batch;
use crate::remote::{Asker, Channel, service_task};

/// The time between two looks for a pass that is due, and before the first one.
const POLL_INTERVAL: Duration = Duration::from_secs(20 * 60);
/// The time between two looks for damage that a reader has found, and for states that the guard has given up.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(30);
/// The time between two looks for a former active with intact chunks. It keeps them only for a few states.
const RETURN_INTERVAL: Duration = Duration::from_secs(2);
/// After so many errors, the request of a service fails.
const REPAIR_ATTEMPTS: u32 = 3;
/// So many chunks fit into the details of one task.
const WANTED_MAX: usize = 32;
/// The least pause between two slices in the background.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause is this many times as long as the slice took, so that a busy disk is left alone.
const PAUSE_FACTOR: u32 = 10;
/// The position is written to the disk after this many slices.
const SAVE_SLICES: u64 = 256;

/// The other board of an instance.
enum Peer {
    Up(NodeId, String),
    Down,
    None,
}

/// One scrub of the copies of an instance on this board.
struct Pass {
    instance: Instance,
    at: Option<Position>,
    found: Scrubbed,
    left_bytes: u64,
    volume_bytes: u64,
}

impl Pass {
    fn new(instance: Instance, from: Position) -> Self {
        let at = Some(from);
        Self { instance, at, found: Scrubbed::default(), left_bytes: 0, volume_bytes: 0 }
    }

    /// Verifies and repairs one slice. False: the pass has ended.
    async fn advance(&mut self, client: &Client) -> Result<bool> {
        let Some(at) = self.at.clone() else {
            let end = |it: &mut StoreWorker| {
                DamageLog(&it.site).change_scrub_note(|note| note.end_pass(unix_now()))
            };
            return client.scrub_job(&self.instance, end).await.map(|()| false);
        };
        // Damage that was found is handled even if the command is interrupted.
        let step = spawn(client.clone().scrub_step(self.instance.clone(), at));
        let step = step.await.map_err(failed)??;
        self.found.include(step.found);
        self.volume_bytes = step.volume_bytes;
        (self.at, self.left_bytes) = (step.next, step.left_bytes);
        Ok(true)
    }
}

impl Client {
    /// Runs until the node stops.
    pub(super) async fn scrub_monthly(self) {
        let passes = async {
            while self.runs_after(POLL_INTERVAL).await {
                for instance in self.scrubbed_instances().await {
                    if let Err(error) = self.scrub_if_due(&instance).await {
                        tracing::warn!(%instance, error.message, "its scrub continues later");
                    }
                }
            }
        };
        let suspects = async {
            while self.runs_after(SUSPECT_INTERVAL).await {
                let further = places::on_further_disks(&self.home).into_iter().map(|it| it.1);
                for data_folder in further.chain([PathBuf::from(&*self.home)]) {
                    self.read_disk(move |_| reclaim_space_for_plain_services(&data_folder)).await;
                }
                for instance in self.scrubbed_instances().await {
                    self.drop_lost_states(&instance).await;
                    if let Err(error) =
                        self.scrub_job(&instance, |worker| worker.storage.check_history()).await
                    {
                        tracing::warn!(%instance, error.message, "the space of its older snapshots is unknown");
                    }
                    if let Err(error) = self.scrub_suspect(&instance).await {
                        tracing::warn!(%instance, error.message, "damage waits for the next scrub");
                    }
                }
            }
        };
        tokio::join!(passes, suspects, self.repair_for_services(), self.repair_after_takeovers());
    }

    /// Drops and reports the states that a file server has given up.
    pub(super) async fn drop_lost_states(&self, instance: &Instance) {
        if let Err(error) = self.scrub_job(instance, |worker| worker.storage.check_guard()).await {
            tracing::warn!(%instance, error.message, "some of its listed snapshots may be lost");
        }
    }

    /// Repairs the damage with which services have started here, as soon as their other board is up.
    async fn repair_after_takeovers(&self) {
        let mut pause = SUSPECT_INTERVAL;
        while self.runs_after(pause).await {
            pause = SUSPECT_INTERVAL;
            for instance in self.scrubbed_instances().await {
                let store = Home::at(&self.home).store(&instance);
                let wanted = self.read_disk(move |_| wanted_after_takeover(&store)).await;
                let Some(wanted) = wanted.filter(|chunks| !chunks.is_empty()) else { continue };
                pause = RETURN_INTERVAL;
                if let Err(error) = self.repair_taints(&instance, &wanted).await {
                    tracing::debug!(%instance, error.message, "its repair is tried again");
                }
            }
        }
    }

    async fn repair_taints(&self, instance: &Instance, wanted: &[Chunk]) -> Result<()> {
        if !matches!(self.scrub_peer(instance).await?, Peer::Up(..)) {
            return Ok(());
        }
        let mut copies = Batch::new();
        self.fetch_slots(instance, wanted, &mut copies).await?;
        self.scrub_job(instance, move |worker| worker.storage.repair_taints(&copies)).await
    }

    /// Repairs the chunks for which services wait.
    async fn repair_for_services(&self) {
        let requests = self.query(|services, _| services.copies.feeds.repairs.subscribe());
        let Ok(mut requests) = requests.await else { return };
        let mut running = BTreeMap::<Instance, JoinHandle<()>>::new();
        loop {
            tokio::select! {
                Ok(()) = requests.changed() => {}
                () = self.services.queries.closed() => return,
            }
            let Some(repair) = requests.borrow().clone() else { continue };
            running.retain(|_, task| !task.is_finished());
            running
                .entry(repair.instance.clone())
                .or_insert_with(|| spawn(self.clone().repair_for_service(repair)));
        }
    }

    async fn repair_for_service(self, repair: Repair) {
        let instance = &repair.instance;
        for _ in 0..REPAIR_ATTEMPTS {
            match self.clone().scrub_step(instance.clone(), in_head(repair.chunk.suspect)).await {
                Ok(step) if step.found.damaged == 0 => return repair.answer(),
                Ok(_) => break,
                Err(error) => tracing::warn!(%instance, error.message, "a repair has failed"),
            }
        }
        repair.answer();
        // This makes a whole pass due.
        let _ = self.scrub_job(instance, |worker| worker.storage.forget_repaired()).await;
    }

    async fn scrubbed_instances(&self) -> Vec<Instance> {
        let stored = self.query(|services, node| {
            let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
            let all = rows.filter(|row| !row.removing).map(Row::instance);
            all.filter(|it| services.copies.store(it).is_some()).collect::<Vec<_>>()
        });
        stored.await.unwrap_or_default()
    }

    /// Repairs the slice in which a reader has found damage.
    async fn scrub_suspect(&self, instance: &Instance) -> Result<()> {
        let store = Home::at(&self.home).store(instance);
        let Some(at) = self.read_disk(move |_| Note::read(&store).suspect()).await.flatten() else {
            return Ok(());
        };
        if matches!(self.scrub_peer(instance).await?, Peer::Down) {
            return Ok(());
        }
        let step = self.clone().scrub_step(instance.clone(), at).await;
        step.and(self.scrub_job(instance, |worker| worker.storage.forget_repaired()).await)
    }

    /// Makes a whole pass without pauses, and sends [`Message`]s.
    pub(in crate::agent) async fn scrub_now(&self, name: &Name, pipe: Pipe<'_>) -> Result<()> {
        let name = name.clone();
        let instance = self.query(move |_, node| node.directory().instance_named(&name));
        let mut pass =
            Pass::new(instance.await.map_err(failed)?, Position::States(SliceStart::default()));
        while pipe.keep_alive(pass.advance(self)).await?? {
            let bytes = pass.found.stored_bytes;
            pipe.send_json(&Message::Progress {
                bytes,
                of: pass.volume_bytes.max(bytes + pass.left_bytes),
            })
            .await?;
        }
        let differs = |it: &mut StoreWorker| Ok(DamageLog(&it.site).has_differing_file());
        pass.found.has_differing_file =
            pipe.keep_alive(self.scrub_job(&pass.instance, differs)).await??;
        pipe.send_json(&Message::Done(pass.found)).await
    }

    async fn scrub_if_due(&self, instance: &Instance) -> Result<()> {
        let store = Home::at(&self.home).store(instance);
        let note = self.read_disk(move |_| Note::read(&store)).await;
        let Some(note) = note.filter(|it| it.is_due(unix_now())) else { return Ok(()) };
        let mut pass = Pass::new(instance.clone(), note.position());
        let mut unsaved = SAVE_SLICES;
        while self.query(|_, node| node.members().is_sick(&node.id())).await.is_ok_and(|it| !it) {
            if let (SAVE_SLICES.., Some(at)) = (unsaved, pass.at.clone()) {
                let save = move |note: &mut Note| note.set_position(&at);
                self.scrub_job(instance, move |worker| {
                    DamageLog(&worker.site).change_scrub_note(save)
                })
                .await?;
                unsaved = 0;
            }
            unsaved += 1;
            let begun = Instant::now();
            let continues = pass.advance(self).await?;
            let pause = (begun.elapsed() * PAUSE_FACTOR).clamp(PAUSE, POLL_INTERVAL);
            if !continues || !self.runs_after(pause).await {
                break;
            }
        }
        Ok(())
    }

    async fn scrub_step(self, instance: Instance, at: Position) -> Result<Step> {
        let mut step =
            self.scrub_job(&instance, move |worker| worker.storage.scrub_slice(at)).await?;
        if let Some(slice) = step.damage.take() {
            let mut copies = Batch::new();
            if let Err(error) = self.fetch_chunks(&instance, &slice.damaged, &mut copies).await {
                tracing::warn!(%instance, error.message, "the other board cannot replace damaged chunks");
            }
            let repair =
                move |worker: &mut StoreWorker| worker.storage.repair_slice(&slice, &copies);
            step.found.include(self.scrub_job(&instance, repair).await?);
        }
        if !step.chunks.is_empty() {
            let (chunks, mut copies) = (std::mem::take(&mut step.chunks), Batch::new());
            let is_final = self.fetch_slots(&instance, &chunks, &mut copies).await.inspect_err(|error| {
                tracing::warn!(%instance, error.message, "the other board cannot replace damaged chunks");
            });
            let repair = move |it: &mut StoreWorker| {
                it.storage.repair_chunks(&chunks, &copies, is_final.is_ok())
            };
            step.found.include(self.scrub_job(&instance, repair).await?);
        }
        Ok(step)
    }

    /// As [`Self::fetch_chunks`], for states in place. After a success, no other board has the missing ones.
    async fn fetch_slots(
        &self,
        instance: &Instance,
        wanted: &[Chunk],
        copies: &mut Batch,
    ) -> Result<()> {
        let board = match self.scrub_peer(instance).await? {
            Peer::Up(board, _) => board,
            Peer::Down => return Err(failed("it is not up")),
            Peer::None => return Ok(()),
        };
        for batch in wanted.chunks(WANTED_MAX) {
            let chunks = batch.iter().map(|it| (it.slot.number, it.slot.index, it.id.0)).collect();
            let task =
                service_task(&instance.to_string(), Verb::GetUpload, &WantedChunks { chunks })?;
            let channel = Channel::new(self.open_remote(board).await.map_err(failed)?);
            channel.begin(board, Asker::Member, task).await?;
            for chunk in batch {
                match Pipe::of_asker(&channel).expect(chunk.len).await? {
                    bytes if bytes.is_empty() => {}
                    bytes if ChunkId::of(&bytes) == chunk.id => copies.push((chunk.id, bytes)),
                    _ => return Err(garbled()),
                }
            }
        }
        Ok(())
    }

    /// Answers [`Self::fetch_slots`].
    pub(in crate::agent) async fn send_chunks(
        &self,
        name: &Name,
        wanted: WantedChunks,
        pipe: Pipe<'_>,
    ) -> Result<()> {
        let name = name.clone();
        let instance = self.query(move |_, node| node.directory().instance_named(&name));
        let instance = instance.await.map_err(failed)?;
        for (number, index, id) in wanted.chunks {
            let find = move |it: &mut StoreWorker| {
                it.storage.find_chunk(Slot::new(number, index), ChunkId(id))
            };
            let found = pipe.keep_alive(self.scrub_job(&instance, find)).await??;
            pipe.send(&found.unwrap_or_default()).await?;
        }
        Ok(())
    }

    async fn scrub_peer(&self, instance: &Instance) -> Result<Peer> {
        let of = instance.clone();
        let peer = self.query(move |_, node| {
            let Some(row) = row_of(node, &of) else { return Peer::Down };
            // The active gives repairs only to its standby and its follower, so no other board may wait for one.
            let repaired = [row.standby, node.best_table().follower(row)];
            let active = repaired.contains(&Some(node.id())).then_some(row.active);
            let peer = if row.active == node.id() { row.standby.or(row.fill) } else { active };
            match with_names(node, peer.into_iter()).pop() {
                Some((board, name)) => Peer::Up(board, name),
                None if peer.is_none() => Peer::None,
                None => Peer::Down,
            }
        });
        peer.await.map_err(failed)
    }

    /// Adds to `copies` those of the `wanted` chunks that the other board has in a common state.
    async fn fetch_chunks(
        &self,
        instance: &Instance,
        wanted: &[ChunkId],
        copies: &mut Batch,
    ) -> Result<()> {
        let Peer::Up(board, board_name) = self.scrub_peer(instance).await? else { return Ok(()) };
        let name = instance.to_string();
        let mut states =
            self.scrub_job(instance, |worker| Ok(worker.storage.scrubbed_states())).await?;
        let mut missing = wanted.to_vec();
        while let Some(id) = states.pop().filter(|_| !missing.is_empty()) {
            let all = missing.clone();
            let ids = self
                .scrub_job(instance, move |worker| Ok(worker.storage.needed_by(id, all)))
                .await?;
            if ids.is_empty() {
                continue;
            }
            let which = Which { state: Some(id), ..Which::default() };
            let opened =
                self.open_state((board, &board_name), &name, Verb::GetUpload, &which).await;
            let mut reader = match opened {
                Ok(Some(reader)) => reader,
                Err(error) if error.code != NO_STATE => return Err(error),
                _ => continue,
            };
            let read = reader.read_chunks(&ids, |id, bytes| {
                copies.push((id, bytes));
                Ok(())
            });
            read.await?;
            missing.retain(|id| !ids.contains(id));
        }
        Ok(())
    }

    /// Runs a job of a store. Without a store, the result is the default. No queue is kept during a pause, because it
    /// holds the lock of the stores.
    pub(super) async fn scrub_job<T: Default + Send + 'static>(
        &self,
        instance: &Instance,
        job: impl FnOnce(&mut StoreWorker) -> std::result::Result<T, StorageError> + Send + 'static,
    ) -> Result<T> {
        let of = instance.clone();
        let queue = self.query(move |services, _| services.copies.store(&of));
        let Some(queue) = queue.await.map_err(failed)? else { return Ok(T::default()) };
        queue.run(job).await.map_err(failed)?.map_err(failed)
    }

    /// Waits. Returns false as soon as the node stops.
    pub(super) async fn runs_after(&self, time: Duration) -> bool {
        timeout(time, self.services.queries.closed()).await.is_err()
    }
}
