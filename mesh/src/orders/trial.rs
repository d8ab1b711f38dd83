//! Chooses the trial of a new version, gives its order, and waits for the result.
//!
//! | the version | its trial |
//! |---|---|
//! | has `update = "move"`, and a standby | on the standby |
//! | has `update = "move"`, and no standby | in place |
//! | has another image: by a moved tag, another tag or a build | in place, unless it has `update = "move"` and a ready standby |
//! | has containers, and no board has named the present images | as with another image |

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Digest16;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::containers::{Image, Source};
use hedgerow_core::service::order::Update;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_TRIES_IN_PLACE;
use hedgerow_images::is_path;
use tokio::time::sleep;

use super::follow::STEADY_POLLS;
use super::revisions::Draft;
use super::specs::containers_in;
use super::states::upload::Uploads;
use super::{Error, POLL_INTERVAL, Result, Revision, Run, Session, UpdateBy};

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

/// Chooses the trial of a plain specification, and tells the user about tags that have moved. An order that
/// `replaces_states` gets none.
pub(super) async fn choose(
    session: &Session,
    run: &Run,
    spec: &ServiceSpec,
    draft: &Draft,
    replaces_states: bool,
) -> Result<Trial> {
    report_moved_tags(session, run, spec, draft);

    let by_move = spec.later.update_by_move;
    let has_new_image = replaces_image(spec, draft);
    let may_have_new_image = draft.history.is_unknown && spec.containers().is_some();
    let is_wanted = (by_move || has_new_image || may_have_new_image)
        && run.choices.update != Some(UpdateBy::Restart)
        && spec.later.job.is_none()
        && !replaces_states;
    let found = if is_wanted { session.find(&spec.name).await? } else { None };
    let Some(present) = found else { return Ok(Trial::None) };

    let runs = present.service_state() == ServiceState::Running;
    if may_have_new_image && !runs && !by_move {
        // Its boards may be down, and then the command could not wait for a result.
        warn_of_no_trial(
            session,
            &spec.name,
            "it does not run, and no board has named its present images",
        );
        return Ok(Trial::None);
    }

    let can_move = by_move && runs && present.standby.is_some();
    // If the history is unknown, the active finds that out itself, and skips the trial.
    let changes_state =
        draft.history.current().is_some_and(|old| old.spec.state.is_some() != spec.state.is_some());
    // Nobody has asked for a moved tag, so its order does not wait for a standby.
    let moves = can_move && (moved_tags(spec, draft).is_empty() || is_movable(&present));

    let trial = if moves || !runs && !has_new_image {
        // The master gives a service that does not run its new version without a trial.
        Trial::OnStandby
    } else if !changes_state && session.wire().await? >= WIRE_TRIES_IN_PLACE {
        // The release that follows a crashed one may be its rollback.
        let goes_back = draft.cause.starts_with("rollback") || run.is_release && !runs;
        if goes_back { Trial::InPlaceIfItFits } else { Trial::InPlace }
    } else if can_move {
        Trial::OnStandby
    } else {
        let why = if changes_state {
            "only one of its two versions has a state folder"
        } else {
            "a board has an older version of Hedgerow"
        };
        warn_of_no_trial(session, &spec.name, why);
        return Ok(Trial::None);
    };

    for path in writable_local_paths(spec) {
        session.note(&format!("A failed trial does not undo changes in the local path {path}."));
    }
    Ok(trial)
}

/// Names the images that change although their names stay. `pull` names them in its result.
pub(super) fn report_moved_tags(session: &Session, run: &Run, spec: &ServiceSpec, draft: &Draft) {
    let name = &spec.name;
    for tag in moved_tags(spec, draft).iter().filter(|_| draft.source.is_none()) {
        // A kept image changes only if the user has pulled it.
        if run.kept_images.contains(tag) {
            session.note(&format!("{name} gets the pulled image {tag}."));
        } else {
            session.warn(&format!(
                "the tag {tag} has moved, so {name} also gets a new image. To keep an image, name it by its digest"
            ));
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
    session: &Session,
    spec: &ServiceSpec,
    trial: Trial,
    uploads: &Uploads,
    accepted: impl Future<Output = ()>,
) -> Result<()> {
    let name = spec.name.to_string();
    let before = if trial == Trial::None { None } else { session.find(&name).await? };
    let tries_in_place = matches!(trial, Trial::InPlace | Trial::InPlaceIfItFits);

    let signer = session.signer();
    let begun = Instant::now();
    while let Err(error) = signer.order_run(spec, &uploads.states, tries_in_place).await {
        if trial == Trial::InPlaceIfItFits && error.code() == "not-prepared" {
            // Any cause but the space for the trial refuses this order too.
            signer.order_run(spec, &uploads.states, false).await?;
            warn_of_no_trial(session, &name, "its disk has no space for one");
            break;
        }

        let awaits_standby = before.is_some() && error.code() == "not-ready";
        if !awaits_standby || begun.elapsed() > READY_WAIT {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }

    accepted.await;
    let Some(before) = before else { return Ok(()) };
    await_result(session, name, &before, spec.digest(), trial).await
}

/// Waits until the trial of `version` has ended. `before` is the instance before the order.
async fn await_result(
    session: &Session,
    name: String,
    before: &InstanceView,
    version: Digest16,
    trial: Trial,
) -> Result<()> {
    let mut steady_polls = 0;
    let (mut has_changed, mut was_tried) = (false, false);
    let mut tried_at = Instant::now();

    while let Some(view) = session.find(&name).await? {
        let state = view.service_state();
        let is_on_trial = view.update == Some(Update::OnTrial);
        let runs_other = view.spec.is_some_and(|runs| runs != version);
        was_tried |= is_on_trial && !runs_other;
        has_changed |= !view.current || view.epoch != before.epoch || view.update != before.update;
        if is_on_trial && state == ServiceState::Running {
            tried_at = Instant::now();
        }

        // This board may learn of the new version a moment later.
        let is_settled = !is_on_trial && (view.current || view.failing);
        steady_polls = if is_settled { steady_polls + 1 } else { 0 };
        let was_stopped = state == ServiceState::Stopped && before.service_state() != state;
        let is_stuck = tried_at.elapsed() > STEP_WAIT || was_stopped;
        if steady_polls < STEADY_POLLS && !is_stuck {
            sleep(POLL_INTERVAL).await;
            continue;
        }

        if let Some(why) = revert_reason(before, &view, version, has_changed) {
            return Err(Error::Reverted { name, why });
        }
        if was_tried && runs_other {
            break;
        }
        if is_stuck {
            let program = &session.program;
            let message =
                format!("the trial of {name} has no result yet: `{program} ps` shows its state");
            return Err(Error::NotRunning { message, instance: Some(Box::new(view)) });
        }

        report_result(session, trial, before, &view, was_tried);
        return Ok(());
    }

    let message = format!("another command has ended the trial of {name}");
    Err(Error::NotRunning { message, instance: None })
}

/// Why the old version runs instead of `version`, if the boards have returned to it. `has_changed`: the instance has
/// differed from `before` since the order.
fn revert_reason(
    before: &InstanceView,
    after: &InstanceView,
    version: Digest16,
    has_changed: bool,
) -> Option<String> {
    // An order that changes nothing leaves the result of an earlier trial in place.
    let runs_other = after.spec.is_some_and(|runs| runs != version);
    let is_own_result = runs_other || after.spec.is_none() && has_changed;
    if is_own_result && let Some(Update::Reverted(why)) = &after.update {
        return Some(why.to_string());
    }

    // A board of release 0.4.0 reports no trial. Neither does a board that takes over after the return.
    let runs_old = runs_other && after.spec == before.spec;
    (runs_old && after.current && after.epoch > before.epoch)
        .then(|| "another board has taken over".to_owned())
}

/// Tells the user whether a version has had the trial that was chosen for it. The boards skip a trial if they have no
/// state to which the old version could return.
fn report_result(
    session: &Session,
    trial: Trial,
    before: &InstanceView,
    after: &InstanceView,
    saw_trial: bool,
) {
    if before.spec.is_some() && before.spec == after.spec {
        return;
    }

    // A trial on the standby raises the epoch by one itself.
    let was_taken_over = if trial == Trial::OnStandby {
        after.epoch > before.epoch + 1
    } else {
        after.epoch > before.epoch && !saw_trial
    };
    let why = if was_taken_over {
        "another board has taken over"
    } else if before.service_state() != ServiceState::Running && !saw_trial {
        "its old version was not running"
    } else {
        if saw_trial && !after.failing {
            session.note("The new version has passed its trial.");
        }
        return;
    };

    let (name, program) = (after.service(), &session.program);
    session.warn(&format!(
        "{name} may have had no trial, because {why}. If the update fails, `{program} rollback {name} --with-data` goes back"
    ));
}

fn warn_of_no_trial(session: &Session, name: &str, why: &str) {
    session.warn(&format!(
        "{name} gets no trial, because {why}. If the update fails, `{} rollback {name}` goes back",
        session.program
    ));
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
    let [old, new] = [&current.spec, spec].map(containers_in);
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
    let images = containers_in(spec).into_iter().map(|it| it.image);
    let has_moved = |new: &Image| {
        let is_local = is_path(&new.name) || draft.written.local_images.contains(&new.name);
        !is_local && running.iter().any(|old| old.name == new.name && old.digest != new.digest)
    };
    images.filter(has_moved).map(|it| it.name).collect()
}

/// The paths of the board that the containers may change. They are in no state.
pub(super) fn writable_local_paths(spec: &ServiceSpec) -> BTreeSet<String> {
    let mounts = containers_in(spec).into_iter().flat_map(|container| container.mounts);
    let writable = mounts.filter(|it| !it.read_only && !it.source.is_optional());
    let paths = writable
        .filter_map(|it| if let Source::Board(path) = it.source { Some(path) } else { None });
    paths.filter(|path| !path.ends_with(".sock")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_version_in_a_later_epoch_is_a_return_and_a_third_version_is_none() {
        let view = |version, epoch| InstanceView {
            spec: Some(Digest16([version; 16])),
            epoch,
            current: true,
            ..InstanceView::default()
        };
        let reason = |after| revert_reason(&view(1, 4), &after, Digest16([2; 16]), true);

        assert_eq!(reason(view(1, 6)).as_deref(), Some("another board has taken over"));
        assert_eq!(reason(view(2, 5)), None);
        assert_eq!(reason(view(3, 5)), None);
    }
}
