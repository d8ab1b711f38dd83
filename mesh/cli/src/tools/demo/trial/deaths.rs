//! `trial takeover` and `trial commit`: the board that runs the service dies.

use std::time::Duration;

use hedgerow_sys::tasks::spawn_blocking;
use tokio::time::sleep;

use super::{Summary, WRITES_PER_SECOND_MIN, audit};
use crate::base::exit::Outcome;
use crate::tools::demo::caller::ledger::unix_us;
use crate::tools::demo::report::Takeover;
use crate::tools::demo::session::Session;
use crate::tools::demo::{deaths, service};

/// The shortest and the longest time between a complete mesh and the kill in `trial commit`.
const KILL_DELAYS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(3)];
/// How long a standby may take to write a large state again.
const SETTLING: Duration = Duration::from_secs(20);
/// How many earlier acknowledged writes are read back, too: two seconds of writing.
const WRITES_CHECKED: usize = 1000;
/// The rate of writes is measured in this time up to the failure.
const RATE_OVER: Duration = Duration::from_millis(500);

/// Measures how long it takes until the standby answers.
pub(super) async fn takeover(session: &mut Session, runs: u32, summary: &mut Summary) -> Outcome {
    let mut all: Vec<Takeover> = Vec::new();
    eprintln!("run  board  master   asked    told    runs  answer   write   lost");
    for run in 1..=runs {
        if session.size > 0 {
            settle().await;
        }
        // A random pause, so that the kill comes at different moments between heartbeats, copies and probes.
        sleep(session.rng.between(Duration::ZERO, Duration::from_secs(1))).await;
        let Some((taken, lost, board)) = kill_active(session, run, summary).await? else { break };
        let ms = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
        eprintln!(
            "{run:>3}  {:<6} {:<6} {:>7} {:>7} {:>7} {:>7} {:>7} {lost:>6}",
            session.testbed.boards[board].name,
            if taken.with_master { "yes" } else { "no" },
            ms(taken.asked_ms),
            ms(taken.appointed_ms),
            ms(taken.runs_ms),
            taken.first_answer_ms,
            taken.first_write_ms,
        );
        all.push(taken);
        summary.runs = run;
        if !heal(session, board, run, summary).await? {
            break;
        }
    }
    let of = |master: bool, what: fn(&Takeover) -> Option<u64>| {
        all.iter().filter(|it| it.with_master == master).filter_map(what).collect::<Vec<u64>>()
    };
    summary.metric("asked_ms", of(false, |it| it.asked_ms));
    summary.metric("appointed_ms", of(false, |it| it.appointed_ms));
    summary.metric("runs_ms", of(false, |it| it.runs_ms));
    summary.metric("answer_ms", of(false, |it| Some(it.first_answer_ms)));
    summary.metric("write_ms", of(false, |it| Some(it.first_write_ms)));
    summary.metric("with_master_answer_ms", of(true, |it| Some(it.first_answer_ms)));
    summary.metric("with_master_write_ms", of(true, |it| Some(it.first_write_ms)));
    audit(session, summary).await
}

/// Waits until the standby has written the state, and all writes are flushed. The boards of a trial share one disk,
/// whose load would otherwise distort the measurement.
async fn settle() {
    sleep(SETTLING).await;
    // An error means that this program is ending.
    let _ = spawn_blocking(rustix::fs::sync).await;
}

async fn kill_active(
    session: &mut Session,
    run: u32,
    summary: &mut Summary,
) -> Outcome<Option<(Takeover, usize, usize)>> {
    let Some(current) = service::locate(&session.testbed).await else {
        summary.fails(format!("run {run}: no board knows where the service is"));
        return Ok(None);
    };
    let from = session.caller.ledger().len().saturating_sub(WRITES_CHECKED);
    let death = deaths::cut_power(session, current.active).await?;
    let Some(taken) = deaths::taken_over(session, &death).await else {
        summary.fails(format!("run {run}: no board took over in time"));
        return Ok(None);
    };
    let loss = deaths::loss(session, &death, from).await?;
    if !loss.passed {
        summary.fails(format!("run {run}: {} acknowledged writes are lost", loss.lost));
    }
    Ok(Some((taken, loss.lost, death.board)))
}

/// Measures what is lost if the board dies at any moment.
pub(super) async fn commit(session: &mut Session, runs: u32, summary: &mut Summary) -> Outcome {
    let (mut lost, mut ages, mut timeouts) = (Vec::new(), Vec::new(), Vec::new());
    let (mut rates, mut answers) = (Vec::new(), Vec::new());
    eprintln!("run  board  writes/s  answer   looked    lost  age ms  bound ms");
    for run in 1..=runs {
        let instant = session.rng.between(KILL_DELAYS[0], KILL_DELAYS[1]);
        // Writes from before the last copy but one cannot be lost. With asynchronous copies, that copy may be
        // older than this run.
        let from = session.caller.ledger().len().saturating_sub(WRITES_CHECKED);
        sleep(instant).await;
        let Some(current) = service::locate(&session.testbed).await else { break };
        let before = unix_us() - u64::try_from(RATE_OVER.as_micros()).unwrap_or(0);
        let written = session.caller.metrics(before).acknowledged;
        let rate = written * 1000 / u64::try_from(RATE_OVER.as_millis()).unwrap_or(1);
        let death = deaths::cut_power(session, current.active).await?;
        let Some(taken) = deaths::taken_over(session, &death).await else {
            summary.fails(format!("run {run}: no board took over in time"));
            break;
        };
        let loss = deaths::loss(session, &death, from).await?;
        if !loss.passed {
            let deaths::Loss { lost, age_ms, bound_ms, .. } = &loss;
            summary.fails(format!("run {run}: {lost} lost, age {age_ms:?}, bound {bound_ms:?}"));
        }
        let ms = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), |ms| ms.to_string());
        eprintln!(
            "{run:>3}  {:<6} {rate:>8} {:>7} {:>8} {:>7} {:>7} {:>9}",
            session.testbed.boards[death.board].name,
            taken.first_answer_ms,
            loss.checked,
            loss.lost,
            ms(loss.age_ms),
            ms(loss.bound_ms),
        );
        rates.push(rate);
        answers.push(taken.first_answer_ms);
        lost.push(loss.lost as u64);
        ages.extend(loss.age_ms);
        timeouts.extend(loss.bound_ms);
        summary.runs = run;
        if !heal(session, death.board, run, summary).await? {
            break;
        }
    }
    let slow = rates.iter().filter(|rate| **rate < WRITES_PER_SECOND_MIN).count();
    if slow * 2 > rates.len() {
        summary.fails(format!("{slow} runs had fewer than {WRITES_PER_SECOND_MIN} writes/s"));
    }
    summary.metric("writes_per_second", rates);
    summary.metric("answer_ms", answers);
    summary.metric("lost_per_death", lost);
    summary.metric("lost_age_ms", ages);
    summary.metric("last_copy_age_ms", timeouts);
    audit(session, summary).await
}

/// Starts the dead board again and waits until the mesh is complete.
async fn heal(
    session: &mut Session,
    board: usize,
    run: u32,
    summary: &mut Summary,
) -> Outcome<bool> {
    let is_healthy = deaths::heal(session, board).await?;
    if !is_healthy {
        summary.fails(format!("run {run}: the mesh did not recover in time"));
    }
    Ok(is_healthy)
}
