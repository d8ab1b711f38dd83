//! Replaces some containers of a running service with those of a new version. The others keep their processes.
//!
//! ```text
//! agent:       stop ──────────────▶ freezes the service, saves its data, writes the plan ─▶ resume, thaws
//! supervisor:  stops containers ─▶ answers which ones it keeps                              prepares and starts the others
//! ```
//!
//! The agent decides whether the new version differs only in what a container has for itself. So the networks, the ports
//! and the sockets of the supervisor stay as they are. After a refusal, the agent stops the whole service.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::future::pending;
use std::io;
use std::path::Path;
use std::time::Duration;

use hedgerow_network::publish::supervisor_socket::{self, ANSWER_MAX, Operation};
use hedgerow_shim::tree;
use hedgerow_sys::beneath::Folder;
use rustix::mount::{UnmountFlags, unmount};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::cgroup::Parent;
use super::container::Container;
use super::plan::{FOLDER, Plan};
use super::reports::Failure;
use super::runc::Runc;
use super::setup::Setup;
use super::supervisor::not_started;
use super::supervisor_socket::AgentLink;
use super::volumes::Volumes;
use super::{root, texts};

/// `Operation` is released, and can get no further variant. So the request is an argument of `Operation::Restart` with
/// this prefix. No container name has a space, so an older supervisor refuses it.
const PREFIX: &str = "replace ";
/// The file by which the agent says that the new plan is complete.
const RESUME: &str = "resume";
/// The supervisor is frozen for most of its wait for that file.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The names of some containers.
pub type Names = BTreeSet<String>;

/// What the agent asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Request {
    changed: Names,
    /// Whether the new version gets a trial.
    is_tried: bool,
}

/// The supervisor's side of the conversation.
#[derive(Default)]
pub(super) struct PartialRestart {
    request: watch::Sender<Option<Request>>,
    /// The containers that keep running, or the reason for a refusal. None: containers are still being stopped.
    result: watch::Sender<Option<Result<Names, String>>>,
}

/// Asks the supervisor to stop the `changed` containers. Returns those that it keeps. None: ask again. Blocks.
///
/// # Errors
/// The whole service must restart.
pub fn stop(
    (service, instance): (&Path, &str),
    changed: &Names,
    is_tried: bool,
) -> io::Result<Option<Names>> {
    let request = serde_json::to_string(&Request { changed: changed.clone(), is_tried })?;
    let operation = Operation::Restart(format!("{PREFIX}{request}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(supervisor_socket::ask(&service.join(FOLDER), instance, operation)) {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Ok(None),
        answer => answer?.ok_or_else(|| io::Error::other("its supervisor does not answer")),
    }
}

/// Lets the supervisor start the containers of the [new plan](Plan::replace).
pub fn resume(service: &Path) -> io::Result<()> {
    Folder::open(service.join(FOLDER))?.create(RESUME, 0o600).map(drop)
}

impl PartialRestart {
    /// Whether this argument of `Operation::Restart` comes from [`stop`].
    pub(super) fn is_requested(argument: &str) -> bool {
        argument.starts_with(PREFIX)
    }

    pub(super) fn has_begun(&self) -> bool {
        self.request.borrow().is_some()
    }

    /// The answer for [`stop`]. The first call begins the work.
    pub(super) async fn answer(&self, argument: &str) -> io::Result<Option<Names>> {
        let request = serde_json::from_str(argument.strip_prefix(PREFIX).unwrap_or_default())?;
        if !self.has_begun() {
            self.request.send_replace(Some(request));
        }
        let _ = timeout(ANSWER_MAX / 2, wait_for_some(&self.result)).await;
        self.result.borrow().clone().transpose().map_err(io::Error::other)
    }
}

/// Waits for a partial restart, and carries it out. Returns the new containers, which the caller must supervise.
pub(super) async fn serve(link: &AgentLink, cgroup: &Parent) -> Result<Vec<Container>, Failure> {
    let (group, PartialRestart { request, result }) = (&link.group, &link.partial_restart);
    let stopped = stop_containers(link, wait_for_some(request).await).await;
    result.send_replace(Some(stopped.as_ref().cloned().map_err(ToString::to_string)));
    let Ok(kept) = stopped else { return pending().await };

    let service = &group.service;
    while Folder::open(service.join(FOLDER)).and_then(|it| it.remove_file(RESUME)).is_err() {
        sleep(POLL_INTERVAL).await;
    }
    request.send_replace(None);
    result.send_replace(None);

    let plan = Plan::load(service).map_err(not_started)?;
    texts::write(service, &plan.files)
        .map_err(|error| Failure::NotStarted(format!("cannot write {error}")))?;
    let with_new_data = Volumes::of(service).map(|it| it.new_ones(&plan)).unwrap_or_default();
    let setup =
        Setup { service, plan: &plan, router: &link.router, cgroup: cgroup.clone(), memory: None };
    setup.all_but(&kept).map_err(not_started)?;

    let containers = group.continue_with(plan, with_new_data);
    link.accept_clients();
    Ok(containers)
}

/// Stops the containers that must begin again, and removes their bundles. Returns the others.
async fn stop_containers(link: &AgentLink, request: Request) -> io::Result<Names> {
    let group = &link.group;
    let states = group.states.borrow().clone();
    let all: Names = states.keys().cloned().collect();
    // As with Docker, a deploy also starts the containers that have ended.
    let running = states.into_iter().filter(|(_, state)| state.runs()).map(|(name, _)| name);
    let mut kept = &running.collect::<Names>() - &request.changed;

    if request.is_tried {
        link.refuse_clients();
    }
    keep_only(link, &all, &kept).await?;

    // A container may have ended because a changed one has.
    kept.retain(|name| group.states.borrow()[name].runs());
    keep_only(link, &all, &kept).await?;

    // A failed trial drops all writes, so nobody may get an answer from any container (rule `trial-drops-no-promise`).
    if request.is_tried {
        let mut due = Vec::from_iter(link.router.connected(kept.iter())?);
        while let Some(name) = due.pop() {
            // A container that crashes without the one that it depends on would fail the trial.
            if kept.remove(&name) {
                due.extend(group.dependents(&name));
            }
        }
        keep_only(link, &all, &kept).await?;
        if tree::has_siblings()? {
            return Err(io::Error::other("a command of `exec` or `compose run` still runs"));
        }
    }

    let own = group.service.join(FOLDER);
    for name in &all - &kept {
        let bundle = Runc::new(&group.service, &name).bundle;
        unmount(root::path(&bundle), UnmountFlags::DETACH)?;
        Folder::open(&own)?.remove_tree(bundle.strip_prefix(&own).map_err(io::Error::other)?)?;
    }
    let names = Vec::from_iter(kept.iter().map(String::as_str)).join(", ");
    eprintln!("hedgerow: these containers keep running in the new version: {names}");
    Ok(kept)
}

async fn keep_only(link: &AgentLink, all: &Names, kept: &Names) -> io::Result<()> {
    if kept.is_empty() {
        return Err(io::Error::other("no container could keep running"));
    }
    link.group.stop_some(&(all - kept)).await;
    Ok(())
}

async fn wait_for_some<T: Clone>(sender: &watch::Sender<Option<T>>) -> T {
    let mut receiver = sender.subscribe();
    loop {
        if let Some(value) = receiver.borrow_and_update().clone() {
            return value;
        }
        // The sender outlives this call.
        let _ = receiver.changed().await;
    }
}
