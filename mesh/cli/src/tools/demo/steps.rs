//! The acts about the service: it runs with a standby, survives the death of its agent, its board and the
//! master, and moves when it is told to.

use std::time::Duration;

use hedgerow::control::schema::{BoardState, Status};
use tokio::time::sleep;

use super::caller::ledger::unix_us;
use super::deaths::{self, Death};
use super::report::{ms, seconds};
use super::service;
use super::session::Play;
use super::testbed::Since;
use crate::base::exit::{Failure, Outcome};
use crate::tools::kv::CommitArg;

/// How many values are written first, so that there is a state to copy: 1 MiB.
const LOAD_VALUES: u64 = 256;
/// How long nothing happens, so that several copies are made.
const STEADY: Duration = Duration::from_secs(3);
/// How many acknowledged writes are read back at once after a death. At the end, all are read back.
const LOOK_BACK: usize = 3000;

/// Starts the service, waits for a standby with its state, and starts a client that knows only its name.
pub(super) async fn begin(play: &mut Play) -> Outcome<bool> {
    let from = unix_us();
    if !service::run(play).await? || !standby(play, "ready").await? {
        return Ok(false);
    }
    let bounds = play.stage.bounds;
    let loaded = play.caller.load(LOAD_VALUES, bounds.fill()).await;
    play.caller.start();
    let on = loaded && play.caller.goes_on(bounds.takeover()).await;
    let figures = play.caller.figures(from);
    play.timeline.called("run", on, figures, "a client writes to kv")
}

/// Kills the agent of the active and starts it again. The service must not notice.
pub(super) async fn agent(play: &mut Play) -> Outcome<bool> {
    let seen = service::seen(&play.stage).await.ok_or_else(nowhere)?;
    let (active, epoch, bounds) = (seen.active, seen.epoch, play.stage.bounds);
    let name = play.stage.boards[active].name.clone();
    let before = service::started(play).await?;
    let status = play.stage.boards[active].status().await;
    let incarnation_before = status.map(|status| status.incarnation);
    let (from, at) = (play.caller.ledger().len(), unix_us());
    let since = Since::now(bounds.work());
    play.killed.push(active);
    play.stage.boards[active].kill();
    play.timeline.now(&format!("the agent of {name} is killed (kill -9) and started again"))?;
    play.stage.boards[active].start()?;
    // The new agent has a lease for the service, or it knows that the standby has taken over.
    let is_back = move |status: &Status| {
        Some(status.incarnation) > incarnation_before
            && status.workloads.iter().any(|it| it.lease_ms > Some(0) || it.epoch > epoch)
    };
    let times = play.stage.watch_one(since, active, is_back).await?;
    let what = format!("the agent of {name} is back");
    if !play.timeline.step("agent", Some(&name), &times, &what)? {
        return Ok(false);
    }
    let on = play.caller.goes_on(bounds.takeover()).await;
    let same = before == service::started(play).await?;
    let figures = play.caller.figures(at);
    // On a busy computer, the lease may end first. The service is then killed as it should be, and runs on
    // somewhere.
    let fenced = !same && times.last() > Some(bounds.absence());
    let what = match fenced {
        true => format!(
            "kv started again: the agent was down for longer than the {} that the preset allows",
            seconds(bounds.absence())
        ),
        false => "kv is the same process as before".to_owned(),
    };
    let result = if fenced { "kv was restarted." } else { "kv ran on without a restart." };
    play.timeline.sum_up(&format!("Killed the agent on {name}"), result);
    // Later steps do not depend on these results, so the demo goes on. The report has all of them.
    play.timeline.fact("agent", Some(&name), same || fenced, &what)?;
    let audit = play.audit(from.saturating_sub(LOOK_BACK), |_| true).await?;
    let what = format!("{} acknowledged writes read back, {} lost", audit.all, audit.lost.len());
    let taken_over = fenced && play.caller.ledger().first_after(epoch).is_some();
    let may_lose = taken_over && play.commit == CommitArg::Async;
    play.timeline.fact("agent", None, audit.lost.is_empty() || may_lose, &what)?;
    // A commit waits for the agent. The client may wait, but not long.
    let short = figures.longest < bounds.request() * 2 || fenced;
    play.timeline.called("agent", on && short, figures, "the client meanwhile")?;
    Ok(on && standby(play, "agent").await?)
}

/// Counts the acknowledged writes of a quiet time.
pub(super) async fn steady(play: &mut Play) -> Outcome<bool> {
    let at = unix_us();
    sleep(STEADY).await;
    let figures = play.caller.figures(at);
    let rate = figures.acknowledged / STEADY.as_secs().max(1);
    play.timeline.figures().writes_per_second = Some(rate);
    let what = format!("{rate} writes a second without a fault");
    play.timeline.called("steady", figures.acknowledged > 0, figures, &what)
}

/// Kills the whole board of the active. Its standby must take over and get a new standby.
pub(super) async fn active_dies(play: &mut Play) -> Outcome<bool> {
    let active = service::seen(&play.stage).await.ok_or_else(nowhere)?.active;
    let from = play.caller.ledger().len();
    let death = cut(play, active, "which runs kv").await?;
    if !(detection(play, &death).await? && takeover(play, &death, "takeover").await?) {
        return Ok(false);
    }
    Ok(kept(play, &death, from, "takeover").await? && standby(play, "standby").await?)
}

/// Waits until there are three living voters again: with a spare board, or with the dead one after its
/// restart.
pub(super) async fn voters_again(play: &mut Play) -> Outcome<bool> {
    let dead: Vec<usize> =
        (0..play.stage.boards.len()).filter(|at| !play.stage.boards[*at].runs()).collect();
    let spare = play.stage.boards.len() - dead.len() >= service::VOTERS;
    for at in dead.iter().filter(|_| !spare) {
        let name = play.stage.boards[*at].name.clone();
        play.timeline.now(&format!("{name} is started again: the mesh needs it as a voter"))?;
        play.stage.boards[*at].start()?;
    }
    let names: Vec<String> = dead.iter().map(|at| play.stage.boards[*at].name.clone()).collect();
    // A dead board counts as a voter until it is declared down, so the old voters are not the result yet.
    let names = if spare { names } else { Vec::new() };
    let since = Since::now(play.stage.bounds.voters());
    let cured = |status: &Status| service::three_voters(status, &names);
    let times = play.stage.watch(since, None, cured).await?;
    play.timeline
        .step("voters", None, &times, "three running boards are voters")
        .map(|held| held && times.held())
}

/// Kills the board of the master, with everything on it. Another master must be elected, and kv must answer.
pub(super) async fn master_dies(play: &mut Play) -> Outcome<bool> {
    let Some(master) = service::reigning(&play.stage).await else {
        return play.timeline.fact("master", None, false, "a master is elected");
    };
    let from = play.caller.ledger().len();
    let id = play.stage.boards[master].id;
    let seen = service::seen(&play.stage).await.ok_or_else(nowhere)?;
    let what = match (seen.active == master, seen.standby == Some(master)) {
        (true, _) => "the master, which also runs kv",
        (_, true) => "the master and the standby of kv",
        _ => "the master",
    };
    let death = cut(play, master, what).await?;
    let name = play.stage.boards[master].name.clone();
    let another =
        move |status: &Status| status.master.as_ref().is_some_and(|master| Some(master.node) != id);
    let since = Since { start: death.at, patience: play.stage.bounds.election() };
    let times = play.stage.watch(since, Some(master), another).await?;
    let what = "a new master is elected";
    if !play.timeline.step("master", Some(&name), &times, what)? {
        return Ok(false);
    }
    let result =
        format!("A new master was elected after {}.", seconds(times.last().unwrap_or_default()));
    play.timeline.sum_up(&format!("Killed {name}, the master"), &result);
    if death.ran && !takeover(play, &death, "master").await? {
        return Ok(false);
    }
    let bounds = play.stage.bounds;
    let on = play.caller.goes_on(bounds.takeover() + bounds.fill()).await;
    let figures = play.caller.figures(death.at_us);
    if !play.timeline.called("master", on, figures, "kv still answers")? {
        return Ok(false);
    }
    Ok(kept(play, &death, from, "master").await? && standby(play, "master").await?)
}

/// Moves the service as an operator does. Nothing may be lost, and the service may be silent only for a
/// moment.
pub(super) async fn planned_move(play: &mut Play) -> Outcome<bool> {
    let seen = service::seen(&play.stage).await.ok_or_else(nowhere)?;
    let (from, at) = (play.caller.ledger().len(), unix_us());
    play.timeline.now("the operator orders `failover kv`")?;
    let moved = service::order_move(&play.stage).await;
    let what = match &moved {
        Ok(moved) => format!("kv was moved to {}", moved.to.as_deref().unwrap_or("its standby")),
        Err(failure) => format!("kv was not moved: {}", failure.message),
    };
    if !play.timeline.fact("move", None, moved.is_ok(), &what)? {
        return Ok(false);
    }
    let first = play.caller.answered_after(seen.epoch, play.stage.bounds.handover()).await;
    let last = play.caller.ledger().last_of(seen.epoch);
    let gap = first.zip(last).map(|(first, last)| first.at_us.saturating_sub(last.at_us) / 1000);
    play.timeline.figures().move_ms = gap;
    let what = format!("the move paused the writes for {} ms", gap.unwrap_or_default());
    let pause = seconds(Duration::from_millis(gap.unwrap_or_default()));
    play.timeline.sum_up("Moved kv to another board", &format!("Writes paused for {pause}."));
    if !play.timeline.fact("move", None, gap.is_some(), &what)? {
        return Ok(false);
    }
    let audit = play.audit(from.saturating_sub(LOOK_BACK), |_| true).await?;
    let figures = play.caller.figures(at);
    let what = format!("{} of {} acknowledged writes lost", audit.lost.len(), audit.all);
    play.timeline.called("move", audit.lost.is_empty(), figures, &what)?;
    standby(play, "move").await
}

async fn cut(play: &mut Play, board: usize, what: &str) -> Outcome<Death> {
    let name = play.stage.boards[board].name.clone();
    let death = deaths::cut(play, board).await?;
    let processes = death.processes;
    let what = format!("{name}, {what}, loses power: kill -9 of its {processes} processes");
    play.timeline.now(&what)?;
    Ok(death)
}

async fn detection(play: &mut Play, death: &Death) -> Outcome<bool> {
    let board = &play.stage.boards[death.board];
    let (name, id) = (board.name.clone(), board.id);
    let since = Since { start: death.at, patience: play.stage.bounds.detection() };
    let down = move |status: &Status| {
        status
            .nodes
            .iter()
            .any(|node| Some(node.node) == id && node.board_state() == BoardState::Down)
    };
    let times = play.stage.watch(since, Some(death.board), down).await?;
    play.timeline.figures().detection_ms = times.last().map(ms);
    let what = format!("the {} other boards have declared {name} down", times.all.len());
    play.timeline.step("death", Some(&name), &times, &what)
}

async fn takeover(play: &mut Play, death: &Death, step: &'static str) -> Outcome<bool> {
    let taken = deaths::taken_over(play, death).await;
    let Some(taken) = taken else {
        let limit = seconds(play.stage.bounds.takeover());
        let what = format!("its standby has not answered within {limit}");
        return play.timeline.fact(step, None, false, &what);
    };
    let figures = play.timeline.figures();
    if figures.takeover.is_none() {
        figures.takeover = Some(taken);
    }
    let done = format!("Killed {}, which ran kv", play.stage.boards[death.board].name);
    let time = seconds(Duration::from_millis(taken.first_answer_ms));
    play.timeline.sum_up(&done, &format!("kv answered from another board after {time}."));
    let at = |ms: Option<u64>| ms.map_or_else(|| "?".to_owned(), |ms| format!("{ms} ms"));
    let what = format!(
        "the standby has taken over (epoch {} -> {}): requested after {}, granted after {}, kv started \
         after {}, first answer after {} ms, first write after {} ms",
        death.epoch,
        taken.epoch,
        at(taken.asked_ms),
        at(taken.appointed_ms),
        at(taken.runs_ms),
        taken.first_answer_ms,
        taken.first_write_ms
    );
    play.timeline.fact(step, None, true, &what)
}

async fn kept(play: &mut Play, death: &Death, from: usize, step: &'static str) -> Outcome<bool> {
    let loss = deaths::loss(play, death, from.saturating_sub(LOOK_BACK)).await?;
    let figures = play.timeline.figures();
    figures.lost_age_ms = figures.lost_age_ms.max(loss.age_ms);
    let age = loss.age_ms.map(|ms| format!(", the oldest {ms} ms before the power cut"));
    let bound = match (play.commit, loss.bound_ms) {
        (CommitArg::Async, Some(ms)) => format!(" (the last copy was {ms} ms old)"),
        _ => String::new(),
    };
    let what = format!(
        "{} of {} acknowledged writes lost{}{bound}",
        loss.lost,
        loss.looked,
        age.unwrap_or_default()
    );
    let figures = play.caller.figures(death.at_us);
    play.timeline.called(step, loss.held, figures, &what)
}

/// Waits until all boards know that the service runs and has a living standby that could take over.
pub(super) async fn standby(play: &mut Play, step: &'static str) -> Outcome<bool> {
    let since = Since::now(play.stage.bounds.fill());
    let times = play.stage.watch(since, None, service::protected).await?;
    let standby = service::seen(&play.stage).await.and_then(|seen| seen.standby);
    let name = standby.map(|at| play.stage.boards[at].name.clone());
    let what = format!("the standby of kv, {}, is ready", name.as_deref().unwrap_or("none"));
    play.timeline.step(step, name.as_deref(), &times, &what)
}

pub(super) fn nowhere() -> Failure {
    Failure::failed("no board knows where the service is")
}
