//! `hedgerow demo --oci`: the service runs in a container, moves, and survives the failure of its board.
//!
//! With CRIU, the memory of the container is kept, too. The service knows its start time only in its memory, so an unchanged start
//! time proves that the same process continues.

mod image;

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Instant;

use hedgerow::control::schema::BoardRole;
use hedgerow_core::interface::io::{StateView, StatesView};
use hyper::Method;
use serde_json::Value;
use tokio::time::sleep;

use super::report::{ms, seconds};
use super::service::{self, NAME, ask, started};
use super::session::Session;
use super::{script, steps};
use crate::base::exit::{Exit, Failure, Outcome};

/// This variable is set once the demo has its own network namespace.
const OWN_NETWORK: &str = "HEDGEROW_DEMO_APART";
/// The programs that the demo needs, and their packages.
const NEEDED: [(&str, &str); 4] =
    [("runc", "runc"), ("nft", "nftables"), ("ip", "iproute2"), ("unshare", "util-linux")];
/// The values that are written before each fault.
const VALUES: usize = 100;

/// Starts this program again in a network of its own, because boards with containers change routes and firewall rules.
///
/// # Errors
/// This computer cannot run containers.
pub(super) fn enter_own_network() -> Outcome {
    let unsupported = |why: String| Err(Failure::new(Exit::Failed, "no-containers", why));
    if env::var_os(OWN_NETWORK).is_some() {
        return Ok(());
    }
    if !rustix::process::geteuid().is_root() {
        return unsupported(
            "containers need root: run this demo with sudo, or without --oci".to_owned(),
        );
    }
    if let Some((program, package)) = NEEDED.iter().find(|(program, _)| version(program).is_none())
    {
        return unsupported(format!(
            "this demo needs the program `{program}`: install the package {package}"
        ));
    }
    let mut again = Command::new("unshare");
    again
        .args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .args(env::args_os());
    unsupported(format!(
        "cannot create a network for the demo: {}",
        again.env(OWN_NETWORK, "1").exec()
    ))
}

/// Runs all steps.
///
/// # Errors
/// A step could not be run. Failed checks are recorded in the timeline.
pub(super) async fn run_steps(session: &mut Session) -> Outcome {
    let memory = has_criu();
    if !memory {
        session
            .timeline
            .announce("CRIU 4.1 or newer is not installed, so only the volume is kept.")?;
    }
    let passed = script::form_mesh(session).await?
        && steps::voters_again(session).await?
        && run(session, memory).await?
        && steps::standby(session, "ready").await?
        && planned_move(session, memory).await?
        && steps::standby(session, "move").await?
        && active_dies(session, memory).await?
        && steps::voters_again(session).await?
        && steps::standby(session, "standby").await?
        && service::remove(session).await?;
    if passed {
        session.timeline.complete(session.testbed.round());
    }
    Ok(())
}

async fn run(session: &mut Session, memory: bool) -> Outcome<bool> {
    image::write(&session.testbed.folder().join("image")).map_err(|error| {
        Failure::failed(format!("cannot create an image of this program: {error}"))
    })?;
    // The demo measures what a failure loses without the write log.
    let (keep, engine) = if memory { ("memory", "") } else { ("volumes", ", engine = \"folder\"") };
    session.timeline.log(&format!("kv gets an image of this program, and `keep = \"{keep}\"`"))?;
    let text = format!(
        "name = \"{NAME}\"\nimage = \"./image\"\nkeep = \"{keep}\"\nvolumes = [\"data:/data\"]\n\
         command = [\"kv\", \"--data\", \"/data\", \"--port\", \"80\", \"--listen\", \"0.0.0.0\", \"--commit\", \"async\"]\n\
         port = [{{ name = \"http\", port = 80{} }}]\nreplicate = {{ every = {:?}{engine} }}\n",
        service::published(&session.testbed),
        session.every
    );
    service::run_file(session, &text).await
}

async fn planned_move(session: &mut Session, memory: bool) -> Outcome<bool> {
    let before = write(session, "move").await?;
    session.timeline.log("the operator orders `failover kv`")?;
    let ordered = Instant::now();
    let to = service::order_move(&session.testbed).await?.to;
    ask(session, Method::GET, "/healthz").await?;
    let to = to.as_deref().unwrap_or("its standby");
    session
        .timeline
        .log(&format!("kv answers from {to}, {} ms after the order", ms(ordered.elapsed())))?;
    let result = format!("kv answered from {to} after {}.", seconds(ordered.elapsed()));
    session.timeline.sum_up("Moved the container of kv", &result);
    check(session, "move", memory.then_some(before)).await
}

async fn active_dies(session: &mut Session, memory: bool) -> Outcome<bool> {
    let before = write(session, "takeover").await?;
    if !session.timeline.check(
        "takeover",
        None,
        is_copied(session).await?,
        "the standby has a copy of them",
    )? {
        return Ok(false);
    }
    let active = service::locate(&session.testbed).await.ok_or_else(steps::no_placement)?.active;
    let (died, board) = (Instant::now(), &mut session.testbed.boards[active]);
    let processes = board.cut_power();
    session
        .timeline
        .log(&format!("{} runs kv and dies: kill -9 of its {processes} processes", board.name))?;
    ask(session, Method::GET, "/healthz").await?;
    session.timeline.log(&format!("kv answers again after {} ms", ms(died.elapsed())))?;
    let result = format!("kv answered from its standby after {}.", seconds(died.elapsed()));
    session.timeline.sum_up("Killed the board that ran kv", &result);
    let kept = if memory { "All were kept, and so was the memory." } else { "All were kept." };
    session.timeline.sum_up("Wrote values before each fault", kept);
    check(session, "takeover", memory.then_some(before)).await
}

/// Orders a checkpoint, and waits until the standby has it.
async fn is_copied(session: &Session) -> Outcome<bool> {
    let (operator, begun) = (service::operator(&session.testbed)?, Instant::now());
    operator.command::<Value>(&["checkpoint", NAME], "").await?;
    while begun.elapsed() < session.testbed.timeouts.standby() {
        let StatesView { states, .. } = operator.command(&["states", NAME], "").await?;
        let number = |it: &StateView| {
            let (epoch, sequence) = it.state.split_once('.')?;
            Some((epoch.parse::<u64>().ok()?, sequence.parse::<u64>().ok()?))
        };
        let made = states.iter().filter(|it| it.pinned).filter_map(number).max();
        if made.is_some()
            && states.iter().any(|it| it.board_role() == BoardRole::Standby && number(it) >= made)
        {
            return Ok(true);
        }
        sleep(session.testbed.round()).await;
    }
    Ok(false)
}

/// Writes the values of a step. Returns the start time of the service.
async fn write(session: &Session, step: &str) -> Outcome<u64> {
    for path in paths(step) {
        ask(session, Method::PUT, &path).await?;
    }
    session.timeline.log(&format!("a client has written {VALUES} values"))?;
    started(session).await
}

/// All values of the step must be there. With `start`, the process must be the one that started at that time.
async fn check(session: &mut Session, step: &'static str, start: Option<u64>) -> Outcome<bool> {
    let mut lost = 0;
    for path in paths(step) {
        lost += usize::from(ask(session, Method::GET, &path).await? != path);
    }
    let kept = session.timeline.check(
        step,
        None,
        lost == 0,
        &format!("{lost} of {VALUES} values are lost"),
    )?;
    let Some(start) = start else { return Ok(kept) };
    let is_same = started(session).await? == start;
    Ok(session.timeline.check(
        "memory",
        None,
        is_same,
        "kv is the same process, with its memory",
    )? && kept)
}

fn paths(step: &str) -> impl Iterator<Item = String> {
    (0..VALUES).map(move |number| format!("/k/{step}-{number}"))
}

/// The output of `PROGRAM --version`. None: the program is not installed.
fn version(program: &str) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn has_criu() -> bool {
    let output = version("criu").unwrap_or_default();
    let numbers =
        output.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse::<u32>().ok());
    numbers.take(2).ge([4, 1])
}
