//! Uploads states and blobs to a board. An upload changes no service.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hedgerow_copies::state::to_checkpoint_id;
use hedgerow_copies::uploads::with_upload_id;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_IN_PLACE;
use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::{ChunkId, SealedManifest};
use hedgerow_volume::parts;

use super::{Boards, Failures, boards_for, is_active_of, of_board};
use crate::orders::specs::set_containers;
use crate::orders::{Error, Part, Progress, Result, Session, StateReader};
use crate::remote::pipe::{self, Pipe, failed};
use crate::remote::states::chunks::{Wanted, blocking, distinct, offer_part, pack};
use crate::remote::states::source::{self, UNREADABLE};
use crate::remote::{Channel, blobs};

/// The boards that are tried for one upload.
const TRIES_MAX: usize = 3;

/// Opens the bytes of a blob. It is called on a thread that may block, and perhaps once for each of several boards.
pub type OpenPart = Arc<dyn Fn(&Part) -> io::Result<Box<dyn Read + Send>> + Send + Sync>;

type OpenState = Arc<dyn Fn() -> io::Result<Box<dyn parts::Source + Send>> + Send + Sync>;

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
    /// If `manifest` is only a first part: the bytes of the whole state, and what reads it.
    parts: Option<(u64, OpenState)>,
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

/// The uploaded states from which the instances of one order start.
#[derive(Clone, Default)]
pub(in crate::orders) struct Uploads {
    /// The name of each state, by the ordinal of its instance.
    pub(in crate::orders) states: Vec<(u16, CheckpointId)>,
    /// How much the boards must unpack before the instances start.
    pub(in crate::orders) bytes: u64,
}

impl InitialState {
    /// The state of the instance with this number.
    pub fn new(
        ordinal: u16,
        manifest: SealedManifest,
        chunks: Arc<dyn ChunkSource + Send + Sync>,
    ) -> Self {
        Self { ordinal, manifest, chunks, parts: None }
    }

    /// A state of any size. `open` is called once for each attempt. Blocks.
    #[doc(hidden)]
    pub fn in_parts<S: parts::Source + Send + Sync + 'static>(
        ordinal: u16,
        open: impl Fn() -> io::Result<S> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let mut source = open()?;
        let first = source.next_part()?;
        let open: OpenState = Arc::new(move || Ok(Box::new(open()?)));
        let parts = (!first.is_whole()).then_some((first.bytes, open));
        Ok(Self { ordinal, manifest: first.manifest, chunks: Arc::new(source), parts })
    }
}

/// Where the state of an upload comes from.
pub(in crate::orders) enum Origin<'a> {
    Caller(&'a InitialState),
    Board(&'a mut StateReader),
}

impl Origin<'_> {
    /// None: the state has several parts.
    fn manifest(&self) -> Option<&SealedManifest> {
        match self {
            Self::Caller(state) => state.parts.is_none().then_some(&state.manifest),
            Self::Board(reader) => reader.part().is_whole().then(|| reader.manifest()),
        }
    }

    /// Call it before the upload.
    pub(in crate::orders) fn bytes(&self) -> u64 {
        match self {
            Self::Caller(InitialState { parts: Some((bytes, _)), .. }) => *bytes,
            Self::Caller(state) => state.manifest.chunks().map(|(_, bytes)| u64::from(bytes)).sum(),
            Self::Board(reader) => reader.part().bytes,
        }
    }

    /// As [`offer_part`]. `on_read` gets the bytes of each request.
    async fn offer(
        &self,
        pipe: Pipe<'_>,
        part: &parts::Part,
        on_read: impl Fn(u64),
    ) -> pipe::Result<bool> {
        let lengths: BTreeMap<ChunkId, u32> = part.manifest.chunks().collect();
        let read = |ids: Vec<ChunkId>| {
            let wanted: Vec<Wanted> =
                ids.iter().filter_map(|id| Some((*id, *lengths.get(id)?))).collect();
            on_read(wanted.iter().map(|(_, bytes)| u64::from(*bytes)).sum());
            self.packed(wanted)
        };
        offer_part(pipe, part, read).await
    }

    async fn packed(&self, wanted: Vec<Wanted>) -> pipe::Result<Vec<u8>> {
        let ids: Vec<ChunkId> = wanted.iter().map(|(id, _)| *id).collect();
        let packed = match self {
            Self::Caller(state) => {
                let chunks = state.chunks.clone();
                blocking(move || pack(&*chunks, &ids)).await?
            }
            Self::Board(reader) => {
                reader.feed(&wanted, |chunks| blocking(move || pack(&chunks, &ids))).await??
            }
        };
        packed.map_err(|why| pipe::error(UNREADABLE, why))
    }
}

/// Uploads a state, and returns its name. An instance that exists gets it on its active, and a new one on its `disk`.
pub(in crate::orders) async fn put_state(
    session: &Session,
    (instance, disk): (&str, Option<&str>),
    mut origin: Origin<'_>,
    current: Option<&InstanceView>,
) -> Result<CheckpointId> {
    let _step = session.step(Progress::Downloading(instance));
    let manifest = origin.manifest().map(with_upload_id).transpose().map_err(Error::failed)?;
    if manifest.is_none() && session.wire().await? < WIRE_IN_PLACE {
        let message = format!(
            "update all boards first: older ones cannot take this much data for {instance}"
        );
        return Err(Error::refused("update-first", message));
    }
    let mut boards = boards_for(session, &[]).await?.others;
    boards.retain(|board| current.is_none_or(|it| is_active_of(it, board)));
    let mut failures = Failures::default();
    for board in boards.iter().take(TRIES_MAX) {
        let sent = match session.task_for(board.node, instance, Verb::PutState, &disk).await? {
            Ok(channel) => send_state(session, &channel, manifest.as_ref(), &mut origin).await,
            Err(error) => Err(error),
        };
        match sent {
            Ok(id) => return Ok(id),
            Err(error) if error.code == UNREADABLE => return Err(Error::Refused(error)),
            Err(error) => failures.add(board, error),
        }
    }
    Err(failures.or("unreachable", format!("the board of {instance} is down")))
}

/// Returns the name of the state. Without a `manifest`, the board chooses it.
async fn send_state(
    session: &Session,
    channel: &Channel,
    manifest: Option<&SealedManifest>,
    origin: &mut Origin<'_>,
) -> pipe::Result<CheckpointId> {
    let of = manifest
        .map_or(origin.bytes(), |it| distinct(it).iter().map(|(_, bytes)| u64::from(*bytes)).sum());
    let (pipe, sent) = (Pipe::of_asker(channel), AtomicU64::new(0));
    let on_read = |more| {
        session.report(Progress::Bytes { bytes: sent.fetch_add(more, Ordering::Relaxed), of })
    };
    if let Some(manifest) = manifest {
        origin.offer(pipe, &parts::Part::whole(manifest.clone()), on_read).await?;
        return Ok(to_checkpoint_id(manifest.ckpt));
    }
    let pipe = pipe.without_work_limit();
    if let Origin::Caller(InitialState { parts: Some((_, open)), .. }) = origin {
        let open = open.clone();
        let parts = blocking(move || open()).await?.map_err(|why| pipe::error(UNREADABLE, why))?;
        source::offer(pipe, parts, on_read).await?;
    } else if let Origin::Board(reader) = origin {
        loop {
            let part = reader.part().clone();
            let wants_more = Origin::Board(reader).offer(pipe, &part, on_read).await?;
            if !wants_more || !reader.advance().await? {
                break;
            }
        }
    }
    pipe.expect_json().await
}

/// Uploads blobs to the board behind the API. An archive goes to the board that the order names for it, if that is up.
pub(in crate::orders) async fn put_parts(
    session: &Session,
    spec: &mut ServiceSpec,
    parts: &[Part],
    open: &OpenPart,
) -> Result<()> {
    let Some(mut all) = spec.containers() else { return Ok(()) };
    let _step = session.step(Progress::Began(&format!("sending the images of {}", spec.name)));
    let Boards { others: up, .. } = boards_for(session, &[]).await?;
    let here = up.first().ok_or_else(|| Error::Failed("no board is up".to_owned()))?;
    let board_of = |packer| up.iter().find(|it| Some(it.node) == packer).unwrap_or(here);
    for part in parts {
        let mut boards = Vec::new();
        for seed in all.seeds.values_mut().filter(|seed| seed.digest == part.digest) {
            boards.push(board_of(seed.packer));
            seed.packer = seed.packer.map(|packer| board_of(Some(packer)).node);
        }
        for board in if boards.is_empty() { vec![here] } else { boards } {
            put_part(session, board, &spec.name, part, open).await?;
        }
    }
    if spec.containers().is_some_and(|before| before.seeds != all.seeds) {
        set_containers(spec, &all)?;
    }
    Ok(())
}

pub(in crate::orders) async fn put_part(
    session: &Session,
    board: &NodeView,
    service: &str,
    part: &Part,
    open: &OpenPart,
) -> Result<()> {
    let sent = match session.task_for(board.node, service, Verb::PutPart, part).await? {
        Ok(channel) => send_part(&channel, part, open).await,
        Err(error) => Err(error),
    };
    sent.map_err(|error| Error::Refused(of_board(board, error)))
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
        write!(f, "snapshot {} for instance {}", self.manifest.ckpt, self.ordinal)
    }
}

impl Debug for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restored").field("states", &self.states).finish_non_exhaustive()
    }
}
