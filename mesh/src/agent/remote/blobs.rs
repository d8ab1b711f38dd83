//! The target of the [tasks that move a blob](crate::remote::blobs) of an image, or the archive of an import.

use std::fs::File;
use std::io::{self, Write as _};
use std::sync::Mutex;

use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_images::Blobs;
use tokio::sync::mpsc;

use super::service::{Ended, details};
use crate::agent::Client;
use crate::remote::blobs::{Part, Which, next_piece, send};
use crate::remote::pipe::{NO_PART, Pipe, error, failed};
use crate::remote::states::chunks::blocking;
use crate::remote::states::on_thread;

/// Capacity of the queue of received pieces that are not written yet.
const WAITING_MAX: usize = 4;

/// The pieces of a blob, for the store of images.
struct Pieces(Mutex<mpsc::Receiver<Vec<u8>>>);

pub(super) async fn get(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let Which { digest, is_list } = details(task)?;
    let missing = error(NO_PART, format!("it has no part {digest} of {}", task.service));
    let (images, swarm) = (client.images().map_err(failed)?, client.tunnels.swarm());
    let containers = client.containers_of(&task.service).await?;
    let containers = containers.ok_or_else(|| missing.clone())?;
    if is_list {
        let parts =
            blocking(move || images.blobs_of(&containers, &digest)).await?.ok_or(missing)?;
        let parts: Vec<Part> = parts.into_iter().map(|it| Part::new(it.digest, it.bytes)).collect();
        pipe.send_json(&parts).await?;
        return Ok(0);
    }
    let opened = on_thread(move || images.open_blob(&containers, &digest, &swarm));
    let file = pipe.keep_alive(opened).await??.ok_or(missing)?;
    let bytes = file.metadata().map_err(failed)?.len();
    pipe.send_json(&bytes).await?;
    send(pipe, Box::new(file), bytes).await?;
    Ok(0)
}

pub(super) async fn put(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let Part { digest, bytes } = details(task)?;
    let images = client.images().map_err(failed)?;
    let (store, of) = (images.clone(), digest.clone());
    if blocking(move || store.has_blob(&of)).await? {
        return Ok(0);
    }
    let (to, pieces) = mpsc::channel(WAITING_MAX);
    let stored = on_thread(move || images.store_blob(digest, bytes, &Pieces(Mutex::new(pieces))));
    pipe.send_json(&true).await?;
    let mut left = bytes;
    while left > 0 {
        let piece = next_piece(pipe, &mut left).await?;
        if to.send(piece).await.is_err() {
            break;
        }
    }
    drop(to);
    pipe.keep_alive(stored).await??.map_err(failed)?;
    Ok(0)
}

pub(super) async fn describe_image(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let (digest, images): (String, _) = (details(task)?, client.images().map_err(failed)?);
    let volumes = blocking(move || images.volumes_of(&digest)).await?;
    pipe.send_json(&volumes.ok_or_else(|| error(NO_PART, "it does not have that image"))?).await?;
    Ok(0)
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
