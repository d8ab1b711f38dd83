//! `shim-inside`: the process that does the work. It has one thread, because it changes its user.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};

use hedgerow_containers::exec::{ExecError, Program, Running};
use hedgerow_containers::one_off::OneOff;
use hedgerow_images::copy::{self, CopyError, Shape};
use hedgerow_network::publish::supervisor_socket::SupervisorSocket;
use hedgerow_shim::tree;
use hedgerow_sys::beneath::Folder;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, kill_process_group, setsid, waitpid,
};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    CopyDetails, ExecDetails, HelperMessage, Host, Refusal, RefusalKind, Root, Work, data, failed,
    message_socket,
};

/// The bytes of a copy that are read or written at once.
const BUFFER_BYTES: usize = 64 << 10;

pub(crate) fn main() -> ExitCode {
    let _ = setsid();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|it| it.block_on(serve())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn serve() -> io::Result<()> {
    let agent = message_socket(UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?))?;
    let (work, saved) = agent.receive().await?;
    let ended = match work {
        Work::Exec(details, host) => exec(&agent, &details, host).await,
        Work::Get(details, root) => get(&agent, &details, root).await.map(|()| 0),
        Work::Put(details, root) => put(&agent, &details, root, saved).await.map(|()| 0),
    };
    agent.send(&ended.map_or_else(HelperMessage::Failed, HelperMessage::Ended), None).await
}

/// Returns the exit code.
async fn exec(agent: &SupervisorSocket, details: &ExecDetails, host: Host) -> Result<u8, Refusal> {
    if !details.one_off {
        return run(agent, details, host, None).await;
    }
    let Host::Container(service, name) = &host else {
        return Err(failed("a service that is a process has no containers"));
    };
    let one_off = OneOff::like(service, name)
        .ok_or_else(|| RefusalKind::NotRunning.because("the service still starts: try again"))?;
    let ended = run(agent, details, host, Some(&one_off)).await;
    one_off.remove().await;
    ended
}

async fn run(
    agent: &SupervisorSocket,
    details: &ExecDetails,
    host: Host,
    one_off: Option<&OneOff>,
) -> Result<u8, Refusal> {
    let mut children = signal(SignalKind::child())?;
    let (program, input) = start(details, host, one_off).await?;
    if details.detach {
        return Ok(agent.send(&HelperMessage::Started, None).await.map(|()| 0)?);
    }
    let sent = agent.send(&HelperMessage::Started, input.as_ref().map(AsFd::as_fd)).await;
    sent.inspect_err(|_| kill(program))?;
    drop(input);
    let signals = async {
        loop {
            if let Some(signal) = Signal::from_named_raw(agent.receive().await?.0) {
                let _ = kill_process_group(program, signal);
            }
        }
    };
    let ended = async {
        loop {
            if let Some((_, status)) = waitpid(Some(program), WaitOptions::NOHANG)? {
                let code = status.exit_status().or(status.terminating_signal().map(|it| 128 + it));
                return io::Result::Ok(code.and_then(|it| it.try_into().ok()).unwrap_or(u8::MAX));
            }
            children.recv().await;
        }
    };
    let ended: io::Result<u8> = tokio::select! {
        ended = ended => ended,
        gone = signals => gone,
    };
    Ok(ended.inspect_err(|_| kill(program))?)
}

/// Kills a program that is not reaped yet. The jobs of a shell have groups of their own.
fn kill(program: Pid) {
    let _ = kill_process_group(program, Signal::STOP);
    let _ = tree::kill_below(program);
    let _ = kill_process_group(program, Signal::KILL);
    let _ = kill_process(program, Signal::KILL);
}

/// Returns the program, and the other end of its terminal or of its input.
async fn start(
    details: &ExecDetails,
    host: Host,
    one_off: Option<&OneOff>,
) -> Result<(Pid, Option<OwnedFd>), Refusal> {
    if let Host::Process { owner: Some(owner), .. } = &host {
        owner.assume(false)?;
    }
    let terminal = details.terminal.filter(|_| !details.detach);
    let has_pipes = terminal.is_none() && !details.detach;
    let (input, ours) = (has_pipes && details.has_input).then(io::pipe).transpose()?.unzip();
    let output = || if has_pipes { Stdio::inherit() } else { Stdio::null() };
    let streams = [input.map_or_else(Stdio::null, Stdio::from), output(), output()];
    let (id, terminal) = match host {
        Host::Container(service, name) => {
            let ExecDetails { words, env, user, folder, .. } = details;
            let (user, folder) = (user.as_deref(), folder.as_deref());
            let program = Program { words, env, user, folder, terminal };
            if let Some(one_off) = one_off {
                one_off.start(&program, details.entrypoint.as_deref(), streams).await?
            } else {
                let container = Running::find(&service, &name).await.ok_or_else(|| {
                    RefusalKind::NotRunning.because(format!("container {name} does not run"))
                })?;
                container.start(&program, streams).await?
            }
        }
        Host::Process { folder, mut env, .. } => {
            let folder = folder.join(details.folder.as_deref().unwrap_or_default());
            std::env::set_current_dir(&folder).map_err(|why| {
                RefusalKind::CannotStart
                    .because(format!("cannot enter {}: {why}", folder.display()))
            })?;
            if terminal.is_some() {
                env.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
            }
            env.extend(details.env.clone());
            let (name, words) = details.words.split_first().ok_or(failed("no program is named"))?;
            let path = env.get("PATH").cloned().unwrap_or_default();
            let started = spawn((name, words), env, terminal, streams);
            started.map_err(|why| not_started(name, &path, &why))?
        }
    };
    Ok((id, terminal.or(ours.map(OwnedFd::from))))
}

/// The search also fails with "permission denied" if only a folder of `path` is closed to the user.
fn not_started(name: &str, path: &str, why: &io::Error) -> Refusal {
    let is_in_path = || std::env::split_paths(path).any(|folder| folder.join(name).exists());
    match why.kind() == ErrorKind::NotFound || !name.contains('/') && !is_in_path() {
        true => RefusalKind::NoProgram.because(format!("cannot start {name}: it is not found")),
        false => RefusalKind::CannotStart.because(format!("cannot start {name}: {why}")),
    }
}

/// Starts a program in a process group of its own. Returns it, and the other end of its terminal.
fn spawn(
    (name, words): (&String, &[String]),
    env: impl IntoIterator<Item = (String, String)>,
    terminal: Option<(u16, u16)>,
    [input, output, errors]: [Stdio; 3],
) -> io::Result<(Pid, Option<OwnedFd>)> {
    let Some((rows, columns)) = terminal else {
        let mut command = Command::new(name);
        command.args(words).env_clear().envs(env).process_group(0);
        let child = command.stdin(input).stdout(output).stderr(errors).spawn()?;
        return Ok((Pid::from_child(&child), None));
    };
    let plain = |error| match error {
        pty_process::Error::Io(error) => error,
        other => io::Error::other(other),
    };
    let (ours, theirs) = pty_process::blocking::open().map_err(plain)?;
    ours.resize(pty_process::Size::new(rows, columns)).map_err(plain)?;
    let command = pty_process::blocking::Command::new(name).args(words).env_clear().envs(env);
    Ok((Pid::from_child(&command.spawn(theirs).map_err(plain)?), Some(ours.into())))
}

async fn get(agent: &SupervisorSocket, details: &CopyDetails, root: Root) -> Result<(), Refusal> {
    let (root, path) = open(root, details).await?;
    agent.send(&HelperMessage::Started, None).await?;
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let output = BufWriter::with_capacity(BUFFER_BYTES, output);
    if let Some(label) = &details.data_path {
        return data::send(&root, (&path, label), &details.filter, output);
    }
    let name = details.name.as_deref().unwrap_or(".");
    Ok(copy::pack(&root, (&path, name), details.follow, output)?)
}

/// `saved` is the archive for the files that are overwritten.
async fn put(
    agent: &SupervisorSocket,
    details: &CopyDetails,
    root: Root,
    saved: Option<OwnedFd>,
) -> Result<(), Refusal> {
    let is_data = root.folder.is_ok();
    let (root, path) = open(root, details).await?;
    let lock = details.replaces.as_ref().map(|hash| data::lock_unchanged(&root, &path, hash));
    let (_lock, (input, theirs)) = (lock.transpose()?, io::pipe()?);
    agent.send(&HelperMessage::Started, Some(theirs.as_fd())).await?;
    drop(theirs);
    let shape = details.name.as_deref().map_or(Shape::Archive, Shape::One);
    let input = BufReader::with_capacity(BUFFER_BYTES, input);
    let (saved, service) = (saved.map(File::from), (is_data, details.is_stopped));
    match copy::unpack_into_data(&root, &path, (shape, details.keeps_owners), input, saved, service)
    {
        // A stop would not help, because only a running container has this path.
        Err(CopyError::OpenForWriting(file)) if !is_data => Err(failed(format!(
            "a program has {} open for writing. Give a destination in a volume that the compose file names",
            file.display()
        ))),
        copied => Ok(copied?),
    }
}

/// The root of a copy, and the path in it.
async fn open(root: Root, details: &CopyDetails) -> Result<(Folder, String), Refusal> {
    if let Some((service, name)) = &root.container
        && let Some(container) = Running::find(service, name).await
    {
        return Ok((container.into_root(), details.path.clone()));
    }
    let (real, path) = root.folder?;
    let folder = Folder::open_real(&real)
        .map_err(|why| failed(format!("cannot open {}: {why}", real.display())))?;
    root.owner.map_or(Ok(()), |owner| owner.assume(false))?;
    Ok((folder.into_root(), path))
}

impl From<ExecError> for Refusal {
    fn from(error: ExecError) -> Self {
        match error {
            ExecError::NoProgram(_) => RefusalKind::NoProgram.because(error),
            ExecError::CannotStart(_) => RefusalKind::CannotStart.because(error),
            ExecError::Io(_) => failed(error),
        }
    }
}

impl From<CopyError> for Refusal {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Missing(_) => RefusalKind::NotFound.because(error),
            CopyError::OpenForWriting(_) => RefusalKind::OpenForWriting.because(error),
            CopyError::ReadOnly(_) => RefusalKind::ReadOnly.because(error),
            _ => failed(error),
        }
    }
}
