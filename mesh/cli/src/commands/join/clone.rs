//! `hedgerow join --as-new`: makes a clone a new member, whether its agent runs or not.

use hedgerow::net::Home;

use crate::base::clock::now;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::ShortName;
use crate::base::output::Prepared;
use crate::base::text;
use crate::commands::starter::Starter;
use crate::operations::join::clone;

/// Returns who starts the new board.
///
/// # Errors
/// The board is no clone, the ticket is for another mesh, or the folder cannot be written.
pub(crate) fn join(
    context: &Context,
    ticket: &str,
    name: &ShortName,
    starter: Starter,
) -> Outcome<Starter> {
    let (ticket, home) = (super::read(ticket)?, Home::at(&context.home));
    let starter = if clone::request(&home, &ticket, name)? { Starter::Agent } else { starter };
    clone::finish(&home)?;
    let body = ticket.body();
    let prepared = Prepared {
        mesh: body.mesh,
        mesh_name: text::clean(&body.mesh_name),
        node: home.node_id()?,
        home: context.home.display().to_string(),
        root_key: None,
        warnings: super::warnings(&body, now()),
    };
    context.show(&prepared, |prepared| {
        let done = format!(
            "This board has a new key, and joins {} as {name}. The copied data is set aside: `{}` lists it.",
            prepared.mesh_name,
            context.command("prune --dry-run")
        );
        let mut lines = vec![text::wrap(&done, 0)];
        lines.extend(prepared.warnings.iter().map(|warning| text::wrap(warning, 2)));
        if starter == Starter::User {
            lines.push(format!("Next:\n  {}", context.command("up")));
        }
        lines.join("\n")
    })?;
    Ok(starter)
}
