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
use super::session::Session;
use super::testbed::{Testbed, Timer};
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
pub(super) struct Placement {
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
pub(super) fn share_operator(testbed: &Testbed) -> Outcome {
    for board in &testbed.boards[1..] {
        for file in OPERATOR {
            let copied = fs::copy(testbed.boards[0].home.join(file), board.home.join(file));
            copied.map_err(|error| board.failure(&format!("cannot copy {file}: {error}")))?;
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
pub(super) async fn run(session: &mut Session) -> Outcome<bool> {
    let program = this_program()?;
    let commit = session.commit.name();
    let published = published(&session.testbed);
    let before = match session.size {
        0 => String::new(),
        mib => {
            let create_file = format!(
                "[ -e state/large ] || head -c {mib}M /dev/urandom > state/large; exec \"$@\""
            );
            format!("\"sh\", \"-c\", {create_file:?}, \"sh\", ")
        }
    };
    // The demo measures what a failure loses if no fsync waits for the standby. A small state needs no file server,
    // whose mount would outlast a killed demo.
    let engine = match (commit, session.size) {
        (_, ..64) => ", engine = \"folder\"",
        ("async", _) => ", fsync = \"local\"",
        _ => "",
    };
    let text = format!(
        "name = \"{NAME}\"\ncommand = [{before}{:?}, \"kv\", \"--data\", \"state\", \"--port\", \
         \"${{PORT_HTTP}}\", \"--commit\", \"{commit}\"]\nstate = \"state\"\nport = [{{ name = \
         \"http\"{published} }}]\nreplicate = {{ every = {:?}, commit = \"{commit}\"{engine} }}\n",
        program.display().to_string(),
        session.every,
    );
    run_file(session, &text).await
}

/// The `publish` key for the port in the service file. Empty if the port is not published.
pub(super) fn published(testbed: &Testbed) -> String {
    testbed.published.map(|port| format!(", publish = {port}")).unwrap_or_default()
}

/// As [`run`], with this service file.
///
/// # Errors
/// The step could not be tried.
pub(super) async fn run_file(session: &mut Session, text: &str) -> Outcome<bool> {
    let since = Timer::now(session.testbed.timeouts.work());
    order_run(&session.testbed, NAME, text).await?;
    // `run` has its own limit, which includes the time for an image.
    let since = Timer { timeout: since.start.elapsed() + since.timeout, ..since };
    let runs = |status: &Status| {
        status
            .workloads
            .iter()
            .any(|it| it.service_state() == ServiceState::Running && !it.endpoints.is_empty())
    };
    let times = session.testbed.watch(since, None, runs).await?;
    let active = match locate(&session.testbed).await {
        Some(current) => session.testbed.boards[current.active].name.clone(),
        None => "no board".to_owned(),
    };
    let what = format!("`run kv.toml`: the key-value store kv runs on {active}");
    session.timeline.step("run", Some(&active), &times, &what)
}

/// Writes the file of a service into the folder of the boards, and runs it.
///
/// # Errors
/// The order is refused.
pub(super) async fn order_run(testbed: &Testbed, name: &str, text: &str) -> Outcome {
    let file = testbed.folder().join(format!("{name}.toml"));
    fs::write(&file, text)
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
    let (begun, path) = (Instant::now(), file.display().to_string());
    // On a busy computer, the master may change meanwhile, or the service starts later than `run` waits. It is safe to
    // repeat an order that has succeeded.
    while let Err(failure) =
        operator(testbed)?.command_with_code::<Value>(&["run", &path], "").await
    {
        if !matches!(&*failure.code, "unknown" | "not-running")
            || begun.elapsed() > testbed.timeouts.work()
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
pub(super) async fn order_move(testbed: &Testbed) -> Outcome<Moved> {
    let begun = Instant::now();
    loop {
        let moved = operator(testbed)?.command_with_code(&["failover", NAME], "").await;
        // The master may choose a better standby at any time, and refuses a move until that board has the state.
        let is_early = |failure: &Failure| failure.code == "not-ready";
        if !moved.as_ref().is_err_and(is_early) || begun.elapsed() > testbed.timeouts.standby() {
            return moved.map_err(|failure| Failure::failed(failure.message));
        }
        sleep(testbed.round()).await;
    }
}

/// Stops and removes the service. Nothing of it may be left.
///
/// # Errors
/// The step could not be tried.
pub(super) async fn remove(session: &mut Session) -> Outcome<bool> {
    let Session { testbed, timeline, .. } = session;
    let since = Timer::now(testbed.timeouts.work());
    let _: Done = operator(testbed)?.command(&["stop", NAME], "").await?;
    let stopped = |status: &Status| {
        status.workloads.iter().all(|it| it.service_state() == ServiceState::Stopped)
    };
    let times = testbed.watch(since, None, stopped).await?;
    if !timeline.step("remove", None, &times, "`stop kv`: kv is stopped")? {
        return Ok(false);
    }
    let _: Done = operator(testbed)?.command(&["rm", NAME], "").await?;
    let times = testbed.watch(since, None, |status| status.workloads.is_empty()).await?;
    if !timeline.step("remove", None, &times, "`rm kv`: no board lists kv any more")? {
        return Ok(false);
    }
    let waits = Timer::now(testbed.timeouts.work());
    while !processes::shims(testbed.folder()).is_empty() && waits.start.elapsed() < waits.timeout {
        sleep(testbed.round()).await;
    }
    let gone = processes::shims(testbed.folder()).is_empty();
    timeline.check("remove", None, gone, "no process of kv is left")
}

/// Where the service is now.
pub(super) async fn locate(testbed: &Testbed) -> Option<Placement> {
    let mut newest: Option<InstanceView> = None;
    for board in testbed.boards.iter().filter(|board| board.runs()) {
        let Some(status) = board.status().await else { continue };
        for instance in status.workloads.into_iter().filter(|it| it.instance == NAME) {
            if newest.as_ref().is_none_or(|known| known.epoch < instance.epoch) {
                newest = Some(instance);
            }
        }
    }
    let instance = newest?;
    Some(Placement {
        active: testbed.named(&instance.active)?,
        standby: instance.standby.and_then(|standby| testbed.named(&standby)),
        epoch: instance.epoch,
    })
}

/// The board of the master.
pub(super) async fn master_board(testbed: &Testbed) -> Option<usize> {
    let begun = Instant::now();
    while begun.elapsed() < testbed.timeouts.election() {
        for (at, board) in testbed.boards.iter().enumerate().filter(|(_, board)| board.runs()) {
            let status = board.status().await;
            if status.and_then(|status| status.seen.master).is_some_and(|master| master.reigns) {
                return Some(at);
            }
        }
        sleep(testbed.round()).await;
    }
    None
}

/// The start time of the service's process. Its id proves nothing: it is the same in each PID namespace.
///
/// # Errors
/// The service does not answer in time.
pub(super) async fn started(session: &Session) -> Outcome<u64> {
    let reported: Value =
        serde_json::from_slice(&ask(session, Method::GET, "/epoch").await?).unwrap_or_default();
    reported["started_ms"]
        .as_u64()
        .ok_or_else(|| Failure::failed("kv does not report its start time"))
}

/// Repeats a request until the service answers. The value of each key is its path.
///
/// # Errors
/// The service does not answer in time.
pub(super) async fn ask(session: &Session, method: Method, path: &str) -> Outcome<Bytes> {
    let (resolver, timeouts, begun) =
        (session.caller.resolver(), session.testbed.timeouts, Instant::now());
    let body = if method == Method::PUT { Bytes::from(path.to_owned()) } else { Bytes::new() };
    while begun.elapsed() < timeouts.takeover() {
        if let Some(mut connection) = resolver.connect().await
            && let Some(answer) =
                connection.call(method.clone(), path, body.clone(), timeouts.request()).await
            && !answer.status.is_server_error()
        {
            return Ok(answer.body);
        }
        resolver.invalidate().await;
        sleep(session.testbed.round()).await;
    }
    Err(Failure::failed(
        "kv does not answer; run the demo again with --keep, and look at the boards' logs",
    ))
}

/// Any living board, because all of them have the operator's key.
pub(super) fn operator(testbed: &Testbed) -> Outcome<&board::Board> {
    testbed
        .boards
        .iter()
        .find(|board| board.runs())
        .ok_or_else(|| Failure::failed("no board is left to give orders on"))
}
