//! `hedgerow join`: stores a ticket for the first `up`.
//!
//! This works offline. The members decide whether the ticket is still valid, by their clocks. So this command
//! only warns about what it can see here.

pub(crate) mod client;
pub(crate) mod clone;

use std::io::{BufRead as _, IsTerminal as _, Read as _};

use hedgerow::net::Home;
use hedgerow_core::trust::ticket::{Role, TICKET_TEXT_BYTES_MAX, Ticket, TicketBody};
use hedgerow_sys::clock::unix_now;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::folder;
use crate::base::output::Prepared;
use crate::base::text::{self, print_stderr};
use crate::commands::starter::Starter;
use crate::operations::join::{keep, witness};

/// If a ticket seems to come from further in the future, one of the two clocks is wrong.
const CLOCK_SLACK_SECONDS: u64 = 3_600;
const WITNESS_SEES: &str = "This computer is a witness. It cannot read data, `secrets` or environment variables, \
    with one exception: the `env` of a service without containers that runs already. Give such a file to `hedgerow run` again.";

/// Stores the ticket `ticket_arg`. With `-`, reads it from standard input.
///
/// # Errors
/// The text is not a ticket, the folder belongs to another mesh, or the folder cannot be written.
pub(crate) fn join(
    context: &Context,
    ticket_arg: &str,
    as_witness: bool,
    starter: Starter,
) -> Outcome {
    let ticket = read(ticket_arg)?;
    let body = ticket.body();
    let home = Home::open(&context.home)?;
    let _lock = home.lock().map_err(|error| {
        let mut failure = Failure::from(error);
        if failure.code == "locked" && body.role == Role::Operator {
            failure.message = format!(
                "a board runs with the data folder {} already. If it is a member of {}, it needs no ticket: to give orders \
                 from it, copy operator.key and operator.credential into that folder from a board that has them, with mode 600. \
                 For a second board on this computer, give another folder with --home",
                context.home.display(),
                text::clean(&body.mesh_name)
            );
        }
        failure
    })?;
    if as_witness {
        witness::mark(&home, &body)?;
    }
    keep(&home, &ticket)?;
    let is_member = folder::membership(&home)?.is_some_and(|it| it.admitted && !it.left);
    let node = home.node_id()?;
    let prepared = Prepared {
        mesh: body.mesh,
        mesh_name: text::clean(&body.mesh_name),
        node,
        home: context.home.display().to_string(),
        root_key: None,
        warnings: warnings(&body, unix_now()),
    };
    context.show(&prepared, |prepared| {
        let mut lines = vec![format!(
            "The ticket for the mesh {} ({}) is stored.",
            prepared.mesh_name, prepared.mesh
        )];
        lines.extend(home.is_witness().then(|| text::wrap(WITNESS_SEES, 0)));
        if is_member {
            let what = "This board is a member already. At its next start it will try to reach the \
                        boards that the ticket names, in case it has lost their addresses.";
            lines.push(text::wrap(what, 0));
        }
        lines.extend(prepared.warnings.iter().map(|warning| text::wrap(warning, 2)));
        if starter == Starter::User {
            lines.push("Next:".to_owned());
            lines.push(format!("  {}", context.command("up")));
        }
        lines.join("\n")
    })
}

/// Parses the ticket `ticket_arg`. With `-`, reads it from standard input.
///
/// # Errors
/// The text is not a ticket.
pub(crate) fn read(ticket_arg: &str) -> Outcome<Ticket> {
    let text = if ticket_arg == "-" { read_stdin()? } else { ticket_arg.to_owned() };
    Ok(Ticket::parse(strip_command(&text))?)
}

fn warnings(body: &TicketBody, now: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    if body.expires != 0 && now >= body.expires {
        warnings.push(format!(
            "Warning: by this board's clock ({} UTC) the ticket expired on {} UTC. If the clock is \
             right, ask for a new ticket (`hedgerow ticket new`). If it is wrong, set it: the members \
             use their own clocks and may still let this board in.",
            text::date(now),
            text::date(body.expires)
        ));
    }
    if now.saturating_add(CLOCK_SLACK_SECONDS) < body.issued {
        warnings.push(format!(
            "Warning: by this board's clock it is {} UTC, but the ticket was made on {} UTC: one \
             of the two clocks is wrong. The board can join anyway.",
            text::date(now),
            text::date(body.issued)
        ));
    }
    warnings
}

/// Removes a leading `hedgerow join`, because users may paste the whole command line.
fn strip_command(text: &str) -> &str {
    let text = text.trim();
    let mut commands = ["hedgerow join ", "hedgerow federation join "].into_iter();
    let text = commands.find_map(|it| text.strip_prefix(it)).map_or(text, str::trim_start);
    text.strip_prefix("--client ").map_or(text, str::trim_start)
}

/// Reads from the line with the ticket on, and skips the explanation that `ticket new` prints before it.
/// Users press return after one line, but a file or a mail program may have broken the ticket into several
/// lines.
fn read_stdin() -> Outcome<String> {
    let failed = |error| {
        Failure::new(Exit::Ticket, "no-input", format!("cannot read standard input: {error}"))
    };
    let is_ticket = |line: &str| strip_command(line).starts_with("hedge1");
    let limit = 2 * TICKET_TEXT_BYTES_MAX as u64;
    let mut input = std::io::stdin().lock().take(limit);
    if std::io::stdin().is_terminal() {
        print_stderr("Paste the ticket and press Enter:");
        let mut lines = input.lines();
        let line = lines.find(|line| line.as_ref().map_or(true, |line| is_ticket(line)));
        return line.transpose().map(Option::unwrap_or_default).map_err(failed);
    }
    let mut text = String::new();
    input.read_to_string(&mut text).map_err(failed)?;
    let from = text.lines().position(is_ticket).unwrap_or_default();
    // The ticket of an operator is printed twice: for a board and for a client.
    let mut lines = text.lines().skip(from);
    let first = lines.next();
    let rest = lines.take_while(|line| !is_ticket(line));
    Ok(first.into_iter().chain(rest).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use hedgerow::net::random_seed;
    use hedgerow_core::base::bounded::List;
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::trust::record::Name;
    use hedgerow_core::trust::ticket::TicketRequest;

    use super::*;

    fn body(issued: u64, expires: u64) -> TicketBody {
        let request = TicketRequest {
            mesh_name: Name::capped("home"),
            role: Role::Member,
            issued,
            expires,
            bootstrap: List::new(),
        };
        let root = Keypair::from_seed(&[1; 32]);
        Ticket::issue(&root, request, random_seed()).unwrap().body()
    }

    #[test]
    fn clocks_that_disagree_with_the_ticket_are_warned_about() {
        assert!(warnings(&body(1_000_000, 2_000_000), 1_500_000).is_empty());
        assert!(warnings(&body(1_000_000, 0), u64::MAX).is_empty());
        let expired = warnings(&body(1_000_000, 2_000_000), 2_000_000);
        assert!(expired[0].contains("ask for a new ticket"), "{expired:?}");
        let past = warnings(&body(1_000_000, 2_000_000), 5);
        assert!(past[0].contains("1970-01-01"), "{past:?}");
    }
}
