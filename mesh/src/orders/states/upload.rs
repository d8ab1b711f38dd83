//! Uploads states and blobs to a board. An upload changes no service.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use hedgerow_replication::{ChunkId, SealedManifest};

use super::super::{Channel, Error, Orders, Progress, Result};
use super::{Boards, Failures, InitialState, OpenPart, Part, StateReader, is_active_of, of_board};
use crate::copies::store_worker::to_checkpoint_id;
use crate::copies::uploads::with_upload_id;
use crate::remote::blobs;
use crate::remote::pipe::{self, Pipe, failed};
use crate::remote::states::chunks::{Wanted, blocking, offer, pack};

/// The boards that are tried for one upload.
const TRIES_MAX: usize = 3;
/// The code of an error of the source, which no other board would fix.
const UNREADABLE: &str = "unreadable";

/// Where the state of an upload comes from.
#[derive(Clone, Copy)]
pub(super) enum Origin<'a> {
    Caller(&'a InitialState),
    Board(&'a StateReader),
}

impl<'a> Origin<'a> {
    fn manifest(self) -> &'a SealedManifest {
        match self {
            Self::Caller(state) => &state.manifest,
            Self::Board(reader) => reader.manifest(),
        }
    }

    pub(super) fn bytes(self) -> u64 {
        self.manifest().chunks().map(|(_, bytes)| u64::from(bytes)).sum()
    }

    async fn packed(self, wanted: Vec<Wanted>) -> pipe::Result<Vec<u8>> {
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

impl Orders {
    /// Uploads a state, and returns its name. An instance that exists gets it on its active.
    pub(super) async fn put_state(
        &self,
        instance: &str,
        origin: Origin<'_>,
        current: Option<&InstanceView>,
    ) -> Result<CheckpointId> {
        let _step = self.step(Progress::Downloading(instance));
        let manifest =
            with_upload_id(origin.manifest()).map_err(|it| Error::Failed(it.to_string()))?;
        let mut boards = self.boards_for(&[]).await?.others;
        boards.retain(|board| current.is_none_or(|it| is_active_of(it, board)));
        let mut failures = Failures::default();
        for board in boards.iter().take(TRIES_MAX) {
            let sent = match self.task_for(board.node, instance, Verb::PutState, &()).await? {
                Ok(channel) => self.send_state(&channel, &manifest, origin).await,
                Err(error) => Err(error),
            };
            match sent {
                Ok(()) => return Ok(to_checkpoint_id(manifest.ckpt)),
                Err(error) if error.code == UNREADABLE => return Err(Error::Refused(error)),
                Err(error) => failures.add(board, error),
            }
        }
        Err(failures.or("unreachable", format!("the board of {instance} is down")))
    }

    async fn send_state(
        &self,
        channel: &Channel,
        manifest: &SealedManifest,
        origin: Origin<'_>,
    ) -> pipe::Result<()> {
        let lengths: BTreeMap<ChunkId, u32> = manifest.chunks().collect();
        let (of, sent) = (lengths.values().copied().map(u64::from).sum(), AtomicU64::new(0));
        let read = |ids: Vec<ChunkId>| {
            let wanted: Vec<Wanted> =
                ids.iter().filter_map(|id| Some((*id, *lengths.get(id)?))).collect();
            let more = wanted.iter().map(|(_, bytes)| u64::from(*bytes)).sum();
            self.report(Progress::Bytes { bytes: sent.fetch_add(more, Ordering::Relaxed), of });
            origin.packed(wanted)
        };
        offer(Pipe::of_asker(channel), manifest, read).await
    }

    /// Uploads blobs to the board behind the API. An archive goes to the board that the order names for it, if that is up.
    pub(super) async fn put_parts(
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
