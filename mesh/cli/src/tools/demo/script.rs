//! The steps of the demo. Each step is a function and builds on the earlier ones, so the script ends at the
//! first step that does not hold.

use futures::future::try_join_all;
use hedgerow::control::schema::{BoardState, Status, ViewState};

use super::board::Board;
use super::session::Play;
use super::testbed::{Since, Times};
use super::{deaths, service, steps};
use crate::base::exit::{Failure, Outcome};
use crate::base::output::{Done, NewTicket, Prepared};
use crate::tools::kv::CommitArg;

/// Runs all steps.
///
/// # Errors
/// A step could not be tried. Steps that did not hold are in the timeline.
pub(super) async fn play(play: &mut Play) -> Outcome {
    let leaver = 1 + play.dice.below(play.stage.boards.len() - 1);
    let held = gather(play).await?
        && steps::voters_again(play).await?
        && steps::begin(play).await?
        && steps::agent(play).await?
        && steps::steady(play).await?
        && steps::active_dies(play).await?
        && steps::voters_again(play).await?
        && steps::master_dies(play).await?
        && steps::planned_move(play).await?
        && comeback(play).await?
        && kept(play).await?
        && service::remove(play).await?
        && leave(play, leaver).await?
        && no_false_death(play)?;
    if held {
        play.timeline.complete(play.stage.round());
    }
    Ok(())
}

/// Every board joins with its own ticket, until every board sees all others.
pub(super) async fn gather(play: &mut Play) -> Outcome<bool> {
    let Play { stage, timeline, .. } = play;
    stage.boards.iter().try_for_each(Board::prepare)?;
    let founder = &mut stage.boards[0];
    let prepared: Prepared = founder.command(&["init", "demo"], "").await?;
    founder.id = Some(prepared.node);
    founder.start()?;
    let name = founder.name.clone();
    timeline.now(&format!("{name} creates the mesh `demo`"))?;
    let alone = |status: &Status| {
        status.view == ViewState::Alone
            && status.nodes.iter().any(|node| !node.addresses.is_empty())
    };
    let ready = stage.watch(Since::now(stage.bounds.work()), None, alone).await?;
    if !ready.held() {
        return timeline.step("gather", Some(&name), &ready, "the first board is up");
    }
    let (founder, others) = stage.boards.split_at_mut(1);
    try_join_all(others.iter_mut().map(|board| invite(&founder[0], board))).await?;
    timeline.now(&format!("{} other boards get a ticket each and start", others.len()))?;
    let since = Since::now(stage.bounds.work());
    for board in others {
        board.start()?;
    }
    let all = stage.boards.len();
    let everyone = |status: &Status| {
        status.view == ViewState::Whole && usize::try_from(status.up).is_ok_and(|up| up == all)
    };
    let times = stage.watch(since, None, everyone).await?;
    service::share_operator(stage)?;
    timeline.step("gather", None, &times, &format!("all {all} boards see each other"))
}

async fn invite(founder: &Board, guest: &mut Board) -> Outcome {
    let new: NewTicket = founder.command(&["ticket", "new", "--expires", "1h"], "").await?;
    let prepared: Prepared = guest.command(&["join", "-"], &new.ticket).await?;
    guest.id = Some(prepared.node);
    Ok(())
}

/// Starts the dead boards again. They must have their old ids, and every board must see them.
async fn comeback(play: &mut Play) -> Outcome<bool> {
    let dead: Vec<usize> =
        (0..play.stage.boards.len()).filter(|at| !play.stage.boards[*at].runs()).collect();
    for at in dead {
        let name = play.stage.boards[at].name.clone();
        play.timeline.now(&format!("{name} is started again"))?;
        let since = Since::now(play.stage.bounds.detection());
        play.stage.boards[at].start()?;
        let times = watch_one(play, since, at, BoardState::Up).await?;
        let what = format!("the {} other boards see that {name} is up again", times.all.len());
        if !play.timeline.step("return", Some(&name), &times, &what)? {
            return Ok(false);
        }
        let now = play.stage.boards[at].status().await.map(|status| status.node);
        let same = now.is_some() && now == play.stage.boards[at].id;
        let what = format!("{name} has the same id as before");
        if !play.timeline.fact("return", Some(&name), same, &what)? {
            return Ok(false);
        }
    }
    let all = u32::try_from(play.stage.boards.len()).unwrap_or(u32::MAX);
    let well = |status: &Status| status.up == all && service::three_voters(status, &[]);
    let since = Since::now(play.stage.bounds.voters());
    let times = play.stage.watch(since, None, well).await?;
    play.timeline.sum_up("Started the dead boards again", "They rejoined the mesh without help.");
    play.timeline.step("return", None, &times, "all boards are up, and three are voters")
}

/// Reads back every write that was ever acknowledged, from the client's file.
async fn kept(play: &mut Play) -> Outcome<bool> {
    let patience = play.stage.bounds.voters();
    let audit = play.caller.finish(patience).await?;
    let copies = deaths::copies(play);
    let lost = audit.lost.len();
    let figures = play.timeline.figures();
    figures.copies = Some(copies);
    figures.acknowledged = Some(audit.all as u64);
    figures.lost = Some(lost as u64);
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
    play.timeline.now(&what)?;
    // Losses by a death were judged when it happened.
    let known = audit.lost.iter().all(|ack| play.lost.contains(&(ack.connection, ack.count)));
    let held = known && (lost == 0 || play.commit == CommitArg::Async);
    let what = format!("{lost} of all {} acknowledged writes are lost", audit.all);
    play.timeline.fact("kept", None, held, &what)
}

/// A board leaves the mesh. Every other board must know that, and its process must end by itself.
async fn leave(play: &mut Play, leaver: usize) -> Outcome<bool> {
    let name = play.stage.boards[leaver].name.clone();
    play.timeline.now(&format!("{name} leaves"))?;
    let since = Since::now(play.stage.bounds.detection());
    play.stage.boards[leaver].command::<Done>(&["leave"], "").await?;
    let times = watch_one(play, since, leaver, BoardState::Left).await?;
    let what = format!("the {} other boards know that {name} left", times.all.len());
    if !play.timeline.step("leave", Some(&name), &times, &what)? {
        return Ok(false);
    }
    let well = play.stage.ends_well(leaver).await;
    play.timeline.fact(
        "leave",
        Some(&name),
        well,
        &format!("the agent of {name} has exited with code 0"),
    )
}

/// No board may have declared a board down that was not killed.
fn no_false_death(play: &mut Play) -> Outcome<bool> {
    let ids = play.killed.iter().filter_map(|at| play.stage.boards[*at].id);
    let dead: Vec<String> = ids.map(|id| id.to_string()).collect();
    let deaths = play.events.since(0, "member-down");
    let false_deaths = deaths
        .iter()
        .filter(|event| !event.text("node").is_some_and(|node| dead.iter().any(|id| id == node)))
        .count();
    let what = match false_deaths {
        0 => "no running board was ever declared down".to_owned(),
        some => format!("running boards were declared down {some} times"),
    };
    play.timeline.fact("no-false-death", None, false_deaths == 0, &what)
}

/// Waits until every other running board sees board `whom` in `state`.
async fn watch_one(
    play: &mut Play,
    since: Since,
    whom: usize,
    state: BoardState,
) -> Outcome<Times> {
    let board = &play.stage.boards[whom];
    let id = board.id.ok_or_else(|| Failure::failed(format!("{} has no id", board.name)))?;
    let sees = move |status: &Status| {
        status.nodes.iter().any(|node| node.node == id && node.board_state() == state)
    };
    play.stage.watch(since, Some(whom), sees).await
}
