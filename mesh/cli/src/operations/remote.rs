//! Commands that another board runs: `exec`, `status BOARD`, and `logs` of a service there.

use std::io::{self, Read};
use std::time::Duration;

use hedgerow::control::schema::{BoardState, ExtendedStatus, NodeView};
use hedgerow::net::remote::{CHUNK_BYTES_MAX, Channel, Closed, Frame};
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::trust::remote::{REQUEST_BYTES_MAX, Task, WORDS_MAX};
use serde_json::Value;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;
use crate::operations::board_lookup;

/// The mesh as a board sees it.
///
/// # Errors
/// As for [`fetch`].
pub(crate) async fn status(context: &Context, board: &str) -> Outcome<ExtendedStatus> {
    let board = board_lookup::board(context, board).await?;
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
            other => return Err(connection_lost(board, other)),
        }
    }
    Err(Failure::failed(format!("{} sent more than {ANSWER_BYTES_MAX} bytes", board.name)))
}

/// Starts a task on a board, signed by the operator.
///
/// # Errors
/// This folder has no operator's key, or the board cannot be reached.
pub(crate) async fn begin(context: &Context, board: &NodeView, task: Task) -> Outcome<Channel> {
    if board.board_state() == BoardState::Left {
        let message = format!("{} has left the mesh, or was revoked", board.name);
        return Err(Failure::new(Exit::Failed, "unreachable", message));
    }
    if board.board_state() == BoardState::Asleep {
        let wake = context.command(&format!("power {} wake", board.name));
        let message = format!("{} sleeps; `{wake}` wakes it", board.name);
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

/// Converts the error reply of a board.
pub(crate) fn refusal(error: ReplyError) -> Failure {
    hedgerow::orders::Error::Refused(error).into()
}

pub(crate) async fn receive_soon(channel: &Channel) -> Result<Frame, Closed> {
    timeout(READ_TIMEOUT, channel.receive()).await.unwrap_or(Err(Closed))
}

/// Sends the input of a task, and its end. A closed channel is not an error here: the reader of the output reports it.
pub(crate) async fn send_input(
    channel: &Channel,
    input: Option<impl Read + Send + 'static>,
) -> Outcome {
    if let Some(input) = input {
        send_bytes(channel, input).await?;
    }
    let _ = channel.send(Frame::InputEnd).await;
    Ok(())
}

/// Sends a part of the input of a task. Returns false if the channel has closed.
pub(crate) async fn send_bytes(
    channel: &Channel,
    input: impl Read + Send + 'static,
) -> Outcome<bool> {
    let mut chunks = read_on_thread(input);
    while let Some(chunk) = chunks.recv().await {
        let chunk =
            chunk.map_err(|error| Failure::failed(format!("cannot read the input: {error}")))?;
        let frame = Frame::Input(chunk.try_into().expect("the buffer has this size"));
        if channel.send(frame).await.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Uses a thread of its own, because tokio waits for a pending read of its `stdin` before it ends.
fn read_on_thread(mut input: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD_MAX);
    std::thread::spawn(move || {
        let mut buffer = [0; CHUNK_BYTES_MAX];
        loop {
            let chunk = input.read(&mut buffer).map(|count| buffer[..count].to_vec());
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

pub(crate) fn connection_lost(board: &NodeView, last: Result<Frame, Closed>) -> Failure {
    let name = &board.name;
    match last {
        Ok(Frame::Failed { code, message }) => Failure::new(
            match &*code {
                "not-found" | "ambiguous" => Exit::NotFound,
                _ => Exit::Failed,
            },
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

pub(crate) fn too_long() -> Failure {
    let message = format!(
        "a command has at most {WORDS_MAX} words and about {REQUEST_BYTES_MAX} bytes; \
         give a long script to `exec -i NAME sh`"
    );
    Failure::new(Exit::Usage, "too-long", message)
}

/// Removes control characters from all strings.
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

/// The maximum number of input chunks that are read ahead of the channel.
const CHUNKS_AHEAD_MAX: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// More than the largest status, and more than all log files of a service.
const ANSWER_BYTES_MAX: usize = 64 << 20;
