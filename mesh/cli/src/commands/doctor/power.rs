//! Whether the devices and boards under `[power]` exist. A mistake there shows only when a board must wake or is hung.

use hedgerow::net::Home;

use super::{Board, Found};
use crate::base::settings;

pub(super) fn settings(board: &Board) -> Vec<Found> {
    match settings::power(&Home::at(&board.context.home)) {
        Ok(power) => power.doubts(&board.members).into_iter().map(Found::weak).collect(),
        // The check `board` tells about a file that cannot be read.
        Err(_) if board.settings.is_err() => Vec::new(),
        Err(failure) => vec![Found::missing(failure.message)],
    }
}
