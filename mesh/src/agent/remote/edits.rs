//! The target of the [task that compares edits with a volume](crate::remote::edits).

use std::sync::Arc;

use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_sys::places::service_folder;

use super::service::{Ended, details};
use crate::agent::Client;
use crate::remote::blobs;
use crate::remote::edits::{Answer, BATCH_BYTES_MAX, CHANGES_MAX, Change};
use crate::remote::pipe::{Pipe, failed, garbled};
use crate::remote::states::on_thread;
use crate::runtime::Editable;

pub(super) async fn compare(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let (volume, service): (String, _) = (details(task)?, task.service.clone());
    let ordered = client.query(move |_, node| {
        let instance = node.directory().instance_named(&service);
        node.ordered(&instance).map(|(_, epoch)| (instance.to_string(), epoch))
    });
    let (ordered, home) = (ordered.await.map_err(failed)?, client.home.clone());
    let opened = on_thread(move || {
        let Some((name, epoch)) = ordered else { return Ok((Answer::NotHere, None)) };
        let Some(found) = Editable::find(&service_folder(&home, &name), epoch, &volume)? else {
            return Ok((Answer::NotHere, None));
        };
        let Some(volume) = found else { return Ok((Answer::NoVolume, None)) };
        let sized = |file: std::fs::File| file.metadata().map(|it| (file, it.len()));
        let listing = volume.listing().map(sized).transpose()?;
        let listing_bytes = listing.as_ref().map(|(_, bytes)| *bytes);
        let answer = Answer::Volume {
            version: volume.version(),
            listing_bytes,
            gaps: volume.gaps(),
            is_after_0_4: true,
        };
        std::io::Result::Ok((answer, Some((Arc::new(volume.files), listing))))
    });
    let (answer, found) = pipe.keep_alive(opened).await??.map_err(failed)?;
    pipe.send_json(&answer).await?;
    let Some((files, listing)) = found else { return Ok(0) };
    if let Some((file, bytes)) = listing {
        blobs::send(pipe, Box::new(file), bytes).await?;
    }
    // Each message has a change.
    for _ in 0..CHANGES_MAX {
        let Some(batch) = pipe.receive(BATCH_BYTES_MAX).await? else { break };
        let changes: Vec<Change> = serde_json::from_slice(&batch).map_err(|_| garbled())?;
        let files = files.clone();
        let compared =
            on_thread(move || Vec::from_iter(changes.iter().map(|it| it.compare(&files))));
        pipe.send_json(&pipe.keep_alive(compared).await??).await?;
    }
    Ok(0)
}
