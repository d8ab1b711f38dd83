//! The life of one container: it waits for the containers that come first, runs, is checked, and is started again.

use std::collections::BTreeMap;
use std::future::pending;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_core::service::containers::{ENDS_WITHIN, RestartContainer, Until, is_awaited};
use serde::{Deserialize, Serialize};
use tokio::process::Child;
use tokio::sync::{RwLock, watch};
use tokio::time::{sleep, timeout};

use super::error::HealthError;
use super::news::{Failure, News};
use super::plan::{Plan, Planned};
use super::runc::Runc;

/// The pauses before a container is started again, milliseconds. They leave a database the time to come up. One more end
/// within [`ENDS_WITHIN`] ends the service. Then its board starts it again, or another one.
const PAUSES_MS: [u64; 6] = [500, 1_000, 2_000, 4_000, 8_000, 8_000];
/// A single container that fails within this time at its first start cannot run.
const AT_ONCE: Duration = Duration::from_secs(1);
/// A container is checked at least this often until it passes: other containers may wait for that.
const FIRST_EVERY: Duration = Duration::from_secs(1);
/// The operator learns after this time that a container has not passed its first check.
const LATE_AFTER: Duration = Duration::from_secs(5);

/// What a container is doing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug, Serialize, Deserialize)]
pub(super) enum State {
    Waits,
    Runs,
    Healthy,
    /// It has ended with this code, and is not started again.
    Ended(u8),
}

impl State {
    pub(super) fn runs(self) -> bool {
        matches!(self, Self::Runs | Self::Healthy)
    }
}

/// The state of each container, by its name.
pub(super) type States = BTreeMap<String, State>;

/// All containers of a service.
pub(super) struct Group {
    service: PathBuf,
    pub(super) plan: Plan,
    pub(super) states: watch::Sender<States>,
    /// A checkpoint locks this for writing, so that no container and no health check starts meanwhile.
    pub(super) starts: RwLock<()>,
    stopping: watch::Sender<bool>,
}

impl Group {
    /// `saved` are the states of the moment from which the containers continue.
    pub(super) fn new(service: &Path, plan: Plan, saved: Option<States>) -> Self {
        let names = plan.containers.iter().map(|planned| planned.container.name.clone());
        let state = |name: &str| saved.as_ref().and_then(|saved| saved.get(name).copied());
        let states = names.map(|name| (name.clone(), state(&name).unwrap_or(State::Waits)));
        let (states, stopping) = (watch::Sender::new(states.collect()), watch::Sender::new(false));
        Self { service: service.to_owned(), plan, states, starts: RwLock::default(), stopping }
    }

    /// The containers that run.
    pub(super) fn running(&self, states: &States) -> Vec<Runc> {
        let running = states.iter().filter(|(_, state)| state.runs());
        running.map(|(name, _)| Runc::new(&self.service, name)).collect()
    }

    pub(super) fn has_several(&self) -> bool {
        self.plan.containers.len() > 1
    }

    /// Asks all containers to end, in the reverse order of their start.
    pub(super) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    async fn stopped(&self) {
        let _ = self.stopping.subscribe().wait_for(|stop| *stop).await;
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
    Unhealthy { why: HealthError, has_passed: bool },
    Stopped,
}

impl Container {
    pub(super) fn new(group: Arc<Group>, planned: Planned) -> Self {
        Self { runc: Runc::new(&group.service, &planned.container.name), group, planned }
    }

    /// Runs the container until it is to run no more. `restored` is its runc if it runs already. An error ends the service.
    pub(super) async fn keep(self, mut restored: Option<Child>) -> Result<(), Failure> {
        match self.state() {
            State::Ended(_) => return Ok(()),
            State::Runs | State::Healthy => {}
            State::Waits => tokio::select! {
                came = self.wait_for_others() => came?,
                () = self.group.stopped() => return Ok(()),
            },
        }
        let name = &self.runc.name;
        let (mut ends, mut was_unhealthy) = (Vec::<Instant>::new(), false);
        loop {
            let runc = match restored.take() {
                Some(runc) => runc,
                None => self.start().await?,
            };
            let began = Instant::now();
            let end = self.watch(runc).await;
            self.set(State::Waits);
            let code = match &end {
                End::Stopped => return Ok(()),
                End::Unhealthy { why, has_passed: false } if was_unhealthy => {
                    return Err(Failure::Unhealthy(format!("container {name}: {why}")));
                }
                End::Unhealthy { .. } => 1,
                End::Code(code) if self.starts_again(*code) => *code,
                End::Code(code) => {
                    self.set(State::Ended(*code));
                    return Ok(());
                }
            };
            was_unhealthy = matches!(end, End::Unhealthy { .. });
            let at_once = ends.is_empty() && !was_unhealthy && began.elapsed() < AT_ONCE;
            ends.retain(|end| end.elapsed() < ENDS_WITHIN);
            let pause = PAUSES_MS.get(ends.len()).filter(|_| !at_once || self.group.has_several());
            let Some(pause) = pause else {
                let hint = if code == 0 { ": its command must stay in the foreground" } else { "" };
                return Err(Failure::Ended(format!(
                    "container {name} ends with code {code}{hint}"
                )));
            };
            eprintln!("hedgerow: container {name} has ended (code {code}), and is started again");
            ends.push(Instant::now());
            tokio::select! {
                () = sleep(Duration::from_millis(*pause)) => {}
                () = self.group.stopped() => return Ok(()),
            }
        }
    }

    fn starts_again(&self, code: u8) -> bool {
        match self.planned.container.restart {
            RestartContainer::Always => true,
            RestartContainer::OnFailure => code != 0,
            RestartContainer::No => false,
        }
    }

    async fn wait_for_others(&self) -> Result<(), Failure> {
        for first in &self.planned.container.after {
            let came = self.group.wait_for(&first.container, |state| match first.until {
                Until::Started => state != State::Waits,
                Until::Healthy => state >= State::Healthy,
                Until::Done => matches!(state, State::Ended(_)),
            });
            if let State::Ended(code @ 1..) = came.await {
                return Err(Failure::Ended(format!(
                    "container {} waits for {}, which has failed with code {code}",
                    self.runc.name, first.container
                )));
            }
        }
        Ok(())
    }

    async fn start(&self) -> Result<Child, Failure> {
        let _no_checkpoint = self.group.starts.read().await;
        let started = self.runc.start(None, self.group.has_several()).await;
        let failed = |why| Failure::NotStarted(format!("container {}: {why}", self.runc.name));
        started.map_err(failed).inspect(|_| self.set(State::Runs))
    }

    /// Returns when the container has ended.
    async fn watch(&self, mut runc: Child) -> End {
        let end = tokio::select! {
            ended = runc.wait() => return match *self.group.stopping.borrow() {
                true => End::Stopped,
                false => End::Code(ended.map_or(1, code_of)),
            },
            why = self.check() => {
                eprintln!("hedgerow: container {} fails its health check: {why}", self.runc.name);
                End::Unhealthy { why, has_passed: self.state() == State::Healthy }
            }
            () = self.turn_to_stop() => End::Stopped,
        };
        let Planned { container, image, .. } = &self.planned;
        let signal = container.stop_signal.as_ref().or(image.stop_signal.as_ref());
        self.runc.signal(signal.filter(|it| !it.is_empty()).map_or("TERM", |it| it)).await;
        if timeout(container.stop_grace(), runc.wait()).await.is_err() {
            self.runc.signal("KILL").await;
            let _ = runc.wait().await;
        }
        end
    }

    /// Returns when the service stops, and no container needs this one.
    async fn turn_to_stop(&self) {
        self.group.stopped().await;
        for Planned { container: other, .. } in &self.group.plan.containers {
            if other.after.iter().any(|first| first.container == self.runc.name) {
                self.group.wait_for(&other.name, |state| !state.runs()).await;
            }
        }
    }

    /// Checks the container again and again. Returns the last error when it does not work.
    async fn check(&self) -> HealthError {
        let Some(health) = self.planned.health() else {
            let all = self.group.plan.containers.iter().map(|planned| &planned.container);
            if is_awaited(all, &self.planned.container) {
                let name = &self.runc.name;
                eprintln!(
                    "hedgerow: container {name} has no health check, so the others start at once"
                );
            }
            self.set(State::Healthy);
            return pending().await;
        };
        let every = Duration::from_millis(health.every_ms.max(100));
        let longest = Duration::from_millis(health.timeout_ms.max(100));
        // Failures count from this time on. The quicker checks at the start must not use up the retries.
        let mut counts = Duration::from_millis(health.start_ms).max(every);
        let (began, mut failures, mut is_late) = (Instant::now(), 0, false);
        loop {
            let starts = self.state() == State::Runs;
            sleep(if starts { every.min(FIRST_EVERY) } else { every }).await;
            let _no_checkpoint = self.group.starts.read().await;
            match self.runc.check(&health.command, longest).await {
                Ok(()) => {
                    failures = 0;
                    self.set(State::Healthy);
                }
                Err(why) if starts && began.elapsed() < counts => {
                    if !is_late && began.elapsed() > LATE_AFTER {
                        is_late = true;
                        self.tell_late(&why);
                    }
                }
                Err(why) if failures + 1 >= health.retries => return why,
                Err(_) => (failures, counts) = (failures + 1, began.elapsed() + every),
            }
        }
    }

    fn tell_late(&self, why: &HealthError) {
        let name = &self.runc.name;
        let mut text = format!("container {name} has not passed its health check yet: {why}");
        for Planned { container: other, .. } in &self.group.plan.containers {
            if is_awaited([other], &self.planned.container) {
                text.push_str(&format!(". Container {} waits for it", other.name));
            }
        }
        eprintln!("hedgerow: {text}");
        News::of(&self.group.service).tell_late(name, Some(&text));
    }

    fn state(&self) -> State {
        self.group.states.borrow()[&self.runc.name]
    }

    fn set(&self, state: State) {
        let name = self.runc.name.clone();
        if self.group.states.send_if_modified(|states| states.insert(name, state) != Some(state)) {
            News::of(&self.group.service).tell_late(&self.runc.name, None);
        }
    }
}

/// The exit code, as shells count: 128 and more for a signal.
fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
