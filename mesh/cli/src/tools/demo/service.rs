//! The service of the script: how an operator runs, moves and removes it, and what the boards know of it.

use std::fs;
use std::time::Instant;

use hedgerow::control::schema::{BoardState, InstanceView, MasterView, ServiceState, Status};
use hyper::Method;
use hyper::body::Bytes;
use serde_json::Value;
use tokio::time::sleep;

use super::board::{self, this_program};
use super::processes;
use super::session::Play;
use super::testbed::{Since, Stage};
use crate::base::exit::{Failure, Outcome};
use crate::base::output::{Done, Moved};

/// The name of the service. Its clients know nothing else.
pub(super) const NAME: &str = "kv";
/// How many voters there should be.
pub(super) const VOTERS: usize = 3;
/// The files that allow a board to give orders.
const OPERATOR: [&str; 2] = ["operator.key", "operator.credential"];

/// Where the service is, from the board that knows the latest epoch.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// The board that runs it.
    pub(super) active: usize,
    /// Its standby.
    pub(super) standby: Option<usize>,
    /// The epoch that it runs under.
    pub(super) epoch: u64,
}

/// Copies the operator's key to every board, so that orders are possible whichever board dies.
///
/// # Errors
/// A file cannot be copied.
pub(super) fn share_operator(stage: &Stage) -> Outcome {
    for board in &stage.boards[1..] {
        for file in OPERATOR {
            let copied = fs::copy(stage.boards[0].home.join(file), board.home.join(file));
            copied.map_err(|error| board.broken(&format!("cannot copy {file}: {error}")))?;
        }
    }
    Ok(())
}

/// Whether three living boards are voters, and none of them is in `dead`.
pub(super) fn three_voters(status: &Status, dead: &[String]) -> bool {
    let alive = |master: &MasterView| {
        master.voters.len() == VOTERS
            && usize::try_from(master.voters_up) == Ok(VOTERS)
            && !dead.iter().any(|name| master.voters.contains(name))
    };
    status.master.as_ref().is_some_and(alive)
}

/// Whether the service runs and has a living standby that could take over.
pub(super) fn protected(status: &Status) -> bool {
    let up = |name: &String| {
        status.nodes.iter().any(|it| it.name == *name && it.board_state() == BoardState::Up)
    };
    status.workloads.iter().any(|it| {
        it.instance == NAME
            && it.service_state() == ServiceState::Running
            && it.ready
            && it.fill.is_none()
            && up(&it.active)
            && it.standby.as_ref().is_some_and(up)
    })
}

/// Runs the service as an operator does, and waits until all boards know where it is.
///
/// # Errors
/// The step could not be tried.
pub(super) async fn run(play: &mut Play) -> Outcome<bool> {
    let program = this_program()?;
    let commit = play.commit.name();
    let published = published(&play.stage);
    let before = match play.size {
        0 => String::new(),
        mib => {
            let fill = format!(
                "[ -e state/large ] || head -c {mib}M /dev/urandom > state/large; exec \"$@\""
            );
            format!("\"sh\", \"-c\", {fill:?}, \"sh\", ")
        }
    };
    // The demo measures what a death loses without the write log.
    let engine = match (commit, play.size) {
        ("async", ..64) => ", engine = \"folder\"",
        ("async", _) => ", engine = \"snapshots\"",
        _ => "",
    };
    let text = format!(
        "name = \"{NAME}\"\ncommand = [{before}{:?}, \"kv\", \"--data\", \"state\", \"--port\", \
         \"${{PORT_HTTP}}\", \"--commit\", \"{commit}\"]\nstate = \"state\"\nport = [{{ name = \
         \"http\"{published} }}]\nreplicate = {{ every = {:?}, commit = \"{commit}\"{engine} }}\n",
        program.display().to_string(),
        play.every,
    );
    run_file(play, &text).await
}

/// The key of the service's port that makes every board answer, if they do.
pub(super) fn published(stage: &Stage) -> String {
    stage.published.map(|port| format!(", publish = {port}")).unwrap_or_default()
}

/// As [`run`], with this service file.
///
/// # Errors
/// The step could not be tried.
pub(super) async fn run_file(play: &mut Play, text: &str) -> Outcome<bool> {
    let since = Since::now(play.stage.bounds.work());
    order_run(&play.stage, NAME, text).await?;
    // `run` has its own limit, which includes the time for an image.
    let since = Since { patience: since.start.elapsed() + since.patience, ..since };
    let runs = |status: &Status| {
        status
            .workloads
            .iter()
            .any(|it| it.service_state() == ServiceState::Running && !it.endpoints.is_empty())
    };
    let times = play.stage.watch(since, None, runs).await?;
    let active = match seen(&play.stage).await {
        Some(seen) => play.stage.boards[seen.active].name.clone(),
        None => "no board".to_owned(),
    };
    let what = format!("`run kv.toml`: the key-value store kv runs on {active}");
    play.timeline.step("run", Some(&active), &times, &what)
}

/// Writes the file of a service into the folder of the boards, and runs it.
///
/// # Errors
/// The order is refused.
pub(super) async fn order_run(stage: &Stage, name: &str, text: &str) -> Outcome {
    let file = stage.folder().join(format!("{name}.toml"));
    fs::write(&file, text)
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
    let (begun, path) = (Instant::now(), file.display().to_string());
    // On a busy computer, the master may change meanwhile, or the service starts later than `run` waits. An order
    // that was carried out may be repeated.
    while let Err(failure) = operator(stage)?.command_with_code::<Value>(&["run", &path], "").await
    {
        if !matches!(&*failure.code, "unknown" | "not-running")
            || begun.elapsed() > stage.bounds.work()
        {
            return Err(Failure::failed(failure.message));
        }
    }
    Ok(())
}

/// Orders the planned move.
///
/// # Errors
/// The order is refused, or its result is unknown.
pub(super) async fn order_move(stage: &Stage) -> Outcome<Moved> {
    let begun = Instant::now();
    loop {
        let moved = operator(stage)?.command_with_code(&["failover", NAME], "").await;
        // The master may choose a better standby at any time, and refuses a move until that board has the state.
        let is_early = |failure: &Failure| failure.code == "not-ready";
        if !moved.as_ref().is_err_and(is_early) || begun.elapsed() > stage.bounds.fill() {
            return moved.map_err(|failure| Failure::failed(failure.message));
        }
        sleep(stage.round()).await;
    }
}

/// Stops and removes the service. Nothing of it may be left.
///
/// # Errors
/// The step could not be tried.
pub(super) async fn remove(play: &mut Play) -> Outcome<bool> {
    let Play { stage, timeline, .. } = play;
    let since = Since::now(stage.bounds.work());
    let _: Done = operator(stage)?.command(&["stop", NAME], "").await?;
    let stopped = |status: &Status| {
        status.workloads.iter().all(|it| it.service_state() == ServiceState::Stopped)
    };
    let times = stage.watch(since, None, stopped).await?;
    if !timeline.step("remove", None, &times, "`stop kv`: kv is stopped")? {
        return Ok(false);
    }
    let _: Done = operator(stage)?.command(&["rm", NAME], "").await?;
    let times = stage.watch(since, None, |status| status.workloads.is_empty()).await?;
    if !timeline.step("remove", None, &times, "`rm kv`: no board lists kv any more")? {
        return Ok(false);
    }
    let waits = Since::now(stage.bounds.work());
    while !processes::shims(stage.folder()).is_empty() && waits.start.elapsed() < waits.patience {
        sleep(stage.round()).await;
    }
    let gone = processes::shims(stage.folder()).is_empty();
    timeline.fact("remove", None, gone, "no process of kv is left")
}

/// Where the service is now.
pub(super) async fn seen(stage: &Stage) -> Option<Seen> {
    let mut newest: Option<InstanceView> = None;
    for board in stage.boards.iter().filter(|board| board.runs()) {
        let Some(status) = board.status().await else { continue };
        for instance in status.workloads.into_iter().filter(|it| it.instance == NAME) {
            if newest.as_ref().is_none_or(|known| known.epoch < instance.epoch) {
                newest = Some(instance);
            }
        }
    }
    let instance = newest?;
    Some(Seen {
        active: stage.named(&instance.active)?,
        standby: instance.standby.and_then(|standby| stage.named(&standby)),
        epoch: instance.epoch,
    })
}

/// The board of the master.
pub(super) async fn reigning(stage: &Stage) -> Option<usize> {
    let begun = Instant::now();
    while begun.elapsed() < stage.bounds.election() {
        for (at, board) in stage.boards.iter().enumerate().filter(|(_, board)| board.runs()) {
            let status = board.status().await;
            if status.and_then(|status| status.seen.master).is_some_and(|master| master.reigns) {
                return Some(at);
            }
        }
        sleep(stage.round()).await;
    }
    None
}

/// The start time of the service's process. Its id proves nothing: it is the same in each PID namespace.
///
/// # Errors
/// The service does not answer in time.
pub(super) async fn started(play: &Play) -> Outcome<u64> {
    let told: Value =
        serde_json::from_slice(&ask(play, Method::GET, "/epoch").await?).unwrap_or_default();
    told["started_ms"].as_u64().ok_or_else(|| Failure::failed("kv does not report its start time"))
}

/// Repeats a request until the service answers. The value of each key is its path.
///
/// # Errors
/// The service does not answer in time.
pub(super) async fn ask(play: &Play, method: Method, path: &str) -> Outcome<Bytes> {
    let (guide, bounds, begun) = (play.caller.guide(), play.stage.bounds, Instant::now());
    let body = if method == Method::PUT { Bytes::from(path.to_owned()) } else { Bytes::new() };
    while begun.elapsed() < bounds.takeover() {
        if let Some(mut connection) = guide.connect().await
            && let Some(answer) =
                connection.call(method.clone(), path, body.clone(), bounds.request()).await
            && !answer.status.is_server_error()
        {
            return Ok(answer.body);
        }
        guide.doubt().await;
        sleep(play.stage.round()).await;
    }
    Err(Failure::failed(
        "kv does not answer; run the demo again with --keep, and look at the boards' logs",
    ))
}

/// Any living board, because all of them have the operator's key.
pub(super) fn operator(stage: &Stage) -> Outcome<&board::Board> {
    stage
        .boards
        .iter()
        .find(|board| board.runs())
        .ok_or_else(|| Failure::failed("no board is left to give orders on"))
}
