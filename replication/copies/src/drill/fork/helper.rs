//! The process that serves a [fork](super). It opens the standby's volume only to read it.

use std::error::Error;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use fuser::{Config, Session, SessionACL};
use hedgerow_replication::CkptId;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::state::{Editor, View as _};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{Offline, Slot};
use rustix::fs::{fstatvfs, syncfs};
use rustix::io::Errno;
use rustix::mount::MountFlags;
use rustix::process::{Signal, set_parent_process_death_signal};

use super::files::{Base, Files};
use super::fuse::Requests;
use super::{Line, Notice, Task};
use crate::drill::GAVE_WAY;
use crate::in_place::open::open_offline;
use crate::layout::LogFolder;

/// The disk is synced and measured after so many bytes. So the sync for a receipt never waits for more.
const SYNC_BYTES: u64 = 8 << 20;
/// A process that waits for the mount cannot be killed, so the helper does not wait for the agent forever.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The standby's state and its disk.
struct Standby {
    line: Line,
    volume: Offline,
    state: Root,
    disk: File,
    reserve: u64,
    unsynced_bytes: u64,
}

/// Serves one fork. Its standard input is the socket to the agent.
pub fn main() -> ExitCode {
    let line = || io::stdin().as_fd().try_clone_to_owned().map(|it| Line::new(it.into()));
    if let Err(why) = line().map_err(Into::into).and_then(serve)
        && let Ok(mut line) = line()
    {
        report(&mut line, why.to_string());
    }
    ExitCode::FAILURE
}

fn serve(mut line: Line) -> Result<(), Box<dyn Error>> {
    // If the agent has died before this, the socket has ended.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    line.0.get_ref().set_read_timeout(Some(ANSWER_TIMEOUT))?;
    let Task { store, service, scratch, state: (epoch, seq), reserve } = line.receive()?;
    let id = CkptId { epoch, seq };
    let volume = open_offline(&store, &service)?.filter(|it| it.kept().contains_key(&id));
    let mut volume = volume.ok_or(GAVE_WAY)?;
    let [rows, changed] = ["rows", "changed"].map(|name| scratch.join(name));
    fs::create_dir(&changed).map_err(not_held)?;
    let rows = Arc::new(OsVfs::new(rows).map_err(not_held)?);
    let (trees, base) = volume.copy_rows(id, rows.clone()).map_err(blame)?;
    let inbox = LogFolder::in_store(&store).inbox();
    let state = match volume.add_tail((&trees, &base), id, &inbox, rows) {
        Ok(state) => state,
        Err(error) => {
            let is_damaged = matches!(error, hedgerow_volume::Error::Damaged(_));
            line.send(&Notice::NoTail { is_damaged })?;
            line.receive::<bool>()?.then_some(base).ok_or_else(|| blame(error))?
        }
    };
    line.send(&Notice::Wrote(trees.file_bytes()))?;
    line.send(&Notice::Done)?;

    let device = mount(&line.receive::<PathBuf>()?).map_err(not_held)?;
    let (editor, agent) = (Editor::new(&trees, &state)?, Line::new(line.0.get_ref().try_clone()?));
    let disk = File::open(&scratch)?;
    let standby = Standby { line, volume, state, disk, reserve, unsynced_bytes: 0 };
    let files = Files::new(editor, Folder::open(&changed)?, Box::new(standby)).map_err(blame)?;
    let mut config = Config::default();
    config.acl = SessionACL::All;
    let session = Session::from_fd(Requests::new(files), device.into(), SessionACL::All, config);
    let session = session.map_err(not_held)?;
    agent.send(&Notice::Done)?;
    Ok(session.run().map_err(not_held)?)
}

/// Returns the device on which the requests come.
fn mount(at: &Path) -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let options = CString::new(format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other",
        device.as_raw_fd()
    ))?;
    let flags = MountFlags::NOATIME | MountFlags::NODEV;
    rustix::mount::mount("hedgerow", at, "fuse.hedgerow-drill", flags, options.as_c_str())?;
    Ok(device)
}

/// Returns when the agent knows the fault. So it has it before the service can fail because of it.
fn report(line: &mut Line, why: String) {
    let _ = line.send(&Notice::Fault(why)).and_then(|()| line.receive::<()>());
}

/// Because of the first words, `Drill::has_failed` does not count this.
fn not_held(error: io::Error) -> String {
    format!("a drill needs its file server, which has failed: {error}")
}

fn blame(error: hedgerow_volume::Error) -> String {
    match error {
        hedgerow_volume::Error::Full(error) => not_held(error),
        error => error.to_string(),
    }
}

impl Base for Standby {
    fn read(&mut self, slot: Slot) -> Result<Vec<u8>, Errno> {
        if let Ok(bytes) = self.volume.read(&self.state, slot) {
            return Ok(bytes);
        }
        let Slot { number, index, .. } = slot;
        let id = self.state.chunk(number, index).ok().flatten().ok_or(Errno::IO)?.0;
        let path = self.state.path(number).ok().flatten().unwrap_or_default();
        let path = String::from_utf8_lossy(&path).into_owned();
        let asked = self.line.send(&Notice::NoChunk { number, index, id, path });
        match asked.and_then(|()| self.line.receive::<Option<Vec<u8>>>()) {
            Ok(found) => found.ok_or(Errno::IO),
            // A late answer would be taken for the next one.
            Err(_) => std::process::exit(1),
        }
    }

    fn take_space(&mut self, bytes: u64) -> Result<(), Errno> {
        self.unsynced_bytes = self.unsynced_bytes.saturating_add(bytes);
        if self.unsynced_bytes < SYNC_BYTES {
            return Ok(());
        }
        syncfs(&self.disk)?;
        let disk = fstatvfs(&self.disk)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < self.reserve {
            let why = "a drill needs more free disk for what the service writes at its start";
            report(&mut self.line, why.to_owned());
            return Err(Errno::NOSPC);
        }
        let _ = self.line.send(&Notice::Wrote(std::mem::take(&mut self.unsynced_bytes)));
        Ok(())
    }
}
