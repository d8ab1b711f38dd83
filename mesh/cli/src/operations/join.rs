//! Prepares a data folder to join a mesh at the next start.

pub(crate) mod clone;
pub(crate) mod witness;

use hedgerow::net::Home;
use hedgerow::orders::Operator;
use hedgerow_core::trust::ticket::{Role, Ticket, TicketBody};

use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::{folder, settings};

/// Prepares the board in `home` to join with `ticket` at its next start. The caller holds the lock of the folder.
///
/// # Errors
/// The folder belongs to another mesh, or it cannot be written.
pub(crate) fn keep(home: &Home, ticket: &Ticket) -> Outcome {
    refuse_if_taken(home, &ticket.body())?;
    if home.is_witness() {
        witness::refuse_operator(&ticket.body())?;
    }
    folder::refuse_if_unfit(home)?;
    home.node_id()?;
    settings::write_template(home)?;
    settings::preset::adopt(home, ticket)?;
    if ticket.body().role == Role::Operator && !Operator::is_appointed(home) {
        Operator::appoint(home, ticket)?;
    }
    folder::keep_ticket(home, ticket)
}

fn refuse_if_taken(home: &Home, body: &TicketBody) -> Outcome {
    let place = home.path().display();
    if let Some(known) = folder::membership(home)? {
        if known.mesh != body.mesh {
            let message = format!(
                "{place} belongs to the mesh {}, this ticket is for {} ({}), and a board never \
                 changes its mesh. Use another folder with --home, or move this one away",
                known.mesh, body.mesh_name, body.mesh
            );
            return Err(Failure::new(Exit::Ticket, "other-mesh", message));
        }
    } else if let Some(pending) = folder::pending_ticket(home)? {
        let pending = pending.body();
        if pending.mesh != body.mesh {
            let message = format!(
                "{place} was prepared for the mesh {} ({}) and has not been started yet. Use \
                 another folder with --home, or move this one away",
                pending.mesh_name, pending.mesh
            );
            return Err(Failure::new(Exit::Ticket, "other-mesh", message));
        }
    }
    Ok(())
}
