//! Tries newer images for the job of `pull --schedule`. The agent gives the orders, so the operator's key stays in its data
//! folder. The job decides only when that happens, and only for the services in its signed order.

use std::collections::BTreeSet;
use std::thread;

use hedgerow::control::schema::{ContainerState, ServiceState};
use hedgerow::net::{Client, PullCall};
use hedgerow::orders::{Error, Progress};
use hedgerow_sys::tasks::SpawnTask as _;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::runtime::block_on;
use crate::daemon::alerts::News;
use crate::operations::revisions::{pulled, without_trial};
use crate::operations::scheduled::PULL;
use crate::operations::target;

/// Starts the task. It ends when the result is dropped.
pub(super) fn start(context: &Context, client: &Client, news: mpsc::Sender<News>) -> JoinSet<()> {
    let context = context.for_caller(|progress| {
        if let Progress::Warning(text) = progress {
            tracing::warn!("{text}");
        }
    });
    let (mut task, mut calls) = (JoinSet::new(), client.pull_calls());
    task.spawn_boxed(async move {
        while let Some(PullCall { job, service, answer, .. }) = calls.recv().await {
            let (context, news) = (context.clone(), news.clone());
            let work = async move || {
                let result = pull(&context, (&job, &service), &news).await;
                // An error means that the job has ended.
                let _ = answer.send(result.map_err(|it| it.message));
                Ok(())
            };
            // An order makes blocking calls. Without the thread, the dropped answer tells the job.
            let _ = thread::Builder::new().spawn_boxed(move || block_on(work()));
        }
    });
    task
}

/// The failed run of the job is the alert.
fn refuse_stopped(containers: &BTreeSet<String>) -> Outcome {
    if containers.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(containers.iter().map(String::as_str)).join(", ");
    Err(Failure::failed(format!(
        "it gets no update while it has stopped containers: {names}. `compose up -d` starts or removes them"
    )))
}

/// Returns a sentence for the log of the job.
async fn pull(
    context: &Context,
    (job, service): (&str, &str),
    news: &mpsc::Sender<News>,
) -> Outcome<String> {
    let orders = context.orders();
    let order = orders.present_revision(job).await?;
    let allowed = PULL.arguments(&order).filter(|_| !order.is_revoked);
    if !allowed.is_some_and(|all| all.is_empty() || all.iter().any(|it| it == service)) {
        return Err(Failure::failed(format!("no operator has scheduled that for the job {job}")));
    }
    let (views, revision) =
        (orders.instances_of(service).await?, orders.present_revision(service).await?);
    let is_stopped = views.iter().all(|it| it.service_state() == ServiceState::Stopped);
    if let Some(why) = without_trial(&revision).or(is_stopped.then_some("it is stopped")) {
        return Ok(format!("{service} is left out, because {why}."));
    }
    // An update would start a container that `compose stop` has stopped, and would give the others no full trial.
    let mut stopped = revision.stopped_containers();
    for (instance, detail) in target::details(context, Some(service)).await {
        if views
            .iter()
            .any(|it| it.instance == instance && it.service_state() == ServiceState::Running)
        {
            let found =
                detail.containers.into_iter().filter(|it| it.state == ContainerState::Stopped);
            stopped.extend(found.map(|it| it.name));
        }
    }
    refuse_stopped(&stopped)?;
    let (state, result) = match orders.pull_unattended(service).await {
        Ok(it) if it.images.is_empty() && !it.rolled_back.is_empty() => {
            let tags = Vec::from_iter(it.rolled_back).join(", ");
            return Ok(format!(
                "{service} is left out, because the newest {tags} was rolled back."
            ));
        }
        Ok(it) if it.images.is_empty() => return Ok(pulled(service, &it.images)),
        Ok(it) if !it.failures.is_empty() => {
            let message =
                format!("{}\nBut {}", pulled(service, &it.images), it.failures.join("; "));
            ("updated", Err(Failure::failed(message)))
        }
        Ok(it) => ("updated", Ok(pulled(service, &it.images))),
        Err(error @ Error::Reverted { .. }) => ("reverted", Err(Failure::from(error))),
        // The failed run of the job is the alert.
        Err(error) => return Err(error.into()),
    };
    let text = result.as_ref().unwrap_or_else(|failure| &failure.message).clone();
    // An error means that the board stops.
    let _ = news.send(News { state: state.to_owned(), subject: service.to_owned(), text }).await;
    result
}
