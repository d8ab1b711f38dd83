//! `demo unplug` and `demo plug`: one line of JSON to the demo's socket, and one back. The demo does the work, because the
//! boards must be its children.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time;

use super::folder;
use super::narrator::Narrator;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::OrderResult;
use crate::tools::demo::session::Session;

/// A demo answers once its mesh has started.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
const REQUEST_WAIT: Duration = Duration::from_secs(5);
const LINE_BYTES_MAX: u64 = 1 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Unplug(String),
    Plug(String),
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Done(String),
    /// The names of all boards.
    NoSuchBoard(Vec<String>),
    Failed(String),
}

/// Sends a request to the demo, and prints the result.
///
/// # Errors
/// No demo runs, or the request fails.
pub(super) async fn send(context: &Context, request: &Request) -> Outcome {
    let Some(mut stream) = folder::connect().await else {
        let message = format!(
            "no demo runs in {}; start `hedgerow demo --stay` in another terminal, as the same user",
            folder::path()?.display()
        );
        return Err(Failure::new(Exit::NoDaemon, "no-demo", message));
    };
    write(&mut stream, request).await;
    let (done, board) = match request {
        Request::Unplug(board) => ("unplugged", board),
        Request::Plug(board) => ("plugged", board),
    };
    match read(&mut stream, ANSWER_TIMEOUT).await {
        Some(Reply::Done(sentence)) => {
            context.show_result(&OrderResult::done(done, board, sentence))
        }
        Some(Reply::NoSuchBoard(all)) => {
            let message =
                format!("the demo has no board `{board}`; its boards are {}", all.join(", "));
            Err(Failure::new(Exit::NotFound, "not-found", message))
        }
        Some(Reply::Failed(message)) => Err(Failure::failed(message)),
        None => {
            let message = "the demo does not answer; look at its terminal";
            Err(Failure::new(Exit::NoDaemon, "no-answer", message))
        }
    }
}

/// Runs the request of one connection.
///
/// # Errors
/// Standard output cannot be written.
pub(super) async fn answer(
    mut stream: UnixStream,
    session: &mut Session,
    narrator: &mut Narrator,
) -> Outcome {
    // A second demo connects only to see whether this one runs.
    let Some(request) = read(&mut stream, REQUEST_WAIT).await else { return Ok(()) };
    let (Request::Unplug(name) | Request::Plug(name)) = &request;
    let Some(at) = session.testbed.named(name) else {
        let all = session.testbed.boards.iter().map(|board| board.name.clone()).collect();
        write(&mut stream, &Reply::NoSuchBoard(all)).await;
        return Ok(());
    };
    let reply = match (&request, session.testbed.boards[at].runs()) {
        (Request::Unplug(_), true) => {
            session.testbed.boards[at].cut_power();
            Reply::Done(narrator.unplugged(session, at)?)
        }
        (Request::Plug(_), false) => match session.testbed.boards[at].start() {
            Ok(()) => Reply::Done(narrator.plugged(session, at)?),
            Err(failure) => Reply::Failed(failure.message),
        },
        (Request::Unplug(_), false) => Reply::Done(format!("{name} is unplugged already.")),
        (Request::Plug(_), true) => Reply::Done(format!("{name} is plugged in already.")),
    };
    write(&mut stream, &reply).await;
    Ok(())
}

async fn write(stream: &mut UnixStream, value: &impl Serialize) {
    let line = serde_json::to_string(value).unwrap_or_default() + "\n";
    // The other side has gone, and no answer follows.
    let _ = stream.write_all(line.as_bytes()).await;
}

async fn read<T: DeserializeOwned>(stream: &mut UnixStream, timeout: Duration) -> Option<T> {
    let (mut reader, mut line) = (BufReader::new(stream.take(LINE_BYTES_MAX)), String::new());
    time::timeout(timeout, reader.read_line(&mut line)).await.ok()?.ok()?;
    serde_json::from_str(&line).ok()
}
