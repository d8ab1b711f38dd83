//! `hedgerow ping`: the path to a board, and its round trips.

use std::time::Duration;

use hedgerow::net::Pings;
use tokio::time::{MissedTickBehavior, interval};

use super::tables::round_trip;
use crate::base::client::segment;
use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};

/// Sends `count` pings, one after the other.
///
/// # Errors
/// No agent answers, there is no such board, or no ping was answered.
pub(crate) async fn ping(context: &Context, board: &str, count: u32, pause_ms: u32) -> Outcome {
    let mut clock = interval(Duration::from_millis(pause_ms.max(1).into()));
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut once = async || -> Outcome<Pings> {
        clock.tick().await;
        let one: Pings = context.client().get(&format!("/v1/ping/{}", segment(board))).await?;
        if !context.json {
            let answer = one.rtt_us.first().map(|us| format!("{}, {}", round_trip(*us), one.path));
            print(&format!("{}: {}", one.name, answer.as_deref().unwrap_or("no answer")))?;
        }
        Ok(one)
    };
    let mut all = once().await?;
    for _ in 1..count {
        let one = once().await?;
        (all.path, all.lost) = (one.path, all.lost + one.lost);
        all.rtt_us.extend(one.rtt_us);
    }
    let mut sorted = all.rtt_us.clone();
    sorted.sort_unstable();
    let Some(last) = sorted.len().checked_sub(1) else {
        let name = &all.name;
        let message = format!("{name} does not answer; `hedgerow why {name}` says what was tried");
        return Err(Failure::new(Exit::Failed, "no-answer", message));
    };
    let [min, median, max] = [0, last / 2, last].map(|at| round_trip(sorted[at]));
    context.show(&all, |all| {
        format!("{count} sent, {} lost; min {min}, median {median}, max {max}", all.lost)
    })?;
    context.show_gateway().await
}
