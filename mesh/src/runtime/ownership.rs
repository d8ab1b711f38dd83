//! Gives the folders of a service to the user that it runs as.
//!
//! The numbers of users differ between boards, and a copied state has those of another board. So one rule holds
//! everywhere: what belongs to the owner of the state folder belongs to the service's user. If the folder has
//! another owner, that owner's files change hands with it. Files of third users keep their numbers.
//!
//! Nothing of the service runs meanwhile.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown};
use std::path::Path;

use hedgerow_shim::owner::Owner;
use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};
use rustix::process::geteuid;

use super::error::StartError;

/// Passes through the folder, and reads it: all users. Only the service sees it, since the data folder is closed.
const OPEN: u32 = 0o755;
const SPECIAL: u32 = 0o6000;
const CAPABILITY: &str = "security.capability";
/// The longest value of that attribute, bytes.
const CAPABILITY_BYTES_MAX: usize = 64;

/// Makes the folder of a service, or finds it. A program may start as root and then become another user by
/// itself, so that user must be able to pass.
///
/// # Errors
/// It cannot be made, or not be given to the owner. For users.
pub(super) fn make(folder: &Path, owner: Option<&Owner>) -> Result<(), StartError> {
    let failed = |source| StartError::Io { path: folder.to_owned(), source };
    fs::create_dir_all(folder).map_err(failed)?;
    let found = fs::metadata(folder).map_err(failed)?;
    open(folder, &found);
    match owner.filter(|_| geteuid().is_root()) {
        Some(owner) => told(
            folder,
            owner,
            change(folder, &found, ids(&found), owner, |path, uid, gid| chown(path, uid, gid)),
        ),
        None => Ok(()),
    }
}

/// Opens the folder of a service that ran here under a release that closed it, so that its user can be tried.
pub(super) fn open_old(folder: &Path) {
    if let Ok(found) = fs::metadata(folder) {
        open(folder, &found);
    }
}

/// Gives the state folder of a service to its owner, with all files of the former one.
///
/// # Errors
/// The file system refuses. For users.
pub(super) fn hand_over(
    service: &Path,
    state: &str,
    owner: Option<&Owner>,
) -> Result<(), StartError> {
    let folder = service.join(state);
    let failed = |source| StartError::Io { path: folder.to_owned(), source };
    let own = geteuid();
    let mut at = service.to_owned();
    for part in Path::new(state) {
        at.push(part);
        let link = fs::symlink_metadata(&at).map_err(failed)?;
        if link.is_symlink() && link.uid() != own.as_raw() {
            // The service may have made it, to get the files of others.
            tracing::warn!(
                "{} is not a link of root: what it leads to keeps its owner",
                at.display()
            );
            return Ok(());
        }
        if link.is_symlink() {
            // What lies on the way to another disk is not the service's.
            break;
        }
        if at != folder {
            make(&at, owner)?;
        }
    }
    let found = fs::metadata(&folder).map_err(failed)?;
    if fs::read_dir(&folder).map_err(failed)?.next().is_none() {
        open(&folder, &found);
    }
    match owner.filter(|owner| own.is_root() && ids(&found) != (owner.uid, owner.gid)) {
        Some(owner) => told(&folder, owner, give_all(&folder, &found, owner)),
        None => Ok(()),
    }
}

/// The folder itself comes last, so that the next start goes on if this one is interrupted.
fn give_all(folder: &Path, found: &Metadata, owner: &Owner) -> io::Result<()> {
    let former = ids(found);
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(next)? {
            let entry = entry?;
            let (path, meta) = (entry.path(), entry.metadata()?);
            change(&path, &meta, former, owner, |path, uid, gid| lchown(path, uid, gid))?;
            if meta.is_dir() {
                folders.push(path);
            }
        }
    }
    change(folder, found, former, owner, |path, uid, gid| chown(path, uid, gid))
}

/// Gives one file to the owner, if it belongs to the former one.
fn change(
    path: &Path,
    meta: &Metadata,
    former: (u32, u32),
    owner: &Owner,
    chown: impl Fn(&Path, Option<u32>, Option<u32>) -> io::Result<()>,
) -> io::Result<()> {
    let uid = Some(owner.uid).filter(|uid| meta.uid() == former.0 && meta.uid() != *uid);
    let gid = Some(owner.gid).filter(|gid| meta.gid() == former.1 && meta.gid() != *gid);
    if uid.is_none() && gid.is_none() {
        return Ok(());
    }
    // A new owner costs a program its special rights.
    let mut capability = [0; CAPABILITY_BYTES_MAX];
    let is_program = meta.is_file() && meta.mode() & 0o111 != 0;
    let length = is_program.then(|| lgetxattr(path, CAPABILITY, &mut capability).ok()).flatten();
    chown(path, uid, gid)?;
    if !meta.is_symlink() && meta.mode() & SPECIAL != 0 {
        fs::set_permissions(path, Permissions::from_mode(meta.mode() & 0o7777))?;
    }
    if let Some(length) = length {
        lsetxattr(path, CAPABILITY, &capability[..length], XattrFlags::empty())?;
    }
    Ok(())
}

fn told(folder: &Path, owner: &Owner, given: io::Result<()>) -> Result<(), StartError> {
    let user = owner.name();
    match given {
        // Root is refused where files have no owners, as on FAT, or where another computer decides, as with NFS.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(%error, "{} cannot be given to user `{user}` on this file system", folder.display());
            Ok(())
        }
        other => other.map_err(|source| StartError::Chown {
            folder: folder.to_owned(),
            user: user.to_owned(),
            source,
        }),
    }
}

fn open(folder: &Path, found: &Metadata) {
    // Another user has chosen the mode.
    if found.uid() == geteuid().as_raw() && found.mode() & OPEN != OPEN {
        // Some file systems have no modes.
        let mode = Permissions::from_mode(found.mode() & 0o7777 | OPEN);
        let _ = fs::set_permissions(folder, mode);
    }
}

fn ids(meta: &Metadata) -> (u32, u32) {
    (meta.uid(), meta.gid())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// A service's folder with a state of this owner, which has a program with a special right.
    fn service(of: (u32, u32)) -> (tempfile::TempDir, std::path::PathBuf) {
        let scratch = tempfile::tempdir().unwrap();
        let service = scratch.path().join("service");
        fs::create_dir_all(service.join("data/db/deep")).unwrap();
        for name in ["data/db/deep/table", "data/db/tool", "data/db/foreign"] {
            fs::write(service.join(name), name).unwrap();
        }
        symlink("/etc/hostname", service.join("data/db/link")).unwrap();
        for name in
            ["data/db", "data/db/deep", "data/db/deep/table", "data/db/tool", "data/db/link"]
        {
            lchown(service.join(name), Some(of.0), Some(of.1)).unwrap();
        }
        lchown(service.join("data/db/foreign"), Some(4), Some(4)).unwrap();
        fs::set_permissions(service.join("data/db/tool"), Permissions::from_mode(0o4750)).unwrap();
        (scratch, service)
    }

    fn of(path: &Path) -> (u32, u32) {
        ids(&fs::symlink_metadata(path).unwrap())
    }

    fn skips() -> bool {
        let skips = !geteuid().is_root();
        if skips {
            eprintln!("SKIPPED: only root can give files away; nothing was tested");
        }
        skips
    }

    #[test]
    fn the_files_of_the_former_owner_change_hands_and_no_others() {
        if skips() {
            return;
        }
        let owner = Owner::find("daemon", "").unwrap().unwrap();
        let to = (owner.uid, owner.gid);
        // Another number of the same user on another board, and root, as before the file named a user.
        for from in [(54_321, 54_322), (0, 0)] {
            let (_scratch, service) = service(from);
            make(&service, Some(&owner)).unwrap();
            hand_over(&service, "data/db", Some(&owner)).unwrap();
            for name in
                ["", "data", "data/db", "data/db/deep/table", "data/db/tool", "data/db/link"]
            {
                assert_eq!(of(&service.join(name)), to, "{name}");
            }
            assert_eq!(of(&service.join("data/db/foreign")), (4, 4));
            assert_eq!(of(Path::new("/etc/hostname")), (0, 0));
            assert_eq!(fs::metadata(service.join("data/db/tool")).unwrap().mode() & 0o7777, 0o4750);
        }
    }

    #[test]
    fn what_was_interrupted_is_finished() {
        if skips() {
            return;
        }
        let owner = Owner::find("daemon", "").unwrap().unwrap();
        let (_scratch, service) = service((54_321, 54_321));
        lchown(service.join("data/db/tool"), Some(owner.uid), Some(owner.gid)).unwrap();
        hand_over(&service, "data/db", Some(&owner)).unwrap();
        assert_eq!(of(&service.join("data/db/deep/table")), (owner.uid, owner.gid));
        assert_eq!(of(&service.join("data/db")), (owner.uid, owner.gid));
    }

    #[test]
    fn a_link_of_root_is_followed_and_one_of_the_service_is_not() {
        if skips() {
            return;
        }
        let owner = Owner::find("daemon", "").unwrap().unwrap();
        let ((_one, disk), (_other, service)) = (service((0, 0)), service((0, 0)));
        symlink(disk.join("data/db"), service.join("state")).unwrap();
        lchown(service.join("state"), Some(owner.uid), None).unwrap();
        hand_over(&service, "state", Some(&owner)).unwrap();
        assert_eq!(of(&disk.join("data/db/deep/table")), (0, 0));
        lchown(service.join("state"), Some(0), None).unwrap();
        hand_over(&service, "state", Some(&owner)).unwrap();
        assert_eq!(of(&disk.join("data/db/deep/table")), (owner.uid, owner.gid));
        assert_eq!(of(&disk.join("data")), (0, 0), "the rest of the disk");
    }

    #[test]
    fn a_new_state_is_open_to_a_program_that_changes_its_user_and_an_old_one_keeps_its_mode() {
        let scratch = tempfile::tempdir().unwrap();
        let service = scratch.path().join("service");
        let state = service.join("state");
        fs::create_dir_all(&state).unwrap();
        for (file, mode) in [(None, 0o755), (Some("file"), 0o700)] {
            file.iter().for_each(|file| fs::write(state.join(file), "").unwrap());
            for folder in [&service, &state] {
                fs::set_permissions(folder, Permissions::from_mode(0o700)).unwrap();
            }
            make(&service, None).unwrap();
            hand_over(&service, "state", None).unwrap();
            assert_eq!(fs::metadata(&service).unwrap().mode() & 0o777, 0o755);
            assert_eq!(fs::metadata(&state).unwrap().mode() & 0o777, mode);
        }
    }
}
