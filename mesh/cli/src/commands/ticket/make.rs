//! `hedgerow ticket new`.

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::Lifetime;
use crate::base::output::NewTicket;
use crate::base::text;
use crate::operations::ticket::issue::{RoleArg, issue};

/// Makes a ticket and prints the command that joins a board with it.
///
/// # Errors
/// The root key is not here, no daemon answers, or no board has an address.
pub(super) async fn make(context: &Context, role: RoleArg, lifetime: Lifetime) -> Outcome {
    let (new, mesh_name) = issue(context, role, lifetime).await?;
    context.show(&new, |new| to_text(&mesh_name, new))
}

/// The command with the ticket is not wrapped, because users must paste it as one line.
fn to_text(mesh_name: &str, new: &NewTicket) -> String {
    let until = match new.entry.expires {
        0 => "It never expires".to_owned(),
        expires => format!("It lets boards in until {} UTC", text::date(expires)),
    };
    if new.entry.role == "operator" {
        return for_operators(mesh_name, new);
    }
    let about = format!(
        "A ticket for the mesh {mesh_name}, role {}. {until}. Everybody who has it can join, so \
         send it like a password. Run this on the other board:",
        new.entry.role
    );
    format!("{}\n\nhedgerow join {}\n", text::wrap(&about, 0), new.ticket)
}

/// The line of a client comes last, because scripts take the first line that begins with `hedgerow join`.
fn for_operators(mesh_name: &str, new: &NewTicket) -> String {
    let until = match new.entry.expires {
        0 => "It never expires".to_owned(),
        expires => format!(
            "It expires on {} UTC, and its holders give no orders from then on (--expires sets \
             the time)",
            text::date(expires)
        ),
    };
    let about = format!(
        "A ticket for the mesh {mesh_name}, role operator. {until}. Everybody who has it can join \
         and give orders, so send it like a password. Run the first line on another board, or the \
         second one on a computer that only gives orders:"
    );
    let (about, ticket) = (text::wrap(&about, 0), &new.ticket);
    format!("{about}\n\nhedgerow join {ticket}\n\nhedgerow join --client {ticket}\n")
}
