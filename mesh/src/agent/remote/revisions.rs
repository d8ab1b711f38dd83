//! Sends and receives the revisions of a service.

use hedgerow_core::trust::remote::ServiceTask;

use super::service::{answer, details};
use super::session::Failure;
use super::tasks::failed;
use crate::agent::Client;
use crate::board::revisions::REVISION_BYTES_MAX;
use crate::remote::{Channel, Frame};

pub(super) async fn get(
    task: ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let wanted = details(&task)?;
    answer(&client.held_revisions(task.service, wanted).await.map_err(failed)?, channel).await
}

/// The input is one signed revision.
pub(super) async fn put(
    task: ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let mut json = Vec::new();
    while let Frame::Input(bytes) = channel.receive().await? {
        json.extend_from_slice(&bytes);
        if json.len() > REVISION_BYTES_MAX {
            return Err(failed(format!("a revision has {REVISION_BYTES_MAX} bytes at most")));
        }
    }
    let sealed = serde_json::from_slice(&json).map_err(failed)?;
    let kept = client.keep_revisions(task.service, vec![sealed]).await.map_err(failed)?;
    kept.map(|()| 0).map_err(failed)
}
