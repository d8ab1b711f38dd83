//! `run`: from a file or an image to a service that runs.
//!
//! ```text
//! read ─▶ prepare ─▶ encrypt ─▶ upload ─▶ check the data ─▶ choose a trial ─▶ order ─▶ follow ─▶ confirm
//! ```
//!
//! [`read`] makes a specification of a description, and [`prepare`] fits it to the service as it is now. A dry run takes
//! the same steps. This file gives the order, and waits for its effect.

pub(super) mod prepare;
pub(super) mod read;

use std::time::Duration;

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::placement::COUNT_MAX;
use hedgerow_core::service::spec::ServiceSpec;

use self::prepare::Order;
use super::follow::{Goal, IMAGES_WAIT, STEADY_POLLS};
use super::imports::{edits, large};
use super::quiesce::quiesce;
use super::states::upload::Uploads;
use super::trial::Trial;
use super::{
    Error, Progress, Result, Run, Session, Started, confirm, everywhere, follow, history,
    left_behind, lifecycle, memory_limits, progress, resume, trial, undo,
};
use crate::notes::everywhere::EverywhereAction;
use crate::runtime::calendar;

/// After this time, a service that runs everywhere and has not appeared does not fit this board.
const APPEAR_WAIT: Duration = Duration::from_secs(2);

/// Orders a service, and waits until it runs. `restored` has the states that replace those of its instances.
pub(super) async fn run(session: &Session, run: &Run, restored: &Uploads) -> Result<Started> {
    let order = Order::prepare(session, run, true).await?;
    if order.is_everywhere {
        return give_to_all(order).await;
    }

    let (may_lack_edits, failed_image) = (order.may_lack_edits(), order.failed_image());
    let started = give_to_master(order, restored).await?;
    if let Some(error) = failed_image {
        return Err(error);
    }
    if !may_lack_edits {
        return Ok(started);
    }

    // The data of a removed service can be compared with the folders only when an instance has it again.
    let order = Order::prepare(session, run, false).await?;
    if order.is_everywhere {
        give_to_all(order).await
    } else {
        give_to_master(order, restored).await
    }
}

/// Orders a service that the master places.
async fn give_to_master(mut order: Order<'_>, restored: &Uploads) -> Result<Started> {
    let encrypted = order.encrypt().await?;
    let Order { session, run, spec, draft, resumed, large, .. } = order;

    // The order names the states from which its instances start, so those must be complete before it.
    let mut uploads = restored.clone();
    resume::upload(session, &spec, &resumed, &mut uploads).await?;
    large::upload(session, &spec, &large, &mut uploads).await?;

    // This check may stop the service of a renamed project. Up to here, nothing that runs has changed.
    let checked = left_behind::check_data(session, &spec, run).await?;
    let trial = trial::choose(session, run, &spec, &draft, !restored.states.is_empty()).await?;

    // After the order, an earlier run of a job could not be told from the one that the order starts.
    let is_once = spec.later.job.as_ref().is_some_and(|job| job.schedule.is_none());
    let before = if is_once { session.find(&spec.name).await? } else { None };

    // The revision is stored as soon as the master accepts the order, so a version that fails is in the history too.
    let record = history::record(session, draft, &spec, encrypted.digest(), false);
    let ordered = order_and_wait(session, &encrypted, trial, &uploads, record).await;
    // Also after a failure, the user must learn what was stopped or set aside.
    let started = checked.finish(ordered).await?;

    if let Started::Running(view) = &started {
        edits::confirm(session, &spec, view).await?;
    }
    warn_of_settings(session, &spec).await;

    // A command ends when its effect is certain: a job has its result, and new data is on the standby.
    let is_running = matches!(started, Started::Running(_));
    let has_new_data = brings_files(&spec) && !run.is_release || !resumed.is_empty();
    if is_running && is_once && !run.is_release {
        let before = before.as_ref().and_then(|view| view.job.as_ref());
        Ok(Started::Running(lifecycle::finish_once(session, &spec.name, before).await?.into()))
    } else if is_running && has_new_data {
        confirm::confirm_start(session, &spec.name, started).await
    } else {
        Ok(started)
    }
}

/// Gives the order, and waits for its trial and its instances. `accepted` is awaited when the master has accepted it.
async fn order_and_wait(
    session: &Session,
    spec: &ServiceSpec,
    trial: Trial,
    uploads: &Uploads,
    accepted: impl Future<Output = ()>,
) -> Result<Started> {
    let name = spec.name.to_string();
    everywhere::refuse_conflicts(session, spec, false).await?;
    let before = session.instances_of(&name).await?;

    let is_replaced =
        |it: &&InstanceView| uploads.states.iter().any(|(ordinal, _)| *ordinal == it.ordinal);
    let replaced = Vec::from_iter(before.iter().filter(is_replaced).cloned());
    let quiesced = quiesce(session, &replaced, None).await;

    let preparing = session.step(Progress::Began(&format!("{name} is being prepared")));
    let ordered = Box::pin(trial::order(session, spec, trial, uploads, accepted));
    progress::showing_activity(session, before.first(), ordered).await?;
    left_behind::save_outline(session, spec);
    drop((preparing, quiesced));

    // A service that scales keeps the instances that it has.
    let count =
        if spec.later.scaling.is_some() { COUNT_MAX } else { spec.later.placement.instances() };
    let running = before.iter().filter(|view| view.service_state() == ServiceState::Running);
    let surplus = running.filter(|view| view.ordinal >= count).count();
    if surplus > 0 {
        session.note(&format!(
            "The deployment sets the number of instances of {name} to {count}, so the others end ({surplus})."
        ));
    }

    let _step = session.step(Progress::Began(&format!("{name} is deployed")));
    let mut followed = follow::follow(session, &Goal::of_run(spec, &before, uploads)).await;
    if !before.is_empty() {
        followed = undo::with_undo_advice(session, spec, followed).await;
    }
    let Some(first) = followed?.into_iter().next() else { return Ok(Started::Pending(name)) };

    // The service runs as ordered, even if a surplus instance is slow to end.
    match lifecycle::await_surplus(session, &name, count).await {
        Err(error @ Error::Removing { .. }) => session.warn(&error.to_string()),
        ended => ended?,
    }
    Ok(Started::Running(Box::new(first)))
}

/// Orders a service that runs everywhere, and waits for its instance on this board.
async fn give_to_all(Order { session, spec, draft, .. }: Order<'_>) -> Result<Started> {
    memory_limits::warn(session, &spec, true).await;
    let spec = everywhere::for_all_members(session, spec).await?;
    everywhere::refuse_conflicts(session, &spec, true).await?;

    let (name, digest) = (spec.name.to_string(), spec.digest());
    everywhere::order(session, &name, EverywhereAction::Run(Box::new(spec.clone()))).await?;
    history::record(session, draft, &spec, digest, true).await;

    let has_version = |view: &InstanceView| view.spec == Some(digest);
    if !session.wait(&name, APPEAR_WAIT, has_version).await?.as_ref().is_some_and(has_version) {
        return Ok(Started::OnOtherBoards(name));
    }

    let mut polls = 0;
    let settled = session.wait(&name, IMAGES_WAIT, |view| {
        polls = if view.current { polls + 1 } else { 0 };
        polls >= STEADY_POLLS || view.failing || view.service_state() == ServiceState::Stopped
    });
    match settled.await? {
        Some(view) if view.current && !view.failing => Ok(Started::Running(Box::new(view))),
        // The service waits for free capacity.
        Some(it) if it.service_state() == ServiceState::Stopped => Ok(Started::OnOtherBoards(name)),
        other => {
            let why = other.unwrap_or_default().why;
            let message =
                format!("the deployment of {name} was accepted, but it does not run here: {why}");
            Err(Error::NotRunning { message, instance: None })
        }
    }
}

/// Call it after the order: whether a memory limit works depends on the boards that the master has chosen.
async fn warn_of_settings(session: &Session, spec: &ServiceSpec) {
    memory_limits::warn(session, spec, false).await;
    warn_of_schedule(session, spec);
}

pub(super) fn warn_of_schedule(session: &Session, spec: &ServiceSpec) {
    let schedule = spec.later.job.as_ref().and_then(|job| job.schedule.as_ref());
    if let Some(text) = schedule.and_then(|schedule| calendar::step_warning(&schedule.cron)) {
        session.warn(&text);
    }
}

/// Whether the start of a service writes files of its order into its volumes. A job gets them with each run.
fn brings_files(spec: &ServiceSpec) -> bool {
    let all = spec.containers().unwrap_or_default();
    (!all.seeds.is_empty() || !all.files.is_empty()) && spec.later.job.is_none()
}
