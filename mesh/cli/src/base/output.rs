//! The output of `-o json` that the commands make themselves: one struct for each answer.
//!
//! The answers of a running board are in [`hedgerow::control::schema`]. Programs read all of this, so fields may be added but never
//! renamed, and readers ignore fields that they do not know. Ids are in their text form (base32, lower case).

mod service;

use std::path::PathBuf;

use clap::ValueEnum;
use hedgerow::control::schema::ExtendedVersion;
use hedgerow::orders::TicketEntry;
use hedgerow_core::base::id::{MeshId, NodeId};
use serde::{Deserialize, Serialize};

pub(crate) use self::service::{
    Logs, Moved, PlannedMove, Ran, Rebalanced, Scaled, active, copy, loss, readiness,
    wants_no_standby,
};

/// The result of an order, for programs and for people.
pub(crate) struct OrderResult<T> {
    pub(crate) value: T,
    pub(crate) sentence: String,
}

impl<T> OrderResult<T> {
    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> OrderResult<U> {
        OrderResult { value: change(self.value), sentence: self.sentence }
    }
}

impl OrderResult<Done> {
    pub(crate) fn done(word: &str, object: &str, sentence: String) -> Self {
        Self { value: Done { done: word.to_owned(), object: object.to_owned() }, sentence }
    }
}

/// `hedgerow version`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Versions {
    /// This program.
    pub(crate) program: ExtendedVersion,
    /// The running board, if one answers.
    pub(crate) daemon: Option<ExtendedVersion>,
}

/// `hedgerow init`, `hedgerow join`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Prepared {
    /// The mesh.
    pub(crate) mesh: MeshId,
    /// The name that its operator gave it.
    pub(crate) mesh_name: String,
    /// This board.
    pub(crate) node: NodeId,
    /// The data folder.
    pub(crate) home: String,
    /// The path of the root key, if it is in this folder.
    pub(crate) root_key: Option<String>,
    /// Warnings, one sentence each.
    pub(crate) warnings: Vec<String>,
}

/// `hedgerow up`, once the board runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    /// The board.
    pub(crate) node: NodeId,
    /// The mesh.
    pub(crate) mesh: MeshId,
    /// The incarnation of the board.
    pub(crate) incarnation: u64,
    /// The control socket.
    pub(crate) socket: String,
    /// Its API on TCP, if that is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) api: Option<Served>,
}

/// `hedgerow leave`, `hedgerow ticket revoke`, `hedgerow stop`, `hedgerow rm`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Done {
    /// `left`, `revoked`, `stopped`, `stopping`, `removed`, `removing` or `prepared`.
    pub(crate) done: String,
    /// The object of the command.
    pub(crate) object: String,
}

/// `hedgerow ticket new`. The only answer that holds a secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct NewTicket {
    /// The ticket. Everybody who has it can join.
    pub(crate) ticket: String,
    /// Its public part, as in the ticket log.
    #[serde(flatten)]
    pub(crate) entry: TicketEntry,
}

/// One line of `hedgerow ticket ls`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ListedTicket {
    /// The line of the ticket log.
    #[serde(flatten)]
    pub(crate) entry: TicketEntry,
    /// `valid`, `expired` or `revoked`.
    pub(crate) state: String,
}

/// How to print.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Output {
    /// Sentences and tables of 80 columns.
    Text,
    /// JSON; `events` prints one value on each line.
    Json,
}

/// The address and certificate of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Served {
    /// Such as `https://192.168.1.5:4712`.
    pub(crate) url: String,
    /// The file of its certificate. None: it has no TLS.
    pub(crate) certificate: Option<PathBuf>,
    /// The SHA-256 of that certificate, as browsers show it.
    pub(crate) fingerprint: Option<String>,
}

impl Served {
    /// The lines about the certificate, for people. Empty without TLS.
    pub(crate) fn trust(&self) -> String {
        let (Some(path), Some(fingerprint)) = (&self.certificate, &self.fingerprint) else {
            return String::new();
        };
        let (first, second) = fingerprint.split_at(fingerprint.len().div_ceil(2));
        format!("\nIts certificate: {}\n  SHA-256 {first}\n          {second}", path.display())
    }
}
