//! `run`, `stop` and `rm` for a service with `everywhere = true`. The order goes to every board, and needs no master.

use std::time::Duration;

use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::{WIRE_LARGE_ENV, WIRE_MESSAGING};
use hedgerow_updates::{Kind, Status};

use super::board::is_stopped;
use super::specs::{containers_in, set_containers};
use super::{Error, Result, Session};
use crate::notes::everywhere::EverywhereAction;

/// The time limit for the status of the updater.
const STATUS_WAIT: Duration = Duration::from_secs(15);

/// The specification as all members get it.
pub(super) async fn for_all_members(
    session: &Session,
    mut spec: ServiceSpec,
) -> Result<ServiceSpec> {
    if let Some(what) = readable_parts(&spec) {
        session.warn(&format!(
            "with `everywhere = true`, {what} unencrypted to every member, whatever `place` says: put no password there"
        ));
    }

    if let Some(mut all) = spec.containers() {
        // Every member reads this order. The boards get a private image from each other.
        all.logins.clear();
        set_containers(&mut spec, &all).map_err(Error::failed)?;
    }

    // No master checks this order, and an older board would run the service whatever the constraints say.
    if !spec.later.placement.constraints.is_empty() && !session.all_can_place().await? {
        let message = "the mesh has boards of an older release, which would ignore the constraints: update them first, or \
                       use `place.labels`";
        return Err(Error::refused("update-first", message.to_owned()));
    }
    if spec.has_messaging() && session.wire().await? < WIRE_MESSAGING {
        let message =
            "the mesh has boards of an older release, which lack `messaging`: update them first";
        return Err(Error::refused("update-first", message.to_owned()));
    }
    if spec.wire_version() >= WIRE_LARGE_ENV && session.wire().await? < WIRE_LARGE_ENV {
        let message = "the mesh has boards of an older release, which cannot read this service: update them first";
        return Err(Error::refused("update-first", message.to_owned()));
    }
    Ok(spec)
}

/// The parts of the order in which people write passwords, with a verb. None: it has none of them.
fn readable_parts(spec: &ServiceSpec) -> Option<&'static str> {
    let containers = containers_in(spec);
    let has_env = !spec.variables().is_empty() || containers.iter().any(|it| !it.env.is_empty());
    let has_arguments = spec.command.len() > 1 || containers.iter().any(|it| it.command.is_some());
    let has_labels = containers.iter().any(|it| !it.options().labels.is_empty());
    match (has_env, has_arguments) {
        _ if has_labels => Some("`labels`, `env` and the command go"),
        (true, _) => Some("`env` and the command go"),
        (false, true) => Some("the command goes"),
        (false, false) => None,
    }
}

/// Stops the service on all boards. False: it is not a service that runs everywhere.
pub(super) async fn stop(session: &Session, name: &str) -> Result<bool> {
    if !session.find(name).await.is_ok_and(|found| found.is_none_or(|it| it.is_everywhere())) {
        return Ok(false);
    }
    if !is_known(session, name).await {
        return Ok(false);
    }
    order(session, name, EverywhereAction::Stop).await.map(|()| true)
}

/// Whether an order or a release names such a service. The service may be stopped, or not fit this board.
pub(super) async fn is_known(session: &Session, name: &str) -> bool {
    let status = status(session).await;
    let mut all = status.releases.iter().map(|it| &it.release);
    status.decrees.contains_key(name)
        || all.any(|it| it.name == name && it.kind == Kind::Everywhere && !it.is_removal())
}

/// The master refuses duplicate names and published ports, but it does not know the services that run everywhere.
pub(super) async fn refuse_conflicts(
    session: &Session,
    spec: &ServiceSpec,
    is_everywhere: bool,
) -> Result<()> {
    // An error is ignored: without a daemon, the order itself fails and reports that.
    for other in session.board.instances().await.unwrap_or_default() {
        let name = &other.instance;
        // The API gives each published port as `NAME=NUMBER`.
        let taken: Vec<u16> =
            other.published.iter().filter_map(|it| it.rsplit_once('=')?.1.parse().ok()).collect();
        let shared = spec.later.publish.iter().find(|it| taken.contains(&it.port));

        // A dry run asks no master. Services with addresses of their own can share a number.
        let is_active = !is_stopped(&other) && other.service_state() != ServiceState::Removing;
        let would_clash =
            is_active && *other.service() != *spec.name && spec.later.addresses.is_empty();
        let master_would_refuse = session.is_preview() && would_clash;

        let message = match (**name == *spec.name, shared) {
            (true, _) if other.is_everywhere() != is_everywhere => {
                format!("`everywhere` cannot change while {name} exists: remove it first")
            }
            (false, Some(it)) if other.is_everywhere() || is_everywhere || master_would_refuse => {
                format!("{name} publishes port {} already: choose another one", it.port)
            }
            _ => continue,
        };
        return Err(Error::Conflict(message));
    }
    Ok(())
}

pub(super) async fn order(session: &Session, name: &str, action: EverywhereAction) -> Result<()> {
    let over = newest(&status(session).await, name);
    session.signer().announce(action.statement(name, over)).await
}

/// The newest released version, or 0. Every kind counts, since it may hide a removal that would end the order.
fn newest(status: &Status, name: &str) -> u64 {
    let all = status.releases.iter().map(|it| &it.release);
    all.filter(|it| it.name == name).map(|it| it.version).max().unwrap_or(0)
}

/// Empty if the board runs an older release, or if its updater is busy with an import.
pub(super) async fn status(session: &Session) -> Status {
    known_status(session).await.unwrap_or_default()
}

/// None if the updater does not answer.
pub(super) async fn known_status(session: &Session) -> Option<Status> {
    tokio::time::timeout(STATUS_WAIT, session.board.updates()).await.ok()?.ok()
}
