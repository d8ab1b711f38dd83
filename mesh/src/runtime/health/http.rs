//! One HTTP request of a health check.

use std::error::Error as _;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::io::{AsyncRead, ReadBuf, join};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// This much of the beginning of an answer is kept, bytes.
const HEAD_BYTES_MAX: usize = 1024;
/// This much of the body of an answer is read, so that the service can finish it, bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The time limit for that body.
const BODY_WAIT: Duration = Duration::from_millis(500);
/// The part of an unexpected answer that is shown, characters.
const SHOWN_MAX: usize = 40;
/// A service file may have these characters in a path, and a URI may not.
const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');

/// Why a request has no good answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum HttpError {
    #[error("the answer has status {0}")]
    Status(u16),
    #[error("the connection ended without an answer")]
    NoAnswer,
    #[error("the answer is not HTTP: {}", .0.escape_debug())]
    NotHttp(String),
    #[error("{}", .0.source().unwrap_or(.0))]
    Connection(#[from] hyper::Error),
    #[error(transparent)]
    Path(#[from] hyper::http::Error),
}

/// Asks for `path`. A status from 200 to 399 is good.
pub(super) async fn get(mut stream: TcpStream, port: u16, path: &str) -> Result<(), HttpError> {
    let request = Request::get(utf8_percent_encode(path, NOT_IN_URI).to_string())
        .header(HOST, format!("127.0.0.1:{port}"))
        .header(USER_AGENT, "hedgerow")
        .header(ACCEPT, "*/*")
        .header(CONNECTION, "close")
        .body(String::new())?;
    let (reader, writer) = stream.split();
    let (on_line, first_line) = oneshot::channel();
    let mut reader = Recorder { reader, head: Vec::new(), on_line: Some(on_line) };
    let io = TokioIo::new(join(&mut reader, writer));
    let (mut sender, connection) =
        http1::Builder::new().title_case_headers(true).handshake(io).await?;
    let mut answer = pin!(async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        check(head.status.as_u16())?;
        let _ = timeout(BODY_WAIT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
        Ok(())
    });
    // A script may print one line and then wait for the client to close. hyper would wait for the rest of the head.
    let only_a_line = async {
        let head = first_line.await.ok()?;
        sleep(BODY_WAIT).await;
        Some(check_first_line(&head))
    };
    let result = tokio::select! {
        result = &mut answer => result,
        _ = connection => answer.await,
        Some(result) = only_a_line => result,
    };
    match result {
        Err(HttpError::Connection(_)) if !reader.head.is_empty() => check_first_line(&reader.head),
        Err(HttpError::Connection(error))
            if error.is_incomplete_message() || error.is_canceled() =>
        {
            Err(HttpError::NoAnswer)
        }
        result => result,
    }
}

fn check(status: u16) -> Result<(), HttpError> {
    if (200..400).contains(&status) { Ok(()) } else { Err(HttpError::Status(status)) }
}

/// Judges an answer that hyper refuses. A line such as `HTTP/1.1 200 OK` is enough: a shell script may print no more.
fn check_first_line(head: &[u8]) -> Result<(), HttpError> {
    let head = String::from_utf8_lossy(head);
    let line = head.lines().next().unwrap_or_default().trim();
    let status = line.strip_prefix("HTTP/").and_then(|rest| rest.split_whitespace().nth(1));
    match status.and_then(|status| status.parse().ok()) {
        Some(status) => check(status),
        None if line.is_empty() => Err(HttpError::NoAnswer),
        None => Err(HttpError::NotHttp(line.chars().take(SHOWN_MAX).collect())),
    }
}

/// Keeps the first bytes that it reads.
struct Recorder<R> {
    reader: R,
    head: Vec<u8>,
    /// Gets `head` as soon as that has a whole line.
    on_line: Option<oneshot::Sender<Vec<u8>>>,
}

impl<R: AsyncRead + Unpin> AsyncRead for Recorder<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(cx, buffer))?;
        let remaining = HEAD_BYTES_MAX - self.head.len();
        self.head.extend(buffer.filled()[before..].iter().take(remaining));
        if self.head.contains(&b'\n')
            && let Some(on_line) = self.on_line.take()
        {
            let _ = on_line.send(self.head.clone());
        }
        Poll::Ready(Ok(()))
    }
}
