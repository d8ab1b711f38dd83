//! Turns the data folder of a clone into that of a new board.
//!
//! The request is a file with the ticket. An agent that sees it stops its node. Whoever gets the lock of the folder then
//! carries the request out, also after a crash.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hedgerow::net::{Home, HomeError, write_durably};
use hedgerow_core::trust::ticket::Ticket;

use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::names::ShortName;
use crate::base::settings;

/// How long the node and the services of a clone may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Stores the request and the name. Returns whether an agent runs in the folder.
///
/// # Errors
/// The board is no clone, the ticket is for another mesh, or the folder cannot be written.
pub(crate) fn request(home: &Home, ticket: &Ticket, name: &ShortName) -> Outcome<bool> {
    if !home.is_clone() {
        let message = format!(
            "the board in {} is not known to be a clone, so nothing was changed. Run this command on the board \
             whose `hedgerow status` says \"this board is a clone\". A copy finds that out when it starts while \
             the original runs",
            home.path().display()
        );
        return Err(Failure::new(Exit::Folder, "not-a-clone", message));
    }
    super::refuse_if_taken(home, &ticket.body())?;
    settings::set_name(home, name)?;
    let (path, runs) = (request_path(home), matches!(home.lock(), Err(HomeError::Locked(_))));
    write_durably(&path, ticket.to_string().as_bytes()).map_err(|it| fault("write", &path, &it))?;
    Ok(runs)
}

pub(crate) fn is_requested(home: &Home) -> bool {
    request_path(home).exists()
}

/// Blocks until the request, if there is one, is carried out.
///
/// # Errors
/// The node or a service does not end, or the folder cannot be written.
pub(crate) fn finish(home: &Home) -> Outcome {
    let (path, began) = (request_path(home), Instant::now());
    while is_requested(home) {
        if let Ok(_lock) = home.lock()
            && is_requested(home)
            && home.release()
        {
            let text = fs::read_to_string(&path).map_err(|it| fault("read", &path, &it))?;
            let ticket = Ticket::parse(&text)?;
            home.set_clone_aside()
                .map_err(|it| fault("set aside the data in", home.path(), &it))?;
            super::keep(home, &ticket)?;
            return fs::remove_file(&path).map_err(|it| fault("remove", &path, &it));
        }
        if began.elapsed() > STOP_TIMEOUT {
            let message = "a program or a service still uses the data folder of this clone. Stop it, and repeat the command";
            return Err(Failure::new(Exit::Folder, "locked", message));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn request_path(home: &Home) -> PathBuf {
    home.path().join(".hedgerow-as-new")
}
