//! Runs the second node of a gateway board: the node that is a member of the federation. It runs while the folder of
//! the federation exists.
//!
//! The node has a thread of its own, so that the traffic of a large federation delays no lease of the cluster. A
//! failure of this node does not stop the board.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use hedgerow::control::Control;
use hedgerow::federation::{FAULT, FOLDER, Federation, Gateway};
use hedgerow::net::{Client, Home, KeyFile, Settings};
use hedgerow_core::interface::io::{Command, Reply, ViewState};
use hedgerow_core::trust::record::Name;
use hedgerow_sys::tasks::SpawnTask as _;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::base::exit::{self, Failure, Outcome};
use crate::base::settings::flags::UpArgs;
use crate::base::{folder, settings};

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::federation::agent";
/// The interval for polling the folder, and the pause after a fault.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The board whose gateway this is.
#[derive(Clone)]
pub(crate) struct Board {
    pub(crate) home: PathBuf,
    pub(crate) client: Client,
    /// Its setting `announce`.
    pub(crate) announce: Vec<String>,
    pub(crate) federation: Federation,
}

/// Dropping the result stops the second node.
pub(crate) fn start(board: Board) -> JoinSet<()> {
    let mut task = JoinSet::new();
    task.spawn_boxed(async move {
        let folder = board.home.join(FOLDER);
        loop {
            let is_there = tokio::fs::try_exists(&folder).await.unwrap_or(false);
            if is_there && let Err(error) = on_thread(board.clone(), folder.clone()).await {
                tracing::error!(target: LOG_TARGET, %error, "cannot start a thread for the gateway of the federation");
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    task
}

/// Returns when the folder is gone. The thread also ends when this future is dropped.
async fn on_thread(board: Board, folder: PathBuf) -> io::Result<()> {
    let (mut ended, wait) = oneshot::channel();
    std::thread::Builder::new().name("hedgerow-gateway".to_owned()).spawn_boxed(move || {
        // The lines of both nodes go into one log.
        let _span = tracing::error_span!("federation").entered();
        let result = supervise(&board, &folder, &mut ended);
        let _ = ended.send(result);
    })?;
    wait.await.unwrap_or(Ok(()))
}

fn supervise(
    board: &Board,
    folder: &Path,
    ended: &mut oneshot::Sender<io::Result<()>>,
) -> io::Result<()> {
    let mut last_fault = String::new();
    while folder.exists() && !ended.is_closed() {
        // Each node gets a runtime of its own. QUIC's tasks keep the port of a stopped node until its connections have drained,
        // which takes seconds on a slow link. They end with their runtime, so the next node finds the port free.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            tokio::select! {
                () = attempt(board, folder, &mut last_fault) => {}
                () = ended.closed() => {}
            }
        });
    }
    Ok(())
}

/// Runs the second node if the folder is ready for one, and pauses afterwards.
async fn attempt(board: &Board, folder: &Path, last_fault: &mut String) {
    let result = match folder::not_ready(folder) {
        Some(_) => Ok(()),
        None => serve(board, folder).await,
    };
    let fault = result.err().map(|it| it.message).unwrap_or_default();
    if !fault.is_empty() {
        // `federation join` shows the fault from this file. The log has it, too.
        let _ = fs::write(folder.join(FAULT), &fault);
        if fault != *last_fault {
            tracing::error!(target: LOG_TARGET, "the gateway does not run: {fault}");
        }
    }
    sleep(if fault.is_empty() { POLL_INTERVAL } else { RETRY }).await;
    *last_fault = fault;
}

/// Runs the second node until it leaves, loses its folder, or has another ticket.
async fn serve(board: &Board, folder: &Path) -> Outcome {
    let home = Home::at(folder);
    let (settings, mut nat) =
        (settings(board, &home).await?, settings::nat(&Home::at(&board.home))?);
    nat.is_hub = home.key_path(KeyFile::Root).exists();
    let cluster = (board.client.clone(), &*board.home);
    let mut gateway = board.federation.start(cluster, settings, nat).await?;
    let control = Control::start_with(&home, gateway.node.client(), &board.federation)
        .map_err(|error| exit::fault("make the socket", &home.socket(), &error))?;
    let _ = fs::remove_file(folder.join(FAULT));
    let ended = watch(&mut gateway, &home).await;
    control.stop().await;
    // Without a clean shutdown, the other gateways consider this one dead.
    let _ = timeout(SHUTDOWN_TIMEOUT, gateway.stop()).await;
    ended
}

async fn watch(gateway: &mut Gateway, home: &Home) -> Outcome {
    let (client, mut has_started) = (gateway.node.client(), false);
    loop {
        match client.ask(Command::Status).await {
            Ok(Reply::Status(status)) if status.view == ViewState::Left => return Ok(()),
            Ok(Reply::Status(status)) if status.view != ViewState::Starting && !has_started => {
                folder::drop_ticket(home)?;
                has_started = true;
            }
            _ => {}
        }
        if !home.path().exists() || has_started && folder::pending_ticket(home)?.is_some() {
            return Ok(());
        }
        tokio::select! {
            stopped = gateway.node.stopped() => return Ok(stopped?),
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn settings(board: &Board, home: &Home) -> Outcome<Settings> {
    let Ok(Reply::Status(status)) = board.client.ask(Command::Status).await else {
        return Err(Failure::failed("the board does not answer"));
    };
    let mut settings = settings::resolve(home, UpArgs::default(), folder::pending_ticket(home)?)?;
    settings.name = Name::capped(&format!("{}.{}", status.mesh_name, status.name));
    // The node that has created the federation must be reachable. It has the same host names as its board.
    if settings.announce.is_empty() && home.key_path(KeyFile::Root).exists() {
        settings.announce = on_other_ports(&board.announce, &settings.listen);
    }
    Ok(settings)
}

/// The hosts of `announce` with the ports of `listen`.
fn on_other_ports(announce: &[String], listen: &[String]) -> Vec<String> {
    fn split(address: &str) -> Option<(&str, &str)> {
        Some(address.split_at(address.match_indices('/').nth(2)?.0))
    }
    let mut all = Vec::new();
    for (host, _) in announce.iter().filter_map(|it| split(it)) {
        for (_, port) in listen.iter().filter_map(|it| split(it)) {
            let address = format!("{host}{port}");
            if !all.contains(&address) {
                all.push(address);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_founder_is_announced_under_the_names_of_its_board() {
        let announce = ["/dns/hub/udp/4711/quic-v1", "/dns/hub/tcp/4711"].map(str::to_owned);
        let listen = ["/ip4/0.0.0.0/udp/9/quic-v1", "/ip4/0.0.0.0/tcp/9", "/ip6/::/tcp/9"];
        assert_eq!(
            super::on_other_ports(&announce, &listen.map(str::to_owned)),
            ["/dns/hub/udp/9/quic-v1", "/dns/hub/tcp/9"]
        );
    }
}
