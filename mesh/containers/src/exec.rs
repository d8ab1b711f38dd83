//! Runs an additional program in a running container, and gives access to the container's files.
//!
//! The caller is a process in the namespaces and the cgroup of the service ([`hedgerow_shim::enter`]). The supervisor takes
//! no part, so this also works with a supervisor of an earlier release.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, IoSliceMut, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use hedgerow_sys::beneath::Folder;
use oci_spec::runtime::{BoxBuilder, Capabilities, Process};
use rustix::fs::{MemfdFlags, Mode, memfd_create};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, getpid, set_child_subreaper, umask};

use super::plan::Plan;
use super::runc::Runc;
use super::user::User;
use super::{apparmor, bundle, memory};

/// A container that runs.
#[derive(Debug)]
pub struct Running {
    pub(super) service: PathBuf,
    pub(super) runc: Runc,
    pub(super) root: Folder,
}

/// A program to run, with the settings that differ from the container's main process.
#[derive(Debug)]
pub struct Program<'a> {
    /// The program and its arguments.
    pub words: &'a [String],
    /// Additional environment variables.
    pub env: &'a BTreeMap<String, String>,
    /// `user` or `user:group`.
    pub user: Option<&'a str>,
    /// The working directory.
    pub folder: Option<&'a str>,
    /// The rows and columns of its terminal, if it gets one.
    pub terminal: Option<(u16, u16)>,
}

/// Why a program was not started.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The container has no such program.
    #[error("{0}")]
    NoProgram(String),
    /// The program, the user or the folder cannot be used.
    #[error("{0}")]
    CannotStart(String),
    /// An I/O error on the board.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Running {
    /// None: the container does not run.
    pub async fn find(service: &Path, name: &str) -> Option<Self> {
        let runc = Runc::new(service, name);
        let first = runc.first_process().await?;
        let root = Folder::open_root(format!("/proc/{first}/root")).ok()?;
        // If the container has exited meanwhile, the pid may now belong to a process that sees the board's files.
        (runc.first_process().await? == first).then(|| Self { service: service.into(), runc, root })
    }

    /// The root of the container with all its mounts. No path can escape from this root.
    pub fn into_root(self) -> Folder {
        self.root
    }

    /// Starts a program as a child of this process. Returns the pid, and the master side of the program's terminal.
    ///
    /// # Errors
    /// The program was not started.
    pub async fn start(
        &self,
        program: &Program<'_>,
        streams: [Stdio; 3],
    ) -> Result<(Pid, Option<OwnedFd>), ExecError> {
        umask(Mode::WGRP | Mode::WOTH);
        apparmor::refresh(&self.runc.bundle);
        // The environment has secrets, so it stays in memory.
        let mut process = in_memory()?;
        process
            .write_all(&serde_json::to_vec(&self.describe(program)?).map_err(io::Error::from)?)?;
        let path = path_of(&process);
        let verb = ["exec".as_ref(), "--process".as_ref(), path.as_os_str()];
        let _no_checkpoint = memory::between_checkpoints(&self.service)?;
        launch(&self.runc, &verb, program.terminal.is_some(), streams).await
    }

    /// The OCI process spec of the container's main process, adjusted for `program`.
    pub(super) fn describe(&self, program: &Program<'_>) -> Result<Process, ExecError> {
        let process = bundle::read(&self.runc.bundle)?.process_mut().take();
        let mut process =
            process.ok_or_else(|| io::Error::other("the container has no process"))?;
        let inherited = process.env().iter().flatten().filter_map(|pair| pair.split_once('='));
        let mut env: BTreeMap<_, _> =
            inherited.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        if let Some(user) = program.user {
            self.change_user(user, &mut process, &mut env)?;
        }
        if let Some((rows, columns)) = program.terminal {
            env.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
            let size = BoxBuilder::default().height(rows).width(columns).build();
            process.set_console_size(Some(size.map_err(io::Error::other)?));
        }
        env.extend(program.env.clone());
        process.set_env(Some(env.iter().map(|(name, value)| format!("{name}={value}")).collect()));
        process.set_terminal(Some(program.terminal.is_some()));
        process.set_args(Some(program.words.into()));
        if let Some(folder) = program.folder {
            process.set_cwd(process.cwd().join(folder));
        }
        Ok(process)
    }

    fn change_user(
        &self,
        wanted: &str,
        process: &mut Process,
        env: &mut BTreeMap<String, String>,
    ) -> Result<(), ExecError> {
        let plan = Plan::load(&self.service).map_err(io::Error::other)?;
        let planned = plan.containers.iter().find(|it| it.container.name == self.runc.name);
        let planned = planned.ok_or_else(|| io::Error::other("the container has no plan"))?;
        // Many containers make their users when they start, so the image does not know them.
        let user = User::find(&self.root.proc_path(), wanted, &planned.container.groups)
            .map_err(|why| ExecError::CannotStart(why.to_string()))?;
        let all = process.capabilities().as_ref().and_then(|it| it.bounding().clone());
        let all = all.unwrap_or_default();
        let held = if user.uid == 0 { all.clone() } else { Capabilities::new() };
        process.set_user(user.describe());
        process.set_capabilities(Some(bundle::capability_sets(all, held)));
        let has_home = planned.container.env.contains_key("HOME")
            || planned.image.env.iter().any(|pair| pair.starts_with("HOME="));
        if !has_home {
            env.insert("HOME".to_owned(), user.home.unwrap_or_else(|| "/".to_owned()));
        }
        Ok(())
    }
}

/// Lets a command of runc start a child of this process. Returns its pid, and the master side of its terminal.
pub(super) async fn launch(
    runc: &Runc,
    verb: &[&OsStr],
    has_terminal: bool,
    [input, output, errors]: [Stdio; 3],
) -> Result<(Pid, Option<OwnedFd>), ExecError> {
    // runc ends as soon as the program runs.
    set_child_subreaper(Some(getpid())).map_err(io::Error::from)?;
    let (bundle, log) = (File::open(&runc.bundle)?, in_memory()?);
    let [pid_file, socket] = ["pid", "sock"]
        .map(|end| TempFile(path_of(&bundle).join(format!("exec-{}.{end}", getpid()))));
    let mut command = runc.command();
    command.arg("--log").arg(path_of(&log)).args(["--log-format", "json"]).args(verb);
    command.args(["--detach", "--pid-file"]).arg(&pid_file.0);
    let console = has_terminal.then(|| UnixListener::bind(&socket.0)).transpose()?;
    if console.is_some() {
        command.arg("--console-socket").arg(&socket.0);
    }
    command.arg(&runc.name).stdin(input).stdout(output).stderr(errors);
    if !command.status().await?.success() {
        return Err(explain(Runc::last_error_in(&path_of(&log))));
    }
    let id = fs::read_to_string(&pid_file.0)?.trim().parse().ok().and_then(Pid::from_raw);
    let id = id.ok_or_else(|| io::Error::other("runc has not reported the id of the program"))?;
    Ok((id, console.as_ref().map(receive_terminal).transpose()?))
}

/// A file that is removed when this is dropped.
struct TempFile(PathBuf);

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn in_memory() -> io::Result<File> {
    Ok(memfd_create("exec", MemfdFlags::CLOEXEC)?.into())
}

/// A path by which runc finds an open file of this process. The path is short enough for a socket address.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", getpid(), file.as_raw_fd()).into()
}

/// Receives the terminal, which runc has sent before it exited.
fn receive_terminal(console: &UnixListener) -> io::Result<OwnedFd> {
    console.set_nonblocking(true)?;
    let (runc, _) = console.accept()?;
    let (mut name, mut space) =
        ([0; 64], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    recvmsg(runc.as_fd(), &mut [IoSliceMut::new(&mut name)], &mut control, flags)?;
    let terminal = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(mut all)) => all.next(),
        _ => None,
    };
    terminal.ok_or_else(|| io::Error::other("runc has sent no terminal"))
}

/// runc has one exit code for all failures, so its message decides, as it does for docker.
fn explain(message: Option<String>) -> ExecError {
    let message = message.unwrap_or_else(|| "runc has failed without a reason".to_owned());
    let is_missing = message.contains("not found") || message.contains("no such file");
    match message.strip_prefix("exec: ") {
        Some(why) if is_missing => ExecError::NoProgram(format!("cannot start {why}")),
        Some(why) => ExecError::CannotStart(format!("cannot start {why}")),
        None => ExecError::CannotStart(message.replace(" set in config.json", "")),
    }
}
