//! The preset of a board whose settings name none: `auto` in a new mesh, and `wan` in a mesh of an earlier release.
//!
//! The tickets of a mesh pass that on. It is a mark in the data folder, and no line of the settings: earlier releases refuse
//! the word `auto`.

use std::fs;
use std::path::PathBuf;

use hedgerow::net::{Home, random_seed, write_durably};
use hedgerow_core::trust::ticket::Ticket;
use zeroize::Zeroizing;

use crate::base::exit::{Outcome, fault};
use crate::base::names::PresetName;

const MARK: &str = ".hedgerow-auto";
const TEXT: &str = "The default preset of this mesh is auto.\n";

/// The default preset of the mesh in this folder.
pub(crate) fn of_mesh(home: &Home) -> PresetName {
    if mark(home).exists() { PresetName::Auto } else { PresetName::Wan }
}

/// The seed for a ticket of a mesh with this default preset.
pub(crate) fn ticket_seed(preset: PresetName) -> Zeroizing<[u8; 32]> {
    let mut seed = random_seed();
    if preset == PresetName::Auto {
        Ticket::mark_as_auto(&mut seed);
    }
    seed
}

/// Stores the default preset that a ticket names.
///
/// # Errors
/// The folder cannot be written.
pub(crate) fn adopt(home: &Home, ticket: &Ticket) -> Outcome {
    let path = mark(home);
    let stored = match ticket.is_auto() {
        true => write_durably(&path, TEXT.as_bytes()),
        // The folder may have been a client of another mesh. A board never changes its mesh.
        false if path.exists() && !home.journal().exists() => fs::remove_file(&path),
        false => Ok(()),
    };
    stored.map_err(|error| fault("write", &path, &error))
}

fn mark(home: &Home) -> PathBuf {
    home.path().join(MARK)
}
