//! The steps about the service: it runs with a standby, survives the failure of its agent, its board and the master, and
//! moves on request.

use std::time::Duration;

use hedgerow::control::schema::{BoardState, Status};
use tokio::time::sleep;

use super::caller::ledger::unix_us;
use super::deaths::{self, Death};
use super::report::{Takeover, ms, seconds};
use super::service;
use super::session::Session;
use super::testbed::Timer;
use crate::base::exit::{Failure, Outcome};
use crate::tools::kv::CommitArg;

/// How many values are written first, so that there is a state to copy: 1 MiB.
const LOAD_VALUES: u64 = 256;
/// How long nothing happens, so that several copies are made.
const STEADY: Duration = Duration::from_secs(3);
/// How many acknowledged writes are read back at once after a failure. At the end, all are read back.
const WRITES_CHECKED: usize = 3000;

/// Starts the service, waits for a standby with its state, and starts a client that knows only its name.
pub(super) async fn begin(session: &mut Session) -> Outcome<bool> {
    let from = unix_us();
    if !service::run(session).await? || !standby(session, "ready").await? {
        return Ok(false);
    }
    let timeouts = session.testbed.timeouts;
    let loaded = session.caller.load(LOAD_VALUES, timeouts.standby()).await;
    session.caller.start();
    let works = loaded && session.caller.makes_progress(timeouts.takeover()).await;
    let metrics = session.caller.metrics(from);
    session.timeline.check_client("run", works, metrics, "a client writes to kv")
}

/// Kills the agent of the active and starts it again. The service must not notice.
pub(super) async fn agent(session: &mut Session) -> Outcome<bool> {
    let current = service::locate(&session.testbed).await.ok_or_else(no_placement)?;
    let (active, epoch, timeouts) = (current.active, current.epoch, session.testbed.timeouts);
    let name = session.testbed.boards[active].name.clone();
    let before = service::started(session).await?;
    let status = session.testbed.boards[active].status().await;
    let incarnation_before = status.map(|status| status.incarnation);
    let (from, at) = (session.caller.ledger().len(), unix_us());
    let since = Timer::now(timeouts.work());
    session.killed.push(active);
    session.testbed.boards[active].kill();
    session.timeline.log(&format!("the agent of {name} is killed (kill -9) and started again"))?;
    session.testbed.boards[active].start()?;
    // The new agent has a lease for the service, or it knows that the standby has taken over.
    let is_back = move |status: &Status| {
        Some(status.incarnation) > incarnation_before
            && status.workloads.iter().any(|it| it.lease_ms > Some(0) || it.epoch > epoch)
    };
    let times = session.testbed.watch_one(since, active, is_back).await?;
    let what = format!("the agent of {name} is back");
    if !session.timeline.step("agent", Some(&name), &times, &what)? {
        return Ok(false);
    }
    let works = session.caller.makes_progress(timeouts.takeover()).await;
    let same = before == service::started(session).await?;
    let metrics = session.caller.metrics(at);
    // On a busy computer, the lease may end first. The service is then killed as it should be, and is restarted on some
    // board.
    let fenced = !same && times.last() > Some(timeouts.agent_downtime());
    let what = match fenced {
        true => format!(
            "kv started again: the agent was down for longer than the {} that the preset allows",
            seconds(timeouts.agent_downtime())
        ),
        false => "kv is the same process as before".to_owned(),
    };
    let result = if fenced { "kv was restarted." } else { "kv ran on without a restart." };
    session.timeline.sum_up(&format!("Killed the agent on {name}"), result);
    // Later steps do not depend on these results, so the demo continues. The report has all of them.
    session.timeline.check("agent", Some(&name), same || fenced, &what)?;
    let audit = session.audit(from.saturating_sub(WRITES_CHECKED), |_| true).await?;
    let what = format!("{} acknowledged writes read back, {} lost", audit.all, audit.lost.len());
    let taken_over = fenced && session.caller.ledger().first_after(epoch).is_some();
    let may_lose = taken_over && session.commit == CommitArg::Async;
    session.timeline.check("agent", None, audit.lost.is_empty() || may_lose, &what)?;
    // A commit waits for the agent. The client may wait, but not long.
    let short = metrics.longest < timeouts.request() * 2 || fenced;
    session.timeline.check_client("agent", works && short, metrics, "the client meanwhile")?;
    Ok(works && standby(session, "agent").await?)
}

/// Counts the acknowledged writes in a period without faults.
pub(super) async fn steady(session: &mut Session) -> Outcome<bool> {
    let at = unix_us();
    sleep(STEADY).await;
    let metrics = session.caller.metrics(at);
    let rate = metrics.acknowledged / STEADY.as_secs().max(1);
    session.timeline.metrics().writes_per_second = Some(rate);
    let what = format!("{rate} writes a second without a fault");
    session.timeline.check_client("steady", metrics.acknowledged > 0, metrics, &what)
}

/// Kills the whole board of the active. Its standby must take over and get a new standby.
pub(super) async fn active_dies(session: &mut Session) -> Outcome<bool> {
    let active = service::locate(&session.testbed).await.ok_or_else(no_placement)?.active;
    let from = session.caller.ledger().len();
    let death = cut_power(session, active, "which runs kv").await?;
    if !(detection(session, &death).await? && takeover(session, &death, "takeover").await?) {
        return Ok(false);
    }
    Ok(check_loss(session, &death, from, "takeover").await? && standby(session, "standby").await?)
}

/// Waits until there are three living voters again: with a spare board, or with the dead one after its
/// restart.
pub(super) async fn voters_again(session: &mut Session) -> Outcome<bool> {
    let dead: Vec<usize> = (0..session.testbed.boards.len())
        .filter(|at| !session.testbed.boards[*at].runs())
        .collect();
    let spare = session.testbed.boards.len() - dead.len() >= service::VOTERS;
    for at in dead.iter().filter(|_| !spare) {
        let name = session.testbed.boards[*at].name.clone();
        session.timeline.log(&format!("{name} is started again: the mesh needs it as a voter"))?;
        session.testbed.boards[*at].start()?;
    }
    let names: Vec<String> =
        dead.iter().map(|at| session.testbed.boards[*at].name.clone()).collect();
    // A dead board counts as a voter until it is declared down, so the old voters are not the result yet.
    let names = if spare { names } else { Vec::new() };
    let since = Timer::now(session.testbed.timeouts.voters());
    let has_voters = |status: &Status| service::three_voters(status, &names);
    let times = session.testbed.watch(since, None, has_voters).await?;
    session
        .timeline
        .step("voters", None, &times, "three running boards are voters")
        .map(|passed| passed && times.in_time())
}

/// Kills the board of the master, with everything on it. Another master must be elected, and kv must answer.
pub(super) async fn master_dies(session: &mut Session) -> Outcome<bool> {
    let Some(master) = service::master_board(&session.testbed).await else {
        return session.timeline.check("master", None, false, "a master is elected");
    };
    let from = session.caller.ledger().len();
    let id = session.testbed.boards[master].id;
    let current = service::locate(&session.testbed).await.ok_or_else(no_placement)?;
    let what = match (current.active == master, current.standby == Some(master)) {
        (true, _) => "the master, which also runs kv",
        (_, true) => "the master and the standby of kv",
        _ => "the master",
    };
    let death = cut_power(session, master, what).await?;
    let name = session.testbed.boards[master].name.clone();
    let another =
        move |status: &Status| status.master.as_ref().is_some_and(|master| Some(master.node) != id);
    let since = Timer { start: death.at, timeout: session.testbed.timeouts.election() };
    let times = session.testbed.watch(since, Some(master), another).await?;
    let what = "a new master is elected";
    if !session.timeline.step("master", Some(&name), &times, what)? {
        return Ok(false);
    }
    let result =
        format!("A new master was elected after {}.", seconds(times.last().unwrap_or_default()));
    session.timeline.sum_up(&format!("Killed {name}, the master"), &result);
    if death.ran && !takeover(session, &death, "master").await? {
        return Ok(false);
    }
    let timeouts = session.testbed.timeouts;
    let works = session.caller.makes_progress(timeouts.takeover() + timeouts.standby()).await;
    let metrics = session.caller.metrics(death.at_us);
    if !session.timeline.check_client("master", works, metrics, "kv still answers")? {
        return Ok(false);
    }
    Ok(check_loss(session, &death, from, "master").await? && standby(session, "master").await?)
}

/// Moves the service as an operator does. Nothing may be lost, and the service may be unavailable only for a moment.
pub(super) async fn planned_move(session: &mut Session) -> Outcome<bool> {
    let current = service::locate(&session.testbed).await.ok_or_else(no_placement)?;
    let (from, at) = (session.caller.ledger().len(), unix_us());
    session.timeline.log("the operator orders `failover kv`")?;
    let moved = service::order_move(&session.testbed).await;
    let what = match &moved {
        Ok(moved) => format!("kv was moved to {}", moved.to.as_deref().unwrap_or("its standby")),
        Err(failure) => format!("kv was not moved: {}", failure.message),
    };
    if !session.timeline.check("move", None, moved.is_ok(), &what)? {
        return Ok(false);
    }
    let first =
        session.caller.answered_after(current.epoch, session.testbed.timeouts.handover()).await;
    let last = session.caller.ledger().last_of(current.epoch);
    let gap = first.zip(last).map(|(first, last)| first.at_us.saturating_sub(last.at_us) / 1000);
    session.timeline.metrics().move_ms = gap;
    let what = format!("the move paused the writes for {} ms", gap.unwrap_or_default());
    let pause = seconds(Duration::from_millis(gap.unwrap_or_default()));
    session.timeline.sum_up("Moved kv to another board", &format!("Writes paused for {pause}."));
    if !session.timeline.check("move", None, gap.is_some(), &what)? {
        return Ok(false);
    }
    let audit = session.audit(from.saturating_sub(WRITES_CHECKED), |_| true).await?;
    let metrics = session.caller.metrics(at);
    let what = format!("{} of {} acknowledged writes lost", audit.lost.len(), audit.all);
    session.timeline.check_client("move", audit.lost.is_empty(), metrics, &what)?;
    standby(session, "move").await
}

async fn cut_power(session: &mut Session, board: usize, what: &str) -> Outcome<Death> {
    let name = session.testbed.boards[board].name.clone();
    let death = deaths::cut_power(session, board).await?;
    let processes = death.processes;
    let what = format!("{name}, {what}, loses power: kill -9 of its {processes} processes");
    session.timeline.log(&what)?;
    Ok(death)
}

async fn detection(session: &mut Session, death: &Death) -> Outcome<bool> {
    let board = &session.testbed.boards[death.board];
    let (name, id) = (board.name.clone(), board.id);
    let since = Timer { start: death.at, timeout: session.testbed.timeouts.detection() };
    let down = move |status: &Status| {
        status
            .nodes
            .iter()
            .any(|node| Some(node.node) == id && node.board_state() == BoardState::Down)
    };
    let times = session.testbed.watch(since, Some(death.board), down).await?;
    session.timeline.metrics().detection_ms = times.last().map(ms);
    let what = format!("the {} other boards have declared {name} down", times.all.len());
    session.timeline.step("death", Some(&name), &times, &what)
}

async fn takeover(session: &mut Session, death: &Death, step: &'static str) -> Outcome<bool> {
    let taken = deaths::taken_over(session, death).await;
    let Some(taken) = taken else {
        let limit = seconds(session.testbed.timeouts.takeover());
        let what = format!("its standby has not answered within {limit}");
        return session.timeline.check(step, None, false, &what);
    };
    let metrics = session.timeline.metrics();
    if metrics.takeover.is_none() {
        metrics.takeover = Some(taken);
    }
    let done = format!("Killed {}, which ran kv", session.testbed.boards[death.board].name);
    let time = seconds(Duration::from_millis(taken.first_answer_ms));
    session.timeline.sum_up(&done, &format!("kv answered from another board after {time}."));
    let what = format!(
        "the standby has taken over (epoch {} -> {}): {}",
        death.epoch,
        taken.epoch,
        phases(&taken)
    );
    session.timeline.check(step, None, true, &what)
}

/// The known times of a takeover. An event may not have arrived yet. And a standby reports only its first request,
/// which it may have made during an earlier fault.
fn phases(taken: &Takeover) -> String {
    let all = [
        ("requested", taken.asked_ms),
        ("granted", taken.appointed_ms),
        ("kv started", taken.runs_ms),
        ("first answer", Some(taken.first_answer_ms)),
        ("first write", Some(taken.first_write_ms)),
    ];
    let known = all.into_iter().filter_map(|(phase, ms)| Some(format!("{phase} after {} ms", ms?)));
    known.collect::<Vec<_>>().join(", ")
}

async fn check_loss(
    session: &mut Session,
    death: &Death,
    from: usize,
    step: &'static str,
) -> Outcome<bool> {
    let loss = deaths::loss(session, death, from.saturating_sub(WRITES_CHECKED)).await?;
    let metrics = session.timeline.metrics();
    metrics.lost_age_ms = metrics.lost_age_ms.max(loss.age_ms);
    let age = loss.age_ms.map(|ms| format!(", the oldest {ms} ms before the power cut"));
    let bound = match (session.commit, loss.bound_ms) {
        (CommitArg::Async, Some(ms)) => format!(" (the last copy was {ms} ms old)"),
        _ => String::new(),
    };
    let what = format!(
        "{} of {} acknowledged writes lost{}{bound}",
        loss.lost,
        loss.checked,
        age.unwrap_or_default()
    );
    let metrics = session.caller.metrics(death.at_us);
    session.timeline.check_client(step, loss.passed, metrics, &what)
}

/// Waits until all boards know that the service runs and has a living standby that could take over.
pub(super) async fn standby(session: &mut Session, step: &'static str) -> Outcome<bool> {
    let since = Timer::now(session.testbed.timeouts.standby());
    let times = session.testbed.watch(since, None, service::protected).await?;
    let standby = service::locate(&session.testbed).await.and_then(|current| current.standby);
    let name = standby.map(|at| session.testbed.boards[at].name.clone());
    let what = format!("the standby of kv, {}, is ready", name.as_deref().unwrap_or("none"));
    session.timeline.step(step, name.as_deref(), &times, &what)
}

pub(super) fn no_placement() -> Failure {
    Failure::failed("no board knows where the service is")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_without_a_time_is_left_out() {
        let taken = Takeover {
            appointed_ms: Some(1),
            first_answer_ms: 2,
            first_write_ms: 3,
            ..Takeover::default()
        };
        let expected = "granted after 1 ms, first answer after 2 ms, first write after 3 ms";
        assert_eq!(phases(&taken), expected);
    }
}
