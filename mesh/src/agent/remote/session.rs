//! One remote command on its target, from the challenge to the last frame.

use std::time::Duration;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::trust::remote::{Challenge, ServiceTask, Task, Verb};
use hedgerow_sys::random_seed;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{Call, IncomingRequest, Principal, tasks};
use crate::agent::Client;
use crate::remote::{Channel, Closed, Frame};

/// Why a task did not run to its end.
#[derive(Debug)]
pub(in crate::agent) struct Failure {
    pub(super) code: &'static str,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(code: &'static str, message: impl ToString) -> Self {
        Self { code, message: message.to_string() }
    }
}

impl From<Closed> for Failure {
    fn from(closed: Closed) -> Self {
        Self::new("closed", closed)
    }
}

pub(super) async fn serve(client: Client, from: NodeId, channel: Channel) {
    let challenge = *random_seed();
    let Ok(Ok(first)) = timeout(TIMEOUT, first_frame(challenge, &channel)).await else { return };
    let incoming = |by| IncomingRequest { from, challenge, by };
    let ended = match first {
        Frame::Request(signed) => {
            execute(&client, &incoming(Principal::Operator(signed)), &channel).await
        }
        Frame::OfMember(task) => {
            execute(&client, &incoming(Principal::Member(*task)), &channel).await
        }
        #[cfg(feature = "control")]
        Frame::Errand(request) => super::gateway::run(&client, from, &request, &channel).await,
        _ => return,
    };
    // If the last frame cannot be sent, the operator sees the end of the stream.
    match ended {
        Ok(code) => drop(channel.send(Frame::Exit(code)).await),
        Err(Failure { code, message }) => {
            let failed =
                Frame::Failed { code: Text::capped(code), message: Text::capped(&message) };
            let _ = timeout(TIMEOUT, channel.send(failed)).await;
        }
    }
    // The operator closes first, so that no frame is lost.
    let _ = timeout(TIMEOUT, channel.closed()).await;
}

async fn first_frame(challenge: Challenge, channel: &Channel) -> Result<Frame, Closed> {
    channel.send(Frame::Challenge(challenge)).await?;
    channel.receive().await
}

async fn execute(
    client: &Client,
    incoming: &IncomingRequest,
    channel: &Channel,
) -> Result<u8, Failure> {
    let task = authorize(client, incoming).await?;
    channel.offer_window(&task);
    let id = data_encoding::HEXLOWER.encode(&incoming.challenge[..4]);
    // Requests of boards are not logged: they are frequent, and only for data that the placement table assigns to the
    // board.
    let operator =
        if let Principal::Operator(signed) = &incoming.by { Some(signed.operator) } else { None };
    if let Some(operator) = operator {
        // This is not an event, because services may read events, and a command line may hold a password.
        let task = without_secrets(task.clone());
        tracing::info!(%id, %operator, from = %incoming.from.short(), ?task, "remote command");
    }
    let ended = tokio::select! {
        ended = tasks::run(task, client, channel) => ended,
        failure = until_unauthorized(client, incoming) => Err(failure),
        () = channel.closed() => Err(Closed.into()),
    };
    match &ended {
        _ if operator.is_none() => {}
        Ok(exit) => tracing::info!(%id, exit, "remote command ended"),
        Err(failure) => tracing::info!(%id, why = ?failure.message, "remote command failed"),
    }
    ended
}

/// A task for the log. People give passwords to `exec` as variables, so these keep only their names.
fn without_secrets(mut task: Task) -> Task {
    if let Task::Service(ServiceTask { verb: Verb::Exec, details, .. }) = &mut task {
        let mut all: Value = serde_json::from_str(details).unwrap_or_default();
        if let Some(env) = all.get_mut("env") {
            *env = env.as_object().into_iter().flat_map(|it| it.keys().cloned()).collect();
        }
        *details = Text::capped(&all.to_string());
    }
    task
}

/// Returns when the operator is revoked, its ticket expires, or the member loses its right.
pub(super) async fn until_unauthorized(client: &Client, incoming: &IncomingRequest) -> Failure {
    loop {
        sleep(REAUTHORIZE_INTERVAL).await;
        if let Err(failure) = authorize(client, incoming).await {
            return failure;
        }
    }
}

pub(super) async fn authorize(
    client: &Client,
    incoming: &IncomingRequest,
) -> Result<Task, Failure> {
    client
        .call(|answer| Call::Authorize(Box::new(incoming.clone()), answer))
        .await
        .map_err(|_| Closed)?
}

/// The timeout for the request, and for the last frames.
const TIMEOUT: Duration = Duration::from_secs(20);
const REAUTHORIZE_INTERVAL: Duration = Duration::from_secs(1);
