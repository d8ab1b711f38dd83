//! One run of a service, as the shim sees it: the init process, the command socket to the init (the *gate*), and the
//! process tree.
//!
//! No call here blocks. The shim polls [`Run::is_frozen`] and [`Run::is_gone`] later, to learn whether a freeze or a
//! kill is complete. So nothing keeps the shim from checking the clock.

pub(crate) mod still;

use std::fs;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, getpid, kill_process, kill_process_group, pidfd_open,
    wait,
};

use super::cgroup::{Cgroup, unique_name};
use super::contain;
use super::file_server::report_sync_calls;
use super::fork::fork;
use super::frames::{Frames, frame};
use super::init::{GATE_BYTES_MAX, Gate, Release, Report, init_main};
use super::instance::{Files, Instance, InstanceError, Limits};
use super::peers::would_wait;
use super::tree;
use super::view::{View, runs_containers};
use super::wire::{Containment, Termination};

/// The processes of one run.
#[derive(Debug)]
pub(crate) struct Run {
    init: Pid,
    init_fd: OwnedFd,
    gate: UnixStream,
    frames: Frames,
    out: PipeReader,
    err: PipeReader,
    service: Option<Pid>,
    containment: Containment,
    cgroup: Option<Cgroup>,
    /// The group in the freezer of cgroup v1, for containers without `cgroup`.
    freezer: Option<Cgroup>,
    init_reaped: bool,
    /// Whether the agent allows a pause.
    pauses: bool,
    released: bool,
    ended: [bool; 4],
    how: Option<Termination>,
}

/// The file descriptors that can be polled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Gate,
    Init,
    Out,
    Err,
}

/// Why the process of a service was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SpawnError {
    #[error("the user namespace was made but could not be set up: {0}")]
    UserNamespace(#[source] io::Error),
    #[error("no socket for the init: {0}")]
    Socket(#[source] io::Error),
    #[error("cannot spawn shim-init: {0}")]
    Init(#[source] io::Error),
    #[error("no pidfd for shim-init (Linux 5.3 has them): {0}")]
    Pidfd(#[source] rustix::io::Errno),
    #[error("shim-init does not listen: {0}")]
    Prepare(#[source] io::Error),
    #[error(transparent)]
    Command(#[from] InstanceError),
    #[error("lease file: {0}")]
    Lease(#[source] io::Error),
    #[error("the command does not fit through the gate: {0}")]
    Release(#[source] io::Error),
}

impl Run {
    /// Creates the namespaces, the cgroup and the init. Tells the init to create the service's process, which is held
    /// until `release`.
    ///
    /// `other_user`: the service may run as another user than the shim.
    pub(crate) fn spawn(
        instance: &Instance,
        files: &Files,
        view: Option<View>,
        other_user: bool,
        pauses: bool,
        sync_socket: Option<&Path>,
    ) -> Result<Self, SpawnError> {
        // The cgroup comes before the user namespace: afterwards the host's files may be out of reach.
        let name = unique_name(&format!("{}-{}", instance.service, instance.ordinal));
        // The init has a second thread for pauses.
        let pids = instance.limits.pids.map(|pids| pids.saturating_add(pauses.into()));
        let cgroup = Cgroup::create(&name, Limits { pids, ..instance.limits }).ok();
        let to_remove = cgroup.as_ref().map(|cgroup| Cgroup::left_at(cgroup.path().to_owned()));
        let run = Self::spawn_in(instance, (&name, cgroup), view, other_user, sync_socket)
            .inspect_err(|_| {
                to_remove.iter().for_each(Cgroup::remove);
            })?;
        if let Some(cgroup) = run.group() {
            // The next agent needs this path if the shim is killed.
            let _ = fs::write(files.cgroup(), cgroup.path().as_os_str().as_encoded_bytes());
        }
        Ok(Self { pauses, ..run })
    }

    fn spawn_in(
        instance: &Instance,
        (name, cgroup): (&str, Option<Cgroup>),
        view: Option<View>,
        other_user: bool,
        sync_socket: Option<&Path>,
    ) -> Result<Self, SpawnError> {
        let mut containment =
            contain::enter(instance.isolate_pids, other_user).map_err(SpawnError::UserNamespace)?;
        let (mut gate, theirs) = UnixStream::pair().map_err(SpawnError::Socket)?;
        let (out, their_out) = io::pipe().map_err(SpawnError::Init)?;
        let (err, their_err) = io::pipe().map_err(SpawnError::Init)?;
        let stdio = [theirs.as_fd(), their_out.as_fd(), their_err.as_fd()].map(Some);
        let main = || {
            // This goes to the log of the service.
            if let Err(why) = report_sync_calls(sync_socket) {
                eprintln!("hedgerow: `sync` will not wait for the standby; use `sync FILE`: {why}");
            }
            init_main(containment.pid_namespace, false)
        };
        let init = fork(stdio, main).map_err(SpawnError::Init)?;
        let nonblocking = rustix::io::ioctl_fionbio(&out, true)
            .and_then(|()| rustix::io::ioctl_fionbio(&err, true))
            .and_then(|()| rustix::io::ioctl_fionbio(&gate, true));
        let init_fd = nonblocking
            .and_then(|()| pidfd_open(init, PidfdFlags::empty()))
            .map_err(SpawnError::Pidfd)?;
        // The init joins the cgroup before it spawns anything, so its children are in the cgroup too.
        let cgroup = cgroup.filter(|cgroup| match cgroup.add(init) {
            Ok(()) => true,
            Err(_) => {
                cgroup.remove();
                false
            }
        });
        if let Some(cgroup) = &cgroup {
            containment.cgroup = true;
            containment.memory_limited = cgroup.memory_limited;
            containment.pids_limited = cgroup.pids_limited;
        }
        let needs_freezer = cgroup.is_none() && runs_containers(&instance.command);
        let freezer = needs_freezer.then(|| Cgroup::in_freezer(name, init).ok()).flatten();
        gate.write_all(&frame(&Gate::Prepare(view))).map_err(SpawnError::Prepare)?;
        let frames = Frames::new(GATE_BYTES_MAX);
        Ok(Self {
            init,
            init_fd,
            gate,
            frames,
            out,
            err,
            service: None,
            containment,
            cgroup,
            freezer,
            init_reaped: false,
            pauses: false,
            released: false,
            ended: [false; 4],
            how: None,
        })
    }

    /// The descriptors to poll for readability, without those that have ended.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (Source, BorrowedFd<'_>)> {
        let all = [
            (Source::Gate, self.gate.as_fd()),
            (Source::Init, self.init_fd.as_fd()),
            (Source::Out, self.out.as_fd()),
            (Source::Err, self.err.as_fd()),
        ];
        all.into_iter().filter(|(source, _)| !self.ended[*source as usize])
    }

    /// The new reports of the init.
    pub(crate) fn reports(&mut self) -> Vec<Report> {
        let mut reports = Vec::new();
        let mut bytes = [0; 4096];
        while let Some(count) = self.read(Source::Gate, &mut bytes) {
            self.frames.push(&bytes[..count]);
            while let Ok(Some(body)) = self.frames.pop() {
                reports.extend(serde_json::from_slice::<Report>(&body));
            }
        }
        for report in &reports {
            match report {
                Report::Held(own) => {
                    self.containment.add(*own);
                    self.service = self.find_service();
                }
                Report::Code(code) => self.how = Some(Termination::Code(*code)),
                Report::Signal(signal) => self.how = Some(Termination::Signal(*signal)),
                Report::Running | Report::TooLate(_) | Report::Failed(_) => {}
            }
        }
        reports
    }

    /// Lets the held process run, unless the lease clock has reached `run_until_ns`.
    pub(crate) fn release(&mut self, release: Release) -> Result<(), SpawnError> {
        self.released = true;
        self.gate.write_all(&frame(&Gate::Release(release))).map_err(SpawnError::Release)
    }

    /// Reads once from one source. `None` if no data is available, or if the source has ended.
    pub(crate) fn read(&mut self, source: Source, bytes: &mut [u8]) -> Option<usize> {
        let result = match source {
            Source::Gate => self.gate.read(bytes),
            Source::Out => self.out.read(bytes),
            Source::Err => self.err.read(bytes),
            Source::Init => return None,
        };
        match result {
            Ok(count @ 1..) => Some(count),
            Err(error) if would_wait(&error) => None,
            Ok(_) | Err(_) => {
                self.ended[source as usize] = true;
                None
            }
        }
    }

    /// `SIGTERM` to the service's process group.
    pub(crate) fn terminate(&self) {
        if let Some(service) = self.service.filter(|_| self.how.is_none()) {
            let _ = kill_process_group(service, Signal::TERM);
        }
    }

    /// Begins to freeze or thaw. To freeze, call it with `true` until [`Run::is_frozen`].
    pub(crate) fn freeze(&self, frozen: bool) -> io::Result<()> {
        match &self.cgroup {
            Some(cgroup) => cgroup.freeze(frozen),
            None if frozen => tree::stop_below(self.init).map(drop),
            None => tree::continue_below(self.init),
        }
    }

    /// Whether all processes but the init are frozen.
    pub(crate) fn is_frozen(&self) -> bool {
        match &self.cgroup {
            Some(cgroup) => cgroup.is_frozen(),
            None => tree::is_stopped_below(self.init).unwrap_or(false),
        }
    }

    /// Kills all processes. Call it again until [`Run::is_gone`]; frozen processes die too.
    pub(crate) fn kill(&self) {
        if self.containment.pid_namespace {
            if !self.init_reaped {
                // The init is our own child and not reaped, so its id is still valid. The kernel kills the
                // rest. The cgroup's kill would wait for a lock that the whole board shares.
                let _ = kill_process(self.init, Signal::KILL);
                self.group().into_iter().for_each(Cgroup::thaw_containers);
            }
            return;
        }
        if let Some(cgroup) = self.group() {
            cgroup.kill();
        }
        let _ = tree::kill_below(getpid());
    }

    /// Whether all processes are confirmed dead.
    ///
    /// The init of a PID namespace cannot be reaped before all other processes in it are dead. Without a
    /// namespace, the best answer is that no living process is found below the shim.
    pub(crate) fn is_gone(&mut self) -> bool {
        self.reap();
        self.init_reaped
            && !self.cgroup.as_ref().is_some_and(Cgroup::is_populated)
            && (self.containment.pid_namespace
                || tree::below(getpid()).is_ok_and(|all| all.iter().all(|it| it.is_dead())))
    }

    /// Whether the init is dead and reaped, for whatever reason.
    pub(crate) fn init_has_ended(&mut self) -> bool {
        self.reap();
        self.init_reaped
    }

    /// Whether the service may have executed anything.
    pub(crate) fn was_released(&self) -> bool {
        self.released
    }

    pub(crate) fn how(&self) -> Option<&Termination> {
        self.how.as_ref()
    }

    /// The service's process id, as seen on the board, once it exists.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.service.map(|pid| pid.as_raw_nonzero().get().unsigned_abs())
    }

    pub(crate) fn containment(&self) -> &Containment {
        &self.containment
    }

    /// Removes the cgroup. All processes must be gone.
    pub(crate) fn clean_up(&self, files: &Files) {
        if let Some(cgroup) = self.group() {
            cgroup.remove();
            let _ = fs::remove_file(files.cgroup());
        }
    }

    /// The cgroup with the service's processes, of version 1 or 2.
    fn group(&self) -> Option<&Cgroup> {
        self.cgroup.as_ref().or(self.freezer.as_ref())
    }

    /// Reaps the init and, if we are a subreaper, all adopted processes.
    fn reap(&mut self) {
        while let Ok(Some((pid, _))) = wait(WaitOptions::NOHANG) {
            self.init_reaped |= pid == self.init;
            self.ended[Source::Init as usize] = self.init_reaped;
        }
    }

    /// Searches `/proc`, because the init knows only the process id that its child has inside the namespace.
    fn find_service(&self) -> Option<Pid> {
        tree::below(self.init).ok()?.first().map(|process| process.pid)
    }
}
