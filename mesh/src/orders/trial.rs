//! Chooses the trial of a new version, gives its order, and waits for the result.
//!
//! | the version | its trial |
//! |---|---|
//! | has `update = "move"`, and a standby | on the standby |
//! | has `update = "move"`, and no standby | in place |
//! | has another image: by a moved tag, another tag or a build | in place, unless it has `update = "move"` and a ready standby |

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Digest16;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::containers::{Image, Source};
use hedgerow_core::service::order::{Action, Update};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_TRIES_IN_PLACE;
use hedgerow_images::is_path;
use tokio::time::sleep;

use super::follow::STEADY_POLLS;
use super::revisions::Draft;
use super::{Error, Orders, POLL_INTERVAL, Progress, Result, Revision, Run, UpdateBy};

/// How long the order waits for a standby that is still getting its first copy.
const READY_WAIT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long the command waits while no version runs on trial: for the stop, the saved state, or the way back. The board
/// limits the trial itself.
const STEP_WAIT: Duration = Duration::from_secs(600);

/// Where a new version is tried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Trial {
    None,
    OnStandby,
    InPlace,
    /// For a rollback, which must also work on a full disk.
    InPlaceIfItFits,
}

/// Chooses the trial of a plain specification, and tells the user about tags that have moved.
pub(super) async fn choose(
    orders: &Orders,
    run: &Run,
    spec: &ServiceSpec,
    draft: &Draft,
) -> Result<Trial> {
    let (name, by_move, moved) = (&spec.name, spec.later.update_by_move, moved_tags(spec, draft));
    report_moved_tags(orders, run, spec, draft);
    let has_new_image = replaces_image(spec, draft);
    let is_wanted = (by_move || has_new_image)
        && run.choices.update != Some(UpdateBy::Restart)
        && spec.later.job.is_none()
        && orders.initial_states.is_empty();
    let found = if is_wanted { orders.find(name).await? } else { None };
    let Some(present) = found else { return Ok(Trial::None) };
    let runs = present.service_state() == ServiceState::Running;
    let can_move = by_move && runs && present.standby.is_some();
    let changes_state =
        draft.history.current().is_some_and(|old| old.spec.state.is_some() != spec.state.is_some());
    // Nobody has asked for a moved tag, so its order does not wait for a standby.
    let moves = can_move && (moved.is_empty() || is_movable(&present));
    let trial = if moves || !runs && !has_new_image {
        // The master gives a service that does not run its new version without a trial.
        Trial::OnStandby
    } else if !changes_state && orders.board.status().await?.wire >= WIRE_TRIES_IN_PLACE {
        // The release that follows a crashed one may be its rollback.
        let goes_back = draft.cause.starts_with("rollback") || run.is_release && !runs;
        if goes_back { Trial::InPlaceIfItFits } else { Trial::InPlace }
    } else if can_move {
        Trial::OnStandby
    } else {
        let why = match changes_state {
            true => "only one of its two versions has a state",
            false => "a board has an older version of Hedgerow",
        };
        warn_of_no_trial(orders, name, why);
        return Ok(Trial::None);
    };
    for path in writable_local_paths(spec) {
        orders.report(Progress::Note(&format!(
            "A failed trial does not undo changes in the local path {path}."
        )));
    }
    Ok(trial)
}

/// Names the images that change although their names stay. `pull` names them in its result.
pub(super) fn report_moved_tags(orders: &Orders, run: &Run, spec: &ServiceSpec, draft: &Draft) {
    let name = &spec.name;
    for tag in moved_tags(spec, draft).iter().filter(|_| draft.source.is_none()) {
        // A kept image changes only if the user has pulled it.
        if run.kept_images.contains(tag) {
            orders.report(Progress::Note(&format!("{name} gets the pulled image {tag}.")));
        } else {
            orders.report(Progress::Warning(&format!(
                "the tag {tag} has moved, so {name} also gets a new image. To keep an image, name it by its digest"
            )));
        }
    }
}

/// Lets the standby try the images of a `pull`, if it can and no data would stay behind. A takeover then stays
/// possible during the trial.
pub(super) fn prefer_standby(revision: &mut Revision, views: &[InstanceView]) {
    if revision.is_everywhere || revision.spec.later.update_by_move && !revision.adds_trial {
        return;
    }
    revision.spec.later.update_by_move = true;
    revision.adds_trial = matches!(views, [only] if is_movable(only))
        && revision.spec.check().is_ok()
        && writable_local_paths(&revision.spec).is_empty();
    revision.spec.later.update_by_move = revision.adds_trial;
}

/// Orders a service, and awaits `accepted` when the master has accepted it. Returns then, or at the end of the trial.
///
/// # Errors
/// The order is refused, or the new version has not passed its trial.
pub(super) async fn order(
    orders: &Orders,
    spec: ServiceSpec,
    trial: Trial,
    accepted: impl Future<Output = ()>,
) -> Result<()> {
    let (name, version) = (spec.name.to_string(), spec.digest());
    let action = Action::Run(Box::new(spec));
    let before = if trial == Trial::None { None } else { orders.find(&name).await? };
    let tries_in_place = matches!(trial, Trial::InPlace | Trial::InPlaceIfItFits);
    let signer = Orders { tries_in_place, ..orders.clone() };
    let begun = Instant::now();
    while let Err(error) = signer.order(action.clone()).await {
        if trial == Trial::InPlaceIfItFits && error.code() == "not-prepared" {
            // Any cause but the space for the trial refuses this order too.
            Orders { tries_in_place: false, ..orders.clone() }.order(action.clone()).await?;
            warn_of_no_trial(orders, &name, "its disk has no space for one");
            break;
        }
        if before.is_none() || error.code() != "not-ready" || begun.elapsed() > READY_WAIT {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
    accepted.await;
    match before {
        Some(before) => await_result(orders, name, &before, version, trial).await,
        None => Ok(()),
    }
}

async fn await_result(
    orders: &Orders,
    name: String,
    before: &InstanceView,
    version: Digest16,
    trial: Trial,
) -> Result<()> {
    let (mut polls, mut has_changed, mut tried_at) = (0, false, Instant::now());
    let mut was_tried = false;
    while let Some(it) = orders.find(&name).await? {
        let (state, is_on_trial) = (it.service_state(), it.update == Some(Update::OnTrial));
        was_tried |= is_on_trial && it.spec.is_none_or(|runs| runs == version);
        has_changed |= !it.current || it.epoch != before.epoch || it.update != before.update;
        // This board may learn of the new version a moment later.
        polls = if !is_on_trial && (it.current || it.failing) { polls + 1 } else { 0 };
        if is_on_trial && state == ServiceState::Running {
            tried_at = Instant::now();
        }
        let is_stuck = tried_at.elapsed() > STEP_WAIT
            || state == ServiceState::Stopped && before.service_state() != state;
        if polls >= STEADY_POLLS || is_stuck {
            return match &it.update {
                // An order that changes nothing leaves the result of an earlier trial in place.
                Some(Update::Reverted(why))
                    if it.spec.map_or(has_changed, |runs| runs != version) =>
                {
                    Err(Error::Reverted { name, why: why.to_string() })
                }
                _ if was_tried && it.spec.is_some_and(|runs| runs != version) => break,
                // A board of release 0.4.0 continues with the old version, but reports no trial.
                _ if it.current
                    && it.epoch > before.epoch
                    && it.spec.is_some_and(|runs| runs != version && Some(runs) == before.spec) =>
                {
                    Err(Error::Reverted { name, why: "another board has taken over".to_owned() })
                }
                _ if is_stuck => {
                    let message = format!(
                        "the trial of {name} has no result yet: `{} ps` shows its state",
                        orders.program
                    );
                    Err(Error::NotRunning { message, instance: Some(Box::new(it)) })
                }
                _ => {
                    report_result(orders, trial, before, &it, was_tried);
                    Ok(())
                }
            };
        }
        sleep(POLL_INTERVAL).await;
    }
    let message = format!("another command has ended the trial of {name}");
    Err(Error::NotRunning { message, instance: None })
}

/// Tells the user whether a version has had the trial that was chosen for it. The boards skip a trial if they have no
/// state to which the old version could return.
fn report_result(
    orders: &Orders,
    trial: Trial,
    before: &InstanceView,
    after: &InstanceView,
    saw_trial: bool,
) {
    let why = if before.spec.is_some() && before.spec == after.spec {
        return;
    } else if trial == Trial::OnStandby && after.epoch > before.epoch + 1
        || trial != Trial::OnStandby && after.epoch > before.epoch && !saw_trial
    {
        "another board has taken over"
    } else if before.service_state() != ServiceState::Running && !saw_trial {
        "its old version was not running"
    } else {
        if saw_trial && !after.failing {
            orders.report(Progress::Note("The new version has passed its trial."));
        }
        return;
    };
    let (name, program) = (after.service(), &orders.program);
    orders.report(Progress::Warning(&format!(
        "{name} may have had no trial, because {why}. If the update fails, `{program} rollback {name} --with-data` goes back"
    )));
}

fn warn_of_no_trial(orders: &Orders, name: &str, why: &str) {
    orders.report(Progress::Warning(&format!(
        "{name} gets no trial, because {why}. If the update fails, `{} rollback {name}` goes back",
        orders.program
    )));
}

fn is_movable(instance: &InstanceView) -> bool {
    instance.ready && instance.fill.is_none()
}

/// The revision whose images this order may replace. Other orders of a revision take images that have run before.
fn replaced_revision(draft: &Draft) -> Option<&Revision> {
    draft.history.current().filter(|_| draft.source.is_none() || draft.cause == "pull")
}

/// Whether another image gets the data of a container. A container that is merely added or removed does not count.
fn replaces_image(spec: &ServiceSpec, draft: &Draft) -> bool {
    let Some(current) = replaced_revision(draft) else { return false };
    let [old, new] =
        [&current.spec, spec].map(|spec| spec.containers().unwrap_or_default().containers);
    let has_unknown_image =
        new.iter().any(|new| old.iter().all(|old| old.image.digest != new.image.digest));

    old.iter().any(|old| match new.iter().find(|new| new.name == old.name) {
        Some(new) => new.image.digest != old.image.digest,
        // The container may have got another name, too.
        None => has_unknown_image,
    })
}

/// The tags for which a registry has given another image than the one that runs.
fn moved_tags(spec: &ServiceSpec, draft: &Draft) -> BTreeSet<String> {
    let running = replaced_revision(draft).map(Revision::images).unwrap_or_default();
    let images = spec.containers().unwrap_or_default().containers.into_iter().map(|it| it.image);
    let has_moved = |new: &Image| {
        let is_local = is_path(&new.name) || draft.written.local_images.contains(&new.name);
        !is_local && running.iter().any(|old| old.name == new.name && old.digest != new.digest)
    };
    images.filter(has_moved).map(|it| it.name).collect()
}

/// The paths of the board that the containers may change. They are in no state.
pub(super) fn writable_local_paths(spec: &ServiceSpec) -> BTreeSet<String> {
    let mounts =
        spec.containers().unwrap_or_default().containers.into_iter().flat_map(|it| it.mounts);
    let writable = mounts.filter(|it| !it.read_only && !it.source.is_optional());
    let paths = writable
        .filter_map(|it| if let Source::Board(path) = it.source { Some(path) } else { None });
    paths.filter(|path| !path.ends_with(".sock")).collect()
}
