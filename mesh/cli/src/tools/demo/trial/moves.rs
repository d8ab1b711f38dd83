//! `trial move`: an operator moves the service to its standby.

use std::time::Duration;

use tokio::time::sleep;

use super::{Summary, audit};
use crate::base::exit::Outcome;
use crate::tools::demo::session::Session;
use crate::tools::demo::{deaths, service};

/// Measures how long the service does not answer, and checks that nothing is lost.
pub(super) async fn moves(session: &mut Session, runs: u32, summary: &mut Summary) -> Outcome {
    let (mut reads, mut gaps) = (Vec::new(), Vec::new());
    eprintln!("run  from   to     unanswered ms   no write ms");
    for run in 1..=runs {
        sleep(session.rng.between(Duration::ZERO, Duration::from_secs(1))).await;
        let Some(current) = service::locate(&session.testbed).await else { break };
        let moved = match service::order_move(&session.testbed).await {
            Ok(moved) => moved,
            Err(failure) => {
                summary.fails(format!("run {run}: {}", failure.message));
                break;
            }
        };
        let timeout = session.testbed.timeouts.handover();
        let first = session.caller.answered_after(current.epoch, timeout).await;
        let ledger = session.caller.ledger();
        let gap = first.zip(ledger.last_of(current.epoch));
        let Some((first, last)) = gap else {
            summary.fails(format!("run {run}: no write was acknowledged after the move"));
            break;
        };
        let written = first.at_us.saturating_sub(last.at_us) / 1000;
        let read = ledger.first_read_after(current.epoch).zip(ledger.last_read_of(current.epoch));
        let read = read.map_or(written, |(first, last)| first.saturating_sub(last) / 1000);
        let from = session.testbed.boards[current.active].name.clone();
        let to = moved.to.unwrap_or_default();
        eprintln!("{run:>3}  {from:<6} {to:<6} {read:>13} {written:>13}");
        reads.push(read);
        gaps.push(written);
        summary.runs = run;
        if !deaths::healthy(session).await? {
            summary.fails(format!("run {run}: no standby was ready again in time"));
            break;
        }
    }
    summary.metric("unanswered_ms", reads);
    summary.metric("no_write_ms", gaps);
    audit(session, summary).await
}
