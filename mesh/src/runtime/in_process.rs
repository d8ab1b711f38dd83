//! The thread of a service that this program hosts itself. It starts the service, watches its lease, and
//! reports how it ended, as the shim does for a process.
//!
//! ```text
//! ─────────── may act ──────────┼── asked to end ─┼── dropped ──┼ until: aborted, if it runs still
//!                         until − D         until − D/2
//! ```

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use hedgerow_copies::error::FreezeError;
use hedgerow_copies::queue::Queue;
use hedgerow_copies::scans::Frozen;
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::Epoch;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::service::spec::{PORTS_MAX, ServiceSpec};
use hedgerow_core::trust::record::Name;
use hedgerow_messaging::maps::LogError;
use hedgerow_shim::address::Keeper;
use hedgerow_shim::process;
use hedgerow_sys::clock;
use rustix::event::{PollFd, PollFlags, poll};
use tokio::runtime::Handle;

use super::backend::{Backend, Job, NotRun, Run};
use super::error::StartError;
use super::freezer::Pause;
use super::state::State;
use super::worker::{Thread, report_address};
use super::workers::Order;
use super::{pauses, write_log};
use crate::runtime::hosts::{self, End, HostError, Hosts, Live, Overrun};

/// How long a service may take to end by itself when it is stopped and its lease holds.
const STOP_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct InProcess {
    pub(super) hosts: Hosts,
    /// Polls the services.
    pub(super) tasks: Handle,
}

impl Backend for InProcess {
    fn check(&self, Job { instance, .. }: &Job) -> Option<Result<(), StartError>> {
        // A program that has just started may still register the service.
        let is_hosted = self.hosts.hosts(&instance.service)?;
        let unknown = || HostError::Unknown { name: instance.service.to_string() }.into();
        Some(is_hosted.then_some(()).ok_or_else(unknown))
    }

    fn run(&self, thread: &Thread, job: &Job, run: &Run, state: State) -> Result<Exit, NotRun> {
        let hosts = &self.hosts;
        let until = || run.until.0.max(thread.until());
        let is_wanted = || !thread.was_stopped() && clock::now_ns() < until();
        let (state, service) =
            state.needs(thread, job, hosts.find(&job.instance.service, is_wanted))?;
        let queue = state.queue(job)?;
        // Nothing freezes the service before it runs: it is launched below.
        state.prepare(thread, job, None, || ())?;
        let (signals_ready, version, overrun) =
            (service.signals_ready, service.version, hosts.overrun(&service));

        // The server ends with this call, so it changes nothing after the end of the service is reported.
        let (server, files) = write_log::start_embedded(job, run)?.unzip();
        let (folder, epoch) = (job.folder.clone(), run.epoch.0);
        let service =
            queue.wait(move |_| service.begin(&folder, files, epoch))?.map_err(not_run)?;

        let ports = ports_of(&job.spec).map_err(StartError::NoPort)?;
        let bound = u64::try_from(run.kill_bound.as_nanos()).unwrap_or(u64::MAX);
        let valid_until = until().saturating_sub(bound);
        if thread.was_stopped() || valid_until <= clock::now_ns() || hosts.is_closing() {
            return Ok(Exit::Stopped);
        }
        let start = hosts::Start {
            instance: job.instance.clone(),
            epoch: run.epoch.0,
            run_id: thread.run_id,
            folder: job.folder.clone(),
            ports: ports.clone(),
            signals_ready,
            version,
            has_log: server.is_some(),
            valid_until,
            reports: thread.reports.clone(),
            wake: thread.wake.clone(),
        };
        let live = Live::start(service, start, &self.tasks);
        hosts.track(&live);
        let _first = thread.shared.pause.set(live.clone());
        let _first = thread.shared.ports.set(ports.clone());
        thread.launch()();
        // The maps lose nothing if they start again after a lease has ended, so they can have short leases.
        if overrun == Overrun::Harmless && server.is_some() {
            pauses::report_bound(thread, run.kill_bound.as_millis() as u32);
        }
        let when_ready = report_start(thread, run.epoch, ports, signals_ready);
        let keeper = keep_addresses(thread, job, &live);
        let watch =
            Watch { thread, live: &live, hosts, overrun, bound, first: run.until.0, keeper };
        Ok(finish(&live, hosts, &queue, watch.watch(when_ready)))
    }
}

impl Pause for Live {
    fn freeze(
        self: Arc<Self>,
        stays: Arc<AtomicBool>,
    ) -> Result<Option<Box<dyn Frozen>>, FreezeError> {
        Live::freeze(&self, stays)
    }

    fn writes_on_demand(&self) -> bool {
        true
    }
}

/// Maps with a damaged file count as lost, so that the standby continues with its own copy.
fn not_run(error: HostError) -> NotRun {
    match &error {
        HostError::Restore(why) if matches!(why.downcast_ref(), Some(LogError::Damaged(_))) => {
            tracing::error!(
                "{why}: the standby takes over. Without one, restore an earlier snapshot"
            );
            NotRun::Lost
        }
        _ => error.into(),
    }
}

/// Keeps the floating addresses of the service on this board while it runs.
fn keep_addresses(thread: &Thread, job: &Job, live: &Arc<Live>) -> Option<Keeper> {
    let addresses = job.addresses();
    if addresses.is_empty() {
        return None;
    }
    let (lease, epoch) = (live.clone(), thread.epoch);
    let valid_until = move || if lease.has_ended() { 0 } else { lease.valid_until() };
    let (instance, reports) = (thread.instance.clone(), thread.reports.clone());
    let report = move |why: String| report_address(&reports, &instance, epoch, why);
    let keeper = Keeper::start(addresses, valid_until, report);
    keeper.inspect_err(|error| thread.report_address(&error.to_string())).ok()
}

/// Reports that the service runs. If the service signals its readiness itself, returns the report to send at that
/// moment.
fn report_start(
    thread: &Thread,
    epoch: Epoch,
    ports: List<(Name, u16), PORTS_MAX>,
    signals_ready: bool,
) -> Option<Report> {
    let started = Report::Started { epoch, ports };
    if signals_ready {
        thread.report(Report::Prepares { epoch });
        return Some(started);
    }
    thread.report(started);
    None
}

/// Keeps the last state of a service that ended by itself in its folder.
fn finish(live: &Arc<Live>, hosts: &Hosts, queue: &Queue, exit: Exit) -> Exit {
    if matches!(live.end(), Some(End::Returned)) && !hosts.has_crashed() {
        let of = live.clone();
        // This state is used only if no other board took the service over. Otherwise the next start here
        // prepares the folder again.
        if let Ok(Err(why)) = queue.wait(move |_| of.checkpoint()) {
            tracing::warn!(instance = ?live, why = why.to_string(), "its last snapshot is not kept");
        }
    }
    exit
}

fn ports_of(spec: &ServiceSpec) -> std::io::Result<List<(Name, u16), PORTS_MAX>> {
    let free = spec.ports.iter().filter(|port| port.port == 0).count();
    let mut free = process::free_ports(free)?.into_iter();
    Ok(List::capped(spec.ports.iter().map(|port| {
        let number = if port.port == 0 { free.next().unwrap_or_default() } else { port.port };
        (port.name.clone(), number)
    })))
}

struct Watch<'a> {
    thread: &'a Thread,
    live: &'a Arc<Live>,
    hosts: &'a Hosts,
    overrun: Overrun,
    /// The kill bound, ns.
    bound: u64,
    /// The end of the lease at the start.
    first: u64,
    keeper: Option<Keeper>,
}

/// What was done to make the service end.
#[derive(Default)]
struct Ending {
    /// What to report, if the service was made to end.
    exit: Option<Exit>,
    /// When the service is dropped, unless it has ended by then.
    drop_at: Option<u64>,
    dropped: bool,
}

impl Watch<'_> {
    /// Watches the service until it ends. `when_ready` is the report to send when the service signals its readiness.
    fn watch(mut self, mut when_ready: Option<Report>) -> Exit {
        let mut timer = clock::Timer::new().ok();
        let mut ending = Ending::default();
        loop {
            let now = clock::now_ns();
            let until = self.first.max(self.thread.until());
            self.live.extend(until.saturating_sub(self.bound));
            self.take_orders(now, &mut ending);
            if let Some(report) = when_ready.take_if(|_| self.live.is_ready()) {
                self.thread.report(report);
            }
            if now >= until.saturating_sub(self.bound) && ending.exit.is_none() {
                ending.end(now + self.bound / 2, Exit::Fenced);
            }
            if ending.exit.is_some() {
                self.live.fence();
                self.keeper = None;
            }
            if let Some(end) = self.live.end() {
                return ending.exit.unwrap_or_else(|| exit_of(end));
            }
            // In any case, the service is dropped half the kill bound before its lease ends.
            let drop_at = ending.drop_at.map(|at| at.min(until.saturating_sub(self.bound / 2)));
            if drop_at.is_some_and(|at| now >= at) && !ending.dropped {
                ending.dropped = true;
                self.live.kill();
                continue;
            }
            if now >= until {
                return self.overrun(now - until);
            }
            let next = match drop_at.filter(|_| !ending.dropped) {
                Some(at) => at,
                None if ending.exit.is_some() => until,
                None => until.saturating_sub(self.bound),
            };
            self.sleep(timer.as_mut(), next);
        }
    }

    fn take_orders(&self, now: u64, ending: &mut Ending) {
        let grace = u64::try_from(STOP_GRACE.as_nanos()).unwrap_or(u64::MAX);
        for order in self.thread.orders.try_iter() {
            match order {
                // Captures ask a hosted service directly.
                Order::Freeze(answer) => drop(answer.try_send(Err(FreezeError::NoProcess))),
                Order::Thaw | Order::Finish => self.live.resume(),
                // Only a run under a shim gets these.
                Order::Park(_) | Order::Yield(_) | Order::Retire => {}
                Order::Stop => {
                    self.live.resume();
                    ending.end(now + grace, Exit::Stopped);
                }
                Order::Kill => ending.end(now, Exit::Stopped),
                Order::Fail(exit) => ending.end(now, exit),
                Order::Commit { ticket, outcome } => self.live.committed(ticket, outcome),
            }
        }
        if self.hosts.has_crashed() {
            ending.end(now, Exit::Stopped);
        } else if self.live.was_asked_to_stop() {
            ending.end(now + grace, Exit::Stopped);
        }
    }

    /// The lease is over, and the service still runs: one of its steps does not end.
    fn overrun(&self, late_ns: u64) -> Exit {
        let instance = &self.thread.instance;
        match self.overrun {
            Overrun::Abort => {
                tracing::error!(%instance, late_ns, "it runs beyond its lease: this program is aborted");
                eprintln!(
                    "hedgerow: the service {instance} has not stopped although its lease is over. Another board may run it now, so this program is aborted. Let its `run` never block: use spawn_blocking for what takes long."
                );
                std::process::abort();
            }
            Overrun::Continue => {
                tracing::error!(%instance, late_ns, "bound broken: it runs beyond its lease");
                Exit::Fenced
            }
            Overrun::Harmless => Exit::Fenced,
        }
    }

    fn sleep(&self, timer: Option<&mut clock::Timer>, at: u64) {
        match timer.and_then(|timer| timer.arm(at).is_ok().then_some(timer)) {
            Some(timer) => {
                let wake = &self.thread.wake;
                let mut fds = [PollFd::new(timer, PollFlags::IN), PollFd::new(wake, PollFlags::IN)];
                let _ = poll(&mut fds, None);
                timer.clear();
            }
            // There are no file descriptors left. The lease must be watched anyway.
            None => std::thread::sleep(Duration::from_millis(5)),
        }
        let mut count = [0; 8];
        let _ = rustix::io::read(&self.thread.wake, &mut count);
    }
}

impl Ending {
    /// Makes the service end, and drops it at that time. The first reason is the one that is reported.
    fn end(&mut self, drop_at: u64, exit: Exit) {
        self.drop_at = Some(self.drop_at.map_or(drop_at, |earlier| earlier.min(drop_at)));
        self.exit.get_or_insert(exit);
    }
}

fn exit_of(end: End) -> Exit {
    match end {
        End::Returned => Exit::Error {
            why: "its `run` has returned, although this board may still run it".to_owned(),
        },
        End::Failed(why) => Exit::Error { why },
        End::Dropped => Exit::Stopped,
    }
}
