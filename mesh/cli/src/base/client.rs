//! The client side of `/v1`: one request for each connection to the daemon's unix socket, or for each stream to the entry board of a client.
//!
//! Every answer is limited in size, and in time unless it is a stream. The most common fault is a daemon that
//! does not run, so this fault has its own exit code and a sentence that says how to start the daemon.

mod board;
pub(crate) mod detour;
mod follow;
mod messaging;
mod upload;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hedgerow::client::Gateway;
use hedgerow::control::ShortPath;
use hedgerow::control::schema::Problem;
use hedgerow::net::remote::Stream;
use hedgerow_sys::tasks::spawn;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::http::request;
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::time::{self, sleep};

use self::follow::Follow;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::folder;

/// The longest time from the connection to the end of the answer.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How often a long request checks that the daemon still answers.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the daemon tries to reach another board.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(45);
/// The largest answer, bytes. The largest mesh with the longest names fits.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The longest line of a stream, bytes.
const LINE_BYTES_MAX: usize = 1 << 20;

/// A client retries these requests on another board if its entry board dies, like every `GET`. They are idempotent.
const REPEATABLE: [&str; 4] = ["/v1/order", "/v1/revoke", "/v1/updates", "/v1/secrets-key/"];

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Connects to the daemon of one data folder, or to the entry board of a client.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    home: PathBuf,
    /// The command that starts the daemon, for messages.
    start: String,
    gateway: Option<Arc<Gateway>>,
    /// The header that authenticates a job.
    authorization: Option<String>,
}

/// A stream of lines.
#[derive(Debug)]
pub(crate) struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
    follow: Option<Box<Follow>>,
}

impl Client {
    /// A client that has opened no connection yet.
    pub(crate) fn new(home: PathBuf, start: String) -> Self {
        Self { home, start, gateway: None, authorization: None }
    }

    /// Connects through an entry board, if there is one.
    pub(crate) fn through(self, gateway: Option<Arc<Gateway>>) -> Self {
        Self { gateway, ..self }
    }

    /// Authenticates as a job that may read all services.
    pub(crate) fn of_job(self, name: &str, token: &str) -> Self {
        Self { authorization: Some(format!("Job {name} {token}")), ..self }
    }

    /// Asks for `path` and reads the answer.
    ///
    /// # Errors
    /// No agent answers, or the daemon reports a problem.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        parse(&self.with_default_timeout(self.fetch_body(Method::GET, path, Vec::new())).await?)
    }

    /// Posts `body` to `path`.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn post(&self, path: &str, body: Vec<u8>) -> Outcome {
        self.with_default_timeout(self.fetch_body(Method::POST, path, body)).await.map(drop)
    }

    /// Posts `body` to `path`, and waits for as long as the daemon answers other requests. The daemon limits that time.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn post_long(&self, path: &str, body: Vec<u8>) -> Outcome {
        let hangs = async {
            loop {
                sleep(LIVENESS_INTERVAL).await;
                let status = self.with_default_timeout(self.fetch_body(
                    Method::GET,
                    "/v1/status",
                    Vec::new(),
                ));
                if let Err(failure) = status.await {
                    return failure;
                }
            }
        };
        tokio::select! {
            biased;
            answer = self.fetch_body(Method::POST, path, body) => answer.map(drop),
            failure = hangs => Err(failure),
        }
    }

    /// Posts `body` to `path`, waits up to `timeout` for the answer, and reads it.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn post_with_timeout<T: DeserializeOwned>(
        &self,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Outcome<T> {
        parse(&self.with_timeout(timeout, self.fetch_body(Method::POST, path, body)).await?)
    }

    /// Asks for a stream of lines.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn stream(&self, path: &str) -> Outcome<Lines> {
        let open = || self.open(Method::GET, path, Vec::new());
        let response = self.with_default_timeout(self.retry_once(open)).await?;
        let resumes = self.gateway.is_some() && path.starts_with(follow::EVENTS);
        let follow = resumes.then(|| Box::new(Follow::new(self.clone(), path)));
        Ok(Lines { body: response.into_body(), buffer: Vec::new(), follow })
    }

    /// Posts `body` to `path`, and gets a stream of lines.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn post_for_stream(&self, path: &str, body: Vec<u8>) -> Outcome<Lines> {
        let response = self.with_default_timeout(self.open(Method::POST, path, body)).await?;
        Ok(Lines { body: response.into_body(), buffer: Vec::new(), follow: None })
    }

    /// Turns a connection into a stream in both directions.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn upgrade(&self, path: &str) -> Outcome<TokioIo<Upgraded>> {
        let head =
            || Request::post(path).header("connection", "upgrade").header("upgrade", "hedgerow");
        let open = || self.send(head(), full(Vec::new()));
        let response = self.with_timeout(UPGRADE_TIMEOUT, self.retry_once(open)).await?;
        hyper::upgrade::on(response)
            .await
            .map(TokioIo::new)
            .map_err(|error| connection_lost(&error))
    }

    async fn with_default_timeout<T>(&self, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        self.with_timeout(TIMEOUT, work).await
    }

    async fn with_timeout<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        time::timeout(timeout, work).await.unwrap_or_else(|_| {
            let daemon = match self.gateway {
                Some(_) => "the entry board".to_owned(),
                None => format!("the agent in {}", self.home.display()),
            };
            let message = format!(
                "{daemon} accepted the connection but has not answered for {} s: it hangs or its \
                 board is overloaded; look at its log",
                timeout.as_secs()
            );
            Err(Failure::new(Exit::NoDaemon, "no-answer", message))
        })
    }

    async fn fetch_body(&self, method: Method, path: &str, body: Vec<u8>) -> Outcome<Bytes> {
        let once =
            || async { read_all(self.open(method.clone(), path, body.clone()).await?).await };
        match method == Method::GET || REPEATABLE.iter().any(|it| path.starts_with(it)) {
            true => self.retry_once(once).await,
            false => once().await,
        }
    }

    /// Repeats a request once if the entry board has gone meanwhile.
    async fn retry_once<T, F: Future<Output = Outcome<T>>>(
        &self,
        once: impl Fn() -> F,
    ) -> Outcome<T> {
        match once().await {
            Err(failure) if self.gateway.is_some() && failure.code == "hung-up" => {}
            done => return done,
        }
        once().await
    }

    /// The head of the response. An error status becomes a failure.
    async fn open(&self, method: Method, path: &str, body: Vec<u8>) -> Outcome<Response<Incoming>> {
        self.send(Request::builder().method(method).uri(path), full(body)).await
    }

    async fn connect(&self) -> Outcome<Box<dyn Stream>> {
        if let Some(gateway) = &self.gateway {
            return Ok(gateway.open().await?);
        }
        let socket = self.home.join("api.sock");
        let short = ShortPath::of(&socket).map_err(|e| self.unreachable(&e))?;
        Ok(Box::new(UnixStream::connect(short.path()).await.map_err(|e| self.unreachable(&e))?))
    }

    async fn send(&self, head: request::Builder, body: Body) -> Outcome<Response<Incoming>> {
        unless_refused(self.exchange(head, body).await?).await
    }

    async fn exchange(&self, head: request::Builder, body: Body) -> Outcome<Response<Incoming>> {
        let stream = self.connect().await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|error| connection_lost(&error))?;
        // The task ends with the connection, and its errors also reach the request.
        spawn(connection.with_upgrades());
        let head =
            self.authorization.iter().fold(head, |head, it| head.header("authorization", it));
        let request = head
            .header("host", "hedgerow")
            .body(body)
            .map_err(|error| Failure::failed(format!("cannot make the request: {error}")))?;
        sender.send_request(request).await.map_err(|error| connection_lost(&error))
    }

    fn unreachable(&self, error: &io::Error) -> Failure {
        let home = self.home.display();
        let (code, message) = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => (
                "no-daemon",
                folder::not_ready(&self.home).map_or_else(
                    || {
                        format!(
                            "no hedgerow runs with the data folder {home}; start it: `{}`",
                            self.start
                        )
                    },
                    |(_, why)| why,
                ),
            ),
            io::ErrorKind::PermissionDenied => (
                "no-right",
                format!("{home}/api.sock belongs to another user; run this as the user of `up`"),
            ),
            _ => ("no-daemon", format!("cannot reach {home}/api.sock: {error}")),
        };
        Failure::new(Exit::NoDaemon, code, message)
    }
}

impl Lines {
    /// The next line that is not empty. None at the end.
    ///
    /// # Errors
    /// The connection broke, or a line is too long.
    pub(crate) async fn next(&mut self) -> Outcome<Option<String>> {
        let Some(mut follow) = self.follow.take() else { return self.next_on_connection().await };
        let line = follow.next(self).await;
        self.follow = Some(follow);
        line.map(Some)
    }

    /// The next line of the present connection, without reconnecting.
    async fn next_on_connection(&mut self) -> Outcome<Option<String>> {
        loop {
            while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                let line = String::from_utf8_lossy(&line).trim_end().to_owned();
                if !line.is_empty() {
                    return Ok(Some(line));
                }
            }
            if self.buffer.len() > LINE_BYTES_MAX {
                return Err(Failure::failed("the agent sent a line that never ends"));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Some(bytes) = frame.data_ref() {
                        self.buffer.extend_from_slice(bytes);
                    }
                }
                Some(Err(error)) => return Err(connection_lost(&error)),
                None => return Ok(None),
            }
        }
    }
}

/// Encodes `text` as one segment of a path.
pub(crate) fn segment(text: &str) -> String {
    text.bytes().fold(String::new(), |mut path, byte| {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => path.push(byte.into()),
            _ => path.push_str(&format!("%{byte:02X}")),
        }
        path
    })
}

/// Turns an error status into a failure.
async fn unless_refused(response: Response<Incoming>) -> Outcome<Response<Incoming>> {
    let status = response.status();
    if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response);
    }
    Err(refusal(serde_json::from_slice(&read_all(response).await?).unwrap_or(Problem {
        code: "bad-answer".to_owned(),
        message: format!("the agent answered {status} without saying why"),
    })))
}

fn refusal(problem: Problem) -> Failure {
    Failure::new(Exit::of_refusal(&problem.code), problem.code, problem.message)
}

fn full(body: Vec<u8>) -> Body {
    Full::new(Bytes::from(body)).map_err(|never| match never {}).boxed_unsync()
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Outcome<T> {
    serde_json::from_slice(body).map_err(|error| {
        let message = format!(
            "the agent's answer is not understood ({error}); \
             `hedgerow version` shows whether it runs another version than this program"
        );
        Failure::new(Exit::Failed, "bad-answer", message)
    })
}

async fn read_all(response: Response<Incoming>) -> Outcome<Bytes> {
    match Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) => Err(connection_lost(&*error)),
    }
}

fn connection_lost(error: &dyn std::error::Error) -> Failure {
    let message = format!(
        "the agent closed the connection in the middle of its answer ({error}); \
         it may have been stopped just now"
    );
    Failure::new(Exit::NoDaemon, "hung-up", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_has_no_characters_with_a_meaning_in_paths() {
        assert_eq!(segment("pi-2"), "pi-2");
        assert_eq!(segment("../a b?%"), "%2E%2E%2Fa%20b%3F%25");
    }
}
