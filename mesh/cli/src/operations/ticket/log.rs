//! `tickets.log`, which has a [`TicketEntry`] on each line. Lines that cannot be read are skipped and counted.

use std::path::Path;
use std::{fs, io};

use hedgerow::net::Home;
use hedgerow::orders::TicketEntry;
use hedgerow_core::trust::ticket::Ticket;

use crate::base::exit::{self, Outcome};

/// Appends the entry of `ticket` durably.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn append(home: &Home, ticket: &Ticket) -> Outcome<TicketEntry> {
    TicketEntry::append(home, ticket).map_err(|error| exit::fault("write", &home.tickets(), &error))
}

/// Every readable entry, oldest first, and the number of unreadable lines.
///
/// # Errors
/// The file exists but cannot be read.
pub(crate) fn read(home: &Path) -> Outcome<(Vec<TicketEntry>, usize)> {
    let path = home.join("tickets.log");
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Vec::new(), 0)),
        Err(error) => return Err(exit::fault("read", &path, &error)),
    };
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let entries: Vec<TicketEntry> =
        lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let unreadable = lines.len() - entries.len();
    Ok((entries, unreadable))
}
