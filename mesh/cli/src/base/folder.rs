//! The data folder while no node runs in it: its mesh, and the ticket for the next start.
//!
//! `init` and `join` write the ticket into the file `ticket`. The first `up` reads it there, and removes it
//! when the journal has the mesh. After a crash in between, the next `up` reads the ticket again.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use hedgerow::control::ShortPath;
use hedgerow::net::{Home, HomeError, write_durably};
use hedgerow_core::base::id::MeshId;
use hedgerow_core::interface::journal;
use hedgerow_core::trust::ticket::Ticket;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::base::exit::{Exit, Failure, Outcome, fault};

/// The file that an agent locks while it waits for a board in this folder.
const AWAITED: &str = "awaited";

/// What the journal says about the mesh of this board.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Membership {
    /// The mesh.
    pub(crate) mesh: MeshId,
    /// Whether the board has left that mesh on purpose.
    pub(crate) left: bool,
    /// Whether a member has admitted the board to the mesh.
    pub(crate) admitted: bool,
}

/// The mesh of this board according to the journal. None before the first start.
///
/// # Errors
/// The journal cannot be read.
pub(crate) fn membership(home: &Home) -> Outcome<Option<Membership>> {
    let path = home.journal();
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fault("read", &path, &error)),
    };
    let scan = journal::scan(&bytes).map_err(|error| {
        Failure::new(Exit::Folder, "journal", format!("{}: {error}", path.display()))
    })?;
    let durable = scan.durable;
    Ok(durable.belonging.map(|membership| Membership {
        mesh: membership.mesh,
        left: durable.left,
        admitted: durable.admission.is_some(),
    }))
}

/// Why `up` cannot start a board in this folder, as a code and a sentence. Creates no files.
pub(crate) fn not_ready(path: &Path) -> Option<(&'static str, String)> {
    let home = Home::at(path);
    let folder = path.display();
    let starts = match is_awaited(path) {
        true => "the board then starts by itself",
        false => "then `hedgerow up` starts the board",
    };
    if ticket_path(&home).exists() {
        return None;
    }
    match membership(&home) {
        Ok(None) => {
            let text = format!(
                "there is no board in {folder} yet. Create a mesh with `hedgerow init NAME`, or join one \
                 with `hedgerow join TICKET`; {starts}. To only give orders from this computer, use \
                 `hedgerow join --client TICKET`. If the board is in another folder, name it with --home"
            );
            Some(("no-mesh", text))
        }
        Ok(Some(Membership { left: true, .. })) => {
            let text = format!(
                "the board in {folder} has left its mesh. To come back it needs a new ticket: run \
                 `hedgerow ticket new` on the board with the root key, and `hedgerow join TICKET` here; {starts}"
            );
            Some(("has-left", text))
        }
        Ok(Some(_)) | Err(_) => None,
    }
}

/// Checks that the folder is usable as a data folder, before anything is written there.
///
/// # Errors
/// See [`unfit`].
pub(crate) fn refuse_if_unfit(home: &Home) -> Outcome {
    match unfit(home.path()) {
        None => Ok(()),
        Some(why) => {
            let message = format!("{why}: choose another folder with --home");
            Err(Failure::new(Exit::Folder, "data-folder", message))
        }
    }
}

/// Returns an error message if the file system of the folder supports no sockets. Such file systems have no owners and
/// modes either, so they cannot keep keys secret.
pub(crate) fn unfit(folder: &Path) -> Option<String> {
    let path = folder.join("trial.sock");
    let _ = fs::remove_file(&path);
    let bound = ShortPath::of(&path).and_then(|short| UnixListener::bind(short.path()));
    // exFAT can leave a file even after an error.
    let _ = fs::remove_file(&path);
    let error = bound.err()?;
    // For these errors, the next write gives a better message.
    let is_usual = matches!(
        Errno::from_io_error(&error),
        Some(Errno::ACCESS | Errno::ROFS | Errno::NOSPC | Errno::DQUOT)
    );
    (!is_usual).then(|| {
        format!(
            "{} is on a disk without sockets ({error}). A board needs a Linux file system, such as ext4; \
             exFAT, FAT and some network folders have neither sockets nor permissions",
            folder.display()
        )
    })
}

/// Takes the lock that shows that an agent waits for `init` or `join` in this folder. See [`is_awaited`].
///
/// # Errors
/// Another agent waits, or the folder cannot be written.
pub(crate) fn await_board(home: &Home) -> Outcome<File> {
    let path = home.path().join(AWAITED);
    let file = File::create(&path).map_err(|error| fault("write", &path, &error))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| HomeError::Locked(home.path().to_owned()))?;
    Ok(file)
}

/// Whether an agent starts as soon as there is a board in this folder.
pub(crate) fn is_awaited(path: &Path) -> bool {
    File::open(path.join(AWAITED))
        .is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
}

/// Stores a ticket for the next `up`. Only this user can read it.
///
/// # Errors
/// It cannot be written.
pub(crate) fn keep_ticket(home: &Home, ticket: &Ticket) -> Outcome {
    let path = ticket_path(home);
    write_durably(&path, format!("{ticket}\n").as_bytes())
        .map_err(|error| fault("write", &path, &error))
}

/// The ticket for the next `up`.
///
/// # Errors
/// The file cannot be read, or does not contain a ticket.
pub(crate) fn pending_ticket(home: &Home) -> Outcome<Option<Ticket>> {
    let path = ticket_path(home);
    match fs::read_to_string(&path) {
        Ok(text) => Ticket::parse(&text).map(Some).map_err(|error| {
            Failure::new(Exit::Ticket, "pending-ticket", format!("{}: {error}", path.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(fault("read", &path, &error)),
    }
}

/// Removes the ticket, because the journal has the mesh now.
///
/// # Errors
/// The file exists but cannot be removed.
pub(crate) fn drop_ticket(home: &Home) -> Outcome {
    remove_file(&ticket_path(home))
}

/// Removes a file, if it exists.
///
/// # Errors
/// The file exists but cannot be removed.
pub(crate) fn remove_file(path: &Path) -> Outcome {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(fault("remove", path, &error)),
        _ => Ok(()),
    }
}

fn ticket_path(home: &Home) -> PathBuf {
    home.path().join("ticket")
}
