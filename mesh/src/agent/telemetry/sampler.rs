//! Takes the samples of this board: every ten seconds, and whenever somebody wants fresher ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::order::Instance;
use hedgerow_network::publish::PortTraffic;
use hedgerow_network::publish::supervisor_socket::{ContainerState, ContainerView};
use hedgerow_sys::clock::{now_ns, unix_now};
use hedgerow_sys::tasks::{spawn, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::CachedReport;
use crate::agent::services::LocalInstance;
use crate::agent::{Client, Detail};
use crate::runtime::usage::{Gauge, Measurement, Usage};
use crate::telemetry::history::Subject;
use crate::telemetry::report::Report;
use crate::telemetry::sensors::Sensors;
use crate::telemetry::{COPY_AGE, FOLLOWER_LAG, InstanceTelemetry, Readings, TOO_EARLY, traffic};

/// The time between two samples while nobody requests metrics.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time between two writes of the history.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// A counter that is read for the first time is read again after this time. So the first request already gets a rate.
const FIRST_RATE_DELAY: Duration = Duration::from_millis(300);
/// The variable that names a folder with `proc` and `sys`, in place of `/`.
const SENSORS_ROOT: &str = "HEDGEROW_SENSORS_ROOT";
const NOT_RUNNING: &str = "it does not run";
const NO_SUPERVISOR: &str = "its supervisor does not answer";
const NO_PROCESSES: &str = "the processes of the board cannot be read at present";

struct Sampler {
    client: Client,
    gauge: Gauge,
    /// The counters of the last sample, and its time.
    usage: Usages,
    traffic: Vec<PortTraffic>,
    at_ns: u64,
}

/// By instance and container.
type Usages = BTreeMap<(Instance, Option<String>), Usage>;

/// Samples until the node stops.
pub(in crate::agent) fn start(client: Client, gauge: Gauge) {
    let (usage, traffic) = (Usages::new(), Vec::new());
    let sampler = Sampler { client: client.clone(), gauge, usage, traffic, at_ns: now_ns() };
    spawn(async move {
        tokio::select! {
            _ = sampler.run() => {}
            () = client.stopped() => {}
        }
    });
}

impl Sampler {
    async fn run(mut self) -> Option<()> {
        let (shared, mut saved) = (self.client.shared().clone(), Instant::now());
        let root = std::env::var_os(SENSORS_ROOT).unwrap_or_else(|| "/".into());
        let (mut sensors, mut board);
        (sensors, _) = read_sensors(Sensors::new(root.into(), &self.client.home)).await?;
        sleep(FIRST_RATE_DELAY).await;
        loop {
            shared.own.send_if_modified(CachedReport::begin_asking);
            (sensors, board) = read_sensors(sensors).await?;
            let report = self.sample(board).await;
            shared.own.send_modify(|own| own.take(Ok(report)));
            if saved.elapsed() >= SAVE_INTERVAL {
                saved = Instant::now();
                let client = self.client.clone();
                spawn(async move { client.save_telemetry().await });
            }
            // A request that the last sample has already served may still wake this task.
            let wanted = async {
                while !shared.own.borrow().is_asking {
                    shared.wanted.notified().await;
                }
            };
            let _ = timeout(INTERVAL, wanted).await;
        }
    }

    async fn sample(&mut self, mut board: Readings) -> Report {
        let disks = self.client.health.latency_and_errors().ok_or("no disk has been measured yet");
        board.put("disk_latency", disks.map(|(latency, _)| latency.as_secs_f64()));
        board.put("disk_errors", disks.map(|(_, errors)| errors as f64));
        let local = self
            .client
            .local_instances(|it| {
                !matches!(it.service_state(), ServiceState::Stopped | ServiceState::Idle)
            })
            .await
            .unwrap_or_default();
        let (details, usage) =
            tokio::join!(join_all(local.iter().map(LocalInstance::detail)), self.measure());
        let instances = local.iter().zip(&details).map(|(local, detail)| {
            (local.view.instance.clone(), self.instance(local, detail, usage.as_ref()))
        });
        let (instances, traffic) = (instances.collect(), self.client.tunnels.traffic());
        let (at_ns, now) = (now_ns(), unix_now());
        let elapsed = Duration::from_nanos(at_ns.saturating_sub(self.at_ns).max(1));
        let clients = traffic::rates(&self.traffic, &traffic, elapsed.as_secs_f64());
        (self.usage, self.traffic, self.at_ns) =
            (usage.unwrap_or_default(), traffic.clone(), at_ns);

        let mut report = Report { age_ms: 0, board, instances, traffic, clients };
        let history = &self.client.shared().history;
        let mut sample = subjects(&report);
        self.client.add_demand(&mut sample);
        history.record(now, elapsed, &sample);
        // One sample of two seconds has too few requests for a percentile, so the latencies come from the history.
        for (service, clients) in &mut report.clients {
            clients.values.retain(|metric, _| traffic::bucket_of(metric).is_none());
            clients.values.extend(history.latencies(service, now));
        }
        report
    }

    /// Measures twice if something has started since the last sample.
    async fn measure(&mut self) -> Option<Usages> {
        let first = flat(self.gauge.read().await?);
        let mut has_new = false;
        for (key, usage) in &first {
            if self.usage.get(key).is_none_or(|before| before.run != usage.run) {
                self.usage.insert(key.clone(), *usage);
                has_new = true;
            }
        }
        if !has_new {
            return Some(first);
        }
        sleep(FIRST_RATE_DELAY).await;
        self.gauge.read().await.map(flat)
    }

    fn instance(
        &self,
        local: &LocalInstance,
        detail: &Detail,
        usage: Option<&Usages>,
    ) -> InstanceTelemetry {
        let used = |container: Option<&String>, why_not| {
            let key = (local.instance.clone(), container.cloned());
            let now = usage.ok_or(NO_PROCESSES).and_then(|all| all.get(&key).ok_or(why_not));
            let mut readings = Readings::default();
            readings
                .put("cpu", now.and_then(|now| cores(now, self.usage.get(&key)).ok_or(TOO_EARLY)));
            readings.put("memory", now.map(|now| (now.memory_bytes - now.shim_bytes) as f64));
            readings
        };
        let container = |it: &ContainerView| {
            let mut readings = match it.state {
                ContainerState::Running => used(Some(&it.name), "the board has no cgroup for it"),
                _ => used(Some(&it.name), NOT_RUNNING),
            };
            let is_reported = it.state != ContainerState::Unknown;
            let restarts = is_reported.then_some(it.restarts.into());
            readings.put("restarts", restarts.ok_or(NO_SUPERVISOR));
            (it.name.clone(), readings)
        };
        let view = &local.view;
        let mut readings =
            match view.service_state() == ServiceState::Running && local.run_id().is_some() {
                true => used(None, "it has no process of its own"),
                false => used(None, NOT_RUNNING),
            };
        // The starts of a job are not restarts, and nothing counts those of a process that runs everywhere.
        if view.job.is_none() && (view.starts.is_some() || !detail.containers.is_empty()) {
            let inner: u64 = detail.containers.iter().map(|it| u64::from(it.restarts)).sum();
            let is_reported =
                detail.containers.iter().all(|it| it.state != ContainerState::Unknown);
            let sum = is_reported.then_some((detail.restarts + inner) as f64);
            readings.put("restarts", sum.ok_or(NO_SUPERVISOR));
        }
        if let pauses @ 1.. = local.pauses() {
            readings.put("pauses", Ok::<_, &str>(pauses.into()));
        }
        // A standby that is ready without a copy has no state to keep.
        if !view.is_everywhere() && (view.copy_age_ms.is_some() || !view.ready) {
            let age = view.copy_age_ms.map(|ms| ms as f64 / 1e3);
            readings.put(COPY_AGE, age.ok_or("no other board holds a copy"));
        }
        if let Some(follower) = &detail.follower {
            let lag = follower.lag_ms.map(|ms| ms as f64 / 1e3);
            readings.put(FOLLOWER_LAG, lag.ok_or("its follower has confirmed no complete copy"));
        }
        let containers = detail.containers.iter().map(container).collect();
        InstanceTelemetry { service: view.service().to_owned(), readings, containers }
    }
}

async fn read_sensors(mut sensors: Sensors) -> Option<(Sensors, Readings)> {
    let read = move || {
        let readings = sensors.read(Instant::now());
        (sensors, readings)
    };
    spawn_blocking(read).await.ok()
}

fn flat(measurement: Measurement) -> Usages {
    let mut all = Usages::new();
    for (instance, used) in measurement {
        let containers = used.containers.into_iter();
        all.extend(containers.map(|(name, usage)| ((instance.clone(), Some(name)), usage)));
        all.insert((instance, None), used.total);
    }
    all
}

/// The cores that were busy between two measurements of the same run.
fn cores(now: &Usage, before: Option<&Usage>) -> Option<f64> {
    let before = before.filter(|before| before.run == now.run && before.at < now.at)?;
    Some(now.cpu_time?.checked_sub(before.cpu_time?)?.div_duration_f64(now.at - before.at))
}

/// A report as the history keeps it: the instances of a service are one subject.
fn subjects(report: &Report) -> BTreeMap<Subject, Readings> {
    let mut all = BTreeMap::from([(Subject::Board, report.board.clone())]);
    let mut add = |subject, part| all.entry(subject).or_default().add(part);
    for it in report.instances.values() {
        add(Subject::Service(it.service.clone()), &it.readings);
        for (name, container) in &it.containers {
            add(Subject::Container(it.service.clone(), name.clone()), container);
        }
    }
    for (service, clients) in &report.clients {
        add(Subject::Service(service.clone()), clients);
    }
    all
}
