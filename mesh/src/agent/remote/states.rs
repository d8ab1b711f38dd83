//! The target of the [tasks that move a state](crate::remote::states).

use std::sync::Arc;

use hedgerow_copies::queue::Queue;
use hedgerow_copies::state::to_checkpoint_id;
use hedgerow_copies::uploads::{Uploads, check_name, random_id};
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_replication::ChunkId;
use hedgerow_volume::parts::Part;

use super::service::{Ended, details};
use crate::agent::Client;
use crate::remote::history;
use crate::remote::pipe::{NO_STATE, Pipe, error, failed};
use crate::remote::states::chunks::{self, Arriving, blocking, distinct, offer, pack};
use crate::remote::states::{BY_BULK, Head, Which, on_thread, pinned, source};

pub(super) async fn get(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let which: Which = details(task)?;
    let Some((pinned, warning)) =
        pipe.keep_alive(client.pin_state(&task.service, which.state)).await??
    else {
        pipe.send_json(&None::<Head>).await?;
        return Ok(0);
    };
    pinned::offer(&pinned, pipe, &task.service, which, warning).await?;
    Ok(0)
}

pub(super) async fn find_removed(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let all = pipe.keep_alive(client.find_removed(&task.service, details(task)?)).await??;
    pipe.send_json(&all).await?;
    Ok(0)
}

pub(super) async fn upload_removed(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let (ordinal, id, has_log) = details(task)?;
    let instance = Instance { service: task.service.clone(), ordinal };
    let state = pipe
        .without_work_limit()
        .keep_alive(client.upload_removed(instance, id, has_log))
        .await??;
    pipe.send_json(&state).await?;
    Ok(0)
}

pub(super) async fn put(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    pipe.keep_alive(client.place_upload(&task.service, details(task)?)).await??;
    let first = chunks::part(pipe).await?;
    let base = client.base_of(&task.service).await?;
    let (working, is_whole) = (pipe.without_work_limit(), first.is_whole());
    let direct = working.keep_alive(client.store_for_direct_upload(&task.service, &first)).await?;
    if direct.is_some() || !is_whole {
        let id = match direct {
            Some(queue) => put_directly(&queue, working, first, base).await?,
            None => client.receive_upload(&task.service, pipe, first, base).await?,
        };
        // The sender has named a whole state itself.
        if !is_whole {
            pipe.send(&[]).await?;
            pipe.send_json(&id).await?;
        }
        return Ok(0);
    }
    let state = first.manifest;
    let (of, service, uploads) =
        (state.clone(), task.service.clone(), Uploads::of(&client.home, &task.service));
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

async fn put_directly(
    queue: &Queue,
    pipe: Pipe<'_>,
    first: Part,
    base: Option<CheckpointId>,
) -> Result<CheckpointId, ReplyError> {
    let mut id = random_id();
    if first.is_whole() {
        id = to_checkpoint_id(first.manifest.ckpt);
        check_name(&first.manifest, id).map_err(failed)?;
    }
    let stored = source::feed(pipe, first, |mut source| {
        queue.run(move |worker| worker.storage.receive_directly(id, &mut source, base))
    });
    pipe.keep_alive(Box::pin(stored)).await??.map_err(failed)?.map_err(failed).map(|()| id)
}

pub(super) async fn check_undo(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    pipe.without_work_limit()
        .keep_alive(client.check_undo_state(&task.service, details(task)?))
        .await??;
    pipe.send_json(&()).await?;
    Ok(0)
}

pub(super) async fn use_history(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    let working = pipe.without_work_limit();
    match details(task)? {
        history::Request::Find { at, now } => {
            let point = working.keep_alive(client.find_point(&task.service, at, now)).await??;
            pipe.send_json(&point).await?;
        }
        history::Request::FindEnd { before_epoch } => {
            let point = working.keep_alive(client.find_end(&task.service, before_epoch)).await??;
            pipe.send_json(&point).await?;
        }
        history::Request::Keep(point) => {
            let id = working.keep_alive(client.keep_point(&task.service, point)).await??;
            pipe.send_json(&id).await?;
        }
    }
    Ok(0)
}

pub(super) async fn get_upload(task: &ServiceTask, client: &Client, pipe: Pipe<'_>) -> Ended {
    if let Ok(wanted) = details(task) {
        client.send_chunks(&task.service, wanted, pipe).await?;
        return Ok(0);
    }
    let Which { state, by_bulk, .. } = details(task)?;
    let base = client.base_of(&task.service).await?.filter(|_| state.is_none());
    if let Some(id) = base {
        let (service, uploads) = (task.service.clone(), Uploads::of(&client.home, &task.service));
        let opened = pipe.keep_alive(blocking(move || uploads.open_parts(&service, id))).await??;
        if let Some(parts) = opened.map_err(failed)? {
            pipe.send_json(&Head::default()).await?;
            source::offer(pipe, parts, |_| ()).await?;
            return Ok(0);
        }
    }
    let (service, uploads) = (task.service.clone(), Uploads::of(&client.home, &task.service));
    let opened = blocking(move || base.map(|id| uploads.open(&service, id)).transpose());
    let mut opened = pipe.keep_alive(opened).await??.map_err(failed)?.flatten();
    if let (None, Some(id)) = (&opened, state.or(base)) {
        opened = pipe.keep_alive(client.open_undo_state(&task.service, id)).await??;
        if opened.is_none()
            && by_bulk
            && pipe.keep_alive(client.offer_by_bulk(&task.service, id)).await??
        {
            return Err(error(BY_BULK, "the snapshot is in place").into());
        }
    }
    if opened.is_none() && state.is_some() {
        // The other board of the instance repairs its copy of this state.
        return get(task, client, pipe).await;
    }
    let opened = Arc::new(opened.ok_or_else(|| error(NO_STATE, "this board has no such upload"))?);
    pipe.send_json(&Head::default()).await?;
    let read = |ids: Vec<ChunkId>| {
        let opened = opened.clone();
        async move { blocking(move || pack(&opened.chunks(), &ids)).await?.map_err(failed) }
    };
    offer(pipe, &opened.manifest, read).await?;
    Ok(0)
}
