//! Issues a ticket whose contacts are boards that are up now.

use clap::ValueEnum;
use hedgerow::control::schema::{BoardState, LinkState, NodeView, Status};
use hedgerow::net::Home;
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::trust::effective_time::BUILD_UNIX;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::ticket::{BOOTSTRAP_NODES_MAX, Bootstrap, Role, Ticket, TicketRequest};
use hedgerow_sys::clock::unix_now;

use super::{log, root_key, same_mesh};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::Lifetime;
use crate::base::output::NewTicket;
use crate::base::settings::preset;
use crate::base::text;

/// What a holder of a ticket may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum RoleArg {
    /// Join as a board.
    Member,
    /// Give orders, as a board or as a client.
    Operator,
}

/// Makes a ticket. Also returns the name of the mesh.
pub(crate) async fn issue(
    context: &Context,
    role: RoleArg,
    lifetime: Lifetime,
) -> Outcome<(NewTicket, String)> {
    let root = root_key(context)?;
    let status: Status = context.client().get("/v1/status").await?;
    same_mesh(&root, &status)?;
    let issued = unix_now();
    refuse_if_already_expired(issued, lifetime)?;
    let request = TicketRequest {
        mesh_name: Name::capped(&status.mesh_name),
        role: match role {
            RoleArg::Member => Role::Member,
            RoleArg::Operator => Role::Operator,
        },
        issued,
        expires: lifetime.end(issued),
        bootstrap: first_contacts(&status)?,
    };
    let home = Home::open(&context.home)?;
    let ticket = Ticket::issue(&root, request, preset::ticket_seed(preset::of_mesh(&home)))
        .map_err(|error| Failure::failed(format!("cannot make the ticket: {error}")))?;
    let entry = log::append(&home, &ticket)?;
    Ok((NewTicket { ticket: ticket.to_string(), entry }, status.mesh_name.clone()))
}

/// The clock of a board without a battery may show 1970. Other boards check its tickets against the real time, so a
/// ticket that can expire would be invalid at once.
fn refuse_if_already_expired(now: u64, lifetime: Lifetime) -> Outcome {
    if now >= BUILD_UNIX || lifetime == Lifetime::Never {
        return Ok(());
    }
    let message = format!(
        "the clock of this board is wrong: it says {} UTC. On every other board the ticket would \
         have expired already. Set the clock, or make a ticket with --expires never and revoke it \
         after use",
        text::date(now)
    );
    Err(Failure::new(Exit::Failed, "clock", message))
}

/// This board, then those that accept connections from other networks, then others that are up. Only boards with an address.
fn first_contacts(status: &Status) -> Outcome<List<Bootstrap, BOOTSTRAP_NODES_MAX>> {
    let usable =
        |node: &&NodeView| node.board_state() == BoardState::Up && !node.addresses.is_empty();
    let mut nodes: Vec<&NodeView> = status.nodes.iter().filter(usable).collect();
    let reachable = &status.network.reachable;
    nodes.sort_by_key(|node| {
        (!node.me, !reachable.contains(&node.node), node.link_state() != LinkState::Linked)
    });
    if nodes.is_empty() {
        let message = "this board has no address yet at which others could reach it; wait until \
                       it listens, or check --listen and --announce of `hedgerow up`";
        return Err(Failure::new(Exit::Failed, "no-address", message));
    }
    Ok(List::capped(nodes.iter().map(|node| Bootstrap {
        node: node.node,
        addresses: List::capped(node.addresses.iter().map(|address| Text::capped(address))),
    })))
}
