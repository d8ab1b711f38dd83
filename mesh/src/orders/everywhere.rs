//! `run`, `stop` and `rm` for a service with `everywhere = true`. The order goes to every board, and needs no master.

use std::path::Path;
use std::time::Duration;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::{InstanceView, ReplyError};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::files::write_durably;
use hedgerow_updates::{Kind, Status};

use super::follow::{IMAGES_WAIT, STEADY_POLLS};
use super::revisions::Draft;
use super::{
    Error, Orders, Progress, Result, Run, ServiceFile, Source, Started, Written, containers,
};
use crate::notes::everywhere::EverywhereAction;

/// After this time, a service that has not appeared does not fit this board.
const APPEAR_WAIT: Duration = Duration::from_secs(2);
/// The time limit for the status of the updater.
const STATUS_WAIT: Duration = Duration::from_secs(15);

impl Orders {
    /// Writes the specification of a released service to the file `to`, as JSON. The board imports its images.
    ///
    /// # Errors
    /// The file is wrong, an image is not found, or another service has the name or a published port.
    pub async fn describe(&self, file: &Path, to: &Path) -> Result<()> {
        let run = Run::of_release(file)?;
        let spec = match &run.source {
            Source::Compose(files) => {
                containers::from_compose(self, files, &run, &mut Written::default()).await?.0
            }
            _ => {
                containers::with_images(
                    self,
                    ServiceFile::read(file)?.spec,
                    file,
                    (&[], &mut Written::default()),
                )
                .await?
            }
        };
        let spec = self.replace_socket(spec, &[]).await?;
        refuse_conflicts(self, &spec, true).await?;
        write_durably(to, serde_json::json!(spec).to_string().as_bytes())
            .map_err(|error| Error::file("write", to, error))
    }
}

/// The specification as all members get it.
pub(super) async fn for_all_members(orders: &Orders, mut spec: ServiceSpec) -> Result<ServiceSpec> {
    if let Some(what) = readable_parts(&spec) {
        orders.report(Progress::Warning(&format!(
            "with `everywhere = true`, {what} unencrypted to every member, whatever `place` says: put no password there"
        )));
    }
    if let Some(mut all) = spec.containers() {
        // Every member reads this order. The boards get a private image from each other.
        all.logins.clear();
        spec.later.containers =
            Text::capped(&all.to_json().map_err(|error| Error::Failed(error.to_string()))?);
    }
    // No master checks this order, and an older board would run the service whatever the constraints say.
    if !spec.later.placement.constraints.is_empty() && !orders.all_can_place().await? {
        let message = "the mesh has boards of an older release, which would ignore the constraints: update them first, or \
                       use `place.labels`";
        let (code, message) = ("update-first".to_owned(), message.to_owned());
        return Err(Error::Refused(ReplyError { code, message }));
    }
    Ok(spec)
}

pub(super) async fn run(orders: &Orders, spec: ServiceSpec, draft: Draft) -> Result<Started> {
    let spec = for_all_members(orders, spec).await?;
    refuse_conflicts(orders, &spec, true).await?;
    let (name, digest) = (spec.name.to_string(), spec.digest());
    order(orders, &name, EverywhereAction::Run(Box::new(spec.clone()))).await?;
    orders.record(draft, (&spec, digest), true).await;
    if !orders.wait(&name, APPEAR_WAIT, |it| it.spec == Some(digest)).await?.1 {
        return Ok(Started::OnOtherBoards(name));
    }
    let mut polls = 0;
    let settled = orders.wait(&name, IMAGES_WAIT, |it: &InstanceView| {
        polls = if it.current { polls + 1 } else { 0 };
        polls >= STEADY_POLLS || it.failing || it.service_state() == ServiceState::Stopped
    });
    match settled.await?.0 {
        Some(it) if it.current && !it.failing => Ok(Started::Running(Box::new(it))),
        // The service waits for free capacity.
        Some(it) if it.service_state() == ServiceState::Stopped => Ok(Started::OnOtherBoards(name)),
        other => {
            let message = format!(
                "the order for {name} was accepted, but it does not run here: {}",
                other.unwrap_or_default().why
            );
            Err(Error::NotRunning { message, instance: None })
        }
    }
}

/// The parts of the order in which people write passwords, with a verb. None: it has none of them.
fn readable_parts(spec: &ServiceSpec) -> Option<&'static str> {
    let containers = spec.containers().unwrap_or_default().containers;
    let has_env = !spec.env.is_empty() || containers.iter().any(|it| !it.env.is_empty());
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
pub(super) async fn stop(orders: &Orders, name: &str) -> Result<bool> {
    if !orders.find(name).await.is_ok_and(|found| found.is_none_or(|it| it.is_everywhere())) {
        return Ok(false);
    }
    if !is_known(orders, name).await {
        return Ok(false);
    }
    order(orders, name, EverywhereAction::Stop).await.map(|()| true)
}

/// Whether an order or a release names such a service. The service may be stopped, or not fit this board.
pub(super) async fn is_known(orders: &Orders, name: &str) -> bool {
    let status = status(orders).await;
    let mut all = status.releases.iter().map(|it| &it.release);
    status.decrees.contains_key(name)
        || all.any(|it| it.name == name && it.kind == Kind::Everywhere && !it.is_removal())
}

/// The master refuses duplicate names and published ports, but it does not know the services that run everywhere.
pub(super) async fn refuse_conflicts(
    orders: &Orders,
    spec: &ServiceSpec,
    is_everywhere: bool,
) -> Result<()> {
    // An error is ignored: without a daemon, the order itself fails and reports that.
    for other in orders.board.instances().await.unwrap_or_default() {
        let name = &other.instance;
        // The API gives each published port as `NAME=NUMBER`.
        let taken: Vec<u16> =
            other.published.iter().filter_map(|it| it.rsplit_once('=')?.1.parse().ok()).collect();
        let shared = spec.later.publish.iter().find(|it| taken.contains(&it.port));
        // A dry run asks no master. Services with addresses of their own can share a number.
        let master_would_refuse = orders.is_preview()
            && *other.service() != *spec.name
            && !matches!(
                other.service_state(),
                ServiceState::Stopping | ServiceState::Stopped | ServiceState::Removing
            )
            && spec.later.addresses.is_empty();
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

async fn order(orders: &Orders, name: &str, action: EverywhereAction) -> Result<()> {
    let over = newest(&status(orders).await, name);
    orders.announce(action.statement(name, over)).await
}

/// The newest released version, or 0. Every kind counts, since it may hide a removal that would end the order.
fn newest(status: &Status, name: &str) -> u64 {
    let all = status.releases.iter().map(|it| &it.release);
    all.filter(|it| it.name == name).map(|it| it.version).max().unwrap_or(0)
}

/// Empty if the board runs an older release, or if its updater is busy with an import.
pub(super) async fn status(orders: &Orders) -> Status {
    known_status(orders).await.unwrap_or_default()
}

/// None if the updater does not answer.
pub(super) async fn known_status(orders: &Orders) -> Option<Status> {
    tokio::time::timeout(STATUS_WAIT, orders.board.updates()).await.ok()?.ok()
}
