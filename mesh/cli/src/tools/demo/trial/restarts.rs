//! `trial restarts`: kills agents at random moments and starts them again, while clients write. No
//! acknowledged write may be lost, and every board must keep its id.

use std::time::Duration;

use tokio::time::sleep;

use super::{Summary, audit};
use crate::base::exit::Outcome;
use crate::tools::demo::session::Session;
use crate::tools::demo::{deaths, service};

/// The shortest and the longest time between two kills.
const KILL_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(1500)];
/// The maximum downtime of an agent.
const AWAY_MAX: Duration = Duration::from_millis(400);
/// After this many kills, everything is checked.
const CHECK_EVERY: u32 = 20;

/// Runs the trial.
pub(super) async fn restarts(session: &mut Session, kills: u32, summary: &mut Summary) -> Outcome {
    let begun = service::locate(&session.testbed).await.map(|current| current.epoch);
    let mut of_active = 0;
    eprintln!("kill  board  ran kv  away ms");
    for kill in 1..=kills {
        sleep(session.rng.between(KILL_DELAYS[0], KILL_DELAYS[1])).await;
        let board = session.rng.below(session.testbed.boards.len());
        let active = service::locate(&session.testbed).await.map(|current| current.active);
        let away = session.rng.between(Duration::ZERO, AWAY_MAX);
        of_active += u64::from(active == Some(board));
        session.killed.push(board);
        session.testbed.boards[board].kill();
        sleep(away).await;
        session.testbed.boards[board].start()?;
        let ran = if active == Some(board) { "yes" } else { "no" };
        let name = &session.testbed.boards[board].name;
        eprintln!("{kill:>4}  {name:<6} {ran:<6} {:>8}", away.as_millis());
        summary.runs = kill;
        if (kill % CHECK_EVERY == 0 || kill == kills) && !check_mesh(session, kill, summary).await?
        {
            break;
        }
    }
    let now = service::locate(&session.testbed).await.map(|current| current.epoch);
    summary.metric("kills_of_the_active", vec![of_active]);
    let epochs = now.zip(begun).map(|(now, begun)| now.saturating_sub(begun));
    summary.metric("epochs", epochs.into_iter().collect());
    audit(session, summary).await
}

/// Waits until the mesh is complete, and checks that every board has its old id.
async fn check_mesh(session: &mut Session, kill: u32, summary: &mut Summary) -> Outcome<bool> {
    if !deaths::healthy(session).await? {
        summary.fails(format!("kill {kill}: the mesh did not recover in time"));
        return Ok(false);
    }
    for board in &session.testbed.boards {
        let id = board.status().await.map(|status| status.node);
        if id.is_none() || id != board.id {
            summary.fails(format!("kill {kill}: {} is {id:?}, not {:?}", board.name, board.id));
        }
    }
    if !session.caller.makes_progress(session.testbed.timeouts.takeover()).await {
        summary.fails(format!("kill {kill}: writes are not acknowledged"));
        return Ok(false);
    }
    Ok(true)
}
