//! The target of the [tasks that move a state](crate::remote::states).

use std::sync::Arc;

use hedgerow_core::service::order::Instance;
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

pub(super) async fn find_removed(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let all = pipe.keep_alive(client.find_removed(&task.service, details(task)?)).await??;
    pipe.send_json(&all).await?;
    Ok(0)
}

pub(super) async fn upload_removed(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let (ordinal, id) = details(task)?;
    let instance = Instance { service: task.service.clone(), ordinal };
    let state = pipe.without_work_limit().keep_alive(client.upload_removed(instance, id)).await??;
    pipe.send_json(&state).await?;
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

pub(super) async fn check_undo(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    pipe.without_work_limit()
        .keep_alive(client.check_undo_state(&task.service, details(task)?))
        .await??;
    pipe.send_json(&()).await?;
    Ok(0)
}

pub(super) async fn get_upload(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let Which { state, .. } = details(task)?;
    let base = client.base_of(&task.service).await?.filter(|_| state.is_none());
    let (service, uploads) = (task.service.clone(), Uploads::at(&client.home));
    let opened = blocking(move || base.map(|id| uploads.open(&service, id)).transpose());
    let mut opened = pipe.keep_alive(opened).await??.map_err(failed)?.flatten();
    if let (None, Some(id)) = (&opened, state.or(base)) {
        opened = pipe.keep_alive(client.open_undo_state(&task.service, id)).await??;
    }
    if opened.is_none() && state.is_some() {
        // The other board of the instance repairs its copy of this state.
        return get(task, client, pipe).await;
    }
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
