//! The target of the [tasks that move a state](crate::remote::states).

use std::sync::Arc;

use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_replication::ChunkId;

use super::service::{Ended, details};
use crate::agent::Client;
use crate::copies::pinned::volume_of;
use crate::copies::store_worker::STATES;
use crate::copies::uploads::{self, Uploads};
use crate::remote::pipe::{NO_STATE, NO_VOLUME, Pipe, error, failed};
use crate::remote::states::chunks::{self, Arriving, blocking, distinct, offer, pack};
use crate::remote::states::{Head, Which, on_thread};

pub(super) async fn get(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let Which { state, volume } = details(task)?;
    let Some((pinned, warning)) = pipe.keep_alive(client.pin_state(&task.service, state)).await??
    else {
        pipe.send_json(&None::<Head>).await?;
        return Ok(0);
    };
    let full = pinned.manifest.clone();
    let manifest = match volume {
        None => full,
        Some(volume) => {
            let missing = error(NO_VOLUME, format!("{} has no volume {volume}", task.service));
            blocking(move || volume_of(&full, &volume)).await?.ok_or(missing)?
        }
    };
    pipe.send_json(&Head { at: pinned.at, doubt: warning }).await?;
    let pinned = &pinned;
    let read = |ids: Vec<ChunkId>| async move {
        pinned.read(move |chunks| pack(chunks, &ids)).await.map_err(failed)
    };
    offer(pipe, &manifest, read).await?;
    Ok(0)
}

pub(super) async fn put(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let state = chunks::manifest(pipe).await?;
    let base = client.base_of(&task.service).await?;
    let (of, service, uploads) = (state.clone(), task.service.clone(), Uploads::at(&client.home));
    let begin = move || uploads.begin(&service, &of, base).map(|new| (new, distinct(&of)));
    let (upload, wanted) = pipe.keep_alive(blocking(begin)).await??.map_err(failed)?;
    let (to, batches) = chunks::queue();
    let stored = on_thread(move || {
        let arriving = Arriving::new(batches);
        upload.store(&state, std::iter::from_fn(|| arriving.next()))
    });
    chunks::fetch(pipe, &wanted, to).await?;
    pipe.keep_alive(stored).await??.map_err(failed)?;
    Ok(0)
}

pub(super) async fn get_upload(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let base = client.base_of(&task.service).await?;
    let (service, uploads) = (task.service.clone(), Uploads::at(&client.home));
    let opened = blocking(move || base.map(|id| uploads.open(&service, id)).transpose());
    let opened = pipe.keep_alive(opened).await??.map_err(failed)?.flatten();
    let uploads::Opened { store, manifest } =
        opened.ok_or_else(|| error(NO_STATE, "this board has no such upload"))?;
    pipe.send_json(&Head::default()).await?;
    let store = Arc::new(store);
    let read = |ids: Vec<ChunkId>| {
        let store = store.clone();
        async move { blocking(move || pack(&store.chunks(STATES), &ids)).await?.map_err(failed) }
    };
    offer(pipe, &manifest, read).await?;
    Ok(0)
}
