//! Everything that a node says to people, as sentences: what happened, to what, what to do next.
//!
//! The core says codes and data ([`Reason`], [`Event`](crate::interface::io::Event)); this module makes one
//! sentence of each. The log, the command line and HTTP show the same one.

mod command;
mod event;
mod finding;
mod mesh;
pub mod plain;
mod service;
pub mod shell;

use core::fmt;

use serde::{Serialize, Serializer};

pub use self::event::sentence;
use crate::interface::io::Reply;
use crate::interface::reason::Reason;

/// A reply of the core in words.
pub fn reply(reply: Reply<Reason>) -> Reply {
    reply.map(&|reason| reason.to_string())
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => Ok(()),
            Self::Master(reason) => reason.fmt(f),
            Self::View(reason) => reason.fmt(f),
            Self::Outdated(outdated) => outdated.fmt(f),
            Self::Board(reason) => reason.fmt(f),
            Self::Service(reason) => reason.fmt(f),
            Self::Finding(finding) => finding.fmt(f),
            Self::Command(error) => error.fmt(f),
        }
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
