//! `tickets.log`: the tickets that were made in a data folder, without their secrets.
//!
//! The log has one JSON value on each line. A line is appended and synced before the ticket is given to anybody, so
//! every ticket that exists can be named and revoked.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::trust::ticket::{Role, Ticket};
use serde::{Deserialize, Serialize};

use super::home::Home;

/// One line of `tickets.log`: a ticket without its secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TicketEntry {
    /// The id of the ticket.
    pub id: Digest16,
    /// `member` or `operator`.
    pub role: String,
    /// When it was made, unix seconds.
    pub issued: u64,
    /// When it expires, unix seconds. 0: never.
    pub expires: u64,
    /// The boards that it names as first contacts.
    pub bootstrap: Vec<NodeId>,
}

impl TicketEntry {
    /// Appends the entry of a ticket to the log, durably.
    ///
    /// # Errors
    /// The file [`Home::tickets`] cannot be written.
    pub fn append(home: &Home, ticket: &Ticket) -> io::Result<Self> {
        let entry = Self::of(ticket);
        let line = serde_json::to_string(&entry)? + "\n";
        let mut file =
            OpenOptions::new().create(true).append(true).mode(0o600).open(home.tickets())?;
        let before = file.metadata()?.len();
        file.write_all(line.as_bytes()).and_then(|()| file.sync_all()).inspect_err(|_| {
            // A half line would damage the next one. If this fails too, readers skip the line.
            let _ = file.set_len(before);
        })?;
        Ok(entry)
    }

    fn of(ticket: &Ticket) -> Self {
        let body = ticket.body();
        let role = match body.role {
            Role::Member => "member",
            Role::Operator => "operator",
        };
        Self {
            id: ticket.id(),
            role: role.to_owned(),
            issued: body.issued,
            expires: body.expires,
            bootstrap: body.bootstrap.iter().map(|first| first.node).collect(),
        }
    }
}
