//! Requests for topics, queues, maps and leaders.

use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::Response;
use hyper::body::Incoming;
use hyper::http::request;
use serde::de::DeserializeOwned;

use super::{Client, Lines, connection_lost, full, parse, unless_refused};
use crate::base::exit::{Exit, Failure, Outcome};

/// Longer than the board waits for the mesh.
const TIMEOUT: Duration = Duration::from_secs(45);
/// The largest answer, bytes. The longest list of a map fits.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// A stream of server-sent events, each with one line of data.
#[derive(Debug)]
pub(crate) struct Events(Lines);

/// One server-sent event.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) name: String,
    /// JSON.
    pub(crate) data: String,
}

impl Client {
    /// Sends a request once, and returns the head of the response, whatever its status is.
    ///
    /// # Errors
    /// No agent answers.
    pub(crate) async fn relay(
        &self,
        head: request::Builder,
        body: Vec<u8>,
    ) -> Outcome<Response<Incoming>> {
        self.with_timeout(TIMEOUT, self.exchange(head, full(body))).await
    }

    /// Sends a request once, and reads the answer.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        head: request::Builder,
        body: Vec<u8>,
    ) -> Outcome<T> {
        let body = Limited::new(self.answer_body(head, body).await?, ANSWER_BYTES_MAX).collect();
        let read = async { body.await.map_err(|error| connection_lost(&*error)) };
        parse(&self.with_timeout(TIMEOUT, read).await?.to_bytes())
    }

    /// Opens a stream of events.
    ///
    /// # Errors
    /// As for [`Client::get`].
    pub(crate) async fn events(&self, head: request::Builder) -> Outcome<Events> {
        let body = self.answer_body(head, Vec::new()).await?;
        Ok(Events(Lines { body, buffer: Vec::new(), follow: None }))
    }

    async fn answer_body(&self, head: request::Builder, body: Vec<u8>) -> Outcome<Incoming> {
        match unless_refused(self.relay(head, body).await?).await {
            Err(failure) if failure.code == "no-such-path" => {
                let message =
                    "the board runs an older version of Hedgerow, which lacks this: update it";
                Err(Failure::new(Exit::Failed, "update-first", message))
            }
            response => Ok(response?.into_body()),
        }
    }
}

impl Events {
    /// The next event.
    ///
    /// # Errors
    /// The stream has ended, or the event is an error.
    pub(crate) async fn next(&mut self) -> Outcome<Event> {
        let mut name = String::new();
        while let Some(line) = self.0.next().await? {
            match line.split_once(": ") {
                Some(("event", text)) => text.clone_into(&mut name),
                Some(("data", data)) if name == "error" => {
                    return Err(super::refusal(parse(data.as_bytes())?));
                }
                Some(("data", data)) => return Ok(Event { name, data: data.to_owned() }),
                _ => {}
            }
        }
        Err(Failure::new(Exit::NoDaemon, "hung-up", "the agent has stopped"))
    }
}

impl Event {
    /// Its data.
    ///
    /// # Errors
    /// The data is no `T`.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Outcome<T> {
        parse(self.data.as_bytes())
    }
}
