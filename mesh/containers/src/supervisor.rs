//! The first process of a service with containers. It prepares them, runs them, and ends when the service has ended.

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_network::publish::supervisor_socket;
use hedgerow_sys::tasks::{SpawnTask as _, spawn};
use rustix::fs::Mode;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::cgroup::Parent;
use super::container::{Container, Group, State};
use super::memory::Memory;
use super::network::Router;
use super::plan::{FOLDER, Plan};
use super::ports::Ports;
use super::reports::{Failure, Reports};
use super::setup::Setup;
use super::supervisor_socket::AgentLink;
use super::volumes::Volumes;
use super::{docker_api, messaging, mounts, names, partial_restart, signs, texts};

/// Startup is complete when no container has started or exited for this time.
const QUIET: Duration = Duration::from_millis(1500);
/// Replaces `QUIET` while a container waits for a dependency or for its restart.
const QUIET_WHILE_WAITING: Duration = Duration::from_secs(15);
/// Startup counts as complete after this time in any case.
const START_MAX: Duration = Duration::from_secs(60);

/// `shim-containers FOLDER`: runs the containers of the service in that folder.
pub fn main(service: &Path) -> ExitCode {
    // The agent's umask excludes other users, but the programs in images run as many users.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    hedgerow_shim::memory::lock_heap();
    // This must happen before other threads start, because those threads would stay in the old mount namespace.
    let hidden = mounts::hide(service).map_err(|error| format!("cannot hide its mounts: {error}"));
    let runtime = hidden.and_then(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())
    });
    match runtime.map_err(Failure::NotStarted).and_then(|it| it.block_on(supervise(service))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("hedgerow: {failure}");
            Reports::of(service).report_failure(&failure);
            ExitCode::FAILURE
        }
    }
}

async fn supervise(service: &Path) -> Result<(), Failure> {
    let cannot = |what: &str, error| Failure::NotStarted(format!("cannot {what}: {error}"));
    let stop = signal(SignalKind::terminate()).map_err(|error| cannot("get signals", error))?;
    let plan = Plan::load(service).map_err(not_started)?;
    // The agent treats a service without a supervisor socket as a plain process.
    let listener = supervisor_socket::listen(&service.join(FOLDER))
        .map_err(|error| cannot("listen for the agent", error))?;
    let cgroup = Parent::prepare(&plan);
    let memory = plan.memory.then(|| Memory::prepare(service, &plan)).transpose();
    let memory = memory.map_err(|error| cannot("keep memory", error))?;
    let saved = Memory::take_saved(service, &plan).map_err(|error| cannot("read memory", error))?;
    texts::write(service, &plan.files)
        .map_err(|error| Failure::NotStarted(format!("cannot write {error}")))?;
    let (router, interceptor, name_sockets) = Router::build(&plan).map_err(not_started)?;
    let api = docker_api::Sockets::bind(service, &plan)
        .map_err(|error| cannot("listen for the Docker API", error))?;
    let messaging = messaging::Sockets::bind(service, &plan)
        .map_err(|error| cannot("listen for messaging", error))?;
    let setup = Setup {
        service,
        plan: &plan,
        router: &router,
        cgroup: cgroup.clone(),
        memory: memory.as_ref(),
    };
    let with_new_data = Volumes::of(service).map(|it| it.new_ones(&plan)).unwrap_or_default();
    setup.all_but(&BTreeSet::new()).map_err(not_started)?;
    let reports = Reports::of(service);
    reports.report_address(router.address);

    let group = Arc::new(Group::new(service, plan, saved, with_new_data));
    let agent_link = AgentLink::start(group.clone(), Arc::new(router), listener, interceptor);
    names::start(&agent_link, name_sockets).map_err(|error| cannot("serve names", error))?;
    spawn(names::follow_board(group.clone()));
    api.serve(&agent_link);
    messaging.serve(&group.is_dumping);
    let ports = Ports::open(&agent_link);
    // No client is served until all memory is restored, because the agent tries another state if the restore fails.
    let mut restored = match &memory {
        Some(memory) => {
            memory.restore(&group).await.map_err(|it| Failure::NotRestored(it.to_string()))?
        }
        None => Default::default(),
    };
    agent_link.accept_clients();
    let mut running = JoinSet::new();
    for planned in &group.plan().containers {
        let process = restored.remove(&planned.container.name);
        running.spawn_boxed(Container::new(group.clone(), planned.clone()).supervise(process));
    }
    if let Some(memory) = memory {
        spawn(memory.serve(group.clone()));
    }
    watch((&agent_link, &cgroup), running, stop, &reports, &ports).await
}

/// Reports the state of the containers to the agent and to the ports, until all have ended.
async fn watch(
    (agent_link, cgroup): (&AgentLink, &Parent),
    mut running: JoinSet<Result<(), Failure>>,
    mut stop: Signal,
    reports: &Reports,
    ports: &Ports,
) -> Result<(), Failure> {
    let group = &agent_link.group;
    let mut observer = spawn(signs::observe(group.clone()));
    let mut replacements = pin!(partial_restart::serve(agent_link, cgroup));
    let (mut states, mut failing) = (group.states.subscribe(), group.failing.subscribe());
    let mut start = pin!(timeout(START_MAX, wait_until_stable(group)));
    let (mut is_starting, mut result) = (true, Ok(()));
    let mut runs = group.runs.subscribe();
    loop {
        for container in group.revive() {
            running.spawn_boxed(container.supervise(None));
        }
        let works = |state: &State| matches!(state, State::Healthy | State::Ended(0));
        reports.report_works(states.borrow_and_update().values().all(works));
        ports.forward(&states.borrow());
        tokio::select! {
            ended = running.join_next() => match ended {
                None => return result.and(group.final_result()),
                // The other containers depend on the one that has failed.
                Some(Ok(Err(failure))) => {
                    result = result.and(Err(failure));
                    group.stop();
                }
                Some(_) => {}
            },
            replaced = &mut replacements => {
                replacements.set(partial_restart::serve(agent_link, cgroup));
                let containers = replaced.unwrap_or_else(|failure| {
                    result = Err(failure);
                    group.stop();
                    Vec::new()
                });
                for container in containers {
                    running.spawn_boxed(container.supervise(None));
                }
                std::mem::replace(&mut observer, spawn(signs::observe(group.clone()))).abort();
                start.set(timeout(START_MAX, wait_until_stable(group)));
                is_starting = true;
            }
            _ = states.changed() => {}
            _ = runs.changed() => {}
            _ = failing.changed() => reports.report_failing(&group.failing_text()),
            _ = &mut start, if is_starting => {
                is_starting = false;
                if agent_link.partial_restart.has_begun() {
                    // The reports may be about the next version already.
                    continue;
                }
                reports.report_failing(&group.failing_text());
                reports.report_starting(false);
                group.signs().on_started(&group.service);
            }
            _ = stop.recv() => group.stop(),
        }
    }
}

/// Returns when no container has started or ended for a while. A rolling update waits for this.
async fn wait_until_stable(group: &Group) {
    group.signs().wait_for_all().await;
    let mut states = group.states.subscribe();
    loop {
        let waits = states.borrow_and_update().values().any(|state| *state == State::Waits);
        let quiet = if waits { QUIET_WHILE_WAITING } else { QUIET };
        if timeout(quiet, states.changed()).await.is_err() {
            return;
        }
    }
}

pub(super) fn not_started(error: impl std::error::Error) -> Failure {
    Failure::NotStarted(error.to_string())
}
