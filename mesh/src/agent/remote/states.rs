//! The tasks that move a state between a board and a command, or from the board that took it to the one that needs it.
//!
//! | verb | the target |
//! |---|---|
//! | `GetState` | sends a [`Head`], and [offers](chunks) a state of its store |
//! | `PutState` | asks for all chunks of the state that the command offers, and keeps it as an [upload](crate::copies::uploads) |
//! | `GetUpload` | sends a [`Head`], and offers the upload that the row of the instance names |

pub(crate) mod chunks;
#[cfg_attr(
    not(feature = "orders"),
    allow(dead_code, unreachable_pub, reason = "only `orders` needs all of it")
)]
mod reader;

use std::sync::Arc;

use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::remote::ServiceTask;
use hedgerow_replication::ChunkId;
use serde::{Deserialize, Serialize};

use self::chunks::{Arriving, blocking, distinct, offer, pack};
#[cfg_attr(
    not(feature = "orders"),
    allow(unreachable_pub, reason = "only `orders` exports it")
)]
pub use self::reader::StateReader;
pub(crate) use self::reader::on_thread;
use super::Channel;
use super::pipe::{NO_STATE, NO_VOLUME, Pipe, error, failed};
use super::service::details;
use super::session::Failure;
use crate::agent::Client;
use crate::copies::lent::volume_of;
use crate::copies::store_worker::STATES;
use crate::copies::uploads::{self, Uploads};

/// The details of `GetState`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Which {
    /// None: the present state.
    pub(crate) state: Option<CheckpointId>,
    /// Only this folder of the state.
    pub(crate) volume: Option<String>,
}

/// What precedes a manifest.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Head {
    at: Option<u64>,
    doubt: Option<String>,
}

pub(super) async fn get(
    task: &ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let (pipe, Which { state, volume }) = (Pipe::of_target(channel), details(task)?);
    let Some((lent, doubt)) = pipe.working(client.lend_state(&task.service, state)).await?? else {
        pipe.send_json(&None::<Head>).await?;
        return Ok(0);
    };
    let whole = lent.manifest.clone();
    let manifest = match volume {
        None => whole,
        Some(volume) => {
            let lacks = error(NO_VOLUME, format!("{} has no volume {volume}", task.service));
            blocking(move || volume_of(&whole, &volume)).await?.ok_or(lacks)?
        }
    };
    pipe.send_json(&Head { at: lent.at, doubt }).await?;
    let lent = &lent;
    let read = |ids: Vec<ChunkId>| async move {
        lent.read(move |chunks| pack(chunks, &ids)).await.map_err(failed)
    };
    offer(pipe, &manifest, read).await?;
    Ok(0)
}

pub(super) async fn put(
    task: &ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let pipe = Pipe::of_target(channel);
    let state = chunks::manifest(pipe).await?;
    let named = client.base_of(&task.service).await?;
    let (of, service, uploads) = (state.clone(), task.service.clone(), Uploads::at(&client.home));
    let begin = move || uploads.begin(&service, &of, named).map(|new| (new, distinct(&of)));
    let (upload, wanted) = pipe.working(blocking(begin)).await??.map_err(failed)?;
    let (to, batches) = chunks::queue();
    let stored = on_thread(move || {
        let arriving = Arriving::new(batches);
        upload.store(&state, std::iter::from_fn(|| arriving.next()))
    });
    chunks::fetch(pipe, &wanted, to).await?;
    pipe.working(stored).await??.map_err(failed)?;
    Ok(0)
}

pub(super) async fn get_upload(
    task: &ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let (pipe, named) = (Pipe::of_target(channel), client.base_of(&task.service).await?);
    let (service, uploads) = (task.service.clone(), Uploads::at(&client.home));
    let opened = blocking(move || named.map(|id| uploads.open(&service, id)).transpose());
    let opened = pipe.working(opened).await??.map_err(failed)?.flatten();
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
