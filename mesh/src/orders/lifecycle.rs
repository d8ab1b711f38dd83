//! Stops, removals and runs of jobs: orders about a service that exists, and the wait for their effect.

use std::time::{Duration, Instant};

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::{JobView, ServiceState};
use hedgerow_core::service::order::Action;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_JOBS;
use tokio::time::sleep;

use super::board::find_up;
use super::{Error, POLL_INTERVAL, Progress, Result, Session, everywhere};

/// How long `rm` waits until the service is gone. After that it says what the mesh waits for.
const REMOVE_WAIT: Duration = Duration::from_secs(15);
/// How long `stop` and `rm` wait while the board of the service is up: more than the longest grace period, and the time for
/// its clients.
const GRACE_WAIT: Duration = Duration::from_secs(660);
/// How long `stop` waits until this board knows of the order.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// The result of an accepted order to stop or remove a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Stopped {
    /// The service has stopped, or is gone.
    Done,
    /// Its board has not reported the stop yet. The service ends there with its lease at the latest.
    Pending,
    /// The service runs everywhere. Each board stops it when the order arrives there.
    Everywhere,
}

/// Waits until the instances from this ordinal on have ended.
pub(super) async fn await_surplus(session: &Session, name: &str, count: u16) -> Result<()> {
    await_end(session, name, |it| {
        it.ordinal >= count && it.service_state() != ServiceState::Stopped
    })
    .await
}

/// Waits until no instance of this name is left that `must_end`.
pub(super) async fn await_end(
    session: &Session,
    name: &str,
    must_end: impl Fn(&InstanceView) -> bool,
) -> Result<()> {
    let begun = Instant::now();
    loop {
        let Some(it) = session.instances_of(name).await?.into_iter().find(&must_end) else {
            return Ok(());
        };
        session.report(Progress::Instance(&it));
        // Before that, the order may not have reached this board yet.
        if begun.elapsed() > REMOVE_WAIT {
            if !matches!(it.service_state(), ServiceState::Removing | ServiceState::Stopping) {
                return Ok(());
            }
            let nodes = session.board.status().await?.nodes;
            if find_up(&nodes, &it.active).is_none() || begun.elapsed() > GRACE_WAIT {
                return Err(Error::Removing { name: it.instance, why: it.why });
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Stops a service or one instance.
pub(super) async fn stop(session: &Session, name: &Name) -> Result<Stopped> {
    if everywhere::stop(session, name).await? {
        return Ok(Stopped::Everywhere);
    }
    session.signer().order(Action::Stop(name.clone())).await?;
    let _step = session.step(Progress::Began(&format!("{name} ends")));
    let begun = Instant::now();
    loop {
        let all = session.instances_of(name).await?;
        if !all.is_empty() && all.iter().all(|it| it.service_state() == ServiceState::Stopped) {
            return Ok(Stopped::Done);
        }
        let is_stopping = all.iter().any(|it| it.service_state() == ServiceState::Stopping);
        if begun.elapsed() > if is_stopping { GRACE_WAIT } else { STOP_WAIT } {
            return Ok(Stopped::Pending);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Removes a service or one instance. With `force`, the master does not wait for its boards.
pub(super) async fn remove(session: &Session, name: &Name, force: bool) -> Result<Stopped> {
    if everywhere::stop(session, name).await? {
        return Ok(Stopped::Everywhere);
    }
    session.signer().order(Action::Remove { service: name.clone(), force }).await?;
    await_end(session, name, |_| true).await.map(|()| Stopped::Done)
}

/// Runs a job now, and waits for the end of that run.
pub(super) async fn run_job(session: &Session, name: &Name) -> Result<InstanceView> {
    session.require_wire(WIRE_JOBS, "run a job").await?;
    let job = session.find(name).await?.and_then(|it| it.job).unwrap_or_default();
    session.signer().order(Action::RunJob(name.clone())).await?;
    await_run(session, name, runs_of(&job) + 1).await
}

/// `run` of a job that runs once: waits for its result. Only a run that went wrong `before` the order is repeated.
pub(super) async fn finish_once(
    session: &Session,
    name: &Name,
    before: Option<&JobView>,
) -> Result<InstanceView> {
    let is_over = |job: &&JobView| job.running.is_none() && !job.is_asked;
    match before.filter(is_over).and_then(|job| job.last.as_ref()) {
        Some(last) if last.went_wrong() => return run_job(session, name).await,
        Some(_) => {
            let program = &session.program;
            session.note(&format!("{name} has succeeded before, and is not repeated. `{program} start {name}` runs it again."));
        }
        None => {}
    }
    let begun = before.map_or(0, |job| runs_of(job) + u64::from(job.is_asked));
    await_run(session, name, begun.max(1)).await
}

/// Waits until the run with this number is over, and no other one is asked for.
pub(super) async fn await_run(session: &Session, name: &str, number: u64) -> Result<InstanceView> {
    let _step = session.step(Progress::Began(&format!("{name} runs")));
    let not_running = |message, it: Option<InstanceView>| Error::NotRunning {
        message,
        instance: it.map(Box::new),
    };
    loop {
        let Some(it) = session.find(name).await? else {
            return Err(not_running(format!("{name} was removed"), None));
        };
        let job = it.job.as_ref().filter(|job| !job.is_asked);
        let last = job.and_then(|job| job.last.as_ref());
        match last.filter(|run| run.turn.number >= number) {
            Some(run) if run.went_wrong() => {
                let logs = format!("{} logs {name}", session.program);
                return Err(Error::JobFailed(format!("{name}: {run}. `{logs}` shows its output")));
            }
            Some(_) => return Ok(it),
            None if it.job.is_none() || it.service_state() == ServiceState::Stopped => {
                return Err(not_running(format!("{name} was stopped before its run"), None));
            }
            None => session.report(Progress::Instance(&it)),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// How many runs have begun.
fn runs_of(job: &JobView) -> u64 {
    let last = job.last.as_ref().map(|run| run.turn);
    job.running.or(last).map_or(0, |turn| turn.number)
}
