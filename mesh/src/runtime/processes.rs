//! The runtime of services that are a program of the board.

#![warn(clippy::disallowed_methods)]

use std::time::Duration;

use hedgerow_copies::folder;
use hedgerow_core::interface::io::Exit;
use hedgerow_shim::handle::Handle;
use hedgerow_shim::instance::Instance;
use hedgerow_shim::judge::{Part, Sign};
use hedgerow_shim::owner::Owner;
use hedgerow_shim::program::ProgramLookup;
use hedgerow_shim::sockets;
use hedgerow_shim::view::CONTAINERS;
use hedgerow_sys::beneath::Folder;

use super::backend::{Backend, Job, NotRun, Run};
use super::error::StartError;
use super::health::Target;
use super::ownership;
use super::shims::{Shims, ports_of};
use super::state::State;
use super::worker::{Thread, Watched};
use super::workers::Shared;

#[derive(Debug)]
pub(super) struct Processes(pub(super) Shims);

impl Backend for Processes {
    fn check(&self, Job { instance, spec, folder, .. }: &Job) -> Option<Result<(), StartError>> {
        let lookup = ProgramLookup {
            program: spec.command.first().map(ToString::to_string).unwrap_or_default(),
            folder: folder.clone(),
            state: spec.state.as_ref().map(ToString::to_string),
            path: spec.variables().remove("PATH"),
        };

        Some(Owner::find(&spec.later.user, &spec.later.group).map_err(StartError::from).and_then(
            |owner| {
                // Without a tmpfs, the path of a socket may be too long.
                let files = self.0.launcher.files(&instance.service, instance.ordinal)?;
                ownership::open_old(folder);
                self.0.launcher.clone().owned_by(owner).check(lookup, &files)?;
                Ok(spec.state.as_ref().map_or(Ok(()), |state| folder::can_hold(folder, state))?)
            },
        ))
    }

    fn run(&self, thread: &Thread, job: &Job, run: &Run, state: State) -> Result<Exit, NotRun> {
        let owner = Owner::find(&job.spec.later.user, &job.spec.later.group);
        let (state, owner) = state.needs(thread, job, owner)?;
        state.prepare(thread, job, owner.clone(), thread.launch())?;

        // A service with containers may have had this name.
        let _ = Folder::open(&job.folder).and_then(|folder| folder.remove_tree(CONTAINERS));

        let command = job.spec.command.iter().map(ToString::to_string).collect();
        let config = self.0.describe(job, run, command)?;
        let started = self.0.start(thread, (job, run), &config, owner)?;
        Ok(started.map_or(Exit::Stopped, |handle| self.adopt(thread, &config, handle)))
    }

    fn prepare_job(&self, thread: &Thread, job: &Job, state: State) -> Result<(), NotRun> {
        let owner = Owner::find(&job.spec.later.user, &job.spec.later.group);
        let (state, owner) = state.needs(thread, job, owner)?;
        state.prepare(thread, job, owner, thread.launch())?;
        Ok(self.check(job).unwrap_or(Ok(()))?)
    }

    fn parts(&self, job: &Job, shared: &Shared) -> Vec<Part> {
        let later = &job.spec.later;
        let Some(shim) = shared.shim().filter(|_| !later.health.is_given()) else {
            return Vec::new();
        };

        let ports = shared.ports.get().into_iter().flat_map(|ports| ports.iter());
        let named: Vec<u16> = ports.clone().map(|(_, port)| *port).collect();
        let published =
            ports.filter(|(name, _)| later.publish.iter().any(|port| port.name == *name));
        let published: Vec<u16> = published.map(|(_, port)| *port).collect();

        // Its ports were free at the start, so a listener whose owner is hidden is probably the service.
        let probable =
            || sockets::in_network_of(shim).into_iter().filter(|open| named.contains(&open.port));
        let open = sockets::owned_by(shim).unwrap_or_else(|| probable().collect());
        vec![Part::new("its program", Sign::of_ports(&published, &named, &open))]
    }

    fn adopt(&self, thread: &Thread, config: &Instance, handle: Handle) -> Exit {
        let ports = ports_of(config);
        let command = self.0.launcher.health_command(&handle);
        let target = Target { command, ..Target::on_board(ports.clone()) };
        thread.watch(handle, Watched { ports, target, stop_grace: Duration::ZERO }, &self.0.tasks)
    }
}
