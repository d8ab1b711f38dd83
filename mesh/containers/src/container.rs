//! The lifecycle of one container: waiting for its dependencies, start, health checks and restarts.
//!
//! Containers fail independently: one is restarted with a growing backoff while the others keep running. The service ends only if
//! it cannot work without that container. Then this board or another one restarts all containers.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_core::service::containers::{RestartContainer, Until, is_awaited};
use serde::{Deserialize, Serialize};
use tokio::sync::{RwLock, watch};
use tokio::time::{sleep, timeout};

use super::error::{HealthError, RuncError};
use super::failures::Failures;
use super::plan::{Plan, Planned};
use super::process::Process;
use super::reports::{Failure, Reports};
use super::runc::{Runc, Streams};
use super::signs::{Signs, is_crash};
use super::stopped;

/// If the only container of a service exits within this time at its first start, the service fails.
const EARLY_EXIT: Duration = Duration::from_secs(1);
/// The maximum interval of health checks until the first pass, because other containers may wait for that pass.
pub(super) const STARTUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A database may need this long to set up new data on an SD card. Many images never repeat a setup that was interrupted.
const SETUP_TIME: Duration = Duration::from_secs(600);
/// The default `grace` of a service file. A file that asks for less gets no time for a setup.
const DEFAULT_GRACE_MS: u64 = 30_000;
/// The longest wait for the first health check of a container with new data.
const FIRST_CHECK_DELAY_MAX: Duration = Duration::from_secs(45);
/// After this time, the operator is told that a container has not passed its first health check.
const LATE_AFTER: Duration = Duration::from_secs(5);
/// The exit code of a container that cannot be started, as with docker.
const NOT_STARTED: u8 = 127;
/// The maximum length of a failure reason, characters. The reports of all containers share one size limit.
const REASON_CHARS_MAX: usize = 200;

/// What a container is doing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug, Serialize, Deserialize)]
pub(super) enum State {
    Waits,
    Runs,
    Healthy,
    /// The container has exited with this code, and is not restarted.
    Ended(u8),
}

impl State {
    pub(super) fn runs(self) -> bool {
        matches!(self, Self::Runs | Self::Healthy)
    }
}

/// The state of each container, by its name.
pub(super) type States = BTreeMap<String, State>;

/// The starts of one container.
#[derive(Clone, Copy, Default)]
pub(super) struct Runs {
    pub(super) count: u32,
    pub(super) last: Option<Instant>,
    /// Whether an operator has requested a restart.
    wants_restart: bool,
    /// Whether an operator keeps the container [stopped].
    pub(super) is_stopped: bool,
}

impl Runs {
    pub(super) fn restarts(self) -> u32 {
        self.count.saturating_sub(1)
    }
}

/// All containers of a service.
pub(super) struct Group {
    pub(super) service: PathBuf,
    /// A [partial restart](crate::partial_restart) replaces the plan and the signs. The names of the containers stay.
    plan: watch::Sender<Arc<Plan>>,
    signs: watch::Sender<Arc<Signs>>,
    pub(super) states: watch::Sender<States>,
    /// The containers that keep failing or have failed permanently, each with a message for users.
    pub(super) failing: watch::Sender<BTreeMap<String, String>>,
    /// The containers that fail so quickly that they do not count as working.
    broken: watch::Sender<BTreeSet<String>>,
    pub(super) runs: watch::Sender<BTreeMap<String, Runs>>,
    /// A checkpoint locks this for writing, so that no container and no health check starts meanwhile.
    pub(super) starts: RwLock<()>,
    /// Whether CRIU is saving the memory of the containers.
    pub(super) is_dumping: watch::Sender<bool>,
    stopping: watch::Sender<bool>,
    /// The containers that a partial restart stops.
    replaced: watch::Sender<BTreeSet<String>>,
    /// The containers for which a [`Container`] exists.
    supervised: watch::Sender<BTreeSet<String>>,
    /// The containers whose volumes were new at their start.
    with_new_data: watch::Sender<BTreeSet<String>>,
}

impl Group {
    /// `saved` has the states at the memory checkpoint from which the containers are restored.
    pub(super) fn new(
        service: &Path,
        plan: Plan,
        saved: Option<States>,
        with_new_data: BTreeSet<String>,
    ) -> Self {
        let names = plan.containers.iter().map(|planned| planned.container.name.clone());
        let state = |name: &str| saved.as_ref().and_then(|saved| saved.get(name).copied());
        let states = names.map(|name| (name.clone(), state(&name).unwrap_or(State::Waits)));
        let (states, stopping) = (watch::Sender::new(states.collect()), watch::Sender::new(false));
        let (failing, broken, starts, is_dumping) = Default::default();
        let ordered = plan.containers.iter().filter(|it| stopped::is_ordered(&it.container));
        let is_stopped = Runs { is_stopped: true, ..Runs::default() };
        let runs =
            watch::Sender::new(ordered.map(|it| (it.container.name.clone(), is_stopped)).collect());
        Self {
            service: service.to_owned(),
            signs: watch::Sender::new(Arc::new(Signs::new(
                service,
                &plan.containers,
                BTreeSet::new(),
            ))),
            plan: watch::Sender::new(Arc::new(plan)),
            states,
            failing,
            broken,
            runs,
            starts,
            is_dumping,
            stopping,
            replaced: watch::Sender::default(),
            supervised: watch::Sender::default(),
            with_new_data: watch::Sender::new(with_new_data),
        }
    }

    pub(super) fn plan(&self) -> Arc<Plan> {
        self.plan.borrow().clone()
    }

    pub(super) fn signs(&self) -> Arc<Signs> {
        self.signs.borrow().clone()
    }

    /// Stops these containers for a partial restart, and returns when they have ended.
    pub(super) async fn stop_some(&self, names: &BTreeSet<String>) {
        self.replaced.send_modify(|replaced| replaced.extend(names.iter().cloned()));
        let _ = self.supervised.subscribe().wait_for(|all| all.is_disjoint(names)).await;
    }

    /// Continues with the plan of a partial restart. Returns new containers in the place of those that it has stopped.
    /// The caller must [supervise](Container::supervise) them.
    pub(super) fn continue_with(
        self: &Arc<Self>,
        plan: Plan,
        with_new_data: BTreeSet<String>,
    ) -> Vec<Container> {
        let replaced = self.replaced.send_replace(BTreeSet::new());
        let kept =
            self.states.borrow().keys().filter(|it| !replaced.contains(*it)).cloned().collect();
        self.signs.send_replace(Arc::new(Signs::new(&self.service, &plan.containers, kept)));
        self.plan.send_replace(Arc::new(plan));
        self.with_new_data
            .send_modify(|all| *all = &(&*all - &replaced) | &(&with_new_data & &replaced));
        self.broken.send_modify(|broken| broken.retain(|it| !replaced.contains(it)));

        let (plan, mut all) = (self.plan(), Vec::new());
        for planned in plan.containers.iter().filter(|it| replaced.contains(&it.container.name)) {
            let runs =
                Runs { is_stopped: stopped::is_ordered(&planned.container), ..Runs::default() };
            self.runs.send_modify(|all| all.extend([(planned.container.name.clone(), runs)]));
            all.push(Container::renewed(self.clone(), planned.clone()));
        }
        all
    }

    /// Whether this container may be setting up new data now.
    fn sets_up(&self, name: &str) -> bool {
        let Runs { count, last, .. } = self.runs_of(name);
        self.with_new_data.borrow().contains(name)
            && self.states.borrow()[name].runs()
            && count == 1
            && last.is_some_and(|it| it.elapsed() < SETUP_TIME)
    }

    /// Whether no failure may stop the containers now. A trial or a drill discards its data, and a job must end.
    fn must_continue(&self) -> bool {
        !self.signs().is_judged()
            && !self.plan().is_job
            && self.with_new_data.borrow().iter().any(|name| self.sets_up(name))
    }

    /// The containers that run.
    pub(super) fn running(&self, states: &States) -> Vec<Runc> {
        let running = states.iter().filter(|(_, state)| state.runs());
        running.map(|(name, _)| Runc::new(&self.service, name)).collect()
    }

    /// The input and the output that this container gets.
    pub(super) fn streams(&self, runc: &Runc) -> Streams {
        let plan = self.plan();
        let planned = plan.containers.iter().find(|it| it.container.name == runc.name);
        let options = planned.map(|it| it.container.options()).unwrap_or_default();
        Streams { labelled: self.has_several(), stdin_blocks: options.tty || options.stdin_open }
    }

    pub(super) fn has_several(&self) -> bool {
        self.plan().containers.len() > 1
    }

    /// The joined messages about all failing containers.
    pub(super) fn failing_text(&self) -> String {
        self.failing.borrow().values().map(String::as_str).collect::<Vec<_>>().join("; ")
    }

    /// The result of the service when all containers have ended.
    pub(super) fn final_result(&self) -> Result<(), Failure> {
        let failing = self.failing_text();
        let is_fine = failing.is_empty() || *self.stopping.borrow();
        if is_fine { Ok(()) } else { Err(Failure::Ended(failing)) }
    }

    /// The containers that start after this one.
    pub(super) fn dependents(&self, name: &str) -> Vec<String> {
        let plan = self.plan();
        let all = plan.containers.iter().map(|planned| &planned.container);
        let waiting = all.filter(|it| it.after.iter().any(|first| first.container == name));
        waiting.map(|it| it.name.clone()).collect()
    }

    /// Whether the run of a job ends with this container. The containers that others depend on are sidecars.
    fn is_task(&self, name: &str) -> bool {
        self.plan().is_job && self.dependents(name).is_empty()
    }

    /// Whether a container runs that does not keep failing.
    fn is_any_working(&self) -> bool {
        let broken = self.broken.borrow();
        self.states.borrow().iter().any(|(name, state)| state.runs() && !broken.contains(name))
    }

    /// Asks all containers to end, in the reverse order of their start.
    pub(super) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    pub(super) fn runs_of(&self, name: &str) -> Runs {
        self.runs.borrow().get(name).copied().unwrap_or_default()
    }

    /// Requests a restart of a container, which does not count as a failure. Returns the number of its restarts so far.
    pub(super) fn restart(&self, name: &str) -> io::Result<u32> {
        let (state, runs) = (self.states.borrow().get(name).copied(), self.runs_of(name));
        let plan = self.plan();
        let mut all = plan.containers.iter().map(|it| &it.container);
        let is_left_stopped = all.any(|it| it.name == name && stopped::is_ordered(it));
        let refusal = match state {
            None => "there is no such container",
            Some(_) if *self.stopping.borrow() => "its service is being stopped",
            Some(_) if self.ends(name) => "it is being replaced by a new version",
            Some(_) if is_left_stopped => {
                "its deployment leaves it stopped: start the whole service"
            }
            Some(State::Waits) if runs.count == 0 => "it still waits for its first start",
            Some(_) => {
                // A container that had exited before the restored checkpoint has also run once.
                let asked = Runs { count: runs.count.max(1), wants_restart: true, ..runs };
                self.runs.send_modify(|all| all.extend([(name.to_owned(), asked)]));
                return Ok(runs.restarts());
            }
        };
        Err(io::Error::other(refusal))
    }

    /// Keeps a container stopped until its next restart. Returns the number of its restarts so far.
    pub(super) fn stop_one(&self, name: &str) -> io::Result<u32> {
        let (state, runs) = (self.states.borrow().get(name).copied(), self.runs_of(name));
        let state = state.ok_or_else(|| io::Error::other("there is no such container"))?;
        // No task supervises a container that has ended by itself.
        let is_stopped = runs.is_stopped || !matches!(state, State::Ended(_));
        let asked = Runs { wants_restart: false, is_stopped, ..runs };
        self.runs.send_modify(|all| all.extend([(name.to_owned(), asked)]));
        Ok(runs.restarts())
    }

    /// The exited containers for which a restart was requested. The caller must [supervise](Container::supervise) them.
    pub(super) fn revive(self: &Arc<Self>) -> Vec<Container> {
        let is_due = |planned: &&Planned| {
            let name = &planned.container.name;
            let Runs { wants_restart, is_stopped, .. } = self.runs_of(name);
            let has_ended = matches!(self.states.borrow()[name], State::Ended(_));
            wants_restart && !is_stopped && has_ended && !self.replaced.borrow().contains(name)
        };
        let plan = self.plan();
        let due = plan.containers.iter().filter(is_due);
        due.map(|planned| Container::renewed(self.clone(), planned.clone())).collect()
    }

    /// Returns when an operator wants to restart or stop this container.
    async fn interrupted(&self, name: &str) {
        self.requested(name, |it| it.wants_restart || it.is_stopped).await;
    }

    async fn requested(&self, name: &str, is_wanted: fn(&Runs) -> bool) {
        let _ = self.runs.subscribe().wait_for(|all| all.get(name).is_some_and(is_wanted)).await;
    }

    /// Whether this container is to end, with its service or for a new version.
    fn ends(&self, name: &str) -> bool {
        *self.stopping.borrow() || self.replaced.borrow().contains(name)
    }

    /// Returns when this container [is to end](Self::ends).
    async fn ending(&self, name: &str) {
        let (mut stopping, mut replaced) = (self.stopping.subscribe(), self.replaced.subscribe());
        while !self.ends(name) {
            tokio::select! {
                _ = stopping.changed() => {}
                _ = replaced.changed() => {}
            }
        }
    }

    async fn wait_for(&self, name: &str, is_wanted: impl Fn(State) -> bool) -> State {
        let mut states = self.states.subscribe();
        let found = states.wait_for(|states| is_wanted(states[name])).await;
        found.expect("this group holds the sender")[name]
    }
}

pub(super) struct Container {
    group: Arc<Group>,
    planned: Planned,
    runc: Runc,
}

/// How one run of a container ended.
enum End {
    Code(u8),
    /// `healthy` is the time from the start to the last passed check.
    Unhealthy {
        why: HealthError,
        has_passed: bool,
        healthy: Duration,
    },
    NotStarted(RuncError),
    Stopped,
    Restarted,
}

impl End {
    /// A description for users.
    fn text(&self) -> String {
        let text = match self {
            Self::Code(0) => "exit code 0, but its command must stay in the foreground".to_owned(),
            Self::Code(code) => format!("exit code {code}"),
            Self::Unhealthy { why, .. } => format!("it did not pass its health check: {why}"),
            Self::NotStarted(why) => format!("it could not be started: {why}"),
            Self::Stopped | Self::Restarted => "it was stopped".to_owned(),
        };
        text.chars().take(REASON_CHARS_MAX).collect()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.group.supervised.send_if_modified(|all| all.remove(&self.runc.name));
    }
}

impl Container {
    pub(super) fn new(group: Arc<Group>, planned: Planned) -> Self {
        group.supervised.send_if_modified(|all| all.insert(planned.container.name.clone()));
        Self { runc: Runc::new(&group.service, &planned.container.name), group, planned }
    }

    /// A container that has ended, and waits for another start.
    fn renewed(group: Arc<Group>, planned: Planned) -> Self {
        let container = Self::new(group, planned);
        container.report_failing(None);
        container.set(State::Waits);
        container
    }

    /// Runs and restarts the container until it ends permanently. `restored` is the first process of a container that
    /// already runs. An error ends the service.
    pub(super) async fn supervise(self, restored: Option<Process>) -> Result<(), Failure> {
        match self.state() {
            _ if restored.is_none() && self.group.runs_of(&self.runc.name).is_stopped => {}
            State::Ended(code) => {
                self.end_permanently(code, &End::Code(code));
                return Ok(());
            }
            State::Runs | State::Healthy => {}
            // An operator has asked for this start.
            State::Waits if self.group.runs_of(&self.runc.name).wants_restart => {}
            State::Waits => tokio::select! {
                result = self.wait_for_others() => result?,
                () = self.group.interrupted(&self.runc.name) => {}
                () = self.group.ending(&self.runc.name) => return Ok(()),
            },
        }
        self.repeat(restored).await
    }

    async fn repeat(&self, mut restored: Option<Process>) -> Result<(), Failure> {
        let (mut failures, mut was_unhealthy) = (Failures::default(), false);
        while self.wait_while_stopped(&mut failures).await {
            let (end, worked) = self.run(restored.take(), &failures).await;
            if self.group.is_task(&self.runc.name) {
                return self.end_task(&end);
            }
            self.set(State::Waits);
            let code = match &end {
                End::Stopped => return Ok(()),
                End::Restarted if self.group.ends(&self.runc.name) => return Ok(()),
                End::Restarted => continue,
                _ if self.group.runs_of(&self.runc.name).is_stopped => continue,
                End::Code(code) => *code,
                End::NotStarted(_) => NOT_STARTED,
                End::Unhealthy { .. } => 1,
            };
            let healthy = match &end {
                End::Unhealthy { healthy, .. } => *healthy,
                _ => worked,
            };
            failures.count(worked, healthy, code != 0);
            let is_unhealthy = matches!(end, End::Unhealthy { .. });
            let must_continue = self.group.must_continue();
            // Otherwise the container that waits would end the service, which repeats this container too.
            let is_retried = must_continue && code != 0 && self.keeps_another_waiting();
            let should_restart = is_unhealthy || is_retried || self.should_restart(code);
            if !must_continue && (should_restart || matches!(end, End::NotStarted(_))) {
                self.handle_exit(&end, worked, &failures, was_unhealthy)?;
            }
            if !should_restart {
                self.end_permanently(code, &end);
                return Ok(());
            }
            was_unhealthy = is_unhealthy;
            let (name, reason) = (&self.runc.name, end.text());
            self.group.signs().record_crash(name, reason.clone());
            let next = if self.group.signs().is_judged() { "" } else { ", and is started again" };
            eprintln!("hedgerow: container {name} has ended ({reason}){next}");
            // A run that never passes its health check takes minutes, so one such run is enough.
            let never_passed = matches!(end, End::Unhealthy { has_passed: false, .. });
            let is_broken = failures.keeps_failing() || never_passed;
            if is_broken {
                self.group.broken.send_if_modified(|broken| broken.insert(name.clone()));
            }
            if is_broken || failures.is_reported() {
                self.report_failing(Some(format!("container {name} keeps failing ({reason})")));
            }
            tokio::select! {
                () = sleep(failures.backoff()) => {}
                () = self.group.interrupted(name) => {}
                () = self.group.ending(&self.runc.name) => return Ok(()),
            }
        }
        Ok(())
    }

    /// Returns when the container may start. False: the service stops instead.
    async fn wait_while_stopped(&self, failures: &mut Failures) -> bool {
        let name = &self.runc.name;
        while self.group.runs_of(name).is_stopped && !self.group.runs_of(name).wants_restart {
            *failures = Failures::default();
            self.group.broken.send_if_modified(|broken| broken.remove(name));
            self.report_failing(None);
            // With this state, no other container and no trial waits for it.
            self.set(State::Ended(0));
            tokio::select! {
                () = self.group.requested(name, |it| it.wants_restart) => self.set(State::Waits),
                () = self.group.ending(&self.runc.name) => return false,
            }
        }
        true
    }

    /// A job fails with its first task that fails, and succeeds with its last task.
    fn end_task(&self, end: &End) -> Result<(), Failure> {
        let name = &self.runc.name;
        self.set(if matches!(end, End::Code(0)) { State::Ended(0) } else { State::Waits });
        match end {
            End::Code(0) | End::Stopped => {}
            End::NotStarted(why) => {
                return Err(Failure::NotStarted(format!("container {name}: {why}")));
            }
            _ => return Err(Failure::Ended(format!("container {name}: {}", end.text()))),
        }
        let is_pending = |(name, state): (&String, &State)| {
            self.group.is_task(name) && *state != State::Ended(0)
        };
        if !self.group.states.borrow().iter().any(is_pending) {
            self.group.stop();
        }
        Ok(())
    }

    /// Returns an error if this exit of the container must end the service.
    fn handle_exit(
        &self,
        end: &End,
        worked: Duration,
        failures: &Failures,
        was_unhealthy: bool,
    ) -> Result<(), Failure> {
        // The stopped container may be the cause, and a restart of the service would start it in the middle of a repair.
        if self.group.runs.borrow().values().any(|it| it.is_stopped) {
            return Ok(());
        }
        let name = &self.runc.name;
        let is_only = !self.group.has_several();
        let is_needed = is_only || !self.group.dependents(name).is_empty();
        let none_works = !self.group.is_any_working();
        let gives_up = failures.is_crash_looping() && (is_needed || none_works);
        let is_early = is_only && failures.is_first() && worked < EARLY_EXIT;
        match end {
            End::NotStarted(why) if is_needed || gives_up => {
                Err(Failure::NotStarted(format!("container {name}: {why}")))
            }
            End::Unhealthy { why, has_passed, .. }
                if none_works
                    && (failures.is_crash_looping() || (was_unhealthy && !has_passed)) =>
            {
                Err(Failure::Unhealthy(format!("container {name}: {why}")))
            }
            End::Code(code) if gives_up || is_early => {
                let hint =
                    if *code == 0 { ": its command must stay in the foreground" } else { "" };
                Err(Failure::Ended(format!("container {name} ends with code {code}{hint}")))
            }
            _ => Ok(()),
        }
    }

    /// Runs the container once. Returns how the run ended, and for how long the container worked.
    async fn run(&self, restored: Option<Process>, failures: &Failures) -> (End, Duration) {
        self.group.runs.send_modify(|all| {
            let runs = all.entry(self.runc.name.clone()).or_default();
            let (count, last) = (runs.count.saturating_add(1), Some(Instant::now()));
            *runs = Runs { count, last, ..Runs::default() };
        });
        let process = match restored {
            Some(process) => process,
            None => match self.start().await {
                Ok(process) => process,
                Err(why) => return (End::NotStarted(why), Duration::ZERO),
            },
        };
        let began = Instant::now();
        let recovers = async {
            sleep(failures.recovered_after()).await;
            self.group.wait_for(&self.runc.name, |state| state == State::Healthy).await;
            self.group.broken.send_if_modified(|broken| broken.remove(&self.runc.name));
            sleep(failures.reported_for().saturating_sub(began.elapsed())).await;
            self.report_failing(None);
            pending().await
        };
        let end = tokio::select! {
            end = self.watch(process) => end,
            never = recovers => never,
        };
        match end {
            End::Unhealthy { has_passed: false, .. } => (end, Duration::ZERO),
            _ => (end, began.elapsed()),
        }
    }

    fn end_permanently(&self, code: u8, end: &End) {
        let (name, reason) = (&self.runc.name, end.text());
        let text = format!("container {name} has failed ({reason}), and has `restart: \"no\"`");
        if is_crash(&self.group, name, code) {
            self.group.signs().record_crash(name, reason);
        }
        self.report_failing((code != 0).then_some(text));
        self.set(State::Ended(code));
    }

    /// Sets the failure message of the container. None clears the message.
    fn report_failing(&self, text: Option<String>) {
        let name = &self.runc.name;
        self.group.failing.send_if_modified(|failing| match text {
            Some(text) => failing.insert(name.clone(), text.clone()) != Some(text),
            None => failing.remove(name).is_some(),
        });
    }

    fn keeps_another_waiting(&self) -> bool {
        self.group.dependents(&self.runc.name).iter().any(|it| self.group.runs_of(it).count == 0)
    }

    fn should_restart(&self, code: u8) -> bool {
        match self.planned.container.restart {
            RestartContainer::Always => true,
            RestartContainer::OnFailure => code != 0,
            RestartContainer::No => false,
        }
    }

    async fn wait_for_others(&self) -> Result<(), Failure> {
        for dependency in &self.planned.container.after {
            let reached =
                self.group.wait_for(&dependency.container, |state| match dependency.until {
                    Until::Started => state != State::Waits,
                    Until::Healthy => state >= State::Healthy,
                    Until::Done => matches!(state, State::Ended(_)),
                });
            if let State::Ended(code @ 1..) = reached.await {
                while self.group.must_continue() {
                    sleep(STARTUP_CHECK_INTERVAL).await;
                }
                return Err(Failure::Ended(format!(
                    "container {} waits for {}, which has failed with code {code}",
                    self.runc.name, dependency.container
                )));
            }
            self.group.signs().wait_for_dependency(&dependency.container).await;
        }
        Ok(())
    }

    async fn start(&self) -> Result<Process, RuncError> {
        let started = super::start::start(&self.group, &self.planned, &self.runc).await;
        started.inspect(|_| self.set(State::Runs))
    }

    /// Returns when the container has ended.
    async fn watch(&self, mut process: Process) -> End {
        let end = tokio::select! {
            ended = process.wait() => return match self.group.ends(&self.runc.name) {
                true => End::Stopped,
                false => End::Code(ended.map_or(1, code_of)),
            },
            (why, healthy) = self.check() => {
                eprintln!("hedgerow: container {} fails its health check: {why}", self.runc.name);
                End::Unhealthy { why, has_passed: self.state() == State::Healthy, healthy }
            }
            () = self.wait_for_stop() => End::Stopped,
            () = self.group.interrupted(&self.runc.name) => {
                let is_stopped = self.group.runs_of(&self.runc.name).is_stopped;
                let what = if is_stopped { "stopped" } else { "restarted" };
                eprintln!("hedgerow: container {} is {what}", self.runc.name);
                End::Restarted
            }
        };
        let Planned { container, image, .. } = &self.planned;
        let signal = container.stop_signal.as_ref().or(image.stop_signal.as_ref());
        self.runc.signal(signal.filter(|it| !it.is_empty()).map_or("TERM", |it| it)).await;
        if timeout(container.stop_grace(), process.wait()).await.is_err() {
            eprintln!(
                "hedgerow: container {} is killed, because it has not ended {:?} after its stop signal. If it needs \
                 longer to save its data, raise `stop_grace_period`",
                self.runc.name,
                container.stop_grace()
            );
            self.runc.signal("KILL").await;
            let _ = process.wait().await;
        }
        end
    }

    /// Returns when this container is to end, and those that end before it have done so.
    async fn wait_for_stop(&self) {
        self.group.ending(&self.runc.name).await;
        for other in self.group.dependents(&self.runc.name) {
            if self.group.ends(&other) {
                self.group.wait_for(&other, |state| !state.runs()).await;
            }
        }
    }

    /// Runs health checks until the container is unhealthy. Returns the last error, and the time from the start to the
    /// last pass.
    async fn check(&self) -> (HealthError, Duration) {
        let plan = self.group.plan();
        let all = plan.containers.iter().map(|planned| &planned.container);
        let is_awaited = is_awaited(all, &self.planned.container);
        let Some(health) = self.planned.health() else {
            if is_awaited {
                let name = &self.runc.name;
                eprintln!(
                    "hedgerow: container {name} has no health check, so the others start at once"
                );
            }
            self.set(State::Healthy);
            return pending().await;
        };
        let every = Duration::from_millis(health.every_ms.max(100));
        let limit = Duration::from_millis(health.timeout_ms.max(100));
        // Failures count from this time on. The quicker checks at the start must not use up the retries.
        let mut grace = Duration::from_millis(health.start_ms).max(every);
        let (began, mut failures, mut is_late) = (Instant::now(), 0, false);
        let (mut healthy, mut pause) = (Duration::ZERO, STARTUP_CHECK_INTERVAL);
        if self.group.sets_up(&self.runc.name) {
            // A temporary server may pass the check during the setup. Docker's first check comes after the interval.
            pause = if is_awaited { FIRST_CHECK_DELAY_MAX } else { pause };
            grace = if health.start_ms < DEFAULT_GRACE_MS { grace } else { grace.max(SETUP_TIME) };
        }
        loop {
            let starts = self.state() == State::Runs;
            let pause = std::mem::replace(&mut pause, STARTUP_CHECK_INTERVAL);
            sleep(if starts { every.min(pause) } else { every }).await;
            let _no_checkpoint = self.group.starts.read().await;
            match self.runc.check(&health.command, limit).await {
                Ok(()) => {
                    (failures, healthy) = (0, began.elapsed());
                    self.set(State::Healthy);
                }
                Err(why) if starts && began.elapsed() < grace => {
                    if !is_late && began.elapsed() > LATE_AFTER {
                        is_late = true;
                        self.report_late(&why);
                    }
                }
                Err(why) if failures + 1 >= health.retries => return (why, healthy),
                Err(_) => (failures, grace) = (failures + 1, began.elapsed() + every),
            }
        }
    }

    fn report_late(&self, why: &HealthError) {
        let name = &self.runc.name;
        let mut text = format!("container {name} has not passed its health check yet: {why}");
        for Planned { container: other, .. } in &self.group.plan().containers {
            if is_awaited([other], &self.planned.container) {
                text.push_str(&format!(". Container {} waits for it", other.name));
            }
        }
        eprintln!("hedgerow: {text}");
        Reports::of(&self.group.service).report_late(name, Some(&text));
    }

    fn state(&self) -> State {
        self.group.states.borrow()[&self.runc.name]
    }

    fn set(&self, state: State) {
        let name = self.runc.name.clone();
        if self.group.states.send_if_modified(|states| states.insert(name, state) != Some(state)) {
            Reports::of(&self.group.service).report_late(&self.runc.name, None);
        }
    }
}

/// The exit code as shells report it: 128 + N for signal N.
fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
