//! All human-readable messages of a node: what happened, to what, and what to do next.
//!
//! The core produces codes and data ([`Reason`], [`Event`](crate::interface::io::Event)). This module makes one
//! sentence of each. The log, the command line and HTTP show the same sentence.

mod capacity;
pub(crate) mod clones;
mod command;
mod event;
mod finding;
pub(crate) mod health;
mod job;
mod mesh;
pub mod plain;
mod power;
pub(crate) mod scaling;
pub(crate) mod service;
pub(crate) mod setback;
pub mod shell;
mod terms;

use core::fmt;

use serde::{Serialize, Serializer};

pub use self::event::{sentence, sentence_in};
pub use self::scaling::decision;
pub use self::terms::{Explain, Terms};
use crate::interface::io::Reply;
use crate::interface::reason::{
    BoardReason, CommandError, CommitBlocker, Finding, MasterReason, Reason, ServiceReason,
    StayReason, ViewReason,
};
use crate::node::RecoverError;

/// A reply of the core in words.
pub fn reply(reply: Reply<Reason>) -> Reply {
    reply.map(&|reason| reason.to_string())
}

/// `Display` of a code gives its advice as commands.
macro_rules! display_with_commands {
    ($($code:ty),*) => {$(
        impl fmt::Display for $code {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.explain(f, Terms::COMMANDS)
            }
        }
    )*};
}

display_with_commands!(BoardReason, CommandError, CommitBlocker, Finding, MasterReason);
display_with_commands!(Reason, RecoverError, ServiceReason, StayReason, ViewReason);

impl Explain for Reason {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        match self {
            Self::Nothing => Ok(()),
            Self::Master(reason) => reason.explain(f, terms),
            Self::View(reason) => reason.explain(f, terms),
            Self::Outdated(outdated) => fmt::Display::fmt(outdated, f),
            Self::Board(reason) => reason.explain(f, terms),
            Self::Service(reason) => reason.explain(f, terms),
            Self::Finding(finding) => finding.explain(f, terms),
            Self::Command(error) => error.explain(f, terms),
            Self::Survival(error) => error.explain(f, terms),
        }
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
