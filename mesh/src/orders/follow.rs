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
use super::states::upload::Uploads;
use super::{Error, POLL_INTERVAL, Progress, Result, Session};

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
#[derive(Default)]
pub(super) struct Goal {
    service: String,
    count: u16,
    /// None: any version.
    version: Option<Digest16>,
    /// Whether an instance serves only when it has announced its ports. It does that after its first health check.
    needs_endpoints: bool,
    /// The timeout for each instance.
    timeout: Duration,
    /// The extra time for uploaded states. Older boards report no progress on them.
    time_for_states: Duration,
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
    fn lasts(&mut self, goal: &Goal, view: &InstanceView) -> bool {
        let state = view.service_state();
        if state == ServiceState::Down && !view.ready {
            return self.down_since.get_or_insert_with(Instant::now).elapsed() > DOWN_WAIT;
        }

        self.down_since = None;
        let limit = if state == ServiceState::Running { CONTAINER_WAIT } else { RUN_WAIT };
        let fails = is_failing(view) && goal.is_ordered(view);
        fails && self.fails_since.get_or_insert_with(Instant::now).elapsed() > limit
    }
}

impl Goal {
    pub(super) fn of_run(spec: &ServiceSpec, before: &[InstanceView], uploads: &Uploads) -> Self {
        let health = &spec.later.health;
        let grace = Duration::from_millis(health.grace_ms.into()).min(GRACE_WAIT);
        let mut running = before.iter().filter(|it| it.service_state() == ServiceState::Running);

        let goal = Self {
            service: spec.name.to_string(),
            count: spec.later.placement.instances(),
            version: Some(spec.digest()),
            needs_endpoints: health.is_given() && !spec.ports.is_empty(),
            timeout: if spec.later.containers.is_empty() { RUN_WAIT + grace } else { IMAGES_WAIT },
            // An uploaded state may have to come from another board.
            time_for_states: if uploads.states.is_empty() { Duration::ZERO } else { IMAGES_WAIT },
            keeps_data: spec.state.is_some() && !before.is_empty(),
            may_roll: running.any(|view| view.ordinal > 0),
            ..Self::default()
        };
        goal.unpacking(uploads.bytes)
    }

    /// The specification is not known here, so the instances `before` the order tell what to expect.
    pub(super) fn of_scale(service: &str, count: u16, before: &[InstanceView]) -> Self {
        let needs_endpoints = before.iter().any(|it| !it.endpoints.is_empty());
        let service = service.to_owned();
        Self { service, count, needs_endpoints, timeout: IMAGES_WAIT, ..Self::default() }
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

    /// Adds the time in which a board unpacks uploaded states of this size.
    pub(super) fn unpacking(mut self, bytes: u64) -> Self {
        self.time_for_states += Duration::from_secs(bytes / RESTORED_BYTES_PER_S);
        self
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
        let running = later.filter(|view| view.service_state() == ServiceState::Running);
        running.filter(is_old).map(|view| &*view.instance).collect()
    }
}

fn is_starting(view: &InstanceView) -> bool {
    view.service_state() == ServiceState::Starting && !view.failing
}

/// Whether an instance waits for its first health check. A view has its reason only in words.
fn is_unchecked(view: &InstanceView) -> bool {
    let words = |before| Reason::Service(ServiceReason::Unchecked { before }).to_string();
    view.why.contains(&words(None)) || view.why.contains(&words(Some(String::new())))
}

/// Whether an instance fails. The last run of a job says nothing about an order.
fn is_failing(view: &InstanceView) -> bool {
    let has_run_badly = view.job.as_ref().is_some_and(|job| job.went_wrong);
    view.failing && !(has_run_badly && view.is_up())
}

/// Waits until each wanted instance serves, and returns them. Empty: this board has not learned of the service.
///
/// # Errors
/// An instance fails, or does not serve in time.
pub(super) async fn follow(session: &Session, goal: &Goal) -> Result<Vec<InstanceView>> {
    let begun = Instant::now();
    let mut noted_at = begun;
    let mut steady_polls = 0;
    let mut is_update = false;
    let mut may_explain = goal.version.is_some() && goal.timeout == IMAGES_WAIT;

    // These are about the awaited instance, and begin again with the next one.
    let (mut reached, mut reached_at) = (0, begun);
    let (mut trouble, mut preparation) = (Trouble::default(), Preparation::new());

    loop {
        let mut all = session.views_of(&goal.service).await?;
        let time_to_roll = if all.len() > 1 { ROLLING_WAIT } else { Duration::ZERO };
        let timeout = goal.timeout + time_to_roll + goal.time_for_states;
        all.retain(|view| view.ordinal < goal.count);

        // A service that ends at once does not count as running.
        let next = goal.next(&all);
        let all_serve = next == goal.count;
        steady_polls = if all_serve { steady_polls + 1 } else { 0 };
        if steady_polls >= STEADY_POLLS {
            return Ok(all);
        }

        if next > reached && !all_serve {
            if is_update {
                let Goal { service, count, .. } = goal;
                session.note(&format!(
                    "{next} of {count} instances of {service} run the new version."
                ));
            }
            (reached, reached_at) = (next, Instant::now());
            (trouble, preparation) = (Trouble::default(), Preparation::new());
        }

        let awaited = all.iter().find(|view| view.ordinal == next.min(goal.count - 1));
        let mut is_overdue = !all_serve && reached_at.elapsed() > timeout;
        if let Some(view @ InstanceView { instance, state, active, why, .. }) = awaited {
            session.report(Progress::Instance(view));

            // The time that a board works on the data does not count against the timeout.
            let advances = !all_serve && preparation.advances(session, view, is_overdue).await;
            let may_keep_data =
                goal.keeps_data && is_starting(view) && begun.elapsed() < IMAGES_WAIT;
            if advances || may_keep_data {
                (reached_at, is_overdue) = (Instant::now(), false);
            }

            let is_slow =
                is_starting(view) && begun.elapsed() > SLOW_START && preparation.activity.is_none();
            if is_slow && std::mem::take(&mut may_explain) {
                session.note(&format!(
                    "{active} prepares the images and the data. That may take minutes."
                ));
            }
            if !all_serve && noted_at.elapsed() > NOTE_INTERVAL {
                noted_at = Instant::now();
                let why = preparation.activity.as_ref().unwrap_or(why);
                let note = format!("{instance} is still {state} on {active}: {why}");
                session.note(note.trim_end_matches([':', ' ']));
            }
            is_update |= goal.may_roll && !goal.behind(&all, view).is_empty();
        }

        let has_failed = awaited.is_some_and(|view| trouble.lasts(goal, view));
        if has_failed || is_overdue {
            let Some(mut stuck) = awaited.cloned() else { return Ok(Vec::new()) };
            stuck.why = preparation.fault.filter(|_| !has_failed).unwrap_or(stuck.why);
            return Err(not_running(session, goal, &all, stuck, begun, is_update));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn not_running(
    session: &Session,
    goal: &Goal,
    all: &[InstanceView],
    stuck: InstanceView,
    begun: Instant,
    is_update: bool,
) -> Error {
    let (name, program, seconds) = (&goal.service, &session.program, begun.elapsed().as_secs());
    let which = if goal.count > 1 { &stuck.instance } else { "the service" };

    let message = if is_update {
        let old = match &goal.behind(all, &stuck)[..] {
            [] => "No instance runs the old version".to_owned(),
            [one] => format!("{one} still runs the old version"),
            many => format!("{} still run the old version", many.join(", ")),
        };
        format!(
            "the update of {name} has halted: {which} does not run as deployed after {seconds} s. {old}. The update \
             continues by itself if {which} recovers"
        )
    } else if stuck.service_state() == ServiceState::Running && stuck.failing {
        format!("{} runs, but not as deployed: {}", stuck.instance, stuck.why)
    } else {
        let cause = if stuck.why.is_empty() { "" } else { ". The cause: " };
        format!(
            "the deployment of {name} was accepted, but {which} does not run as deployed after {seconds} s; \
             `{program} ps` shows its state, and `{program} logs {name}` its output{cause}{}",
            stuck.why
        )
    };
    Error::NotRunning { message, instance: Some(Box::new(stuck)) }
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
