//! The tasks that move a part of an image, or the archive of an import, between a board and a command.
//!
//! The side that has the part sends its bytes in messages. Before that, the target of `GetPart` tells their number, and the
//! target of `PutPart` tells that it wants them.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::sync::Mutex;

use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_images::Blobs;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::Channel;
use super::pipe::{self, NO_PART, Pipe, error, failed, garbled};
use super::service::details;
use super::session::Failure;
use super::states::chunks::blocking;
use super::states::on_thread;
use crate::agent::Client;

/// The bytes of one message.
pub(crate) const PIECE_BYTES: usize = 256 << 10;
/// The messages that have arrived and wait for the disk.
const WAITING_MAX: usize = 4;

/// A manifest, configuration or layer of an image, or the archive of an import.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Part {
    /// `sha256:…` of its bytes.
    pub digest: String,
    /// Its size.
    pub bytes: u64,
}

/// The details of `GetPart`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Which {
    pub(crate) digest: String,
    /// The digest is that of an image, and the answer is the list of its parts.
    pub(crate) is_list: bool,
}

/// The pieces of a part, for the store of images.
struct Pieces(Mutex<mpsc::Receiver<Vec<u8>>>);

impl Part {
    /// The part with this digest and size.
    pub fn new(digest: String, bytes: u64) -> Self {
        Self { digest, bytes }
    }
}

pub(super) async fn get(
    task: &ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let (pipe, Which { digest, is_list }) = (Pipe::of_target(channel), details(task)?);
    let lacks = error(NO_PART, format!("it has no part {digest} of {}", task.service));
    let (images, swarm) = (client.images().map_err(failed)?, client.tunnels.swarm());
    let containers = client.containers_of(&task.service).await?;
    let containers = containers.ok_or_else(|| lacks.clone())?;
    if is_list {
        let parts = blocking(move || images.parts_of(&containers, &digest)).await?.ok_or(lacks)?;
        let parts: Vec<Part> = parts.into_iter().map(|it| Part::new(it.digest, it.bytes)).collect();
        pipe.send_json(&parts).await?;
        return Ok(0);
    }
    let opened = on_thread(move || images.open_part(&containers, &digest, &swarm));
    let file = pipe.working(opened).await??.ok_or(lacks)?;
    let bytes = file.metadata().map_err(failed)?.len();
    pipe.send_json(&bytes).await?;
    send(pipe, Box::new(file), bytes).await?;
    Ok(0)
}

pub(super) async fn put(
    task: &ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let (pipe, Part { digest, bytes }) = (Pipe::of_target(channel), details(task)?);
    let images = client.images().map_err(failed)?;
    let (store, of) = (images.clone(), digest.clone());
    if blocking(move || store.has_part(&of)).await? {
        return Ok(0);
    }
    let (to, pieces) = mpsc::channel(WAITING_MAX);
    let stored = on_thread(move || images.take_part(digest, bytes, &Pieces(Mutex::new(pieces))));
    pipe.send_json(&true).await?;
    let mut left = bytes;
    while left > 0 {
        let piece = next_piece(pipe, &mut left).await?;
        if to.send(piece).await.is_err() {
            break;
        }
    }
    drop(to);
    pipe.working(stored).await??.map_err(failed)?;
    Ok(0)
}

/// Sends so many bytes of `from`, which may block.
pub(crate) async fn send(
    pipe: Pipe<'_>,
    from: Box<dyn Read + Send>,
    bytes: u64,
) -> pipe::Result<()> {
    let mut from = from.take(bytes);
    while from.limit() > 0 {
        let read = blocking(move || {
            let mut piece = vec![0; from.limit().min(PIECE_BYTES as u64) as usize];
            from.read_exact(&mut piece).map(|()| (from, piece))
        });
        let piece;
        (from, piece) = pipe.working(read).await??.map_err(failed)?;
        pipe.send(&piece).await?;
    }
    Ok(())
}

/// The next piece of a part of which `left` bytes are still to come.
pub(crate) async fn next_piece(pipe: Pipe<'_>, left: &mut u64) -> pipe::Result<Vec<u8>> {
    let piece = pipe.expect(PIECE_BYTES).await?;
    *left =
        left.checked_sub(piece.len() as u64).filter(|_| !piece.is_empty()).ok_or_else(garbled)?;
    Ok(piece)
}

impl Blobs for Pieces {
    fn copy(&self, _: &str, _: u64, to: &mut File) -> io::Result<bool> {
        let Ok(mut pieces) = self.0.lock() else { return Ok(false) };
        while let Some(piece) = pieces.blocking_recv() {
            to.write_all(&piece)?;
        }
        Ok(true)
    }
}
