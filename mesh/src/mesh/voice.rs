//! The words of the library. The core explains things to people at a command line. A program that embeds a board has
//! methods instead of commands, and no service files.

/// What the core says, and what the library says in its place.
const WORDS: [(&str, &str); 16] = [
    (
        "found one with `hedgerow init`, or join one with `hedgerow join TICKET`",
        "call `found(…)` for the first board of a mesh, or `ticket(…)` to join one",
    ),
    ("join again with `hedgerow join TICKET`", "start it with a new ticket: `ticket(…)`"),
    ("`hedgerow ps`", "`Mesh::services`"),
    ("`hedgerow status`", "`Mesh::status`"),
    ("`hedgerow nodes`", "`Mesh::members`"),
    ("`hedgerow why ", "`Mesh::why` for `"),
    ("`hedgerow undrain`", "`Mesh::undrain`"),
    ("`hedgerow failover`", "`Service::hand_over`"),
    ("`hedgerow ticket new`", "`Mesh::invite`"),
    ("`hedgerow rm ", "`Service::remove` for `"),
    ("; run its service file again first", "; call `Service::start` first"),
    ("but its service file names no port", "but it has no port: call `port(…)` before `host(…)`"),
    ("ask for less in the service file", "ask for fewer labels"),
    ("the file of", "the specification of"),
    ("the new file changes that", "the new specification changes that"),
    // Whatever has no method is done beside the program.
    ("`hedgerow ", "`hedgerow --home DATA_DIR "),
];

/// The same message in the words of the library.
pub(super) fn of_library(message: &str) -> String {
    WORDS.iter().fold(message.to_owned(), |text, (core, library)| text.replace(core, library))
}

#[cfg(test)]
mod tests {
    use hedgerow_core::interface::reason::CommandError;

    use super::*;

    #[test]
    fn errors_name_methods_instead_of_commands() {
        let name = || "shop".to_owned();
        let said = |error: CommandError| of_library(&error.to_string());
        assert_eq!(
            said(CommandError::NotServing(name())),
            "`shop` cannot be reached at the moment; `Mesh::services` says why"
        );
        assert_eq!(
            said(CommandError::NoPorts(name())),
            "`shop` runs, but it has no port: call `port(…)` before `host(…)`"
        );
        assert_eq!(
            said(CommandError::StandbyUnable("barn".to_owned(), name())),
            "barn is the standby of `shop` but could not start it, so the service stays where it is; `Mesh::why` for \
             `shop` on barn says what is missing there"
        );
        let other = said(CommandError::NoState("barn".to_owned(), None, name()));
        assert!(other.contains("`hedgerow --home DATA_DIR states shop`"), "{other}");
    }
}
