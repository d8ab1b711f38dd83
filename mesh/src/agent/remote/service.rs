//! Passes each task about a service to the module that carries it out.

use hedgerow_core::trust::remote::{ServiceTask, Verb};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::session::Failure;
use super::tasks::{failed, send_all};
use super::{Channel, Frame};
use crate::agent::Client;

/// Returns the exit code.
pub(super) async fn run(
    task: ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    let unknown = || Err(failed("the program on this board does not have that command"));
    match task.verb {
        Verb::Describe => answer(&client.details_here().await.map_err(failed)?, channel).await,
        Verb::Logs => super::logs::serve(&task, &client.home, channel).await,
        Verb::Restart => super::restart::serve(&task, client, channel).await,

        #[cfg(feature = "containers")]
        Verb::Exec | Verb::GetFiles | Verb::PutFiles => {
            super::inside::run(task, client, channel).await
        }

        Verb::GetRevisions => super::revisions::get(task, client, channel).await,
        Verb::PutRevision => super::revisions::put(task, client, channel).await,

        Verb::GetState => super::states::get(&task, client, channel).await,
        Verb::PutState => super::states::put(&task, client, channel).await,
        Verb::GetUpload => super::states::get_upload(&task, client, channel).await,
        #[cfg(feature = "containers")]
        Verb::GetPart => super::parts::get(&task, client, channel).await,
        #[cfg(feature = "containers")]
        Verb::PutPart => super::parts::put(&task, client, channel).await,

        _ => unknown(),
    }
}

/// The arguments of a task.
pub(super) fn details<T: DeserializeOwned>(task: &ServiceTask) -> Result<T, Failure> {
    serde_json::from_str(&task.details)
        .map_err(|error| failed(format!("the board does not understand the command: {error}")))
}

/// Sends a value as the whole output of a task.
pub(super) async fn answer(value: &impl Serialize, channel: &Channel) -> Result<u8, Failure> {
    let json = serde_json::to_vec(value).map_err(failed)?;
    send_all(&json[..], Frame::Output, channel).await.map(|()| 0)
}
