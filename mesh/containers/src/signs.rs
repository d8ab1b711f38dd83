//! Observes the containers for the [judge](hedgerow_shim::judge), at the request of the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::future::join_all;
use hedgerow_core::service::containers::{ContainerHealth, RestartContainer, Until};
use hedgerow_shim::judge::{Part, Sign};
use hedgerow_shim::sockets;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::container::{Group, STARTUP_CHECK_INTERVAL, State};
use super::description;
use super::plan::{FOLDER, Planned};
use super::reports::Reports;
use super::runc::Runc;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a container waits for the sign of a dependency. That sign may need the container itself.
const DEPENDENCY_WAIT: Duration = Duration::from_secs(60);

/// The agent's request. The supervisor observes its containers as long as this file exists.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Request {
    /// Whether this run is a trial or a drill. If not, the request ends with the start of the service.
    pub is_judged: bool,
    /// Whether the agent checks the first container itself.
    pub is_first_checked: bool,
    /// The `HEALTHCHECK` of each container's image. A failure of it restarts nothing.
    pub image_checks: BTreeMap<String, ContainerHealth>,
}

impl Request {
    /// Call it after the plan is saved.
    pub fn save(&self, service: &Path) -> io::Result<()> {
        fs::write(Self::path(service), serde_json::to_vec(self)?)
    }

    /// Ends the observation, if there is one.
    pub fn withdraw(service: &Path) {
        let _ = fs::remove_file(Self::path(service));
    }

    /// Ends the observation for a trial whose agent is gone. The trial has passed, or the service is about to be killed.
    #[doc(hidden)]
    pub fn withdraw_if_judged(service: &Path) {
        if Self::load(service).is_some_and(|it| it.is_judged) {
            Self::withdraw(service);
        }
    }

    fn load(service: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(Self::path(service)).ok()?).ok()
    }

    fn path(service: &Path) -> PathBuf {
        service.join(FOLDER).join("observe.json")
    }
}

/// What was observed of each container.
pub(super) struct Signs {
    request: Request,
    /// Empty if nothing is observed.
    parts: watch::Sender<BTreeMap<String, Part>>,
    /// The containers that have passed the check of their image in their present run.
    checked: watch::Sender<BTreeSet<String>>,
    /// The containers that a partial restart has left running. They have shown before that they work.
    kept: BTreeSet<String>,
}

impl Signs {
    pub(super) fn new(service: &Path, containers: &[Planned], kept: BTreeSet<String>) -> Self {
        let request = Request::load(service);
        let part = |Planned { container, .. }: &Planned| {
            let of_image = request.as_ref()?.image_checks.get(&container.name);
            let times = container.options().image_health;
            let health = container.health.as_ref().or(of_image).or(times.as_ref());
            // A disabled check has the default times.
            let health = health.filter(|it| !it.command.is_empty() || container.health.is_none());
            let mut part = Part::new(format!("container {}", container.name), Sign::Waits);
            part.start_ms = health.map_or(0, |it| it.start_ms);
            Some((container.name.clone(), part))
        };
        let parts = watch::Sender::new(containers.iter().filter_map(part).collect());
        Self {
            request: request.unwrap_or_default(),
            parts,
            checked: watch::Sender::default(),
            kept,
        }
    }

    /// Whether a trial or a drill is still undecided. A crash then ends the whole service.
    pub(super) fn is_judged(&self) -> bool {
        self.request.is_judged && !self.parts.borrow().is_empty()
    }

    /// Whether this is the undecided trial of a partial restart.
    pub(super) fn is_judged_with_kept(&self) -> bool {
        self.is_judged() && !self.kept.is_empty()
    }

    pub(super) fn record_crash(&self, container: &str, how: String) {
        self.checked.send_if_modified(|checked| checked.remove(container));
        self.parts.send_modify(|parts| {
            if let Some(part) = parts.get_mut(container) {
                part.crash.get_or_insert(how);
            }
        });
    }

    /// Many programs exit if their database is not up yet. Usually they are just restarted, but that would fail a trial.
    pub(super) async fn wait_for_dependency(&self, container: &str) {
        let is_due = |it: &Part| it.sign.is_missing() || it.sign == Sign::Exposed;
        let mut parts = self.parts.subscribe();
        let up = parts
            .wait_for(|all| !self.request.is_judged || !all.get(container).is_some_and(is_due));
        let _ = timeout(DEPENDENCY_WAIT, up).await;
    }

    /// Returns when no required sign is missing.
    pub(super) async fn wait_for_all(&self) {
        let mut parts = self.parts.subscribe();
        let _ = parts.wait_for(|all| !all.values().any(|it| it.sign.is_missing())).await;
    }

    /// Call it when the start of the service is complete.
    pub(super) fn on_started(&self, service: &Path) {
        if !self.request.is_judged {
            Request::withdraw(service);
        }
    }

    /// The check of the image, unless the file replaces or disables it, or the supervisor runs it anyway.
    fn image_check(&self, planned: &Planned) -> Option<&ContainerHealth> {
        let applies = planned.container.health.is_none() && planned.health().is_none();
        self.request.image_checks.get(&planned.container.name).filter(|_| applies)
    }
}

/// Reports the signs until the request is withdrawn.
pub(super) async fn observe(group: Arc<Group>) {
    let plan = group.plan();
    let checks = plan.containers.iter().map(|it| run_image_check(&group, it));
    tokio::join!(report(&group), join_all(checks));
}

async fn report(group: &Group) {
    let (plan, signs, mut reported) = (group.plan(), group.signs(), Vec::new());
    while Request::path(&group.service).exists() {
        signs.parts.send_modify(|parts| {
            for (position, planned) in plan.containers.iter().enumerate() {
                if let Some(part) = parts.get_mut(&planned.container.name) {
                    part.sign = sign(group, planned, position == 0);
                    // A kept container may have failed for good before these signs existed.
                    let name = &planned.container.name;
                    if let State::Ended(code @ 1..) = group.states.borrow()[name]
                        && signs.kept.contains(name)
                    {
                        part.crash.get_or_insert(format!("exit code {code}"));
                    }
                }
            }
        });
        let parts: Vec<Part> = signs.parts.borrow().values().cloned().collect();
        if parts != reported && Reports::of(&group.service).report_parts(&parts).is_ok() {
            reported = parts;
        }
        sleep(POLL_INTERVAL).await;
    }
    signs.parts.send_modify(BTreeMap::clear);
}

async fn run_image_check(group: &Group, planned: &Planned) {
    let (signs, name) = (group.signs(), &planned.container.name);
    let Some(check) = signs.image_check(planned) else { return };
    let (runc, limit) = (Runc::new(&group.service, name), Duration::from_millis(check.timeout_ms));
    while !signs.parts.borrow().is_empty() {
        sleep(STARTUP_CHECK_INTERVAL).await;
        let _no_checkpoint = group.starts.read().await;
        let is_due = group.states.borrow()[name].runs() && !signs.checked.borrow().contains(name);
        if is_due && runc.check(&check.command, limit).await.is_ok() {
            signs.checked.send_if_modified(|checked| checked.insert(name.clone()));
        }
    }
}

fn sign(group: &Group, planned: &Planned, is_first: bool) -> Sign {
    let (signs, name) = (group.signs(), &planned.container.name);
    let state = group.states.borrow()[name];
    match state {
        State::Ended(0) => Sign::Up,
        State::Waits | State::Ended(_) => Sign::Waits,
        _ if is_one_shot(group, name) => Sign::Task,
        State::Healthy if signs.kept.contains(name) => Sign::Up,
        State::Runs => Sign::Unchecked("its `healthcheck`".to_owned()),
        _ if planned.health().is_some() || signs.checked.borrow().contains(name) => Sign::Up,
        _ if is_first && signs.request.is_first_checked => Sign::Up,
        _ if signs.image_check(planned).is_some() => {
            Sign::Unchecked("the HEALTHCHECK of its image".to_owned())
        }
        State::Healthy => {
            let may_end = planned.container.restart == RestartContainer::No && group.has_several();
            match sign_of_ports(group, planned) {
                Sign::Silent | Sign::Exposed if may_end => Sign::NotRestarted,
                sign => sign,
            }
        }
    }
}

fn sign_of_ports(group: &Group, planned: &Planned) -> Sign {
    let (container, published) = (&planned.container, published_ports(planned));
    let exposed: Vec<u16> = description::ports(planned).into_iter().map(|it| it.0).collect();
    let process = Runc::new(&group.service, &container.name).pid();
    let mut open = match container.host_network || published.is_empty() {
        true => process.and_then(sockets::owned_by).unwrap_or_default(),
        // The port may belong to a container that shares this network, or to the kernel.
        false => process.map(sockets::in_network_of).unwrap_or_default(),
    };
    // A database that sets itself up listens on loopback only.
    open.retain(|it| container.host_network || !it.is_loopback);
    Sign::of_ports(&published, &exposed, &open)
}

fn published_ports(Planned { container, .. }: &Planned) -> Vec<u16> {
    let options = container.options();
    container.ports.iter().chain(&options.bound_ports).map(|it| it.number).collect()
}

/// Whether the end of a container that is not restarted fails the service. One with a published port must keep running:
/// many start scripts end with code 0 after an error.
pub(super) fn is_crash(group: &Group, name: &str, code: u8) -> bool {
    let serves = |it: &Planned| it.container.name == name && !published_ports(it).is_empty();
    // The container that waits for a one-shot container ends the service, and names both.
    (code != 0 || group.plan().containers.iter().any(serves)) && !is_one_shot(group, name)
}

/// Whether another container waits for the end of this one.
fn is_one_shot(group: &Group, name: &str) -> bool {
    let plan = group.plan();
    let mut all = plan.containers.iter().flat_map(|it| &it.container.after);
    all.any(|it| it.container == name && it.until == Until::Done)
}
