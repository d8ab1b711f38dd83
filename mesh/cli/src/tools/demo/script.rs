//! The steps of the demo. Each step is a function and builds on the earlier ones, so the script ends at the first step
//! that fails.

use futures::future::try_join_all;
use hedgerow::control::schema::{BoardState, Status, ViewState};

use super::board::Board;
use super::session::Session;
use super::testbed::{Timer, Times};
use super::{deaths, service, steps};
use crate::base::exit::{Failure, Outcome};
use crate::base::output::{Done, NewTicket, Prepared};
use crate::tools::kv::CommitArg;

/// Runs all steps.
///
/// # Errors
/// A step could not be run. Failed checks are recorded in the timeline.
pub(super) async fn run_steps(session: &mut Session) -> Outcome {
    let leaver = 1 + session.rng.below(session.testbed.boards.len() - 1);
    let passed = form_mesh(session).await?
        && steps::voters_again(session).await?
        && steps::begin(session).await?
        && steps::agent(session).await?
        && steps::steady(session).await?
        && steps::active_dies(session).await?
        && steps::voters_again(session).await?
        && steps::master_dies(session).await?
        && steps::planned_move(session).await?
        && restart_dead_boards(session).await?
        && check_writes(session).await?
        && service::remove(session).await?
        && leave(session, leaver).await?
        && no_false_death(session)?;
    if passed {
        session.timeline.complete(session.testbed.round());
    }
    Ok(())
}

/// Every board joins with its own ticket, until every board sees all others.
pub(super) async fn form_mesh(session: &mut Session) -> Outcome<bool> {
    let Session { testbed, timeline, .. } = session;
    testbed.boards.iter().try_for_each(Board::prepare)?;
    let founder = &mut testbed.boards[0];
    let prepared: Prepared = founder.command(&["init", "demo"], "").await?;
    founder.id = Some(prepared.node);
    founder.start()?;
    let name = founder.name.clone();
    timeline.log(&format!("{name} creates the mesh `demo`"))?;
    let alone = |status: &Status| {
        status.view == ViewState::Alone
            && status.nodes.iter().any(|node| !node.addresses.is_empty())
    };
    let ready = testbed.watch(Timer::now(testbed.timeouts.work()), None, alone).await?;
    if !ready.in_time() {
        return timeline.step("gather", Some(&name), &ready, "the first board is up");
    }
    let (founder, others) = testbed.boards.split_at_mut(1);
    try_join_all(others.iter_mut().map(|board| invite(&founder[0], board))).await?;
    timeline.log(&format!("{} other boards get a ticket each and start", others.len()))?;
    let since = Timer::now(testbed.timeouts.work());
    for board in others {
        board.start()?;
    }
    let all = testbed.boards.len();
    let everyone = |status: &Status| {
        status.view == ViewState::Whole && usize::try_from(status.up).is_ok_and(|up| up == all)
    };
    let times = testbed.watch(since, None, everyone).await?;
    service::share_operator(testbed)?;
    timeline.step("gather", None, &times, &format!("all {all} boards see each other"))
}

async fn invite(founder: &Board, guest: &mut Board) -> Outcome {
    let new: NewTicket = founder.command(&["ticket", "new", "--expires", "1h"], "").await?;
    let prepared: Prepared = guest.command(&["join", "-"], &new.ticket).await?;
    guest.id = Some(prepared.node);
    Ok(())
}

/// Starts the dead boards again. They must have their old ids, and every board must see them.
async fn restart_dead_boards(session: &mut Session) -> Outcome<bool> {
    let dead: Vec<usize> = (0..session.testbed.boards.len())
        .filter(|at| !session.testbed.boards[*at].runs())
        .collect();
    for at in dead {
        let name = session.testbed.boards[at].name.clone();
        session.timeline.log(&format!("{name} is started again"))?;
        let since = Timer::now(session.testbed.timeouts.detection());
        session.testbed.boards[at].start()?;
        let times = watch_one(session, since, at, BoardState::Up).await?;
        let what = format!("the {} other boards see that {name} is up again", times.all.len());
        if !session.timeline.step("return", Some(&name), &times, &what)? {
            return Ok(false);
        }
        let now = session.testbed.boards[at].status().await.map(|status| status.node);
        let same = now.is_some() && now == session.testbed.boards[at].id;
        let what = format!("{name} has the same id as before");
        if !session.timeline.check("return", Some(&name), same, &what)? {
            return Ok(false);
        }
    }
    let all = u32::try_from(session.testbed.boards.len()).unwrap_or(u32::MAX);
    let is_healthy = |status: &Status| status.up == all && service::three_voters(status, &[]);
    let since = Timer::now(session.testbed.timeouts.voters());
    let times = session.testbed.watch(since, None, is_healthy).await?;
    session
        .timeline
        .sum_up("Started the dead boards again", "They rejoined the mesh without help.");
    session.timeline.step("return", None, &times, "all boards are up, and three are voters")
}

/// Reads back every write that was ever acknowledged, from the client's file.
async fn check_writes(session: &mut Session) -> Outcome<bool> {
    let timeout = session.testbed.timeouts.voters();
    let audit = session.caller.finish(timeout).await?;
    let copies = deaths::copies(session);
    let lost = audit.lost.len();
    let metrics = session.timeline.metrics();
    metrics.copies = Some(copies);
    metrics.acknowledged = Some(audit.all as u64);
    metrics.lost = Some(lost as u64);
    let what = format!(
        "the data was copied {} times in full (at most {} bytes sent for {}), and {} times as a delta \
         (median {} bytes, at most {})",
        copies.full,
        copies.full_bytes,
        copies.state_bytes,
        copies.deltas,
        copies.delta_bytes_median,
        copies.delta_bytes_max
    );
    session.timeline.log(&what)?;
    // The losses of each failure were checked at that time. No other write may be missing.
    let known = audit.lost.iter().all(|ack| session.lost.contains(&(ack.connection, ack.count)));
    let passed = known && (lost == 0 || session.commit == CommitArg::Async);
    let what = format!("{lost} of all {} acknowledged writes are lost", audit.all);
    session.timeline.check("kept", None, passed, &what)
}

/// A board leaves the mesh. Every other board must know that, and its process must end by itself.
async fn leave(session: &mut Session, leaver: usize) -> Outcome<bool> {
    let name = session.testbed.boards[leaver].name.clone();
    session.timeline.log(&format!("{name} leaves"))?;
    let since = Timer::now(session.testbed.timeouts.detection());
    session.testbed.boards[leaver].command::<Done>(&["leave"], "").await?;
    let times = watch_one(session, since, leaver, BoardState::Left).await?;
    let what = format!("the {} other boards know that {name} left", times.all.len());
    if !session.timeline.step("leave", Some(&name), &times, &what)? {
        return Ok(false);
    }
    let is_clean = session.testbed.exits_cleanly(leaver).await;
    session.timeline.check(
        "leave",
        Some(&name),
        is_clean,
        &format!("the agent of {name} has exited with code 0"),
    )
}

/// No board may have declared a board down that was not killed.
fn no_false_death(session: &mut Session) -> Outcome<bool> {
    let ids = session.killed.iter().filter_map(|at| session.testbed.boards[*at].id);
    let dead: Vec<String> = ids.map(|id| id.to_string()).collect();
    let deaths = session.events.since(0, "member-down");
    let false_deaths = deaths
        .iter()
        .filter(|event| !event.text("node").is_some_and(|node| dead.iter().any(|id| id == node)))
        .count();
    let what = match false_deaths {
        0 => "no running board was ever declared down".to_owned(),
        some => format!("running boards were declared down {some} times"),
    };
    session.timeline.check("no-false-death", None, false_deaths == 0, &what)
}

/// Waits until every other running board sees board `index` in `state`.
async fn watch_one(
    session: &mut Session,
    since: Timer,
    index: usize,
    state: BoardState,
) -> Outcome<Times> {
    let board = &session.testbed.boards[index];
    let id = board.id.ok_or_else(|| Failure::failed(format!("{} has no id", board.name)))?;
    let sees = move |status: &Status| {
        status.nodes.iter().any(|node| node.node == id && node.board_state() == state)
    };
    session.testbed.watch(since, Some(index), sees).await
}
