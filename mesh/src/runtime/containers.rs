//! The runtime of services that are containers. Its program under the shim is the supervisor ([`hedgerow_containers`]).

mod blobs;
mod condition;
mod disks;
mod fallback;
pub(crate) mod firewall;
pub(super) mod images;
pub(super) mod layers;
mod partial_restart;
mod pause;
pub(super) mod preserve;
mod saving;

use std::path::Path;
use std::sync::Arc;

use hedgerow_containers::memory::probe::probe;
use hedgerow_containers::plan::Plan;
use hedgerow_containers::probe::can_start;
use hedgerow_containers::reports::{Failure, Reports};
use hedgerow_containers::signs::Request;
use hedgerow_core::base::bounded::List;
use hedgerow_core::interface::io::{Exit, Report};
use hedgerow_core::service::containers::{
    Container, Containers, EDITS, Options, Source, stop_grace,
};
use hedgerow_core::service::placement::COUNT_MAX;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::record::Name;
use hedgerow_shim::cgroup;
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::{Files, Instance};
use hedgerow_shim::judge::{Part, Sign};

use self::fallback::Fallback;
use self::firewall::Firewall;
use self::images::Images;
use self::pause::WithMemory;
use super::backend::{Backend, Job, Kept, NotRun, Run};
use super::error::{OciError, StartError};
use super::health::Target;
use super::shims::{Shims, ports_of};
use super::state::State;
use super::worker::{Thread, Watched};
use super::workers::Shared;

#[derive(Debug)]
pub(super) struct Oci {
    pub(super) shims: Shims,
    pub(super) images: Arc<Images>,
    pub(super) firewall: Firewall,
}

impl Backend for Oci {
    fn check(&self, job: &Job) -> Option<Result<(), StartError>> {
        Some(self.check_start(job).map_err(Into::into))
    }

    fn prepare(&self, job: &Job, old: &ServiceSpec) -> Result<(), StartError> {
        let new = containers_of(job)?;
        Ok(self.images.fetch_imports(&new, old.containers().as_ref(), &job.swarm)?)
    }

    fn run(&self, thread: &Thread, job: &Job, run: &Run, state: State) -> Result<Exit, NotRun> {
        if let Some((config, handle)) = self.continue_kept(thread, job, run, &state) {
            drop(state);
            return Ok(self.adopt(thread, &config, handle));
        }
        thread.retire_predecessor(run.is_judged);

        let mut fallback = None;
        // A drill works on a copy.
        let has_data = matches!(state, State::Chosen { .. });
        let (state, all) = state.needs(thread, job, self.with_disks(job))?;
        if all.memory {
            WithMemory::set(thread, &job.folder);
            fallback = Fallback::new(job, &state)?;
        }
        let store = state.queue(job).ok();
        state.prepare(thread, job, None, thread.launch())?;
        disks::forget_others(&job.folder, &all.containers);
        fallback.iter_mut().try_for_each(|it| it.choose_first(thread, run))?;
        let plan = |store| self.images.command(job, (has_data, store), Some(run), None);
        let config = self.shims.describe(job, run, plan(store)?)?;
        if need_veth(&all.containers) {
            self.firewall.wait();
        }
        loop {
            fallback::record_start(&job.folder, run);
            condition::report(thread, &Reports::of(&job.folder));
            let Some(handle) = self.shims.start(thread, (job, run), &config, None)? else {
                return Ok(Exit::Stopped);
            };
            let exit = self.adopt(thread, &config, handle);
            match (&exit, Reports::of(&job.folder).failure(), &mut fallback) {
                (Exit::Failed { .. }, Some(Failure::NotRestored(why)), Some(fallback)) => {
                    fallback.step(thread, &why)?;
                    plan(None)?;
                }
                _ => return Ok(exit),
            }
        }
    }

    fn stop_changed(
        &self,
        job: &Job,
        files: &Files,
        is_tried: bool,
        runs: &dyn Fn() -> bool,
    ) -> Option<Kept> {
        self.stop_changed_containers(job, files, is_tried, runs)
    }

    fn prepare_job(&self, thread: &Thread, job: &Job, state: State) -> Result<(), NotRun> {
        let (state, all) = state.needs(thread, job, self.with_disks(job))?;
        let (state, ()) = state.needs(thread, job, self.images.check(&all, job))?;
        let store = state.queue(job).ok();
        state.prepare(thread, job, None, thread.launch())?;
        // This populates new volumes, so the standby gets their files.
        self.images.command(job, (true, store), None, None)?;
        Plan::load(&job.folder).unwrap_or_default().remove_secrets(&job.folder);
        Ok(())
    }

    fn adopt(&self, thread: &Thread, config: &Instance, handle: Handle) -> Exit {
        let plan = Plan::load(&config.folder).unwrap_or_default();
        if plan.memory {
            WithMemory::set(thread, &config.folder);
        }
        // A plan that cannot be read is empty, and must not be reported.
        if !plan.containers.is_empty() {
            thread.report(Report::Keeps { epoch: thread.epoch, has_data: !plan.is_without_data() });
        }
        let containers = || plan.containers.iter().map(|planned| &planned.container);
        // An earlier release may have started the service without recording its disks.
        disks::record_in_background(&config.folder, &plan);
        // The supervisor accepts each connection to a port of the service. So a health check asks the container itself.
        let inside = containers().take(1).flat_map(|container| &container.ports);
        let reports = Reports::of(&config.folder);
        let target = Target {
            ports: List::capped(inside.map(|port| (Name::capped(&port.name), port.number))),
            hosts: Box::new(move || reports.address().into_iter().map(Into::into).collect()),
            command: Vec::new(),
        };
        let watched =
            Watched { ports: ports_of(config), target, stop_grace: stop_grace(containers()) };
        let files = handle.files().clone();
        let watch = || thread.watch(handle, watched, &self.shims.tasks);
        let watch = || condition::report_during(thread, &Reports::of(&config.folder), watch);
        let exit = match need_veth(containers()) {
            true => self.firewall.during(&thread.instance.to_string(), watch),
            false => watch(),
        };
        if thread.has_yielded() {
            return exit;
        }
        cgroup::thaw_left(&files);
        fallback::record_end(&config.folder, &exit);
        plan.remove_secrets(&config.folder);
        match (exit, Reports::of(&config.folder).failure()) {
            (Exit::Code { .. }, Some(failure)) => exit_of(failure),
            (exit, _) => exit,
        }
    }

    fn parts(&self, job: &Job, _: &Shared) -> Vec<Part> {
        let unknown = || vec![Part::new("the supervisor", Sign::Unchecked("its setup".to_owned()))];
        Reports::of(&job.folder).parts().unwrap_or_else(unknown)
    }

    fn end_observation(&self, folder: &Path) {
        Request::withdraw(folder);
    }

    fn end_trial(&self, folder: &Path) {
        Request::withdraw_if_judged(folder);
    }
}

impl Oci {
    /// Whether a start would succeed, as far as that can be known without the data of the service.
    fn check_start(&self, job: &Job) -> Result<(), OciError> {
        let all = self.check_needs(job)?;
        self.images.check(&all, job)?;
        Ok(can_start(&self.shims.disk, need_veth(&all.containers))?)
    }

    /// The containers of a service that is about to start. Its folders on the disks of the board are made.
    fn with_disks(&self, job: &Job) -> Result<Containers, NotRun> {
        let made = |all: Containers| disks::make(&job.folder, &all.containers).map(|()| all);
        self.check_needs(job).and_then(made).map_err(|error| match error {
            OciError::NotMounted { .. } | OciError::NoDisk { .. } => {
                NotRun::Missing(error.to_string())
            }
            error => error.into(),
        })
    }

    /// The containers of a service, if this board has the devices, the paths and the CRIU that they need. It asks for
    /// their firewall rules, so that a takeover finds them in place.
    fn check_needs(&self, job: &Job) -> Result<Containers, OciError> {
        let all = containers_of(job)?;
        disks::check(&job.folder, &all.containers)?;
        for container in &all.containers {
            let devices = container.devices.iter().map(|device| &device.board);
            let Options { create, docker_api, .. } = container.options();
            let paths = container.mounts.iter().filter_map(|mount| match &mount.source {
                _ if create.contains(&mount.target) || docker_api.contains(&mount.target) => None,
                Source::Board(path) => (!mount.source.is_optional()).then_some(path),
                Source::Volume(_) | Source::Tmpfs(_) => None,
            });
            if let Some(path) = devices.chain(paths).find(|path| !Path::new(path).exists()) {
                return Err(OciError::NoPath {
                    container: container.name.clone(),
                    path: path.clone(),
                });
            }
        }
        if all.memory {
            probe(&self.shims.disk)?;
        }
        if need_veth(&all.containers) {
            self.firewall.want();
        }
        Ok(all)
    }
}

fn need_veth<'a>(containers: impl IntoIterator<Item = &'a Container>) -> bool {
    containers.into_iter().any(|container| !container.host_network)
}

/// The containers of an instance. Imported data goes to the first instance only: a further shard begins empty.
fn containers_of(job: &Job) -> Result<Containers, OciError> {
    let mut all = Containers::parse(&job.spec.later.containers)?;
    if (1..COUNT_MAX).contains(&job.instance.ordinal) {
        let seeds = std::mem::take(&mut all.seeds).into_iter();
        all.seeds = seeds.filter(|(key, _)| !all.can_write(key) && !key.ends_with(EDITS)).collect();
    }
    for container in &mut all.containers {
        container.env.extend(job.variables.clone());
    }
    Ok(all)
}

fn exit_of(failure: Failure) -> Exit {
    match failure {
        Failure::NotStarted(why) => Exit::Failed { why },
        Failure::NotRestored(why) => {
            Exit::Failed { why: format!("its memory cannot be restored: {why}") }
        }
        Failure::Ended(why) => Exit::Error { why },
        Failure::Unhealthy(why) => Exit::Unhealthy { why },
    }
}
