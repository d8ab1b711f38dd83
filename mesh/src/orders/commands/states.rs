//! Reads states, and the blobs of images and imports, from the boards that have them. Also waits until a state is safe.

use std::io::Write;

use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use sha2::{Digest as _, Sha256};

use crate::orders::states::{Boards, Failures, boards_for, of_board};
use crate::orders::{Confirmed, Error, Orders, Part, Result, StateAt, StateReader, confirm};
use crate::remote::confirm::Request;
use crate::remote::pipe::{self, NO_PART, NO_STATE, Pipe, TOO_LARGE};
use crate::remote::{Channel, blobs, states};

/// The maximum number of boards that are asked for one state or blob.
pub(super) const BOARDS_MAX: usize = 32;

impl Orders {
    /// Waits until the present data of a service, or of an instance such as `web.2`, is synced on its board and confirmed
    /// by its standby. The service may run or be stopped. There is no time limit while a copy is in progress.
    ///
    /// A board that is down is not awaited. That is a warning and no error, so that an operator can still stop and
    /// repair services. If the instance may continue without the data, [`Confirmed::doubt`] says so too.
    ///
    /// # Errors
    /// The data cannot be synced or captured, or its copy makes no progress (code `not-copied`).
    pub async fn confirm_data(&self, name: &str) -> Result<Vec<Confirmed>> {
        confirm::confirm_data(&self.session, name).await
    }

    /// Keeps the present state of an instance, and waits as [`Orders::confirm_data`] does.
    ///
    /// # Errors
    /// As there; or the master refuses the order.
    pub async fn checkpoint(&self, name: &Name) -> Result<Confirmed> {
        let order = Action::Checkpoint(name.clone());
        let Some(view) = self.instances_of(name).await?.into_iter().next() else {
            return self.order(order).await.map(|_| Confirmed::default());
        };
        // The master answers before the active has the order. So the active must already wait for it.
        let request = Request { awaits_checkpoint: true, pins: None };
        let asked = confirm::ask_to_confirm(&self.session, &view, request).await;
        self.order(order).await?;

        let confirmed = confirm::await_confirmation(&self.session, &view, asked?).await?;
        if let Err(why) = confirm::pin_on_standby(&self.session, &confirmed).await {
            self.session.warn(&format!("only {} keeps this checkpoint: {why}", view.active));
        }
        Ok(confirmed)
    }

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
        let which = states::Which { state: at.id(), volume: None, in_parts: true, by_bulk: false };
        self.open_state(instance, which).await
    }

    /// As [`Orders::read_state`]. With `volume`, the reader has only that folder.
    pub(super) async fn read_volume(
        &self,
        instance: &str,
        at: StateAt,
        volume: Option<String>,
    ) -> Result<Option<StateReader>> {
        let which = states::Which { state: at.id(), volume, in_parts: false, by_bulk: false };
        self.open_state(instance, which).await
    }

    async fn open_state(
        &self,
        instance: &str,
        which: states::Which,
    ) -> Result<Option<StateReader>> {
        let Some(view) = self.instances_of(instance).await?.into_iter().next() else {
            return Err(Error::refused("not-found", format!("there is no service `{instance}`")));
        };
        if view.is_everywhere() {
            return Ok(None);
        }
        let (name, mut failures) = (&view.instance, Failures::default());
        let Boards { own, others } = boards_for(&self.session, std::slice::from_ref(&view)).await?;
        let mut newest = None::<StateReader>;
        for board in own.iter().chain(&others).take(BOARDS_MAX) {
            let opened =
                match self.session.task_for(board.node, name, Verb::GetState, &which).await? {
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
        let what = if which.state.is_some() { "such a snapshot" } else { "a snapshot" };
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
            match self.session.first_answer(board.node, service, Verb::GetPart, &which).await? {
                Ok((parts, _)) => all.extend::<Vec<Part>>(parts),
                Err(error) => failures.add(&board, error),
            }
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
            match self.session.first_answer(board.node, service, Verb::GetPart, &which).await? {
                Ok((bytes, channel)) => {
                    let copied = copy_part(&channel, digest, bytes, out).await;
                    return copied.map_err(|error| Error::Refused(of_board(&board, error)));
                }
                Err(error) => failures.add(&board, error),
            }
        }
        Err(failures.or(NO_PART, format!("no board of {service} that is up has the part {digest}")))
    }

    async fn boards_with_parts(&self, service: &str) -> Result<Vec<NodeView>> {
        let views = self.instances_of(service).await?;
        let Boards { mut own, others } = boards_for(&self.session, &views).await?;
        if views.iter().all(InstanceView::is_everywhere) {
            own.extend(others);
        }
        own.truncate(BOARDS_MAX);
        Ok(own)
    }
}

async fn copy_part(
    channel: &Channel,
    digest: &str,
    bytes: u64,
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
