//! The failure of the board that runs the service, and its measurement. Script and trials use it.

use std::time::Instant;

use hedgerow::control::schema::Status;
use hedgerow_core::base::promises::promised;
use tokio::time::sleep_until;

use super::caller::Audit;
use super::caller::ledger::unix_us;
use super::report::{Copies, Takeover};
use super::service;
use super::session::Session;
use super::testbed::Timer;
use crate::base::exit::{Failure, Outcome};
use crate::tools::kv::CommitArg;

/// A board whose processes were all killed.
#[derive(Clone, Debug)]
pub(super) struct Death {
    /// The board.
    pub(super) board: usize,
    /// The time of the failure, Unix microseconds.
    pub(super) at_us: u64,
    /// The same time, to measure how long the other boards take.
    pub(super) at: Instant,
    /// The newest epoch of the service at that time.
    pub(super) epoch: u64,
    /// Whether the board ran the service.
    pub(super) ran: bool,
    /// Whether the board was master.
    pub(super) with_master: bool,
    /// How many processes were killed.
    pub(super) processes: usize,
}

/// The acknowledged writes that were lost with a board.
#[derive(Clone, Debug)]
pub(super) struct Loss {
    /// How many acknowledged writes were read back.
    pub(super) checked: usize,
    /// How many are lost.
    pub(super) lost: usize,
    /// The age of the oldest lost write at the failure, milliseconds.
    pub(super) age_ms: Option<u64>,
    /// The age of the newest state that another board held at the failure, milliseconds.
    pub(super) bound_ms: Option<u64>,
    /// Whether the loss is within the guarantee of the commit mode.
    pub(super) passed: bool,
}

/// Kills all processes of a board at once.
///
/// # Errors
/// No board knows where the service is.
pub(super) async fn cut_power(session: &mut Session, board: usize) -> Outcome<Death> {
    let current = service::locate(&session.testbed).await;
    let current = current.ok_or_else(|| Failure::failed("no board knows where the service is"))?;
    let status = session.testbed.boards[board].status().await;
    let with_master = status.and_then(|status| status.seen.master).is_some_and(|it| it.reigns);
    let (at, at_us) = (Instant::now(), unix_us());
    let processes = session.testbed.boards[board].cut_power();
    session.killed.push(board);
    let (epoch, ran) = (current.epoch, current.active == board);
    Ok(Death { board, at_us, at, epoch, ran, with_master, processes })
}

/// Waits for the first answer of the standby and for the first write that it acknowledges. None if that takes
/// too long. With `commit = "standby"`, a write first needs a new standby.
pub(super) async fn taken_over(session: &Session, death: &Death) -> Option<Takeover> {
    let timeouts = session.testbed.timeouts;
    let answered = session.caller.read_after(death.epoch, timeouts.takeover()).await?;
    let first = session.caller.answered_after(death.epoch, timeouts.standby()).await?;
    let from_ms = death.at_us / 1000;
    Some(Takeover {
        // This event names the epoch that ends.
        asked_ms: session.events.until_first(from_ms, "takes", death.epoch.saturating_sub(1)),
        appointed_ms: session.events.until_first(from_ms, "appointed", death.epoch),
        runs_ms: session.events.until_first(from_ms, "runs", death.epoch),
        first_answer_ms: answered.saturating_sub(death.at_us) / 1000,
        first_write_ms: first.at_us.saturating_sub(death.at_us) / 1000,
        epoch: first.epoch,
        with_master: death.with_master,
    })
}

/// Reads back the acknowledged writes from number `from` until the failure.
///
/// # Errors
/// The service does not return them in time.
pub(super) async fn loss(session: &mut Session, death: &Death, from: usize) -> Outcome<Loss> {
    let epoch = death.epoch;
    let Audit { all, lost } = session.audit(from, |ack| ack.epoch <= epoch).await?;
    let captured = session.events.captured_us(epoch);
    let before_death = |at_us: u64| death.at_us.saturating_sub(at_us) / 1000;
    let passed = match session.commit {
        // A write that was acknowledged earlier than the capture is part of the captured state.
        CommitArg::Async if death.ran => {
            lost.iter().all(|ack| captured.is_some_and(|at| ack.at_us >= at))
        }
        CommitArg::Async | CommitArg::Standby => lost.is_empty(),
    };
    Ok(Loss {
        checked: all,
        lost: lost.len(),
        age_ms: lost.first().map(|ack| before_death(ack.at_us)),
        bound_ms: captured.map(before_death),
        passed,
    })
}

/// Starts a dead board again and waits until the mesh is complete: every board sees all others, there are
/// three living voters, and the service has a standby that could take over.
///
/// # Errors
/// A board ended by itself. Returns false if it took too long.
pub(super) async fn heal(session: &mut Session, board: usize) -> Outcome<bool> {
    if !session.testbed.boards[board].runs() {
        session.testbed.boards[board].start()?;
    }
    // A restarted voter does not vote at first, because it may have forgotten leases that it has granted. If another
    // voter died in this time, there would be no master, which is not the fault to measure.
    let can_vote_at = Instant::now() + promised(session.testbed.timeouts.0.lease);
    let is_healthy = healthy(session).await?;
    sleep_until(can_vote_at.into()).await;
    Ok(is_healthy)
}

/// Waits until the mesh is complete, as after [`heal`].
///
/// # Errors
/// A board ended by itself. Returns false if it took too long.
pub(super) async fn healthy(session: &mut Session) -> Outcome<bool> {
    let timeouts = session.testbed.timeouts;
    let all = u32::try_from(session.testbed.boards.len()).unwrap_or(u32::MAX);
    let is_healthy = |status: &Status| {
        status.up == all && service::three_voters(status, &[]) && service::protected(status)
    };
    let since = Timer::now(timeouts.voters() + timeouts.standby());
    Ok(session.testbed.watch(since, None, is_healthy).await?.in_time())
}

/// The copies so far, from the events of the boards that fetched them.
pub(super) fn copies(session: &Session) -> Copies {
    let fetched = session.events.since(0, "fetched");
    let mut copies = Copies::default();
    let mut deltas = Vec::new();
    for event in fetched {
        let wire = event.number("wire_bytes").unwrap_or(0);
        match event.line.fields.get("full").and_then(serde_json::Value::as_bool) {
            Some(true) => {
                copies.full += 1;
                if wire >= copies.full_bytes {
                    copies.full_bytes = wire;
                    copies.state_bytes = event.number("state_bytes").unwrap_or(0);
                }
            }
            _ => deltas.push(wire),
        }
    }
    deltas.sort_unstable();
    copies.deltas = deltas.len() as u64;
    copies.delta_bytes_median = deltas.get(deltas.len() / 2).copied().unwrap_or(0);
    copies.delta_bytes_max = deltas.last().copied().unwrap_or(0);
    copies
}
