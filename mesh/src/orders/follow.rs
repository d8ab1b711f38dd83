//! Waits until all instances of a service serve: after `run`, during a rolling update, and after `scale` or a restore.

use std::time::{Duration, Instant};

use hedgerow_core::base::id::Digest16;
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::reason::{Reason, ServiceReason};
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::placement::CLIENTS_TIME_MAX;
use hedgerow_core::service::spec::ServiceSpec;
use tokio::time::sleep;

use super::progress::Preparation;
use super::{Error, Orders, POLL_INTERVAL, Progress, Result};

/// How long `run` waits until the service runs. After that it says what the mesh waits for.
const RUN_WAIT: Duration = Duration::from_secs(5);
/// How much longer it waits at most for the first health check that the service passes.
const GRACE_WAIT: Duration = Duration::from_secs(60);
/// How long `run` waits for a service whose images may have to be fetched.
pub(super) const IMAGES_WAIT: Duration = Duration::from_secs(600);
/// The extra time for each instance of a rolling update. The previous instance must serve for some seconds, and this
/// instance finishes its clients before it stops.
const ROLLING_WAIT: Duration = CLIENTS_TIME_MAX.saturating_add(Duration::from_secs(30));
/// How long `run` lets a container fail. It may need another one that is not up yet.
const CONTAINER_WAIT: Duration = Duration::from_secs(10);
/// After this time `run` says why containers may take long.
const SLOW_START: Duration = Duration::from_secs(10);
/// How long an instance may be down without a standby that could take over.
const DOWN_WAIT: Duration = Duration::from_secs(30);
/// The time between two notes that say what is awaited.
const NOTE_INTERVAL: Duration = Duration::from_secs(30);
/// The slowest rate at which a board stores and unpacks an uploaded state.
const RESTORED_BYTES_PER_S: u64 = 512 << 10;
/// How many checks in a row must find the service running.
pub(super) const STEADY_POLLS: u32 = 10;

/// The service as an accepted order wants it.
pub(super) struct Goal {
    service: String,
    count: u16,
    /// None: any version.
    version: Option<Digest16>,
    /// Whether an instance serves only when it has announced its ports. It does that after its first health check.
    needs_endpoints: bool,
    /// The timeout for each instance.
    timeout: Duration,
    /// Whether several instances ran before the order, so that it may be a rolling update.
    may_roll: bool,
    /// Whether a board may first keep the data of the old version. That takes long for much data.
    keeps_data: bool,
    /// The ordinals below `count` that the order does not affect.
    others: Vec<u16>,
    /// The epochs that the order ends, by ordinal.
    ended: Vec<(u16, u64)>,
}

/// How long the awaited instance has been in trouble.
#[derive(Default)]
struct Trouble {
    fails_since: Option<Instant>,
    down_since: Option<Instant>,
}

impl Trouble {
    /// Whether it makes no sense to wait longer.
    fn lasts(&mut self, goal: &Goal, it: &InstanceView) -> bool {
        let state = it.service_state();
        if state == ServiceState::Down && !it.ready {
            return self.down_since.get_or_insert_with(Instant::now).elapsed() > DOWN_WAIT;
        }
        self.down_since = None;
        let limit = if state == ServiceState::Running { CONTAINER_WAIT } else { RUN_WAIT };
        let fails = is_failing(it) && goal.is_ordered(it);
        fails && self.fails_since.get_or_insert_with(Instant::now).elapsed() > limit
    }
}

impl Goal {
    pub(super) fn of_run(spec: &ServiceSpec, before: &[InstanceView]) -> Self {
        let health = &spec.later.health;
        Self {
            service: spec.name.to_string(),
            count: spec.later.placement.instances(),
            version: Some(spec.digest()),
            needs_endpoints: health.is_given() && !spec.ports.is_empty(),
            timeout: match spec.later.containers.is_empty() {
                true => RUN_WAIT + Duration::from_millis(health.grace_ms.into()).min(GRACE_WAIT),
                false => IMAGES_WAIT,
            },
            keeps_data: spec.state.is_some() && !before.is_empty(),
            may_roll: before
                .iter()
                .any(|it| it.ordinal > 0 && it.service_state() == ServiceState::Running),
            others: Vec::new(),
            ended: Vec::new(),
        }
    }

    /// The specification is not known here, so the instances `before` the order tell what to expect.
    pub(super) fn of_scale(service: &str, count: u16, before: &[InstanceView]) -> Self {
        let needs_endpoints = before.iter().any(|it| !it.endpoints.is_empty());
        let service = service.to_owned();
        Self {
            service,
            count,
            version: None,
            needs_endpoints,
            timeout: IMAGES_WAIT,
            may_roll: false,
            keeps_data: false,
            others: Vec::new(),
            ended: Vec::new(),
        }
    }

    /// These instances of one service shall run.
    pub(super) fn of_start(service: &str, all: &[InstanceView]) -> Self {
        let count = all.iter().map(|it| it.ordinal + 1).max().unwrap_or(1);
        let others = (0..count).filter(|n| all.iter().all(|it| it.ordinal != *n)).collect();
        Self { others, ..Self::of_scale(service, count, all) }
    }

    /// These instances shall run under a later epoch. The restored version may have no ports.
    pub(super) fn of_restore(service: &str, before: &[InstanceView]) -> Self {
        let ended = before.iter().map(|it| (it.ordinal, it.epoch)).collect();
        Self { ended, needs_endpoints: false, ..Self::of_start(service, before) }
    }

    fn may_be_keeping_data(&self, it: &InstanceView) -> bool {
        self.keeps_data && it.service_state() == ServiceState::Starting && !it.failing
    }

    fn is_ordered(&self, instance: &InstanceView) -> bool {
        !self.ended.contains(&(instance.ordinal, instance.epoch))
            && self.version.zip(instance.spec).is_none_or(|(wanted, actual)| wanted == actual)
    }

    fn is_met_by(&self, it: &InstanceView) -> bool {
        let is_reachable = !it.endpoints.is_empty() || !(self.needs_endpoints || is_unchecked(it));
        it.is_up() && it.current && !is_failing(it) && self.is_ordered(it) && is_reachable
    }

    /// The lowest ordinal that does not serve as ordered. `count` if all do.
    fn next(&self, all: &[InstanceView]) -> u16 {
        let serves = |n: &u16| all.iter().any(|it| it.ordinal == *n && self.is_met_by(it));
        (0..self.count).find(|n| !serves(n) && !self.others.contains(n)).unwrap_or(self.count)
    }

    /// The instances after `stuck` that still have the old version.
    fn behind<'a>(&self, all: &'a [InstanceView], stuck: &InstanceView) -> Vec<&'a str> {
        let later = all.iter().filter(|it| (stuck.ordinal + 1..self.count).contains(&it.ordinal));
        let is_old = |it: &&InstanceView| match it.spec.zip(self.version) {
            Some((actual, wanted)) => actual != wanted,
            None => !it.current && !it.failing,
        };
        later
            .filter(|it| it.service_state() == ServiceState::Running)
            .filter(is_old)
            .map(|it| &*it.instance)
            .collect()
    }
}

/// Whether an instance waits for its first health check. A view has its reason only in words.
fn is_unchecked(it: &InstanceView) -> bool {
    let words = |before| Reason::Service(ServiceReason::Unchecked { before }).to_string();
    it.why.contains(&words(None)) || it.why.contains(&words(Some(String::new())))
}

/// Whether an instance fails. The last run of a job says nothing about an order.
fn is_failing(it: &InstanceView) -> bool {
    let has_run_badly = it.job.as_ref().is_some_and(|job| job.went_wrong);
    it.failing && !(has_run_badly && it.is_up())
}

impl Orders {
    /// Waits until each wanted instance serves, and returns them. Empty: this board has not learned of the service.
    ///
    /// # Errors
    /// An instance fails, or does not serve in time.
    pub(super) async fn follow(&self, goal: &Goal) -> Result<Vec<InstanceView>> {
        let begun = Instant::now();
        let (mut reached, mut reached_at, mut polls, mut noted_at) = (0, begun, 0, begun);
        let (mut trouble, mut preparation) = (Trouble::default(), Preparation::new());
        let (mut is_update, mut explains) =
            (false, goal.version.is_some() && goal.timeout == IMAGES_WAIT);
        loop {
            let mut all = self.board.instances().await?;
            all.retain(|it| it.service() == goal.service);
            let timeout = goal.timeout + if all.len() > 1 { ROLLING_WAIT } else { Duration::ZERO };
            let timeout = timeout + self.time_for_states();
            all.retain(|it| it.ordinal < goal.count);
            let next = goal.next(&all);
            // A service that ends at once does not count as running.
            polls = if next == goal.count { polls + 1 } else { 0 };
            if polls >= STEADY_POLLS {
                return Ok(all);
            }
            if next > reached && next < goal.count {
                if is_update {
                    let (name, count) = (&goal.service, goal.count);
                    let note =
                        format!("{next} of {count} instances of {name} run the new version.");
                    self.report(Progress::Note(&note));
                }
                (reached, reached_at, trouble) = (next, Instant::now(), Trouble::default());
                preparation = Preparation::new();
            }
            let awaited = all.iter().find(|it| it.ordinal == next.min(goal.count - 1));
            let mut is_overdue = polls == 0 && reached_at.elapsed() > timeout;
            if let Some(it) = awaited {
                self.report(Progress::Instance(it));
                let advances = polls == 0 && preparation.advances(self, it, is_overdue).await;
                if advances || goal.may_be_keeping_data(it) && begun.elapsed() < IMAGES_WAIT {
                    (reached_at, is_overdue) = (Instant::now(), false);
                }
                let is_slow = begun.elapsed() > SLOW_START
                    && it.service_state() == ServiceState::Starting
                    && !it.failing;
                if is_slow && std::mem::take(&mut explains) {
                    let note = format!(
                        "{} prepares the images and the data. That may take minutes.",
                        it.active
                    );
                    self.report(Progress::Note(&note));
                }
                if polls == 0 && noted_at.elapsed() > NOTE_INTERVAL {
                    noted_at = Instant::now();
                    let InstanceView { instance, state, active, why, .. } = it;
                    let note = format!("{instance} is still {state} on {active}: {why}");
                    self.report(Progress::Note(note.trim_end_matches([':', ' '])));
                }
                is_update |= goal.may_roll && !goal.behind(&all, it).is_empty();
            }
            let has_failed = awaited.is_some_and(|it| trouble.lasts(goal, it));
            if has_failed || is_overdue {
                let Some(mut stuck) = awaited.cloned() else { return Ok(Vec::new()) };
                stuck.why = preparation.fault.filter(|_| !has_failed).unwrap_or(stuck.why);
                return Err(self.not_running(goal, (&all, &stuck), begun, is_update));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The extra time for uploaded states, which may have to come from another board. Older boards report no progress.
    fn time_for_states(&self) -> Duration {
        let fetch = if self.initial_states.is_empty() { Duration::ZERO } else { IMAGES_WAIT };
        fetch + Duration::from_secs(self.restored_bytes / RESTORED_BYTES_PER_S)
    }

    fn not_running(
        &self,
        goal: &Goal,
        (all, stuck): (&[InstanceView], &InstanceView),
        begun: Instant,
        is_update: bool,
    ) -> Error {
        let (name, program, seconds) = (&goal.service, &self.program, begun.elapsed().as_secs());
        let which = if goal.count > 1 { &stuck.instance } else { "the service" };
        let message = if is_update {
            let old = match &goal.behind(all, stuck)[..] {
                [] => "No instance runs the old version".to_owned(),
                [one] => format!("{one} still runs the old version"),
                many => format!("{} still run the old version", many.join(", ")),
            };
            format!(
                "the update of {name} has halted: {which} does not run as ordered after {seconds} s. {old}. The update \
                 continues by itself if {which} recovers"
            )
        } else if stuck.service_state() == ServiceState::Running && stuck.failing {
            format!("{} runs, but not as ordered: {}", stuck.instance, stuck.why)
        } else {
            let cause = if stuck.why.is_empty() {
                String::new()
            } else {
                format!(". The cause: {}", stuck.why)
            };
            format!(
                "the order for {name} was accepted, but {which} does not run as ordered after {seconds} s; \
                 `{program} ps` shows its state, and `{program} logs {name}` its output{cause}"
            )
        };
        Error::NotRunning { message, instance: Some(Box::new(stuck.clone())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_waits_for_the_health_check_of_a_service_that_had_no_endpoints() {
        let mut it = InstanceView { state: "running", current: true, ..InstanceView::default() };
        let goal = Goal::of_start("web", std::slice::from_ref(&it));
        assert!(goal.is_met_by(&it));
        for before in [None, Some("it was killed".to_owned())] {
            it.why = Reason::Service(ServiceReason::Unchecked { before }).to_string();
            assert!(!goal.is_met_by(&it), "{}", it.why);
        }
    }
}
