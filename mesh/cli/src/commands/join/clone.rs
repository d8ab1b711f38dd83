//! `hedgerow join --as-new`: makes a clone a new member, whether its agent runs or not.

use hedgerow::control::schema::NodeView;
use hedgerow::net::Home;
use hedgerow_sys::clock::unix_now;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::Prepared;
use crate::base::runtime::block_on;
use crate::base::text;
use crate::commands::starter::Starter;
use crate::operations::join::clone;

/// Returns who starts the new board.
///
/// # Errors
/// The board is no clone, the name is taken, the ticket is for another mesh, or the folder cannot be written.
pub(crate) fn join(
    context: &Context,
    ticket: &str,
    name: &ShortName,
    starter: Starter,
) -> Outcome<Starter> {
    let (ticket, home) = (super::read(ticket)?, Home::at(&context.home));
    if home.is_clone() {
        block_on(refuse_taken_name(context, name))?;
    }
    let starter = if clone::request(&home, &ticket, name)? { Starter::Agent } else { starter };
    clone::finish(&home)?;
    let body = ticket.body();
    let prepared = Prepared {
        mesh: body.mesh,
        mesh_name: text::clean(&body.mesh_name),
        node: home.node_id()?,
        home: context.home.display().to_string(),
        root_key: None,
        warnings: super::warnings(&body, unix_now()),
    };
    context.show(&prepared, |prepared| {
        let done = format!(
            "This board has a new key, and joins {} as {name}. The copied data is set aside: `{}` lists it. \
             If you start this board with --name or HEDGEROW_NAME, remove that: it would replace the new name.",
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

/// Only a running agent knows the names of the members.
async fn refuse_taken_name(context: &Context, name: &ShortName) -> Outcome {
    let nodes: Vec<NodeView> = context.client().get("/v1/nodes").await.unwrap_or_default();
    let name = name.to_string();
    if nodes.iter().any(|node| node.name == name) {
        let message = format!("the mesh already knows a board called {name}: choose another name");
        return Err(Failure::new(Exit::Failed, "name-taken", message));
    }
    Ok(())
}
