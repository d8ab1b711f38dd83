//! Reads states, and the blobs of images and imports, from the boards that have them. [`restore`] brings them back.

#[path = "commands/restore.rs"]
mod restore;
mod upload;

use std::io::Write;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{InstanceView, NodeView, ReplyError};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::Verb;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

pub use self::restore::{InitialState, OpenPart, Restored};
use super::{Channel, Error, Orders, Result};
pub use crate::remote::blobs::Part;
use crate::remote::pipe::{self, NO_PART, NO_STATE, Pipe, TOO_LARGE};
pub use crate::remote::states::StateReader;
use crate::remote::{blobs, service_task, states};

/// The maximum number of boards that are asked for one state or blob.
const BOARDS_MAX: usize = 32;

/// Which state of an instance is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StateAt {
    /// What the service has written until now.
    Present,
    /// The state of this name.
    Named(CheckpointId),
}

/// The boards that are up.
pub(super) struct Boards {
    /// The boards that are active or standby for the instances. The active of the first instance comes first.
    own: Vec<NodeView>,
    /// The others, with the board behind the API first.
    pub(super) others: Vec<NodeView>,
}

/// The first failure that says more than "not here".
#[derive(Default)]
pub(super) struct Failures(Option<ReplyError>);

impl Orders {
    /// Opens a state of an instance such as `web` or `web.2`. It comes from the active, else from the standby or another board.
    /// None: the instance has no state folder, or it has never run.
    ///
    /// # Errors
    /// There is no such instance or state, no board that has it answers, or this folder has no operator's key. Or the
    /// state is too large for a manifest (code `too-large`).
    pub async fn read_state(&self, instance: &str, at: StateAt) -> Result<Option<StateReader>> {
        self.read_volume(instance, at, None).await
    }

    /// As [`Orders::read_state`], for a state of any size. The manifest of the reader is only that of its current part.
    #[doc(hidden)]
    pub async fn read_state_in_parts(
        &self,
        instance: &str,
        at: StateAt,
    ) -> Result<Option<StateReader>> {
        self.open_state(
            instance,
            states::Which { state: at.id(), volume: None, in_parts: true, by_bulk: false },
        )
        .await
    }

    /// As [`Orders::read_state`]. With `volume`, the reader has only that folder.
    pub(super) async fn read_volume(
        &self,
        instance: &str,
        at: StateAt,
        volume: Option<String>,
    ) -> Result<Option<StateReader>> {
        self.open_state(
            instance,
            states::Which { state: at.id(), volume, in_parts: false, by_bulk: false },
        )
        .await
    }

    async fn open_state(
        &self,
        instance: &str,
        which: states::Which,
    ) -> Result<Option<StateReader>> {
        let Some(view) = self.instances_of(instance).await?.into_iter().next() else {
            return Err(refused("not-found", format!("there is no service `{instance}`")));
        };
        if view.is_everywhere() {
            return Ok(None);
        }
        let (name, mut failures) = (&view.instance, Failures::default());
        let Boards { own, others } = self.boards_for(std::slice::from_ref(&view)).await?;
        let mut newest = None::<StateReader>;
        for board in own.iter().chain(&others).take(BOARDS_MAX) {
            let opened = match self.task_for(board.node, name, Verb::GetState, &which).await? {
                Ok(channel) => StateReader::open(channel, &board.name, &which).await,
                Err(error) => Err(error),
            };
            let is_newer = |it: &StateReader| {
                newest.as_ref().is_none_or(|old| old.manifest().ckpt < it.manifest().ckpt)
            };
            match opened {
                Ok(opened) if which.state.is_some() || own.contains(board) => return Ok(opened),
                Ok(opened) => newest = opened.filter(is_newer).or(newest),
                // Another board could only give an older state.
                Err(error) if error.code == TOO_LARGE => return Err(Error::Refused(error)),
                Err(error) => failures.add(board, error),
            }
        }
        let what = if which.state.is_some() { "such a state" } else { "a state" };
        let missing = format!("no board that is up has {what} of {name}");
        newest.map(Some).ok_or_else(|| failures.or(NO_STATE, missing))
    }

    /// The blobs of an image of a service, as far as its boards have them: an index has only the manifests for their
    /// processors. The archives of imports are blobs too: `Containers::seeds` has their digests and sizes.
    ///
    /// # Errors
    /// The order of the service names no image with this digest, or no board has all of it (code `no-such-part`).
    pub async fn image_parts(&self, service: &str, digest: &str) -> Result<Vec<Part>> {
        let which = blobs::Which { digest: digest.to_owned(), is_list: true };
        let (mut all, mut failures) = (Vec::new(), Failures::default());
        for board in self.boards_with_parts(service).await? {
            let listed = match self.task_for(board.node, service, Verb::GetPart, &which).await? {
                Ok(channel) => Pipe::of_asker(&channel).expect_json::<Vec<Part>>().await,
                Err(error) => Err(error),
            };
            listed.map_or_else(|error| failures.add(&board, error), |parts| all.extend(parts));
        }
        all.sort_unstable();
        all.dedup();
        let missing = format!("no board of {service} that is up has the whole image {digest}");
        if all.is_empty() { Err(failures.or(NO_PART, missing)) } else { Ok(all) }
    }

    /// Writes a blob of an image of a service, or the archive of one of its imports, to `out`, which may block. The digest
    /// is checked at the end: after an error, throw away what was written. Returns the number of bytes.
    ///
    /// # Errors
    /// The order of the service does not name the blob, no board has it (code `no-such-part`), or the board is gone or
    /// silent.
    pub async fn read_part(
        &self,
        service: &str,
        digest: &str,
        out: &mut (dyn Write + Send),
    ) -> Result<u64> {
        let which = blobs::Which { digest: digest.to_owned(), is_list: false };
        let mut failures = Failures::default();
        for board in self.boards_with_parts(service).await? {
            let opened = match self.task_for(board.node, service, Verb::GetPart, &which).await? {
                Ok(it) => Pipe::of_asker(&it).expect_json().await.map(|bytes| (bytes, it)),
                Err(error) => Err(error),
            };
            match opened {
                Ok((bytes, channel)) => {
                    let copied = copy_part(&channel, (digest, bytes), out).await;
                    return copied.map_err(|error| Error::Refused(of_board(&board, error)));
                }
                Err(error) => failures.add(&board, error),
            }
        }
        Err(failures.or(NO_PART, format!("no board of {service} that is up has the part {digest}")))
    }

    /// Gives a board a task about a service. The inner error is specific to that board, so another board may succeed.
    pub(super) async fn task_for(
        &self,
        board: NodeId,
        name: &str,
        verb: Verb,
        details: &impl Serialize,
    ) -> Result<pipe::Result<Channel>> {
        let task = service_task(name, verb, details).map_err(Error::Refused)?;
        match self.begin(board, task).await {
            Err(Error::Refused(error)) => Ok(Err(error)),
            begun => begun.map(Ok),
        }
    }

    pub(super) async fn has_witness(&self) -> Result<bool> {
        Ok(self.board.extended_nodes().await?.iter().any(|it| it.witness))
    }

    /// Removes the witnesses from a list of members. They neither have nor take data.
    pub(super) async fn remove_witnesses(&self, nodes: &mut Vec<NodeView>) {
        let all = self.board.extended_nodes().await.unwrap_or_default();
        nodes.retain(|node| !all.iter().any(|it| it.witness && it.node == node.node));
    }

    pub(super) async fn boards_for(&self, views: &[InstanceView]) -> Result<Boards> {
        let mut up = self.board.status().await?.nodes;
        self.remove_witnesses(&mut up).await;
        up.retain(|it| matches!(it.board_state(), BoardState::Up | BoardState::Suspect));
        let rank = |board: &NodeView| {
            let is_standby = |it: &InstanceView| {
                it.standby.as_ref() == Some(&board.name)
                    && it.boards.get(1).is_none_or(|id| *id == board.node)
            };
            views
                .iter()
                .flat_map(|it| [is_active_of(it, board), is_standby(it)])
                .position(|has_role| has_role)
        };
        up.sort_by_key(|it| (rank(it), !it.me));
        let (own, others) = up.into_iter().partition(|it| rank(it).is_some());
        Ok(Boards { own, others })
    }

    async fn boards_with_parts(&self, service: &str) -> Result<Vec<NodeView>> {
        let views = self.instances_of(service).await?;
        let Boards { mut own, others } = self.boards_for(&views).await?;
        if views.iter().all(InstanceView::is_everywhere) {
            own.extend(others);
        }
        own.truncate(BOARDS_MAX);
        Ok(own)
    }
}

impl StateAt {
    fn id(self) -> Option<CheckpointId> {
        if let Self::Named(id) = self { Some(id) } else { None }
    }
}

impl Failures {
    pub(super) fn add(&mut self, board: &NodeView, error: ReplyError) {
        if ![NO_STATE, NO_PART].contains(&&*error.code) {
            self.0.get_or_insert_with(|| of_board(board, error));
        }
    }

    pub(super) fn or(self, code: &str, missing: String) -> Error {
        self.0.map_or_else(|| refused(code, missing), Error::Refused)
    }
}

/// Names need not be unique. They count only for a view without ids.
fn is_active_of(instance: &InstanceView, board: &NodeView) -> bool {
    instance.boards.first().map_or(instance.active == board.name, |id| *id == board.node)
}

async fn copy_part(
    channel: &Channel,
    (digest, bytes): (&str, u64),
    out: &mut (dyn Write + Send),
) -> pipe::Result<u64> {
    let (mut left, mut sum) = (bytes, Sha256::new());
    while left > 0 {
        let piece = blobs::next_piece(Pipe::of_asker(channel), &mut left).await?;
        sum.update(&piece);
        out.write_all(&piece).map_err(pipe::failed)?;
    }
    let found = format!("sha256:{}", data_encoding::HEXLOWER.encode(&sum.finalize()));
    (found == digest).then_some(bytes).ok_or_else(|| pipe::failed(format!("{digest} is damaged")))
}

pub(super) fn of_board(board: &NodeView, ReplyError { code, message }: ReplyError) -> ReplyError {
    ReplyError { code, message: format!("{}: {message}", board.name) }
}

fn refused(code: &str, message: String) -> Error {
    Error::Refused(ReplyError { code: code.to_owned(), message })
}
