//! The interface between the agent and its runtimes, and the first runtime: a process with a state folder.
//!
//! A [`Runtime`] starts instances. The agent then controls each one through its [`Handle`]. The handle is the same for
//! every runtime, because it talks to a shim. So `start` guarantees that the handle can kill the instance, and that the
//! shim can do so without any agent.
//!
//! The calls here block, with timeouts: spawning takes milliseconds, an answer microseconds. In async code, use a
//! blocking worker for [`Runtime`], and use [`Handle::connection`] as documented there. With this runtime, the content
//! of the state folder can be replicated, but never the memory. The code for that is elsewhere.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::address::FloatingAddress;
use hedgerow_core::service::health::Health;
use rustix::event::PollFlags;
use rustix::process::geteuid;

use super::CheckError;
use super::cgroup::{self, Cgroup};
use super::client::{ClientError, Connection, after, ready_before};
use super::dry_run::DryRun;
use super::file_server::WriteLog;
use super::handle::{ANSWER_WAIT, Handle};
use super::instance::{DataFolder, Extras, Files, Instance, InstanceError};
use super::owner::Owner;
use super::program::ProgramLookup;
use super::scope::Scopes;
use super::wire::{Containment, Exit};

/// Makes instances run on this board.
pub trait Runtime {
    /// How the processes of a service are contained here. If that does not [hold
    /// descendants](Containment::holds_descendants), the command `why` reports "descendants uncontained".
    ///
    /// # Errors
    /// If the shim's program cannot be run.
    fn probe(&self) -> Result<Containment, RuntimeError>;

    /// Makes a shim for this instance, which does not run yet.
    ///
    /// # Errors
    /// [`RuntimeError::AlreadyRunning`] if a shim of the same service and ordinal is alive: adopt it.
    fn prepare(&self, instance: &Instance) -> Result<Handle, RuntimeError>;

    /// Makes a shim and starts the instance under a lease that ends at `until` (lease clock, ns).
    ///
    /// # Errors
    /// As `prepare`, and any refusal of the shim. After a refusal, no process of the instance runs.
    fn start(&self, instance: &Instance, until: u64) -> Result<Handle, RuntimeError> {
        let mut handle = self.prepare(instance)?;
        if let Err(error) = handle.start(until) {
            // A shim that still waits for a start would block the next shim.
            let _ = handle.kill();
            return Err(error.into());
        }
        Ok(handle)
    }

    /// Finds the instances of an earlier agent. Running services continue unchanged, with the same process id.
    ///
    /// # Errors
    /// If the folder cannot be read. An error of one instance does not hide the others.
    fn adopt(&self) -> Result<Vec<Found>, RuntimeError>;
}

/// What an agent finds in an instance's folder.
#[derive(Debug)]
#[non_exhaustive]
pub enum Found {
    /// The shim is alive, and the handle is subscribed to its notices.
    Running(Box<Handle>),
    /// The instance has ended, and its exit is recorded.
    Ended {
        /// The files of the instance.
        files: Files,
        /// The specification of the instance.
        instance: Instance,
        /// How it ended.
        exit: Exit,
    },
    /// The shim was killed, or the board was reset, so it is unknown how the service ended. Contained
    /// processes are dead.
    Died {
        /// The files of the instance.
        files: Files,
        /// The specification of the instance.
        instance: Instance,
    },
    /// A shim is there but does not answer, or its files are malformed.
    Unclear {
        /// The files of the instance.
        files: Files,
        /// What went wrong.
        error: RuntimeError,
    },
}

/// What can go wrong with a runtime.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RuntimeError {
    /// The instance is invalid.
    #[error(transparent)]
    Instance(#[from] InstanceError),
    /// The shim refused or does not answer.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The instance runs already.
    #[error("{service}.{ordinal} has a living shim in {dir}: adopt it or kill it first")]
    AlreadyRunning {
        /// The service.
        service: String,
        /// Which instance.
        ordinal: u16,
        /// The folder of the running shim.
        dir: PathBuf,
    },
    /// The shim could not be started.
    #[error("cannot start a shim with {program}: {what}")]
    Launch {
        /// The program.
        program: PathBuf,
        /// The error message.
        what: String,
    },
    /// Another program has the port.
    #[error(
        "its port {port} ({name}) is in use on this board already: end what uses it, or give the service another port in its file (without a number it gets a free one)"
    )]
    PortTaken {
        /// The name of the port in the service file.
        name: String,
        /// The port number.
        port: u16,
    },
    /// A file could not be used.
    #[error("{path}: {source}")]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

/// Runs services as processes under shims.
#[derive(Clone, Debug)]
pub struct ProcessRuntime {
    program: PathBuf,
    folder: PathBuf,
    disk: Option<PathBuf>,
    data: Option<DataFolder>,
    owner: Option<Owner>,
    addresses: Vec<FloatingAddress>,
    containers: Vec<String>,
    health: Health,
    log: Option<WriteLog>,
    pauses: bool,
    scopes: Arc<Scopes>,
}

impl ProcessRuntime {
    /// `program` runs the shims, see [`super::dispatch`]; `folder` holds a folder for each instance
    /// and belongs on tmpfs. See [`ProcessRuntime::with_disk`].
    ///
    /// # Errors
    /// If the folder can be neither found nor made.
    pub fn new(program: &Path, folder: &Path) -> Result<Self, RuntimeError> {
        make_folder(folder)?;
        let (program, folder) = (program.to_owned(), folder.to_owned());
        let (disk, data, owner) = (None, None, None);
        let (addresses, containers, health, log, pauses, scopes) = Default::default();
        Ok(Self {
            program,
            folder,
            disk,
            data,
            owner,
            addresses,
            containers,
            health,
            log,
            pauses,
            scopes,
        })
    }

    /// Keeps the output and the exit statuses of instances in this folder, which may be on a disk. Instances that an
    /// earlier agent has started with all their files in this folder are adopted, too.
    #[must_use]
    pub fn with_disk(self, disk: &Path) -> Self {
        Self { disk: (disk != self.folder).then(|| disk.to_owned()), ..self }
    }

    /// Hides this folder from the services that are started from now on, except for their own part. `Status`
    /// says whether that works ([`Containment::data_hidden`]).
    #[must_use]
    pub fn hiding(self, data: DataFolder) -> Self {
        Self { data: Some(data), ..self }
    }

    /// The program that runs the shims.
    #[doc(hidden)]
    pub fn program(&self) -> &Path {
        &self.program
    }

    /// The files of one instance.
    ///
    /// # Errors
    /// If the path is too long for sockets.
    pub fn files(&self, service: &str, ordinal: u16) -> Result<Files, RuntimeError> {
        let name = format!("{service}.{ordinal}");
        let files = Files::new(&self.folder.join(&name))?;
        Ok(match &self.disk {
            Some(disk) => files.with_disk(disk.join(name)),
            None => files,
        })
    }

    /// Runs the shim executable, if possible in its own systemd scope.
    fn run(&self, name: &str, args: &[&OsStr]) -> Result<String, RuntimeError> {
        let failed = |what: String| RuntimeError::Launch { program: self.program.clone(), what };
        let failed_io = |error: io::Error| failed(error.to_string());
        let mut child = match self.scopes.spawn(name, &self.program, args) {
            Some(child) => child,
            None => Command::new(&self.program)
                .args(args)
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .map_err(failed_io)?,
        };
        let (mut message, mut error_output) = (String::new(), String::new());
        if let (Some(mut out), Some(mut err)) = (child.stdout.take(), child.stderr.take()) {
            // The launcher ends when its output ends, or after an error message.
            if !ready_before(&out, PollFlags::IN, after(LAUNCH_WAIT)).map_err(failed_io)? {
                let _ = child.kill();
                error_output = format!("no answer within {LAUNCH_WAIT:?}; ");
            }
            out.read_to_string(&mut message).map_err(failed_io)?;
            err.read_to_string(&mut error_output).map_err(failed_io)?;
        }
        let status = child.wait().map_err(failed_io)?;
        if status.success() {
            Ok(message)
        } else {
            Err(failed(format!("{}{status}", with_separator(error_output))))
        }
    }

    fn inspect(files: Files) -> Found {
        let instance = match Instance::load(&files) {
            Ok(instance) => instance,
            Err(error) => return Found::Unclear { files, error: error.into() },
        };
        match Handle::open(files.clone()) {
            Ok(handle) => return Found::Running(Box::new(handle)),
            // The shim may have exited after we connected. Then it has written how the service ended.
            Err(ClientError::NobodyThere { .. } | ClientError::HungUp { .. }) => {}
            Err(error) => return Found::Unclear { files, error: error.into() },
        }
        match Exit::load(&files) {
            Some(exit) => Found::Ended { files, instance, exit },
            None => {
                sweep_cgroup(&files);
                Found::Died { files, instance }
            }
        }
    }
}

impl ProcessRuntime {
    /// Keeps the files of shims one folder deeper, where [`Runtime::adopt`] of the original does not search.
    #[must_use]
    pub fn below(self, name: &str) -> Self {
        Self { folder: self.folder.join(name), disk: self.disk.map(|disk| disk.join(name)), ..self }
    }

    /// Starts services as this user from now on. `None`: as the user of the agent.
    #[must_use]
    pub fn owned_by(self, owner: Option<Owner>) -> Self {
        Self { owner, ..self }
    }

    /// Gives these floating addresses to services that are started from now on.
    #[must_use]
    pub fn with_addresses(self, addresses: Vec<FloatingAddress>) -> Self {
        Self { addresses, ..self }
    }

    /// Gives each of these containers a log of its own, in services that are started from now on.
    #[must_use]
    pub fn with_containers(self, containers: Vec<String>) -> Self {
        Self { containers, ..self }
    }

    /// Records how the services that are started from now on are checked, for an agent that adopts them.
    #[must_use]
    pub fn with_health(self, health: Health) -> Self {
        Self { health, ..self }
    }

    /// Mounts a file server over the state folder of services that are started from now on.
    #[must_use]
    pub fn with_log(self, log: Option<WriteLog>) -> Self {
        Self { log, ..self }
    }

    /// Whether the end of the lease [pauses](super::wire::Notice::Paused) the services that are started from now on,
    /// where that is possible. By default it kills them.
    #[must_use]
    pub fn with_pauses(self, pauses: bool) -> Self {
        Self { pauses, ..self }
    }

    /// The program and arguments that run the health command of an instance once, see [`super::check`].
    pub fn health_command(&self, handle: &Handle) -> Vec<OsString> {
        let (dir, shim) = (handle.files().dir(), handle.shim_pid().to_string());
        let program = self.program.clone();
        vec![
            program.into(),
            "shim".into(),
            "--dir".into(),
            dir.into(),
            "--check".into(),
            shim.into(),
        ]
    }

    /// Checks whether the program of a service could be started here.
    ///
    /// # Errors
    /// Why the program could not be started. The message is written for users.
    pub fn check(&self, lookup: ProgramLookup, files: &Files) -> Result<(), CheckError> {
        match self.owner.clone() {
            Some(owner) if geteuid().is_root() => {
                let (data, sockets) = (self.data.clone(), files.dir().to_owned());
                DryRun { owner, data, sockets, lookup }.run(&self.program)
            }
            _ => Ok(lookup.find()?),
        }
    }
}

impl Runtime for ProcessRuntime {
    fn probe(&self) -> Result<Containment, RuntimeError> {
        let message = self.run("probe", &["shim", "--probe"].map(OsStr::new))?;
        serde_json::from_str(&message).map_err(|error| RuntimeError::Launch {
            program: self.program.clone(),
            what: format!("its probe is not understood: {error}"),
        })
    }

    fn prepare(&self, instance: &Instance) -> Result<Handle, RuntimeError> {
        let files = self.files(&instance.service, instance.ordinal)?;
        make_folder(files.dir())?;
        make_folder(files.disk())?;
        // An earlier agent may have started the instance with all files on the disk.
        let earlier = Files::new(files.disk()).ok().filter(|it| it.instance().exists());
        for files in earlier.iter().chain([&files]) {
            match Connection::open(files, ANSWER_WAIT) {
                Err(ClientError::NobodyThere { .. } | ClientError::HungUp { .. }) => {}
                Ok(_) | Err(_) => {
                    return Err(RuntimeError::AlreadyRunning {
                        service: instance.service.clone(),
                        ordinal: instance.ordinal,
                        dir: files.dir().to_owned(),
                    });
                }
            }
            sweep_cgroup(files);
        }
        if let Some(earlier) = earlier {
            earlier.remove_runtime_files();
        }
        let extras = Extras {
            data: self.data.clone(),
            owner: self.owner.clone(),
            addresses: self.addresses.clone(),
            health: self.health.clone(),
            containers: self.containers.clone(),
            log: self.log.clone(),
            pauses: self.pauses,
            ..Extras::default()
        };
        instance.save_with(&files, extras)?;
        let name = format!("{}.{}", instance.service, instance.ordinal);
        self.run(&name, &["shim".as_ref(), "--dir".as_ref(), files.dir().as_os_str()])?;
        Ok(Handle::open(files)?)
    }

    fn adopt(&self) -> Result<Vec<Found>, RuntimeError> {
        cgroup::sweep();
        let mut dirs = Vec::new();
        for folder in self.disk.iter().filter(|disk| disk.exists()).chain([&self.folder]) {
            let failed = |source| RuntimeError::Io { path: folder.clone(), source };
            for entry in fs::read_dir(folder).map_err(failed)? {
                let dir = entry.map_err(failed)?.path();
                if dir.join(Files::INSTANCE).exists() && dirs.len() < INSTANCES_MAX {
                    dirs.push(dir);
                }
            }
        }
        dirs.sort();
        // No shim can listen in a folder whose path is too long.
        Ok(dirs.iter().filter_map(|dir| Files::find(dir).ok()).map(Self::inspect).collect())
    }
}

/// `count` ports that no TCP socket of this board uses, all different.
///
/// The ports are bound to port 0 and released again. So another program may take one before the service binds
/// it. Then the service fails to start, and is started again with other ports. Services that can inherit
/// bound sockets would avoid this.
///
/// # Errors
/// If the board is out of ports or file descriptors.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    // All ports stay bound until the last is chosen. Otherwise one might be chosen twice.
    let held: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))
        .collect::<Result<_, _>>()?;
    held.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// Whether another program on this board serves on this port, on the loopback interface or on all interfaces.
/// Clients of the service might reach that program instead.
pub fn is_taken(port: u16) -> bool {
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn make_folder(path: &Path) -> Result<(), RuntimeError> {
    let failed = |source| RuntimeError::Io { path: path.to_owned(), source };
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)
}

/// Kills and removes the cgroup that a killed shim left behind.
fn sweep_cgroup(files: &Files) {
    let Ok(path) = fs::read_to_string(files.cgroup()) else { return };
    let path = PathBuf::from(path);
    // The name shows that the cgroup is ours, whatever happened to the file.
    let is_ours = path
        .file_name()
        .is_some_and(|it| it.as_encoded_bytes().starts_with(cgroup::PREFIX.as_bytes()));
    if is_ours && !Cgroup::left_at(path).kill_and_remove(SWEEP_WAIT) {
        // One of its processes does not die. The next agent tries again.
        return;
    }
    let _ = fs::remove_file(files.cgroup());
}

fn with_separator(error_text: String) -> String {
    let error_text = error_text.trim();
    if error_text.is_empty() { String::new() } else { format!("{error_text}; ") }
}

/// How long a shim may take to start, on a board whose SD card stalls.
pub const LAUNCH_WAIT: Duration = Duration::from_secs(10);
/// How long the processes that an old shim left may take to die.
pub const SWEEP_WAIT: Duration = Duration::from_secs(1);
/// The maximum number of instances on one board.
pub const INSTANCES_MAX: usize = 1_024;
