//! `hedgerow demo --oci`: the service runs in a container, moves, and survives the death of its board.
//!
//! With CRIU, the memory of the container is kept, too. The service knows its start time only in its memory, so an unchanged start
//! time proves that the same process goes on.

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
use super::session::Play;
use super::{script, steps};
use crate::base::exit::{Exit, Failure, Outcome};

/// Set once the demo has its own network.
const APART: &str = "HEDGEROW_DEMO_APART";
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
    let cannot = |why: String| Err(Failure::new(Exit::Failed, "no-containers", why));
    if env::var_os(APART).is_some() {
        return Ok(());
    }
    if !rustix::process::geteuid().is_root() {
        return cannot(
            "containers need root: run this demo with sudo, or without --oci".to_owned(),
        );
    }
    if let Some((program, package)) = NEEDED.iter().find(|(program, _)| version(program).is_none())
    {
        return cannot(format!(
            "this demo needs the program `{program}`: install the package {package}"
        ));
    }
    let mut again = Command::new("unshare");
    again
        .args(["--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .args(env::args_os());
    cannot(format!("cannot create a network for the demo: {}", again.env(APART, "1").exec()))
}

/// Runs all steps.
///
/// # Errors
/// A step could not be tried. Steps that did not hold are in the timeline.
pub(super) async fn play(play: &mut Play) -> Outcome {
    let memory = has_criu();
    if !memory {
        play.timeline.tell("CRIU 4.1 or newer is not installed, so only the volume is kept.")?;
    }
    let held = script::gather(play).await?
        && steps::voters_again(play).await?
        && run(play, memory).await?
        && steps::standby(play, "ready").await?
        && planned_move(play, memory).await?
        && steps::standby(play, "move").await?
        && active_dies(play, memory).await?
        && steps::voters_again(play).await?
        && steps::standby(play, "standby").await?
        && service::remove(play).await?;
    if held {
        play.timeline.complete(play.stage.round());
    }
    Ok(())
}

async fn run(play: &mut Play, memory: bool) -> Outcome<bool> {
    image::write(&play.stage.folder().join("image")).map_err(|error| {
        Failure::failed(format!("cannot create an image of this program: {error}"))
    })?;
    // The demo measures what a death loses without the write log.
    let (keep, engine) = if memory { ("memory", "") } else { ("volumes", ", engine = \"folder\"") };
    play.timeline.now(&format!("kv gets an image of this program, and `keep = \"{keep}\"`"))?;
    let text = format!(
        "name = \"{NAME}\"\nimage = \"./image\"\nkeep = \"{keep}\"\nvolumes = [\"data:/data\"]\n\
         command = [\"kv\", \"--data\", \"/data\", \"--port\", \"80\", \"--listen\", \"0.0.0.0\", \"--commit\", \"async\"]\n\
         port = [{{ name = \"http\", port = 80{} }}]\nreplicate = {{ every = {:?}{engine} }}\n",
        service::published(&play.stage),
        play.every
    );
    service::run_file(play, &text).await
}

async fn planned_move(play: &mut Play, memory: bool) -> Outcome<bool> {
    let before = write(play, "move").await?;
    play.timeline.now("the operator orders `failover kv`")?;
    let ordered = Instant::now();
    let to = service::order_move(&play.stage).await?.to;
    ask(play, Method::GET, "/healthz").await?;
    let to = to.as_deref().unwrap_or("its standby");
    play.timeline
        .now(&format!("kv answers from {to}, {} ms after the order", ms(ordered.elapsed())))?;
    let result = format!("kv answered from {to} after {}.", seconds(ordered.elapsed()));
    play.timeline.sum_up("Moved the container of kv", &result);
    check(play, "move", memory.then_some(before)).await
}

async fn active_dies(play: &mut Play, memory: bool) -> Outcome<bool> {
    let before = write(play, "takeover").await?;
    if !play.timeline.fact(
        "takeover",
        None,
        is_copied(play).await?,
        "the standby has a copy of them",
    )? {
        return Ok(false);
    }
    let active = service::seen(&play.stage).await.ok_or_else(steps::nowhere)?.active;
    let (died, board) = (Instant::now(), &mut play.stage.boards[active]);
    let processes = board.cut();
    play.timeline
        .now(&format!("{} runs kv and dies: kill -9 of its {processes} processes", board.name))?;
    ask(play, Method::GET, "/healthz").await?;
    play.timeline.now(&format!("kv answers again after {} ms", ms(died.elapsed())))?;
    let result = format!("kv answered from its standby after {}.", seconds(died.elapsed()));
    play.timeline.sum_up("Killed the board that ran kv", &result);
    let kept = if memory { "All were kept, and so was the memory." } else { "All were kept." };
    play.timeline.sum_up("Wrote values before each fault", kept);
    check(play, "takeover", memory.then_some(before)).await
}

/// Orders a checkpoint, and waits until the standby has it.
async fn is_copied(play: &Play) -> Outcome<bool> {
    let (operator, begun) = (service::operator(&play.stage)?, Instant::now());
    operator.command::<Value>(&["checkpoint", NAME], "").await?;
    while begun.elapsed() < play.stage.bounds.fill() {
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
        sleep(play.stage.round()).await;
    }
    Ok(false)
}

/// Writes the values of a step. Returns the start time of the service.
async fn write(play: &Play, step: &str) -> Outcome<u64> {
    for path in paths(step) {
        ask(play, Method::PUT, &path).await?;
    }
    play.timeline.now(&format!("a client has written {VALUES} values"))?;
    started(play).await
}

/// All values of the step must be there. With `start`, the process must be the one that started at that time.
async fn check(play: &mut Play, step: &'static str, start: Option<u64>) -> Outcome<bool> {
    let mut lost = 0;
    for path in paths(step) {
        lost += usize::from(ask(play, Method::GET, &path).await? != path);
    }
    let kept = play.timeline.fact(
        step,
        None,
        lost == 0,
        &format!("{lost} of {VALUES} values are lost"),
    )?;
    let Some(start) = start else { return Ok(kept) };
    let is_same = started(play).await? == start;
    Ok(play.timeline.fact("memory", None, is_same, "kv is the same process, with its memory")?
        && kept)
}

fn paths(step: &str) -> impl Iterator<Item = String> {
    (0..VALUES).map(move |number| format!("/k/{step}-{number}"))
}

/// What a program says about its version. None: it is not installed.
fn version(program: &str) -> Option<String> {
    let said = Command::new(program).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&said.stdout).into_owned())
}

fn has_criu() -> bool {
    let said = version("criu").unwrap_or_default();
    let numbers = said.split(|c: char| !c.is_ascii_digit()).filter_map(|it| it.parse::<u32>().ok());
    numbers.take(2).ge([4, 1])
}
