//! Dispatches each task about a service to the module that executes it.

use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::trust::remote::{ServiceTask, Verb};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::session::Failure;
use super::tasks::{failed, send_all};
use crate::agent::Client;
use crate::agent::telemetry::Request;
use crate::remote::pipe::{NO_PART, NO_STATE, NO_VOLUME, Pipe, TOO_LARGE};
use crate::remote::states::BY_BULK;
use crate::remote::{Channel, Frame};

/// The exit code of a task.
pub(super) type Ended = Result<u8, Failure>;

pub(super) async fn run(task: ServiceTask, client: &Client, channel: &Channel) -> Ended {
    let unknown = || Err(failed("the program on this board does not have that command"));
    let pipe = Pipe::of_target(channel);
    match task.verb {
        Verb::Describe => answer(&client.details_here().await.map_err(failed)?, channel).await,
        Verb::DescribePaths => answer(&client.describe_paths(task.service).await, channel).await,
        #[cfg(feature = "containers")]
        Verb::GetHotBlocks => answer(&client.hot_blocks(task.service).await, channel).await,
        Verb::GetTelemetry => match details(&task)? {
            Request::Present => answer(&client.report_here().await.map_err(failed)?, channel).await,
            Request::Past(past) => {
                answer(&client.local_history(past).await.map_err(failed)?, channel).await
            }
        },
        Verb::Logs => super::logs::serve(&task, &client.home, channel).await,
        #[cfg(feature = "containers")]
        Verb::Restart if details::<super::Restart>(&task)?.stops => {
            super::stop::serve(&task, client, channel).await
        }
        Verb::Restart => super::restart::serve(&task, client, channel).await,

        #[cfg(feature = "containers")]
        Verb::Exec | Verb::GetFiles | Verb::PutFiles => {
            super::inside::run(task, client, channel).await
        }

        Verb::GetRevisions => super::revisions::get(task, client, channel).await,
        Verb::PutRevision => super::revisions::put(task, client, channel).await,

        Verb::Confirm => {
            Ok(client.confirm(&task.service, details(&task)?, pipe).await.map(|()| 0)?)
        }
        Verb::GetState => super::states::get(&task, client, pipe).await,
        #[cfg(feature = "containers")]
        Verb::PutState if task.details.starts_with('{') => {
            super::imports::put(&task.service, details(&task)?, client, pipe).await
        }
        Verb::PutState => super::states::put(&task, client, pipe).await,
        Verb::FindRemoved => super::states::find_removed(&task, client, pipe).await,
        Verb::UploadRemoved => super::states::upload_removed(&task, client, pipe).await,
        Verb::ListUndo => {
            answer(&client.undo_listing(&task.service, details(&task)?).await?, channel).await
        }
        Verb::CheckUndo => super::states::check_undo(&task, client, pipe).await,
        Verb::UseHistory => super::states::use_history(&task, client, pipe).await,
        Verb::GetUsage => {
            let usage = client.usage().await.map_err(failed)?;
            answer(&usage, channel).await
        }
        Verb::Scrub => Ok(client.scrub_now(&task.service, pipe).await.map(|()| 0)?),
        Verb::GetProgress => {
            Ok(pipe.send_json(&client.progress_of(&task.service).await).await.map(|()| 0)?)
        }
        Verb::GetUpload => super::states::get_upload(&task, client, pipe).await,
        #[cfg(feature = "containers")]
        Verb::GetPart => super::blobs::get(&task, client, pipe).await,
        #[cfg(feature = "containers")]
        Verb::DescribeImage => super::blobs::describe_image(&task, client, pipe).await,
        #[cfg(feature = "containers")]
        Verb::PutPart => super::blobs::put(&task, client, pipe).await,
        #[cfg(feature = "containers")]
        Verb::CompareFiles => super::edits::compare(&task, client, pipe).await,
        #[cfg(feature = "containers")]
        Verb::Reset => super::reset::serve(&task, client, pipe).await,

        _ => unknown(),
    }
}

/// The arguments of a task.
pub(super) fn details<T: DeserializeOwned>(task: &ServiceTask) -> Result<T, Failure> {
    serde_json::from_slice(task.details.as_bytes())
        .map_err(|error| failed(format!("the board does not understand the command: {error}")))
}

/// Sends a value as the whole output of a task.
pub(super) async fn answer(value: &impl Serialize, channel: &Channel) -> Ended {
    let json = serde_json::to_vec(value).map_err(failed)?;
    send_all(&json[..], Frame::Output, channel).await.map(|()| 0)
}

/// The codes on which an asker acts. Others, such as `unreachable`, would have a wrong meaning on its side.
const FORWARDED_CODES: [&str; 5] = [NO_STATE, NO_PART, NO_VOLUME, TOO_LARGE, BY_BULK];

impl From<ReplyError> for Failure {
    fn from(error: ReplyError) -> Self {
        let code = FORWARDED_CODES.into_iter().find(|code| *code == error.code);
        Self::new(code.unwrap_or("failed"), error.message)
    }
}

#[cfg(test)]
mod tests {
    use super::{BY_BULK, Failure, TOO_LARGE};
    use crate::remote::pipe::error;

    #[test]
    fn the_asker_gets_the_codes_on_which_it_acts() {
        for (code, sent) in [(BY_BULK, BY_BULK), (TOO_LARGE, TOO_LARGE), ("unreachable", "failed")]
        {
            assert_eq!(Failure::from(error(code, "why")).code, sent);
        }
    }
}
