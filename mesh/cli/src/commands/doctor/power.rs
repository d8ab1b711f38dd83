//! Whether the devices and boards under `[power]` exist. A mistake there shows only when a board must wake or is hung.

use hedgerow::net::Home;

use super::{Board, Finding};
use crate::base::settings;

pub(super) fn settings(board: &Board) -> Vec<Finding> {
    match settings::power(&Home::at(&board.context.home)) {
        Ok(power) => power.warnings(&board.members).into_iter().map(Finding::weak).collect(),
        // The check `board` reports a file that cannot be read.
        Err(_) if board.settings.is_err() => Vec::new(),
        Err(failure) => vec![Finding::missing(failure.message)],
    }
}
