//! Decides which containers a new version must start again, and lets the others continue.
//!
//! The supervisor does [its part](hedgerow_containers::partial_restart), and the service is
//! [parked](crate::runtime::worker::parking) between the two versions. Whenever a step fails, all containers restart.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_containers::partial_restart::{self, Names};
use hedgerow_containers::plan::{FOLDER, Plan, Planned};
use hedgerow_containers::reports::Reports;
use hedgerow_copies::folder::links;
use hedgerow_core::base::id::Digest16;
use hedgerow_core::interface::io::Found;
use hedgerow_core::service::containers::{Container, Containers, RESTARTS_WITH, stop_grace};
use hedgerow_core::service::spec::{Commit, Fsync, ServiceSpec};
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::{Files, Instance};
use hedgerow_shim::wire::Request;
use hedgerow_sys::beneath::Folder;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::images::has_siblings;
use super::saving::{SAVES_ON_STOP, must_save};
use super::{Oci, condition, containers_of};
use crate::runtime::backend::{Job, Kept, Run};
use crate::runtime::shims::report_start;
use crate::runtime::state::State;
use crate::runtime::worker::Thread;

/// The file with the [`Fingerprint`], in the folder of the supervisor.
const FINGERPRINT: &str = "fingerprint.json";
/// Enough for the volumes of any order.
const FINGERPRINT_BYTES_MAX: u64 = 1 << 20;
/// The time beyond their grace periods in which the changed containers must have ended.
const STOP_MARGIN: Duration = Duration::from_secs(5);

/// What the plan does not tell about the version that runs. A supervisor of an earlier release has none.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    /// The hash of all settings that only a restart of the whole service can change.
    shared: Digest16,
    /// The hash of the files that the order brings for each volume.
    volumes: BTreeMap<String, Digest16>,
}

impl Fingerprint {
    pub(super) fn of(job: &Job, all: &Containers) -> Self {
        let containers = Vec::from_iter(all.in_order().into_iter().map(shared_settings_of));
        let shared = json!([board_settings_of(&job.spec), containers, all.memory, all.disk]);

        // The key of a text or of edits is a path in its volume.
        let seeds = all.seeds.iter().map(|(key, seed)| (key, &seed.digest));
        let mut volumes: BTreeMap<String, Digest16> = BTreeMap::new();
        for (key, content) in seeds.chain(&all.files) {
            let volume = key.split('/').next().unwrap_or(key);
            let hash = json!([volumes.get(volume), key, content]).to_string();
            volumes.insert(volume.to_owned(), Digest16::of(hash.as_bytes()));
        }
        Self { shared: Digest16::of(shared.to_string().as_bytes()), volumes }
    }

    /// After an error there is no valid fingerprint, and the next version restarts all containers.
    pub(super) fn save(&self, service: &Path) {
        let _ = Folder::open(service.join(FOLDER)).and_then(|folder| {
            let _ = folder.remove_file(FINGERPRINT);
            Ok(serde_json::to_writer(folder.create(FINGERPRINT, 0o600)?, self)?)
        });
    }

    fn load(service: &Path) -> Option<Self> {
        let folder = Folder::open(service.join(FOLDER)).ok()?;
        serde_json::from_slice(&folder.read(FINGERPRINT, FINGERPRINT_BYTES_MAX).ok()?).ok()
    }
}

impl Oci {
    /// See [`Backend::stop_changed`](crate::runtime::backend::Backend::stop_changed).
    pub(super) fn stop_changed_containers(
        &self,
        job: &Job,
        files: &Files,
        is_tried: bool,
        runs: &dyn Fn() -> bool,
    ) -> Option<Kept> {
        let instance = job.instance.to_string();
        let stop = || -> Result<Kept, Box<dyn Error>> {
            let plan = Plan::load(&job.folder)?;
            let changed = self.changed_containers(job, &plan, is_tried)?;
            let grace = stop_grace(plan.containers.iter().map(|it| &it.container));
            let deadline = Instant::now() + grace + STOP_MARGIN;
            // This is no version any more, so an agent that finds it restarts the whole service.
            runs()
                .then(|| Instance::change_spec(files, Found::BETWEEN_VERSIONS.to_string()))
                .transpose()?;
            while runs() && Instant::now() < deadline {
                if let Some(kept) =
                    partial_restart::stop((&job.folder, &instance), &changed, is_tried)?
                {
                    return Ok(kept);
                }
            }
            Err("it has ended, or its changed containers do not".into())
        };
        stop()
            .inspect_err(|why| tracing::info!("service {instance} restarts as a whole: {why}"))
            .ok()
    }

    /// The containers that `job` must start again. An error: all must.
    fn changed_containers(
        &self,
        job: &Job,
        plan: &Plan,
        is_tried: bool,
    ) -> Result<Names, Box<dyn Error>> {
        let all = containers_of(job)?;
        let old = Fingerprint::load(&job.folder).ok_or("an earlier release has started it")?;
        let (new, planned) = (Fingerprint::of(job, &all), self.images.planned(&all, job)?);
        let pairs = || plan.containers.iter().zip(&planned);
        if old.shared != new.shared || pairs().any(|(old, new)| old.volumes() != new.volumes()) {
            return Err(
                "its containers, volumes, networks, ports or common settings have changed".into()
            );
        }
        check_kind(job, plan, is_tried)?;

        let saving = planned.iter().filter(|it| must_save(it, &job.folder, is_tried));
        let saving = Vec::from_iter(saving.map(|it| &it.container.name));
        for name in &saving {
            tracing::info!(
                "{}/{name} restarts to save its data; the label `{SAVES_ON_STOP}: \"false\"` prevents that",
                job.instance
            );
        }

        let has_new_files = |volume: &String| old.volumes.get(volume) != new.volumes.get(volume);
        let is_changed = |(old, new): &(&Planned, &Planned)| {
            old.container != new.container
                || new.volumes().iter().any(has_new_files)
                || saving.contains(&&new.container.name)
        };
        let changed = pairs().filter(is_changed).map(|(_, new)| new.container.name.clone());
        Ok(with_dependents(&all, changed.collect(), is_tried))
    }

    /// Starts a version with the containers that its predecessor has kept. None: there are none, or they must end.
    pub(super) fn continue_kept(
        &self,
        thread: &Thread,
        job: &Job,
        run: &Run,
        state: &State,
    ) -> Option<(Instance, Handle)> {
        let (kept, files) = thread.kept_for(run.digest, run.is_judged)?;
        let prepare = || -> Result<Instance, Box<dyn Error>> {
            self.check_needs(job)?;
            state.prepare_running(job)?;
            // A file server guards the older states itself.
            let store = state.queue(job).ok().filter(|_| !links::is_served(&job.folder));
            self.images.command(job, (true, store), Some(run), Some(&kept))?;
            partial_restart::resume(&job.folder)?;
            Ok(Instance::change_spec(&files, run.digest.to_string())?)
        };
        let warn =
            |why: &dyn Error| tracing::warn!("service {} restarts as a whole: {why}", job.instance);
        let config = prepare().inspect_err(|why| warn(&**why)).ok()?;

        let mut handle = thread.take_predecessor()?;
        thread.launch()();
        condition::report(thread, &Reports::of(&job.folder));
        // A stop that has come meanwhile is still in the queue of the thread. If the shim is gone, the thread reports that.
        let _ = handle.connection().send(Request::Thaw);
        report_start(thread, job, &config);
        Some((config, handle))
    }
}

/// Fails for the kinds of service that keep no container.
fn check_kind(job: &Job, plan: &Plan, is_tried: bool) -> Result<(), &'static str> {
    let has_open_port = job.spec.ports.iter().any(|it| it.port != 0)
        || plan.containers.iter().any(|it| it.container.host_network);
    if plan.is_job || plan.has_siblings || has_siblings(job) {
        Err("it is a job, or has several instances")
    } else if plan.memory || plan.disk || job.spec.replicate.commit == Commit::Standby {
        Err("it keeps more than its volumes, or commits")
    } else if !plan.is_without_data() && !links::is_served(&job.folder) {
        // The snapshot for the way back could miss the pages that a frozen process has mapped.
        Err("it runs without the write log")
    } else if !is_tried && job.spec.later.log == Some(Fsync::Strict) {
        // The agent writes through the file server, and would wait for a standby while all containers are frozen.
        Err("its fsyncs may wait for a standby without a limit")
    } else if is_tried && has_open_port {
        Err("its trial must keep clients away from ports of the board")
    } else {
        Ok(())
    }
}

/// Adds the containers that restart with a changed one, as with Docker: those in its network namespace, and those whose
/// `depends_on` has `restart: true`. In a trial any `depends_on` counts, because a container that crashes without the changed one
/// would fail the trial.
fn with_dependents(all: &Containers, mut changed: Names, is_tried: bool) -> Names {
    loop {
        let follows = |container: &&Container| {
            let options = container.options();
            let listed = options.labels.get(RESTARTS_WITH).into_iter().flat_map(|it| it.split(','));
            let first = container.after.iter().filter(|_| is_tried).map(|it| &*it.container);
            let mut leaders = listed.chain(options.network_of.as_deref()).chain(first);
            !changed.contains(&container.name) && leaders.any(|it| changed.contains(it))
        };
        let Some(next) = all.containers.iter().find(follows) else { return changed };
        changed.insert(next.name.clone());
    }
}

/// The settings that the shim and the supervisor get at their start. A setting that is not named here counts as such.
fn board_settings_of(spec: &ServiceSpec) -> Digest16 {
    let mut spec = spec.clone();
    let later = &mut spec.later;
    (later.containers, later.about, later.placement) = Default::default();
    (later.drill_ms, later.update_by_move) = (None, false);
    (spec.restart.max, spec.restart.within_ms) = (0, 0);
    spec.digest()
}

/// A container without the settings that runc applies at each start. The supervisor builds the networks, the sockets and the
/// parent cgroup from the others. A setting that is not named here counts as one of those.
fn shared_settings_of(container: &Container) -> Container {
    let mut it = container.clone();
    (it.image, it.entrypoint, it.command, it.env, it.working_dir, it.user) = Default::default();
    (it.restart, it.health, it.stop_signal, it.stop_grace_ms, it.hosts) = Default::default();
    (it.privileged, it.cap_add, it.no_new_privileges, it.devices, it.groups) = Default::default();
    (it.read_only, it.shm_bytes, it.memory_bytes, it.pids, it.ulimits) = Default::default();
    it.millicores = it.millicores.min(1);

    let mut own = it.options();
    (own.no_seccomp, own.no_masks, own.apparmor, own.tmpfs, own.init) = Default::default();
    (own.tty, own.stdin_open, own.labels, own.expose, own.image_health) = Default::default();
    it.cap_drop.clear();
    it.change_options(|options| *options = own);
    it
}
