//! `trial restarts`: kills agents at random moments and starts them again, while clients write. No
//! acknowledged write may be lost, and every board must keep its id.

use std::time::Duration;

use tokio::time::sleep;

use super::{Summary, audit};
use crate::base::exit::Outcome;
use crate::tools::demo::session::Play;
use crate::tools::demo::{deaths, service};

/// The shortest and the longest time between two kills.
const INSTANTS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(1500)];
/// The longest time that an agent stays away.
const AWAY_MAX: Duration = Duration::from_millis(400);
/// After this many kills, everything is checked.
const LOOK_EVERY: u32 = 20;

/// Runs the trial.
pub(super) async fn restarts(play: &mut Play, kills: u32, summary: &mut Summary) -> Outcome {
    let begun = service::seen(&play.stage).await.map(|seen| seen.epoch);
    let mut of_active = 0;
    eprintln!("kill  board  ran kv  away ms");
    for kill in 1..=kills {
        sleep(play.dice.between(INSTANTS[0], INSTANTS[1])).await;
        let board = play.dice.below(play.stage.boards.len());
        let active = service::seen(&play.stage).await.map(|seen| seen.active);
        let away = play.dice.between(Duration::ZERO, AWAY_MAX);
        of_active += u64::from(active == Some(board));
        play.killed.push(board);
        play.stage.boards[board].kill();
        sleep(away).await;
        play.stage.boards[board].start()?;
        let ran = if active == Some(board) { "yes" } else { "no" };
        let name = &play.stage.boards[board].name;
        eprintln!("{kill:>4}  {name:<6} {ran:<6} {:>8}", away.as_millis());
        summary.runs = kill;
        if (kill % LOOK_EVERY == 0 || kill == kills) && !whole(play, kill, summary).await? {
            break;
        }
    }
    let now = service::seen(&play.stage).await.map(|seen| seen.epoch);
    summary.figure("kills_of_the_active", vec![of_active]);
    let epochs = now.zip(begun).map(|(now, begun)| now.saturating_sub(begun));
    summary.figure("epochs", epochs.into_iter().collect());
    audit(play, summary).await
}

/// Waits until the mesh is complete, and checks that every board has its old id.
async fn whole(play: &mut Play, kill: u32, summary: &mut Summary) -> Outcome<bool> {
    if !deaths::healthy(play).await? {
        summary.fails(format!("kill {kill}: the mesh did not recover in time"));
        return Ok(false);
    }
    for board in &play.stage.boards {
        let id = board.status().await.map(|status| status.node);
        if id.is_none() || id != board.id {
            summary.fails(format!("kill {kill}: {} is {id:?}, not {:?}", board.name, board.id));
        }
    }
    if !play.caller.goes_on(play.stage.bounds.takeover()).await {
        summary.fails(format!("kill {kill}: writes are not acknowledged"));
        return Ok(false);
    }
    Ok(true)
}
