//! `exec` and `cp` on their target: passes the bytes between a channel and the [helper](crate::runtime::inside).

use std::fs::File;
use std::future::pending;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use hedgerow_copies::aside::Why;
use hedgerow_core::base::bounded::Blob;
use hedgerow_core::trust::remote::{ServiceTask, Verb};
use hedgerow_network::publish::supervisor_socket::SupervisorSocket;
use hedgerow_sys::tasks::spawn_blocking;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::Child;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::service::details;
use super::session::Failure;
use super::tasks::{failed, inherited, send_all};
use crate::agent::Client;
use crate::remote::states::on_thread;
use crate::remote::{CHUNK_BYTES_MAX, Channel, Frame};
use crate::runtime::inside::{CopyDetails, ExecDetails, HelperMessage, Refusal, Work};
use crate::runtime::start_locks::StartLock;

/// Background processes may hold the output open. So after the program exits, the output is read for this time at most.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum bytes that are still read after `LINGER`. No pipe buffers more.
const LEFT_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a helper's error output.
const STDERR_BYTES_MAX: u64 = 512;

/// Returns the exit code.
pub(super) async fn run(
    task: ServiceTask,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    match task.verb {
        Verb::PutFiles => put(task, client, channel).await,
        _ => run_helper(task, None, client, channel).await,
    }
}

/// Copies files into a service. The output is the path at which the overwritten files are set aside.
async fn put(task: ServiceTask, client: &Client, channel: &Channel) -> Result<u8, Failure> {
    let CopyDetails { path, data_path, is_stopped, .. } = details(&task)?;
    let path = data_path.unwrap_or(path);
    let start_lock = if is_stopped { Some(lock_start(&task, client).await?) } else { None };
    if is_stopped && let Some(why) = client.why_not_writable(&task.service).await? {
        let message = format!("nothing is copied into {}: {why}. Start it first", task.service);
        return Err(Failure::new("not-running", message));
    }
    let aside = client.site(task.service.clone()).await.map_err(failed)?.aside();
    let about =
        format!("the files that `cp` to {path:.200} has overwritten: `tar -xf` unpacks them");
    let (why, (opened, archive)) = (Why::new("overwritten", about), oneshot::channel());
    let saved = on_thread(move || {
        // This thread ends only after the helper, also if the task is cancelled.
        let _start_lock = start_lock;
        aside.collect("files.tar", why, |it| drop(opened.send(it)))
    });
    let ended = match archive.await {
        Ok(archive) => run_helper(task, Some(archive), client, channel).await,
        Err(closed) => Err(failed(closed)),
    };
    let saved = saved.await?.map_err(|why| failed(format!("cannot set files aside: {why}")))?;
    if let Some(path) = saved {
        send_all(path.as_os_str().as_encoded_bytes(), Frame::Output, channel).await?;
    }
    ended
}

async fn lock_start(task: &ServiceTask, client: &Client) -> Result<StartLock, Failure> {
    client.lock_start(task.service.clone()).await.map_err(failed)?.ok_or_else(|| {
        let message = format!("{} has been started meanwhile: repeat the command", task.service);
        Failure::new("conflict", message)
    })
}

/// The helper gets `archive` with its work.
async fn run_helper(
    task: ServiceTask,
    archive: Option<File>,
    client: &Client,
    channel: &Channel,
) -> Result<u8, Failure> {
    refuse_trial(&task, client).await?;
    let (mut site, home) =
        (client.site(task.service.clone()).await.map_err(failed)?, client.home.clone());
    // This blocks: it reads the disk, and the lookup of a user may query a server.
    let started = spawn_blocking(move || {
        let work = match task.verb {
            Verb::Exec => match details::<ExecDetails>(&task)? {
                details if details.on_board => {
                    let text = |(name, value): (&str, std::ffi::OsString)| {
                        (name.to_owned(), value.to_string_lossy().into_owned())
                    };
                    site.exec_on_board(details, inherited(&home).map(text).collect())?
                }
                details => site.exec(details)?,
            },
            verb => site.copy(details(&task)?, verb == Verb::PutFiles)?,
        };
        Ok::<_, Failure>((work, site.spawn()?))
    });
    let (work, (helper, mut child)) = started.await.map_err(failed)??;
    let answer = async {
        helper.send(&work, archive.as_ref().map(AsFd::as_fd)).await?;
        helper.receive().await
    };
    match answer.await {
        Ok((HelperMessage::Started, end)) => {
            let has_terminal = matches!(&work, Work::Exec(it, _) if it.terminal.is_some());
            forward_io((&helper, child), end, has_terminal, channel).await
        }
        Ok((HelperMessage::Failed(refusal), _)) => Err(refusal.into()),
        _ => {
            let mut why = String::new();
            if let Some(errors) = child.stderr.take() {
                let _ = errors.take(STDERR_BYTES_MAX).read_to_string(&mut why).await;
            }
            Err(match &work {
                _ if why.is_empty() => service_ended(),
                // The helper cannot enter a service that starts or ends. With this code, the reader of a volume tries again.
                Work::Get(it, _) if it.data_path.is_some() => Failure::new("ended", why.trim()),
                _ => failed(why.trim()),
            })
        }
    }
}

/// A failed trial would drop what the task has written.
async fn refuse_trial(task: &ServiceTask, client: &Client) -> Result<(), Failure> {
    let name = task.service.clone();
    let is_barred =
        client.query(move |_, node| node.bars_clients(&node.directory().instance_named(&name)));
    if !matches!(task.verb, Verb::Exec | Verb::PutFiles) || !is_barred.await.map_err(failed)? {
        return Ok(());
    }
    let advice = "try again when that has ended; `logs` shows what it does";
    Err(Failure::new(
        "on-trial",
        format!("a new version of {} is on trial: {advice}", task.service),
    ))
}

/// Forwards input and output until the program exits. `end` is this side of the program's terminal or input pipe.
async fn forward_io(
    (helper, mut child): (&SupervisorSocket, Child),
    end: Option<OwnedFd>,
    has_terminal: bool,
    channel: &Channel,
) -> Result<u8, Failure> {
    let share = |end: &OwnedFd| end.try_clone().map_err(failed);
    end.iter().try_for_each(|it| rustix::io::ioctl_fionbio(it, true)).map_err(failed)?;
    let terminal = end.as_ref().filter(|_| has_terminal).map(share).transpose()?;
    let screen = terminal.as_ref().map(share).transpose()?;
    let screen = screen.map(pipe::Receiver::from_owned_fd_unchecked).transpose().map_err(failed)?;
    let input = end.map(pipe::Sender::from_owned_fd_unchecked).transpose().map_err(failed)?;
    let ended_at = watch::Sender::new(None);
    let result = async {
        let message = helper.receive().await;
        ended_at.send_replace(Some(Instant::now()));
        Ok(message)
    };
    let output = async {
        tokio::try_join!(
            result,
            send_output(screen, Frame::Output, &ended_at, channel),
            send_output(child.stdout.take(), Frame::Output, &ended_at, channel),
            send_output(child.stderr.take(), Frame::Errors, &ended_at, channel),
        )
    };
    let (message, ..) = tokio::select! {
        ended = output => ended?,
        failure = forward_input(input, terminal, helper, channel) => return Err(failure),
    };
    match message {
        Ok((HelperMessage::Ended(code), _)) => Ok(code),
        Ok((HelperMessage::Failed(refusal), _)) => Err(refusal.into()),
        _ => Err(service_ended()),
    }
}

async fn send_output(
    source: Option<impl AsyncRead + Unpin>,
    frame: fn(Blob<CHUNK_BYTES_MAX>) -> Frame,
    ended_at: &watch::Sender<Option<Instant>>,
    channel: &Channel,
) -> Result<(), Failure> {
    let Some(mut source) = source else { return Ok(()) };
    let (mut buffer, mut ended_at, mut late) = (vec![0; CHUNK_BYTES_MAX], ended_at.subscribe(), 0);
    while late < LEFT_BYTES_MAX {
        let lingered = async {
            let ended = ended_at.wait_for(Option::is_some).await.ok().and_then(|it| *it);
            sleep_until(ended.unwrap_or_else(Instant::now) + LINGER).await;
        };
        let read = tokio::select! {
            biased;
            read = source.read(&mut buffer) => read,
            () = lingered => break,
        };
        // A terminal has no end of file. It fails when no program has it open.
        let Ok(count @ 1..) = read else { break };
        if ended_at.borrow().is_some_and(|it| it.elapsed() > LINGER) {
            late += count;
        }
        channel.send(frame(buffer[..count].to_vec().try_into().map_err(failed)?)).await?;
    }
    Ok(())
}

/// Forwards input, terminal sizes and signals until the channel closes.
async fn forward_input(
    mut input: Option<pipe::Sender>,
    terminal: Option<OwnedFd>,
    helper: &SupervisorSocket,
    channel: &Channel,
) -> Failure {
    loop {
        match (channel.receive().await, &mut input) {
            (Ok(Frame::Input(bytes)), Some(open)) => {
                if open.write_all(&bytes).await.is_err() {
                    // The program does not want more, and the other side need not send it.
                    return pending().await;
                }
            }
            (Ok(Frame::InputEnd), _) => input = None,
            (Ok(Frame::Resize { rows, columns }), _) => {
                let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
                let _ = terminal.as_ref().map(|it| tcsetwinsize(it, size));
            }
            // A send error is ignored: `forward_io` notices if the helper has exited.
            (Ok(Frame::Signal(number)), _) => drop(helper.send(&number, None).await),
            (Ok(_), _) => {}
            (Err(closed), _) => return closed.into(),
        }
    }
}

fn service_ended() -> Failure {
    Failure::new("ended", "the service has ended before the command did")
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal.kind.code(), refusal.message)
    }
}
