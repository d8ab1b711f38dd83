//! Whether a state folder is still the one in which its service ran.
//!
//! After a power cut, the disk with the state may be missing. Its mount point is an empty folder then, and that must
//! never replace the state. So the folder has an id (its "mark"), and a metadata file beside the folder (the "note")
//! records that id.
//!
//! The marker is an extended attribute of the folder itself ([`MARK`]). A missing, another or an empty disk does not have
//! it. The attribute stays when a program replaces all files, and `mv` and `cp -a` copy it to another disk. A file in
//! the folder would do neither, and would break programs that require an empty folder. The UUID of a file system is not
//! a replacement: a user may not be able to read it, and it changes when data moves to a new disk.
//!
//! Some file systems, such as exFAT, have no extended attributes. There, two things are checked: whether the state
//! folder is still on another disk than the folder of the service, and whether the state folder is empty.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use hedgerow_replication::place::{MARK, Place};
use hedgerow_sys::beneath::{Folder, Status};
use hedgerow_sys::random_seed;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use serde::{Deserialize, Serialize};

use super::{links, notes};
use crate::disk::LOST_AND_FOUND;
use crate::error::FolderError;

/// The name of the note in the service's folder.
const NOTE: &str = ".hedgerow-disk";

/// What is known about the folder in which the service ran last.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Note {
    /// The first word of the folder's mark.
    id: String,
    /// The second word of the marker. It grows when the folder has moved to another disk. So a copy that was left behind
    /// at the mount point has an outdated mark.
    number: u64,
    /// Whether the file system has accepted the extended attribute.
    marked: bool,
    /// Whether the folder is on another disk than the service's folder.
    elsewhere: bool,
    /// The device number of the folder's disk, which is valid during one boot only.
    device: u64,
    boot: String,
}

/// A state folder, as it is found.
#[derive(Debug)]
pub(crate) struct StateFolder {
    pub place: Place,
    /// Its path without links. Only this one is used while the service runs.
    pub(super) real: PathBuf,
    service: PathBuf,
    note: Option<Note>,
    /// Its device, if the folder is there.
    pub(crate) device: Option<u64>,
}

/// Whether a folder is the one that the note describes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FolderMatch {
    /// No difference was found.
    Same,
    /// It is empty, on the right disk, and has no marker. That is wrong if it had files. The reason is for users.
    Empty(String),
    /// It is an empty folder on another disk, perhaps a new one. A state can be put there. The reason is for users.
    New(String),
    /// It is another folder, or none. The reason is for users.
    Missing(String),
}

impl StateFolder {
    /// Looks for the folder `state` of the service in the folder `service`.
    pub(crate) fn find(service: &Path, state: &str) -> Result<Self, FolderError> {
        let (path, real) = (service.join(state), links::resolve(service, state)?.real);
        let place =
            Place::find(&path).map_err(|source| FolderError::Io { path: path.clone(), source })?;
        // Without a note, any folder is accepted. Earlier releases wrote no note, and an operator may remove it.
        let note = notes::read(service, NOTE)
            .map_err(|source| FolderError::Io { path: service.join(NOTE), source })?
            .and_then(|text| serde_json::from_slice(&text).ok());
        let device = device_of(Folder::open_real(&real));
        Ok(Self { place, real, service: service.to_owned(), note, device })
    }

    pub(crate) fn path(&self) -> &Path {
        self.place.folder()
    }

    /// Whether the service ran in this folder last.
    pub(crate) fn identify(&self) -> FolderMatch {
        let Some(note) = &self.note else { return FolderMatch::Same };
        if note.is_current(self.device) || self.has_mark(note) {
            return FolderMatch::Same;
        }
        let empty = is_empty(self.path());
        let same_disk = self.device == device_of(Folder::open(&self.service));
        let shown = self.path().display();
        let advice =
            format!("; to continue without it, remove {}", self.service.join(NOTE).display());
        match (note.elsewhere, self.device) {
            (false, Some(_)) if empty => FolderMatch::Empty(format!(
                "its state folder {shown} is empty, and had files{advice}"
            )),
            (false, _) => FolderMatch::Same,
            (true, None) => FolderMatch::Missing(format!(
                "its disk is not mounted: {shown} is not there{advice}"
            )),
            (true, Some(_)) if empty && !same_disk => {
                FolderMatch::New(format!("the disk that is mounted at {shown} is empty{advice}"))
            }
            (true, Some(_)) if same_disk => {
                FolderMatch::Missing(format!("its disk is not mounted at {shown}{advice}"))
            }
            (true, Some(_)) if note.marked => {
                FolderMatch::Missing(format!("another disk is mounted at {shown}{advice}"))
            }
            (true, Some(_)) => FolderMatch::Same,
        }
    }

    /// Detects a disk that was mounted over the folder of a running service. Returns the message for users.
    pub(crate) fn was_covered(&self) -> Option<String> {
        let note = self.note.as_ref()?;
        let moved = self.device.is_some_and(|device| device != note.device);
        (moved && note.boot == super::boot() && !self.has_mark(note)).then(|| {
            format!(
                "another disk was mounted at {} while it runs: stop the service, and copy its files there first",
                self.path().display()
            )
        })
    }

    /// Marks the folder, and records that the service runs in it from now on.
    pub(crate) fn keep(&mut self) -> Result<(), FolderError> {
        let folder = self.place.folder();
        let failed = |source| FolderError::Io { path: folder.to_owned(), source };
        let opened = Folder::open_real(&self.real);
        self.device = opened.as_ref().ok().and_then(|opened| Some(Status::of(opened).ok()?.device));
        let (Ok(opened), Some(device)) = (opened, self.device) else { return Ok(()) };
        if let Some(note) = self.note.as_ref().filter(|note| note.is_current(self.device)) {
            if note.marked && !self.has_mark(note) {
                // The program has made the folder again. The next note makes this mark durable.
                let _ = set_mark(&opened, note);
            }
            return Ok(());
        }
        let known = self.note.as_ref().map(|note| (note.id.clone(), note.number + 1));
        let (id, number) = known.unwrap_or_else(|| (new_id(), 1));
        let elsewhere = self.device != device_of(Folder::open(&self.service));
        let mut note = Note { id, number, marked: true, elsewhere, device, boot: super::boot() };
        note.marked = set_mark(&opened, &note).is_ok();
        if note.marked {
            // The marker is synced first: it may be newer than the note, but never older.
            opened.sync().map_err(failed)?;
        }
        let path = self.service.join(NOTE);
        let text = serde_json::to_vec(&note).map_err(|error| failed(error.into()))?;
        notes::write(&self.service, NOTE, &text)
            .map_err(|source| FolderError::Io { path, source })?;
        self.note = Some(note);
        Ok(())
    }

    /// Whether the folder has the marker of this note, or a newer one.
    fn has_mark(&self, note: &Note) -> bool {
        let mut mark = [0; 64];
        let Ok(folder) = Folder::open_real(&self.real).and_then(|it| it.open_itself()) else {
            return false;
        };
        let Ok(len) = fgetxattr(folder, MARK, mark.as_mut_slice()) else { return false };
        let text = std::str::from_utf8(&mark[..len]).ok().and_then(|text| text.split_once(' '));
        text.is_some_and(|(id, number)| {
            id == note.id && number.parse::<u64>().is_ok_and(|number| number >= note.number)
        })
    }
}

impl Note {
    /// Whether the folder is on the disk of the note, and that disk was there all the time.
    fn is_current(&self, device: Option<u64>) -> bool {
        device == Some(self.device) && self.boot == super::boot() && !self.boot.is_empty()
    }
}

/// Forgets in which folder the service ran, so that any folder is accepted.
pub(crate) fn forget_disk(service: &Path) -> io::Result<()> {
    notes::remove(service, NOTE)
}

fn set_mark(folder: &Folder, note: &Note) -> io::Result<()> {
    let mark = format!("{} {}", note.id, note.number);
    Ok(fsetxattr(folder.open_itself()?, MARK, mark.as_bytes(), XattrFlags::empty())?)
}

fn new_id() -> String {
    HEXLOWER.encode(&random_seed()[..8])
}

fn device_of(folder: io::Result<Folder>) -> Option<u64> {
    folder.and_then(Status::of).ok().map(|status| status.device)
}

/// Whether a folder has no files, or is not there. One that cannot be read is not empty.
pub(crate) fn is_empty(folder: &Path) -> bool {
    has_files(folder).map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |has| !has)
}

pub(crate) fn has_files(folder: &Path) -> io::Result<bool> {
    let own = OsStr::new(LOST_AND_FOUND);
    let mut names = Folder::open(folder)?.list()?;
    Ok(names.find(|name| !name.as_ref().is_ok_and(|name| name == own)).transpose()?.is_some())
}
