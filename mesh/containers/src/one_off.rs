//! A further container with the image, the settings, the volumes and the network of a container of the service.
//!
//! As for [`exec`](crate::exec), the caller is a process of the service, and the supervisor takes no part. The model
//! need not run: the supervisor writes the configuration of each container before it starts the first one.

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures::future::join_all;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Pid;

use super::bundle::{self, CONFIG};
use super::error::SetupError;
use super::exec::{ExecError, Program, Running, launch};
use super::plan::{FOLDER, Plan, Planned};
use super::runc::Runc;
use super::{apparmor, devices, init, memory, mounts, root};

/// A container that is removed after one run.
#[derive(Debug)]
pub struct OneOff {
    service: PathBuf,
    plan: Plan,
    model: Planned,
    runc: Runc,
}

impl OneOff {
    /// None: the service has no container `model`, or has not prepared it yet.
    pub fn like(service: &Path, model: &str) -> Option<Self> {
        let plan = Plan::load(service).ok()?;
        let planned = plan.containers.iter().find(|it| it.container.name == model)?.clone();
        Runc::new(service, model).bundle.join(CONFIG).exists().then_some(())?;
        // No container name has a plus sign.
        let runc = Runc::new(service, &format!("{model}+{:x}", clock::now_ns()));
        Some(Self { service: service.to_owned(), plan, model: planned, runc })
    }

    /// Starts the container as a child of this process, which must have one thread. Returns the pid, and the master
    /// side of the terminal. Call [`OneOff::remove`] afterwards, also after an error.
    ///
    /// Without `program.words` and `entrypoint`, the container has the command of its model.
    ///
    /// # Errors
    /// The container was not started.
    pub async fn start(
        &self,
        program: &Program<'_>,
        entrypoint: Option<&[String]>,
        streams: [Stdio; 3],
    ) -> Result<(Pid, Option<OwnedFd>), ExecError> {
        let (service, root) = (&self.service, root::path(&self.runc.bundle));
        // In a mount namespace of its own, this process has the same staging paths as the supervisor.
        mounts::hide(service)?;
        rustix::process::umask(rustix::fs::Mode::WGRP | rustix::fs::Mode::WOTH);
        root::mount(service, &self.runc.bundle, &self.model, root::Layer::Temporary)
            .map_err(cannot_start)?;
        root::add_runtime_files(&root, &self.model).map_err(cannot_start)?;
        self.write_config(program, entrypoint)?;
        apparmor::refresh(&self.runc.bundle);
        let prepare = || mounts::prepare(service, &self.plan, &self.model, &root);
        let _no_checkpoint = memory::between_checkpoints(service)?;
        // runc resolves the mount targets again, so no container may swap a nested target meanwhile.
        let has_nested_target = prepare().map_err(cannot_start)?.has_nested_target;
        let others = self.plan.containers.iter().filter(|_| has_nested_target);
        let others: Vec<_> = others.map(|it| Runc::new(service, &it.container.name)).collect();
        join_all(others.iter().map(Runc::pause)).await;
        let verb = ["run".as_ref(), "--bundle".as_ref(), self.runc.bundle.as_os_str()];
        let started = match has_nested_target.then(prepare).transpose() {
            Ok(_) => launch(&self.runc, &verb, program.terminal.is_some(), streams).await,
            Err(error) => Err(cannot_start(error)),
        };
        join_all(others.iter().map(Runc::resume)).await;
        // The environment has secrets.
        let _ = fs::remove_file(self.runc.bundle.join(CONFIG));
        started
    }

    /// Kills the container if it runs, and removes its files. The next start of the service removes what is left.
    pub async fn remove(self) {
        self.runc.delete().await;
        let _ = unmount(root::path(&self.runc.bundle), UnmountFlags::DETACH);
        let own = self.service.join(FOLDER);
        if let (Ok(folder), Ok(bundle)) = (Folder::open(&own), self.runc.bundle.strip_prefix(&own))
        {
            let _ = folder.remove_tree(bundle);
        }
    }

    fn write_config(
        &self,
        program: &Program<'_>,
        entrypoint: Option<&[String]>,
    ) -> Result<(), ExecError> {
        bundle::check_ulimits(&self.model.container).map_err(cannot_start)?;
        let mut changed = self.model.clone();
        if entrypoint.is_some() || !program.words.is_empty() {
            changed.container.command = Some(program.words.to_vec());
        }
        if let Some(words) = entrypoint {
            changed.container.entrypoint = Some(words.to_vec());
        }
        if changed.argv().is_empty() {
            return Err(cannot_start(SetupError::NoProgram));
        }
        let (root, runc) =
            (root::path(&self.runc.bundle), Runc::new(&self.service, &changed.container.name));
        let mut config = bundle::read(&runc.bundle)?;
        let model =
            Running { service: self.service.clone(), runc, root: Folder::open_root(&root)? };
        let words = &init::wrap_argv(&changed, changed.argv());
        config.set_process(Some(model.describe(&Program { words, ..*program })?));
        if let Some(it) = config.root_mut() {
            it.set_path(root);
        }
        if let Some(cgroup) =
            config.linux_mut().as_mut().and_then(|it| it.cgroups_path_mut().as_mut())
        {
            cgroup.set_file_name(&self.runc.name);
        }
        // As with Docker, it does not share the volumes that only the image asks for.
        let of_image =
            changed.mounts().into_iter().filter(|it| !changed.container.mounts.contains(it));
        let of_image: Vec<_> = of_image.map(|it| it.target).collect();
        if let Some(mounts) = config.mounts_mut() {
            mounts.retain(|it| {
                of_image.iter().all(|target| it.destination().as_os_str() != &**target)
            });
        }
        let mut file = Folder::open(&self.runc.bundle)?.create(CONFIG, 0o600)?;
        file.write_all(&serde_json::to_vec(&config).map_err(io::Error::from)?)?;
        devices::refresh(&self.runc.bundle, &changed.container)
            .map_err(|error| ExecError::CannotStart(error.to_string()))
    }
}

fn cannot_start(error: SetupError) -> ExecError {
    match error {
        SetupError::Io(error) => error.into(),
        error => ExecError::CannotStart(error.to_string()),
    }
}
