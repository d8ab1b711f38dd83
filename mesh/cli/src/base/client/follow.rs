//! Resumes the event stream of a client on another board when the connection to its entry board is lost.

use hedgerow::control::schema::EventLine;

use super::{Client, Lines};
use crate::base::exit::Outcome;

/// The only stream that is resumed.
pub(super) const EVENTS: &str = "/v1/events?follow=true";

/// The position in the event stream, so that no event is shown twice.
#[derive(Debug)]
pub(super) struct Follow {
    client: Client,
    path: String,
    /// The time of the newest event so far, unix milliseconds.
    newest_ms: u64,
    /// Each board first replays its past events. Those up to this time are skipped.
    shown_ms: Option<u64>,
}

impl Follow {
    pub(super) fn new(client: Client, path: &str) -> Self {
        Self { client, path: path.to_owned(), newest_ms: 0, shown_ms: None }
    }

    /// The next line. It fails only if no board serves the client.
    pub(super) async fn next(&mut self, lines: &mut Lines) -> Outcome<String> {
        loop {
            let line = match lines.next_on_connection().await {
                Ok(Some(line)) => line,
                Err(failure) if failure.code != "hung-up" => return Err(failure),
                _ => {
                    tokio::time::sleep(PAUSE).await;
                    *lines = self.client.stream(&self.path).await?;
                    self.shown_ms = Some(self.newest_ms);
                    continue;
                }
            };
            let at_ms = serde_json::from_str(&line).map_or(0, |it: EventLine| it.at_ms);
            self.newest_ms = self.newest_ms.max(at_ms);
            self.shown_ms.take_if(|shown_ms| at_ms > *shown_ms);
            if self.shown_ms.is_none() {
                return Ok(line);
            }
        }
    }
}

/// The delay before reconnecting. A board that stops closes its streams shortly before its connections.
const PAUSE: std::time::Duration = std::time::Duration::from_millis(200);
