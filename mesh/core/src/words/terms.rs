//! The vocabulary of advice in messages: commands for an operator, or methods for the author of an application.

use core::fmt;

/// How sentences name the things that their reader can do.
#[derive(Debug)]
#[non_exhaustive]
pub struct Terms {
    /// The beginning of a command that has no method.
    pub hedgerow: &'static str,
    pub(super) ps: &'static str,
    pub(super) status: &'static str,
    pub(super) nodes: &'static str,
    pub(super) undrain: &'static str,
    pub(super) forget: &'static str,
    pub(super) failover: &'static str,
    pub(super) invite: &'static str,
    /// These two are followed by a name and a backtick.
    pub(super) why_of: &'static str,
    pub(super) remove: &'static str,
    pub(super) found_or_join: &'static str,
    pub(super) join_again: &'static str,
    /// The advice for a board that a member has refused.
    pub(super) ticket_expired: &'static str,
    pub(super) ticket_revoked: &'static str,
    pub(super) duplicate_key: &'static str,
    pub(super) renew_clone: &'static str,
    pub(super) start_again: &'static str,
    pub(super) no_port: &'static str,
    pub(super) ask_for_less: &'static str,
    /// What describes a service.
    pub(super) file: &'static str,
}

impl Terms {
    /// For people who run the `hedgerow` program.
    pub const COMMANDS: &Self = &Self {
        hedgerow: "hedgerow",
        ps: "`hedgerow ps`",
        status: "`hedgerow status`",
        nodes: "`hedgerow nodes`",
        undrain: "`hedgerow undrain`",
        forget: "`hedgerow forget BOARD`",
        failover: "`hedgerow failover`",
        invite: "`hedgerow ticket new`",
        why_of: "`hedgerow why ",
        remove: "`hedgerow rm ",
        found_or_join: "create one with `hedgerow init`, or join one with `hedgerow join TICKET`",
        join_again: "join again with `hedgerow join TICKET`",
        ticket_expired: "the ticket has expired. Check the clock of the board. Make a new ticket with `hedgerow \
                         ticket new`, stop `hedgerow up` on the board and run `hedgerow join` with the ticket",
        ticket_revoked: "the ticket was revoked. Make a new one with `hedgerow ticket new`, stop `hedgerow up` \
                         on the board and run `hedgerow join` with the new ticket",
        duplicate_key: "two boards have the same key: one runs with a copy of the other's data folder. On the \
                        copy, run `hedgerow join --as-new NAME TICKET`",
        renew_clone: "make a ticket with `hedgerow ticket new` on a member. On the clone, run \
                      `hedgerow join --as-new NAME TICKET`",
        start_again: "use `hedgerow start`",
        no_port: "its service file names no port",
        ask_for_less: "ask for less in the service file",
        file: "file",
    };

    /// For people who embed a board in their program.
    pub const METHODS: &Self = &Self {
        hedgerow: "hedgerow --home DATA_DIR",
        ps: "`Mesh::services`",
        status: "`Mesh::status`",
        nodes: "`Mesh::members`",
        undrain: "`Mesh::undrain`",
        forget: "`Mesh::forget`",
        failover: "`Service::hand_over`",
        invite: "`Mesh::invite`",
        why_of: "`Mesh::why` for `",
        remove: "`Service::remove` for `",
        found_or_join: "call `found(…)` for the first board of a mesh, or `ticket(…)` to join one",
        join_again: "start it with a new ticket: `ticket(…)`",
        ticket_expired: "the ticket has expired. Check the clock of the board. Make a new ticket with \
                         `Mesh::invite`, and start the board with `Builder::ticket`",
        ticket_revoked: "the ticket was revoked. Make a new one with `Mesh::invite`, and start the board with \
                         `Builder::ticket`",
        duplicate_key: "two boards have the same key: one runs with a copy of the other's data folder. Start \
                        the copy with an empty `Builder::data_dir` and a new ticket of `Mesh::invite`",
        renew_clone: "start the clone with an empty `Builder::data_dir` and a new ticket of `Mesh::invite`",
        start_again: "call `Service::start`",
        no_port: "it has no port: call `port(…)` before `host(…)`",
        ask_for_less: "ask for fewer labels",
        file: "specification",
    };
}

/// A code whose sentence gives advice. Its `Display` uses [`Terms::COMMANDS`].
pub trait Explain {
    /// Writes the sentence.
    ///
    /// # Errors
    /// The formatter has failed.
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result;

    /// The sentence in these terms.
    fn in_terms<'a>(&'a self, terms: &'a Terms) -> impl fmt::Display + 'a {
        InTerms(self, terms)
    }
}

struct InTerms<'a, T: ?Sized>(&'a T, &'a Terms);

impl<T: Explain + ?Sized> fmt::Display for InTerms<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.explain(f, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::reason::{CommandError, Reason};

    #[test]
    fn applications_are_shown_methods_instead_of_commands() {
        let name = || "shop".to_owned();
        let message =
            |error: CommandError| Reason::from(error).in_terms(Terms::METHODS).to_string();
        assert_eq!(
            message(CommandError::NotServing(name())),
            "`shop` cannot be reached at the moment; `Mesh::services` says why"
        );
        assert_eq!(
            message(CommandError::NoPorts(name())),
            "`shop` runs, but it has no port: call `port(…)` before `host(…)`"
        );
        assert_eq!(
            message(CommandError::StandbyUnable("barn".to_owned(), name())),
            "barn is the standby of `shop` but could not start it, so the service stays where it is; `Mesh::why` for \
             `shop` on barn says what is missing there"
        );
        let other = message(CommandError::NoState("barn".to_owned(), None, name()));
        assert!(other.contains("`hedgerow --home DATA_DIR states shop`"), "{other}");
    }

    #[test]
    fn a_name_that_looks_like_advice_stays_as_it_is() {
        let error = CommandError::NoService("hedgerow ps".to_owned());
        let message = error.in_terms(Terms::METHODS).to_string();
        assert!(message.starts_with("no service has the name `hedgerow ps`;"), "{message}");
    }
}
