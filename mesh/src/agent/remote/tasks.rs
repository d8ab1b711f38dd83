//! Executes the task of an operator.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;

use hedgerow_core::base::bounded::Blob;
use hedgerow_core::trust::remote::Task;
use hedgerow_sys::tasks::spawn_blocking;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, Command};

use super::session::Failure;
use crate::agent::Client;
use crate::remote::{CHUNK_BYTES_MAX, Channel, Frame};

/// Kills the process group of a program that is dropped before its end.
struct Program(Child);

/// Returns the exit code.
pub(super) async fn run(task: Task, client: &Client, channel: &Channel) -> Result<u8, Failure> {
    match task {
        Task::Status => {
            let status = serde_json::to_vec(&client.extended_status().await.map_err(failed)?)
                .map_err(failed)?;
            send_all(&status[..], Frame::Output, channel).await.map(|()| 0)
        }
        #[cfg(feature = "net")]
        Task::Logs(service) => super::logs::send(&client.home, &service, channel).await.map(|()| 0),
        #[cfg(feature = "net")]
        Task::Data(task) => {
            let answer = client.data(task).await.map_err(failed)?;
            send_all(&answer[..], Frame::Output, channel).await.map(|()| 0)
        }
        #[cfg(feature = "net")]
        Task::Service(task) => super::service::run(task, client, channel).await,
        Task::Exec(words) => {
            let words: Vec<&str> = words.iter().map(|word| &**word).collect();
            exec(start(&words, &client.home).await?, channel).await
        }
        _ => Err(failed("the program on this board does not have that command")),
    }
}

async fn start(words: &[&str], home: &Path) -> Result<Program, Failure> {
    let (program, arguments) = words.split_first().ok_or_else(|| failed("no program is named"))?;
    let mut command = Command::new(program);
    command.args(arguments).current_dir("/").process_group(0);
    command.env_clear().envs(inherited(home));
    #[cfg(feature = "workloads")]
    hedgerow_shim::memory::raise_oom_score_of(command.as_std_mut());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // A start reads the disk, which may stall.
    let started = spawn_blocking(move || command.spawn().map(Program)).await;
    let hint = if program.contains(' ') { "; for a line of shell, use `sh -c`" } else { "" };
    started.map_err(failed)?.map_err(|error| {
        Failure::new("cannot-start", format!("cannot start {program}: {error}{hint}"))
    })
}

/// The environment of a program on the board.
pub(super) fn inherited(home: &Path) -> impl Iterator<Item = (&'static str, OsString)> {
    let own = INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    own.chain([("HEDGEROW_HOME", home.into())])
}

async fn exec(mut program: Program, channel: &Channel) -> Result<u8, Failure> {
    let child = &mut program.0;
    let input = child.stdin.take();
    let (output, errors) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
    let ended = async {
        tokio::try_join!(
            send_all(output, Frame::Output, channel),
            send_all(errors, Frame::Errors, channel)
        )?;
        child.wait().await.map_err(failed)
    };
    let status = tokio::select! {
        status = ended => status?,
        failure = feed(input, channel) => return Err(failure),
    };
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}

/// Forwards the input until the channel closes.
async fn feed(mut pipe: Option<ChildStdin>, channel: &Channel) -> Failure {
    while let Some(open) = &mut pipe {
        match channel.receive().await {
            Ok(Frame::Input(bytes)) if open.write_all(&bytes).await.is_ok() => {}
            // The input has ended, or the program does not want more.
            Ok(_) => pipe = None,
            Err(closed) => return closed.into(),
        }
    }
    std::future::pending().await
}

pub(super) async fn send_all(
    mut source: impl AsyncRead + Unpin,
    frame: fn(Blob<CHUNK_BYTES_MAX>) -> Frame,
    channel: &Channel,
) -> Result<(), Failure> {
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    while let count @ 1.. = source.read(&mut buffer).await.map_err(failed)? {
        channel.send(frame(buffer[..count].to_vec().try_into().map_err(failed)?)).await?;
    }
    Ok(())
}

pub(super) fn failed(why: impl ToString) -> Failure {
    Failure::new("failed", why)
}

impl Drop for Program {
    fn drop(&mut self) {
        // A child has an id only until it is reaped, so the id cannot belong to another process.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The variables that a program inherits. All others are settings of the agent and of its systemd unit.
const INHERITED: [&str; 5] = ["PATH", "HOME", "USER", "LANG", "TZ"];
