//! Commands that another board carries out: `exec`, `status BOARD`, and `logs` of a service there.

use std::io::{self, Read as _};
use std::time::Duration;

use hedgerow::control::schema::{NodeView, Status};
use hedgerow::net::remote::{CHUNK_BYTES_MAX, Channel, Closed, Frame};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::trust::remote::{REQUEST_BYTES_MAX, Task, WORDS_MAX};
use serde_json::Value;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::{text, which};

/// Runs a program on a board, and ends this process with the program's exit code.
///
/// # Errors
/// The program did not start, or its end is unknown.
pub(crate) async fn exec(context: &Context, board: &str, words: &[String], stdin: bool) -> Outcome {
    let words: Result<Vec<_>, _> = words.iter().map(|word| Text::try_from(word.as_str())).collect();
    let task = Task::Exec(words.and_then(TryInto::try_into).map_err(|_| too_long())?);
    let board = which::board(context, board).await?;
    let channel = begin(context, &board, task).await?;
    let output = async {
        loop {
            match channel.receive().await {
                Ok(Frame::Output(bytes)) => write(tokio::io::stdout(), &bytes).await?,
                Ok(Frame::Errors(bytes)) => write(tokio::io::stderr(), &bytes).await?,
                Ok(Frame::Exit(code)) => std::process::exit(code.into()),
                other => return Outcome::<()>::Err(broken_off(&board, other)),
            }
        }
    };
    tokio::try_join!(output, send_input(&channel, stdin)).map(drop)
}

/// The mesh as a board sees it.
///
/// # Errors
/// As for [`fetch`].
pub(crate) async fn status(context: &Context, board: &str) -> Outcome<Status> {
    let board = which::board(context, board).await?;
    if board.me {
        return context.client().get("/v1/status").await;
    }
    let answer = serde_json::from_slice(&fetch(context, &board, Task::Status).await?);
    answer.map(clean).and_then(serde_json::from_value).map_err(|error| {
        let message = format!("the status of {} is not understood: {error}", board.name);
        Failure::new(Exit::Failed, "bad-answer", message)
    })
}

/// The whole output of a task.
///
/// # Errors
/// This folder has no operator's key, or the board cannot be reached, or refuses.
pub(crate) async fn fetch(context: &Context, board: &NodeView, task: Task) -> Outcome<Vec<u8>> {
    let channel = begin(context, board, task).await?;
    let mut all = Vec::new();
    while all.len() <= ANSWER_BYTES_MAX {
        match receive_soon(&channel).await {
            Ok(Frame::Output(bytes)) => all.extend_from_slice(&bytes),
            Ok(Frame::Exit(_)) => return Ok(all),
            other => return Err(broken_off(board, other)),
        }
    }
    Err(Failure::failed(format!("{} sent more than {ANSWER_BYTES_MAX} bytes", board.name)))
}

/// Gives a board a task in the name of the operator.
///
/// # Errors
/// This folder has no operator's key, or the board cannot be reached.
pub(crate) async fn begin(context: &Context, board: &NodeView, task: Task) -> Outcome<Channel> {
    if board.state == "left" {
        let message = format!("{} has left the mesh, or was revoked", board.name);
        return Err(Failure::new(Exit::Failed, "unreachable", message));
    }
    let unreachable = |why: &str| {
        let (name, advice) = (&board.name, context.command(&format!("why {}", board.name)));
        Failure::new(
            Exit::Failed,
            "unreachable",
            format!("cannot reach {name}: {why}; `{advice}` says more"),
        )
    };
    match context.orders().begin(board.node, task).await.map_err(Failure::from) {
        Err(failure) if failure.code == "unreachable" => Err(unreachable(&failure.message)),
        Err(failure) if failure.code == "too-long" => Err(too_long()),
        channel => channel,
    }
}

/// The failure for what a board has answered.
pub(crate) fn refusal(error: ReplyError) -> Failure {
    hedgerow::orders::Error::Refused(error).into()
}

async fn receive_soon(channel: &Channel) -> Result<Frame, Closed> {
    timeout(SILENCE_MAX, channel.receive()).await.unwrap_or(Err(Closed))
}

/// A closed channel is no error here: the reader of the output reports it.
async fn send_input(channel: &Channel, stdin: bool) -> Outcome {
    let mut chunks = stdin.then(read_stdin);
    while let Some(chunks) = &mut chunks
        && let Some(chunk) = chunks.recv().await
    {
        let chunk =
            chunk.map_err(|error| Failure::failed(format!("cannot read the input: {error}")))?;
        if channel
            .send(Frame::Input(chunk.try_into().expect("the buffer has this size")))
            .await
            .is_err()
        {
            break;
        }
    }
    let _ = channel.send(Frame::InputEnd).await;
    Ok(())
}

/// Uses a thread of its own, because tokio waits for a pending read of its `stdin` before it ends.
fn read_stdin() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, chunks) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = [0; CHUNK_BYTES_MAX];
        loop {
            let chunk = io::stdin().read(&mut buffer).map(|count| buffer[..count].to_vec());
            if chunk.as_ref().is_ok_and(Vec::is_empty) || sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    chunks
}

pub(crate) async fn write(mut to: impl AsyncWrite + Unpin, bytes: &[u8]) -> Outcome {
    to.write_all(bytes).await.and(to.flush().await).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::reader_gone(),
        _ => Failure::failed(format!("cannot write the output: {error}")),
    })
}

fn broken_off(board: &NodeView, last: Result<Frame, Closed>) -> Failure {
    let name = &board.name;
    match last {
        Ok(Frame::Failed { code, message }) => Failure::new(
            Exit::Failed,
            text::clean(&code),
            format!("{name}: {}", text::clean(&message)),
        ),
        _ => {
            let message = format!(
                "the connection to {name} ended before the command did; the command may have had an effect"
            );
            Failure::new(Exit::Failed, "unknown", message)
        }
    }
}

fn too_long() -> Failure {
    let message = format!(
        "a command has at most {WORDS_MAX} words and about {REQUEST_BYTES_MAX} bytes; \
         give a long script to `exec --stdin BOARD sh`"
    );
    Failure::new(Exit::Usage, "too-long", message)
}

/// Removes the characters that a terminal would obey.
fn clean(value: Value) -> Value {
    match value {
        Value::String(it) => text::clean(&it).into(),
        Value::Array(items) => items.into_iter().map(clean).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(key, it)| (text::clean(&key), clean(it))).collect()
        }
        plain => plain,
    }
}

const SILENCE_MAX: Duration = Duration::from_secs(30);
/// More than the largest status, and more than all log files of a service.
const ANSWER_BYTES_MAX: usize = 64 << 20;
