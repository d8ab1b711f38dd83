//! Runs the `retire` command of a shard on this board, once its clients have gone. The command is a part of the shard, as with
//! `exec`, so it dies with the lease.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::interface::io::Command;
use hedgerow_core::interface::scaling::{Provision, Retiring};
use hedgerow_core::service::placement::CLIENTS_TIME_MAX;
use hedgerow_core::state::scales::Why;
use hedgerow_core::trust::record::Name;
use hedgerow_sys::tasks::{SpawnTask as _, spawn, spawn_blocking};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::agent::Client;
use crate::agent::error::Gone;
use crate::runtime::inside::{HelperMessage, Refusal, Site};

/// Until all boards have the placement table, they may send the shard new clients.
const PROPAGATION_DELAY: Duration = Duration::from_secs(3);
/// The command may have been a client of its own shard. Its connections take a moment to close.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum bytes from the end of the command's stderr that are reported.
const ERRORS_BYTES_MAX: usize = 120;
/// Programs in the background may hold the output open.
const LINGER: Duration = Duration::from_millis(200);

/// Why a shard cannot retire. `detail` is empty, or a colon and the last line of the command's stderr.
#[derive(Debug, thiserror::Error)]
enum RetireError {
    #[error("it still has clients after {CLIENTS_TIME_MAX:?}")]
    HasClients,
    #[error("a client has connected to it during `retire`")]
    NewClient,
    #[error("`retire` has not ended within {0:?}")]
    Timeout(Duration),
    #[error("`retire` ended with code {code}{detail}")]
    Exit { code: u8, detail: String },
    #[error("`retire` was cut short{detail}")]
    Interrupted { detail: String },
    #[error("`retire` failed: {0}")]
    Failed(Refusal),
    #[error(transparent)]
    NotStarted(#[from] Refusal),
    #[error(transparent)]
    Panicked(#[from] JoinError),
    #[error(transparent)]
    Gone(#[from] Gone),
}

/// Follows the table until the node stops. A command that is not wanted any more is killed.
pub(super) async fn serve(client: Client) -> Option<()> {
    let (mut moves, mut tasks) = (client.moves(), JoinSet::new());
    let mut running = BTreeMap::<Retiring, AbortHandle>::new();
    loop {
        moves.mark_unchanged();
        let wanted = client.query(|_, node| node.retiring()).await.ok()?;
        for (_, task) in running.iter().filter(|(it, _)| !wanted.contains(it)) {
            task.abort();
        }
        running.retain(|it, task| wanted.contains(it) && !task.is_finished());
        for retiring in wanted {
            let work = retire(client.clone(), retiring.clone());
            running.entry(retiring).or_insert_with(|| tasks.spawn_boxed(work));
        }
        tokio::select! {
            changed = moves.changed() => changed.ok()?,
            Some(_) = tasks.join_next() => {}
        }
    }
}

async fn retire(client: Client, retiring: Retiring) {
    let result = hand_over(&client, &retiring).await.map_err(|why| Why::capped(&why.to_string()));
    // An error means that the node has stopped. The next agent runs the command again.
    let _ = client.ask(Command::Provision(Provision::Retired(retiring, result))).await;
}

async fn hand_over(client: &Client, retiring: &Retiring) -> Result<(), RetireError> {
    let began = Instant::now();
    sleep(PROPAGATION_DELAY).await;
    let instance = retiring.instance.clone();
    let check = client.query(move |services, _| services.workloads.client_check(&instance));
    let has_clients = check.await?;
    // What a client writes after the command would be lost.
    if !clients_leave(has_clients.clone(), began + CLIENTS_TIME_MAX).await? {
        return Err(RetireError::HasClients);
    }
    let site = client.site(Name::capped(&retiring.instance.to_string())).await?;
    let late = |_| RetireError::Timeout(retiring.within);
    timeout(retiring.within, run(site, retiring.clone())).await.map_err(late)??;
    let is_alone = clients_leave(has_clients, Instant::now() + DISCONNECT_TIMEOUT).await?;
    is_alone.then_some(()).ok_or(RetireError::NewClient)
}

async fn clients_leave(
    has_clients: impl FnOnce() -> bool + Clone + Send + 'static,
    until: Instant,
) -> Result<bool, RetireError> {
    while spawn_blocking(has_clients.clone()).await? {
        if Instant::now() >= until {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// The helper kills the command if this future is dropped.
async fn run(site: Site, retiring: Retiring) -> Result<(), RetireError> {
    let started = spawn_blocking(move || {
        let shards = ("HEDGEROW_SHARDS".to_owned(), retiring.instance.ordinal.to_string());
        let work = site.own_command(retiring.command, BTreeMap::from([shards]))?;
        site.spawn().map(|helper| (work, helper))
    });
    let (work, (helper, mut child)) = started.await??;
    let output = [spawn(tail_of(child.stderr.take())), spawn(tail_of(child.stdout.take()))];
    let ended = async {
        helper.send(&work, None).await?;
        match helper.receive().await?.0 {
            HelperMessage::Started => helper.receive().await.map(|(message, _)| message),
            message => Ok(message),
        }
    };
    let code = match ended.await {
        Ok(HelperMessage::Ended(0)) => return Ok(()),
        Ok(HelperMessage::Ended(code)) => Some(code),
        Ok(HelperMessage::Failed(refusal)) => return Err(RetireError::Failed(refusal)),
        Ok(HelperMessage::Started) | Err(_) => None,
    };
    let [errors, _] = output;
    let errors = timeout(LINGER, errors).await.ok().and_then(Result::ok).unwrap_or_default();
    let errors = String::from_utf8_lossy(&errors);
    let last_line = errors.lines().rfind(|it| !it.is_empty());
    let detail = last_line.map(|line| format!(": {line}")).unwrap_or_default();
    Err(match code {
        Some(code) => RetireError::Exit { code, detail },
        None => RetireError::Interrupted { detail },
    })
}

/// Returns the last bytes of the output. Reads all of it, so that the command never blocks on a full pipe.
async fn tail_of(source: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let (mut end, mut buffer) = (Vec::new(), [0; 4096]);
    let Some(mut source) = source else { return end };
    while let Ok(count @ 1..) = source.read(&mut buffer).await {
        end.extend_from_slice(&buffer[..count]);
        end.drain(..end.len().saturating_sub(ERRORS_BYTES_MAX));
    }
    end
}
