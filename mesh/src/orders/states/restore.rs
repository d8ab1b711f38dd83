//! Runs a revision with states and blobs that come from outside of the mesh.
//!
//! ```text
//! parts, states ─▶ a board ─▶ Run, which names the states of new instances ─▶ Restore for each instance that existed
//! ```

use std::fmt::{self, Debug};
use std::io::{self, Read};
use std::sync::Arc;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::order::{Action, Instance};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_PLACES;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::{ChunkId, SealedManifest};

use super::super::follow::{Goal, IMAGES_WAIT};
use super::super::{Channel, Error, Orders, Progress, Result, Revision, Run, Started};
use super::{Boards, Failures, Part, of_board, refused};
use crate::copies::store_worker::to_checkpoint_id;
use crate::copies::uploads::with_upload_id;
use crate::remote::blobs;
use crate::remote::pipe::{self, Pipe, failed};
use crate::remote::states::chunks::{blocking, offer, pack};

/// The boards that are tried for one upload.
const TRIES_MAX: usize = 3;
/// The code of an error of this side, which no other board would fix.
const UNREADABLE: &str = "unreadable";

/// Opens the bytes of a blob. It is called on a thread that may block, and perhaps once for each of several boards.
pub type OpenPart = Arc<dyn Fn(&Part) -> io::Result<Box<dyn Read + Send>> + Send + Sync>;

/// The initial state of one instance, which the caller uploads to the mesh.
#[derive(Clone)]
#[non_exhaustive]
pub struct InitialState {
    /// The number of the instance: 0, or that of a shard.
    pub ordinal: u16,
    /// Its files.
    pub manifest: SealedManifest,
    /// Their content. It is read on a thread that may block.
    pub chunks: Arc<dyn ChunkSource + Send + Sync>,
}

/// What a service gets back beside its order. Make it with `Restored::default()`.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Restored {
    /// One state for each instance that has one.
    pub states: Vec<InitialState>,
    /// The blobs of its images and imports that are available, and a function that opens each one. Other images come from
    /// their registries.
    pub parts: Option<(Vec<Part>, OpenPart)>,
}

impl InitialState {
    /// The state of the instance with this number.
    pub fn new(
        ordinal: u16,
        manifest: SealedManifest,
        chunks: Arc<dyn ChunkSource + Send + Sync>,
    ) -> Self {
        Self { ordinal, manifest, chunks }
    }
}

impl Orders {
    /// Runs a revision with these states, and waits until it runs. A service that does not exist begins with them. In one
    /// that exists, they replace the current states, whose files are set aside. Blobs and states are on a board, and
    /// verified, before any order is given.
    ///
    /// # Errors
    /// A state or blob cannot be read or stored, and then nothing has changed. Or as for [`Orders::run_revision`].
    pub async fn restore_revision(&self, revision: &Revision, with: &Restored) -> Result<Started> {
        let mut revision = revision.clone();
        let name = revision.spec.name.clone();
        if !with.states.is_empty() {
            self.add_instances_for(&mut revision, &with.states).await?;
        }
        let mut before = self.instances_of(&name).await?;
        before.retain(|it| it.service() == &*name);
        if !before.is_empty() && !with.states.is_empty() {
            drop_missing_archives(&mut revision.spec, with)?;
        }
        if let Some((parts, open)) = &with.parts {
            self.put_parts(&mut revision.spec, parts, open).await?;
        }
        let (mut initial_states, mut replaced) = (Vec::new(), Vec::new());
        for state in &with.states {
            let current = before.iter().find(|it| it.ordinal == state.ordinal);
            let id = self.put_state(&name, state, current).await?;
            initial_states.push((state.ordinal, id));
            replaced.extend(current.map(|it| (it.instance.clone(), id)));
        }
        let goal = Goal::of_scale(&name, revision.spec.later.placement.instances(), &[]);
        // A trial on the current data may fail, and would bring the current version back. A stopped service has no trial.
        let pauses = revision.spec.later.update_by_move
            && !replaced.is_empty()
            && before.iter().any(|it| {
                !matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping)
            });
        if pauses {
            self.stop(&name).await?;
        }
        let run = Run::of_revision(revision, "restore".to_owned());
        let run = Run { set_aside: !replaced.is_empty(), ..run };
        // An instance that is removed meanwhile is new for the master, so the order names all states.
        let started = Orders { initial_states, ..self.clone() }.run(&run).await;
        match started {
            // The program of the revision need not work with the state that is about to be replaced.
            Ok(_) | Err(Error::NotRunning { .. }) if !replaced.is_empty() => {}
            Err(error) if pauses => {
                if let Err(why) = self.order(Action::Start(name.clone())).await {
                    self.report(Progress::Warning(&format!("{name} stays stopped: {why}")));
                }
                return Err(error);
            }
            started => return started,
        }
        let _step = self.step(Progress::Began(&format!("{name} gets its state")));
        for (instance, id) in replaced {
            self.replace_state(&instance, id).await?;
        }
        let first = self.follow(&goal).await?.into_iter().next();
        Ok(first.map_or(Started::Pending(name.to_string()), |it| Started::Running(it.into())))
    }

    /// Checks that the mesh can take these states, and gives the service an instance for each of them.
    async fn add_instances_for(
        &self,
        revision: &mut Revision,
        states: &[InitialState],
    ) -> Result<()> {
        let name = revision.spec.name.to_string();
        if revision.is_everywhere || revision.spec.state.is_none() {
            return Err(Error::Usage(format!("{name} has no state folder, so it takes no state")));
        }
        if self.board.status().await?.wire < WIRE_PLACES {
            let message = format!("update all boards first: older ones cannot restore {name}");
            return Err(refused("update-first", message));
        }
        let count = states.iter().map(|it| it.ordinal.saturating_add(1)).max().unwrap_or(1);
        if count > revision.spec.later.placement.instances() {
            revision.spec.later.placement.count = count;
            revision.spec.check().map_err(|why| Error::Usage(format!("{name}: {why}")))?;
            self.report(Progress::Note(&format!(
                "{name} gets {count} instances, one for each state."
            )));
        }
        Ok(())
    }

    /// Uploads a state, and returns its name. An instance that exists gets it on its active.
    async fn put_state(
        &self,
        service: &Name,
        state: &InitialState,
        current: Option<&InstanceView>,
    ) -> Result<CheckpointId> {
        let instance = Instance { service: service.clone(), ordinal: state.ordinal }.to_string();
        let _step = self.step(Progress::Began(&format!("sending the state of {instance}")));
        let manifest =
            with_upload_id(&state.manifest).map_err(|it| Error::Failed(it.to_string()))?;
        let mut boards = self.boards_for(&[]).await?.others;
        boards.retain(|board| current.is_none_or(|it| it.active == board.name));
        let mut failures = Failures::default();
        for board in boards.iter().take(TRIES_MAX) {
            let sent = match self.task_for(board.node, &instance, Verb::PutState, &()).await? {
                Ok(channel) => send_state(&channel, &manifest, &state.chunks).await,
                Err(error) => Err(error),
            };
            match sent {
                Ok(()) => return Ok(to_checkpoint_id(manifest.ckpt)),
                Err(error) if error.code == UNREADABLE => return Err(Error::Refused(error)),
                Err(error) => failures.add(board, error),
            }
        }
        let down = format!(
            "the board of {instance} is down. Wait for the takeover, or remove the service first: `{} rm {service} --force`",
            self.program
        );
        Err(failures.or("unreachable", down))
    }

    /// Uploads blobs to the board behind the API. An archive goes to the board that the order names for it, if that is up.
    async fn put_parts(
        &self,
        spec: &mut ServiceSpec,
        parts: &[Part],
        open: &OpenPart,
    ) -> Result<()> {
        let Some(mut all) = spec.containers() else { return Ok(()) };
        let _step = self.step(Progress::Began(&format!("sending the images of {}", spec.name)));
        let Boards { others: up, .. } = self.boards_for(&[]).await?;
        let here = up.first().ok_or_else(|| Error::Failed("no board is up".to_owned()))?;
        let board_of = |packer| up.iter().find(|it| Some(it.node) == packer).unwrap_or(here);
        for part in parts {
            let mut boards = Vec::new();
            for seed in all.seeds.values_mut().filter(|seed| seed.digest == part.digest) {
                boards.push(board_of(seed.packer));
                seed.packer = seed.packer.map(|packer| board_of(Some(packer)).node);
            }
            for board in if boards.is_empty() { vec![here] } else { boards } {
                self.put_part(board, &spec.name, part, open).await?;
            }
        }
        if spec.containers().is_some_and(|before| before.seeds != all.seeds) {
            spec.later.containers = Text::capped(&all.to_json()?);
        }
        Ok(())
    }

    pub(in crate::orders) async fn put_part(
        &self,
        board: &NodeView,
        service: &str,
        part: &Part,
        open: &OpenPart,
    ) -> Result<()> {
        let sent = match self.task_for(board.node, service, Verb::PutPart, part).await? {
            Ok(channel) => send_part(&channel, part, open).await,
            Err(error) => Err(error),
        };
        sent.map_err(|error| Error::Refused(of_board(board, error)))
    }

    /// Lets an instance begin again with an upload, and waits until the board behind the API knows that.
    async fn replace_state(&self, instance: &str, at: CheckpointId) -> Result<()> {
        let mut tries = 1;
        let epoch = loop {
            let epoch = self.find(instance).await?.map_or(0, |it| it.epoch);
            match self.order(Action::Restore { service: Name::capped(instance), at }).await {
                // Retry: a failing instance moves from board to board, which conflicts with this order.
                Err(error) if error.code() == "conflict" && tries < TRIES_MAX => tries += 1,
                ordered => break ordered.map(|()| epoch)?,
            }
        };
        self.wait(instance, IMAGES_WAIT, |it| it.epoch > epoch).await.map(drop)
    }
}

/// Drops the missing import archives whose files are in the restored states. In a service that exists, the revision
/// first runs on the current data. The board fetches each archive before that, so a missing archive would block the
/// restore.
fn drop_missing_archives(spec: &mut ServiceSpec, with: &Restored) -> Result<()> {
    let Some(mut all) = spec.containers() else { return Ok(()) };
    let has_state = |ordinal| with.states.iter().any(|it| it.ordinal == ordinal);
    let each_has_state = (0..spec.later.placement.instances()).all(has_state);
    let parts = with.parts.as_ref().map_or(&[][..], |(parts, _)| parts);
    let mut seeds = all.seeds.clone();
    seeds.retain(|volume, seed| {
        let is_in_states = if all.can_write(volume) { has_state(0) } else { each_has_state };
        !is_in_states || parts.iter().any(|it| it.digest == seed.digest)
    });
    if seeds != all.seeds {
        all.seeds = seeds;
        spec.later.containers = Text::capped(&all.to_json()?);
    }
    Ok(())
}

async fn send_state(
    channel: &Channel,
    manifest: &SealedManifest,
    chunks: &Arc<dyn ChunkSource + Send + Sync>,
) -> pipe::Result<()> {
    let read = |ids: Vec<ChunkId>| {
        let chunks = chunks.clone();
        let packed = blocking(move || pack(&*chunks, &ids));
        async { packed.await?.map_err(|why| pipe::error(UNREADABLE, why)) }
    };
    offer(Pipe::of_asker(channel), manifest, read).await
}

async fn send_part(channel: &Channel, part: &Part, open: &OpenPart) -> pipe::Result<()> {
    let pipe = Pipe::of_asker(channel);
    // A board that has the blob ends the task at once.
    if pipe.receive(blobs::PIECE_BYTES).await?.is_some() {
        let (open, of) = (open.clone(), part.clone());
        blobs::send(pipe, blocking(move || open(&of)).await?.map_err(failed)?, part.bytes).await?;
        pipe.receive(0).await?;
    }
    Ok(())
}

impl Debug for InitialState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state {} for instance {}", self.manifest.ckpt, self.ordinal)
    }
}

impl Debug for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restored").field("states", &self.states).finish_non_exhaustive()
    }
}
