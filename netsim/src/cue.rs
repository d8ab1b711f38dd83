//! A cue is a trigger: it starts a fault when a board does something, instead of at a fixed time.
//!
//! ```toml
//! [[fault]]
//! when = "n4 writes Switching"
//! at = "30s"      # not before that
//! plus = "3ms"    # delay after the event
//! do = "power-cut"
//! node = 4
//! ```
//!
//! A fixed time misses its event whenever the code of the node changes; a cue does not. A cue fires only once. A cue
//! with a question mark, as in "n4 writes Switching?", is optional: its event need not happen.

use std::fmt;
use std::str::FromStr;

use hedgerow_core::interface::io::{Effect, Input};
use hedgerow_core::interface::journal::Record;
use hedgerow_core::wire::failover::Claimed;
use hedgerow_core::wire::{MESSAGE_NAMES, Message};

use crate::observe::{Observation, SimEvent};
use crate::queue::BoardIndex;
use crate::scenario::nearest;
use crate::service::ServiceEvent;
use crate::time::Nanos;

/// The event that a fault waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cue {
    /// The board.
    pub board: BoardIndex,
    /// The event on this board.
    pub act: Act,
    /// Time from the event to the beginning of the fault.
    pub plus: Nanos,
    /// If true, the scenario does not fail when the event never comes.
    pub is_optional: bool,
}

/// An event on a board.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Act {
    /// The board asks its disk to write a record with this name.
    Writes(&'static str),
    /// The board sends a message or a claim with this name.
    Sends(&'static str),
    /// The board gets a message or a claim with this name.
    Gets(&'static str),
    /// A service starts on the board.
    Begins(String),
    /// A service stops on the board.
    Ends(String),
}

impl Cue {
    /// Whether an observation is this event.
    pub fn is(&self, seen: &Observation<'_>) -> bool {
        if seen.board != self.board {
            return false;
        }
        match (&self.act, seen.what) {
            (Act::Writes(name), what) => {
                what.record().is_some_and(|(_, r)| record_name(r) == *name && !r.is_without_claim())
            }
            (Act::Sends(name), SimEvent::Sent(Effect::Send { message, .. }, _)) => {
                is_called(message, name)
            }
            (Act::Gets(name), SimEvent::Received(Input::Received { message, .. }, _)) => {
                is_called(message, name)
            }
            (Act::Begins(name), SimEvent::Service(ServiceEvent::Begins { instance, .. }))
            | (Act::Ends(name), SimEvent::Service(ServiceEvent::Ends { instance, .. })) => {
                instance.to_string() == *name
            }
            _ => false,
        }
    }

    /// The service that the cue names.
    pub fn service(&self) -> Option<&str> {
        match &self.act {
            Act::Begins(name) | Act::Ends(name) => Some(name),
            Act::Writes(_) | Act::Sends(_) | Act::Gets(_) => None,
        }
    }
}

fn is_called(message: &Message, name: &str) -> bool {
    message.name() == name
        || matches!(message, Message::Claim(claim) if claim_name(&claim.claim) == name)
}

impl fmt::Display for Cue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, name) = match &self.act {
            Act::Writes(name) => ("writes", *name),
            Act::Sends(name) => ("sends", *name),
            Act::Gets(name) => ("gets", *name),
            Act::Begins(name) => ("begins", name.as_str()),
            Act::Ends(name) => ("ends", name.as_str()),
        };
        let suffix = if self.is_optional { "?" } else { "" };
        write!(f, "n{} {verb} {name}{suffix}", self.board)
    }
}

impl FromStr for Cue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let stripped = text.strip_suffix('?');
        let is_optional = stripped.is_some();
        let mut words = stripped.unwrap_or(text).split_whitespace();
        let (board, verb, name) = (words.next(), words.next(), words.next());
        let board = board.and_then(|word| word.strip_prefix('n')?.parse().ok());
        let (Some(board), Some(verb), Some(name), None) = (board, verb, name, words.next()) else {
            return Err(format!(
                "`{text}` is not a cue: name a board and what it does, such as \"n4 writes Switching\", \"n2 sends \
                 Take\", \"n2 gets Stored\", \"n4 begins kv\" or \"n4 ends kv\""
            ));
        };
        // A scenario file of release 0.1.0 uses the record's first name.
        let name = if name == "Saw" { "LastTableActedOn" } else { name };
        let known = |names: &[&'static str]| {
            names.iter().copied().find(|known| *known == name).ok_or_else(|| {
                let hint = nearest(name, names.iter().copied())
                    .map_or_else(String::new, |known| format!("did you mean `{known}`? "));
                let known = names.join(", ");
                format!("a board never {verb} `{name}`; {hint}known are {known}")
            })
        };
        let messages = || [&CLAIMS[..], MESSAGE_NAMES].concat();
        let act = match verb {
            "writes" => Act::Writes(known(&RECORDS)?),
            "sends" => Act::Sends(known(&messages())?),
            "gets" => Act::Gets(known(&messages())?),
            "begins" => Act::Begins(name.to_owned()),
            "ends" => Act::Ends(name.to_owned()),
            _ => {
                return Err(format!(
                    "a board writes, sends, gets, begins or ends something, but never `{verb}`"
                ));
            }
        };
        Ok(Self { board, act, plus: 0, is_optional })
    }
}

/// Defines a list of names together with the function that returns the name of a value, so that no name can
/// be missing.
macro_rules! names {
    ($list:ident, $of:ident, $kind:ident: $($name:ident),* $(,)?) => {
        const $list: [&str; [$(stringify!($name)),*].len()] = [$(stringify!($name)),*];

        fn $of(of: &$kind) -> &'static str {
            match of { $($kind::$name { .. } => stringify!($name),)* }
        }
    };
}

names! { RECORDS, record_name, Record:
    Belongs, Admission, Incarnations, Member, Forget, Revocation, Left,
    Term, Table, Identity, Spec, Assigned, Unassigned, Began,
    Released, Switching, LastTableActedOn, Pinned, Grants, Voters, Key, TrialFailed, Forgotten,
    Vouched, Recovers,
}

names! { CLAIMS, claim_name, Claimed:
    Take, NeedStandby, AbortFill, Filled, Ready, Release, Stopped, Lost, Restore,
    Recover, Able, Begins, NeedAnother, Revert, Unready,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cues_are_read_as_they_are_written_and_unknown_names_are_reported() {
        for text in [
            "n4 writes Switching",
            "n4 writes LastTableActedOn?",
            "n0 sends Take",
            "n12 gets Stored",
            "n1 begins kv",
        ] {
            assert_eq!(text.parse::<Cue>().unwrap().to_string(), text);
        }
        for (text, expected) in [
            ("4 writes Saw", "not a cue"),
            ("n4 writes", "not a cue"),
            ("n4 writes Swichting", "did you mean `Switching`? known are Belongs"),
            ("n4 sends Nothing", "known are Take"),
            ("n4 eats Saw", "never `eats`"),
        ] {
            let error = text.parse::<Cue>().unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
