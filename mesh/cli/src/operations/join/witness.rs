//! Prepares the data folder of a witness.

use hedgerow::net::{Home, KeyFile, outlives_power_cut};
use hedgerow_core::trust::ticket::{Role, TicketBody};

use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::{folder, settings};

/// Marks a new folder as that of a witness. Call it before the ticket is stored, so that no crash leaves a full board.
///
/// # Errors
/// The ticket or the folder does not suit a witness, or the folder cannot be written.
pub(crate) fn mark(home: &Home, ticket: &TicketBody) -> Outcome {
    refuse_operator(ticket)?;
    super::refuse_if_taken(home, ticket)?;
    folder::refuse_if_unfit(home)?;
    let has_keys = [KeyFile::Root, KeyFile::Operator].iter().any(|it| home.key_path(*it).exists());
    let why = if has_keys || !home.is_witness() && folder::membership(home)?.is_some() {
        "is that of a board, and may hold data or keys"
    } else if !outlives_power_cut(home.path()) {
        "is in memory, and a vote must outlast a reboot"
    } else {
        settings::exclude_older_releases(home)?;
        return home.mark_as_witness().map_err(|it| fault("write to", home.path(), &it));
    };
    let message = format!(
        "the folder {} {why}: give the witness another one with --home",
        home.path().display()
    );
    Err(Failure::new(Exit::Folder, "witness", message))
}

pub(super) fn refuse_operator(ticket: &TicketBody) -> Outcome {
    if ticket.role != Role::Operator {
        return Ok(());
    }
    let message =
        "with an operator's ticket, a witness could read all data: make a ticket without --role";
    Err(Failure::new(Exit::Ticket, "witness", message))
}
