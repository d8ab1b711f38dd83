//! Gives the folders of a service to the user that it runs as.
//!
//! The numbers of users differ between boards, and a copied state has those of another board. So one rule holds everywhere:
//! what belongs to the owner of the state folder belongs to the service's user. If the folder has another owner, that
//! owner's files get the new owner too. Files of third users keep their numbers.
//!
//! Nothing of the service runs meanwhile.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_copies::disk::LOST_AND_FOUND;
use hedgerow_copies::error::FolderError;
use hedgerow_copies::folder::links;
use hedgerow_shim::owner::Owner;
use hedgerow_sys::beneath::{Access, Folder, Status};
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use rustix::process::geteuid;

use super::error::StartError;

/// Lets all users enter and read the folder. Only the service sees it, since the data folder is closed.
const OPEN: u32 = 0o755;
const SPECIAL: u32 = 0o6000;
const CAPABILITY: &str = "security.capability";
/// The longest value of that attribute, bytes.
const CAPABILITY_BYTES_MAX: usize = 64;

/// Makes the folder of a service, or finds it. A program may start as root and then become another user by itself, so that
/// user must be able to enter.
///
/// # Errors
/// It cannot be made, or not be given to the owner. For users.
pub(super) fn make(folder: &Path, owner: Option<&Owner>) -> Result<(), StartError> {
    let failed = |source| StartError::Io { path: folder.to_owned(), source };
    #[expect(clippy::disallowed_methods, reason = "no service can change the path to its folder")]
    std::fs::create_dir_all(folder).map_err(failed)?;
    chown_one(&Folder::open(folder).map_err(failed)?, folder, owner)
}

/// Opens `folder` to all users and gives it to the owner, without what is in it. `path` is for messages.
fn chown_one(folder: &Folder, path: &Path, owner: Option<&Owner>) -> Result<(), StartError> {
    let found =
        Status::of(folder).map_err(|source| StartError::Io { path: path.to_owned(), source })?;
    open(folder, &found);
    match owner.filter(|_| geteuid().is_root()) {
        Some(owner) => {
            chown_result(path, owner, change(folder, Path::new(""), &found, ids(&found), owner))
        }
        None => Ok(()),
    }
}

/// Opens the folder of a service to all users, if an earlier release made it private. Then a check can run as the
/// service's user.
pub(super) fn open_old(folder: &Path) {
    if let Ok(folder) = Folder::open(folder)
        && let Ok(found) = Status::of(&folder)
    {
        open(&folder, &found);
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
    let path = service.join(state);
    let failed = |source| StartError::Io { path: path.clone(), source };
    let resolved = match links::resolve(service, state) {
        // Only a state that nothing copies gets here with such a link.
        Err(FolderError::Link(why)) => {
            tracing::warn!("{why}");
            return Ok(());
        }
        resolved => resolved?,
    };
    let own = Folder::open(service).map_err(failed)?;
    for parent in Path::new(state).ancestors().skip(1).filter(|it| !it.as_os_str().is_empty()) {
        // Files behind a link to another disk do not belong to the service.
        if let Ok(folder) = own.folder(parent) {
            chown_one(&folder, &service.join(parent), owner)?;
        }
    }
    let folder = Folder::open_real(resolved.real).map_err(failed)?;
    let found = Status::of(&folder).map_err(failed)?;
    if folder.list().map_err(failed)?.next().is_none() {
        open(&folder, &found);
    }
    match owner.filter(|owner| geteuid().is_root() && ids(&found) != (owner.uid, owner.gid)) {
        Some(owner) => chown_result(&path, owner, chown_all(&folder, &found, owner)),
        None => Ok(()),
    }
}

/// The folder itself comes last, so that the next start continues if this one is interrupted.
fn chown_all(top: &Folder, found: &Status, owner: &Owner) -> io::Result<()> {
    let former = ids(found);
    let mut folders = vec![PathBuf::new()];
    while let Some(path) = folders.pop() {
        let folder = top.folder(&path)?;
        for name in folder.list()? {
            let name = PathBuf::from(name?);
            // Data of a former service may be set aside there.
            if path.as_os_str().is_empty() && name == Path::new(LOST_AND_FOUND) {
                continue;
            }
            let status = folder.status(&name)?;
            change(&folder, &name, &status, former, owner)?;
            if status.is_folder() {
                folders.push(path.join(name));
            }
        }
    }
    change(top, Path::new(""), found, former, owner)
}

/// Gives one file to the owner, if it belongs to the former one.
fn change(
    folder: &Folder,
    name: &Path,
    status: &Status,
    former: (u32, u32),
    owner: &Owner,
) -> io::Result<()> {
    let uid = Some(owner.uid).filter(|uid| status.uid == former.0 && status.uid != *uid);
    let gid = Some(owner.gid).filter(|gid| status.gid == former.1 && status.gid != *gid);
    if uid.is_none() && gid.is_none() {
        return Ok(());
    }
    // A change of owner clears the setuid and setgid bits and the capabilities of a program. A folder keeps its bits.
    if !status.is_file() || status.mode & (SPECIAL | 0o111) == 0 {
        return folder.set_owner(name, uid, gid);
    }
    let program = folder.pin(name)?;
    let file = program.open(Access::Read)?;
    let mut capability = [0; CAPABILITY_BYTES_MAX];
    let length = fgetxattr(&file, CAPABILITY, &mut capability).ok();
    program.set_owner(uid, gid)?;
    if program.status().mode & SPECIAL != 0 {
        program.set_mode(program.status().mode)?;
    }
    if let Some(length) = length {
        fsetxattr(&file, CAPABILITY, &capability[..length], XattrFlags::empty())?;
    }
    Ok(())
}

fn chown_result(folder: &Path, owner: &Owner, result: io::Result<()>) -> Result<(), StartError> {
    let user = owner.name();
    match result {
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

fn open(folder: &Folder, found: &Status) {
    // If another user owns the folder, that user has chosen its mode.
    if found.uid == geteuid().as_raw() && found.mode & OPEN != OPEN {
        // Some file systems have no modes.
        let _ = folder.set_mode("", found.mode | OPEN);
    }
}

fn ids(status: &Status) -> (u32, u32) {
    (status.uid, status.gid)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests own their folders")]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};

    use super::*;

    /// A service's folder with a state of this owner, which has a setuid program.
    fn service(of: (u32, u32)) -> (tempfile::TempDir, std::path::PathBuf) {
        let scratch = hedgerow_testkit::temp_dir();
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
        fs::symlink_metadata(path).map(|meta| (meta.uid(), meta.gid())).unwrap()
    }

    fn skips() -> bool {
        let skips = !geteuid().is_root();
        if skips {
            hedgerow_testkit::skip("only root can change the owner of a file");
        }
        skips
    }

    #[test]
    fn the_files_of_the_former_owner_get_the_new_owner_and_no_others() {
        if skips() {
            return;
        }
        let owner = Owner::find("daemon", "").unwrap().unwrap();
        let to = (owner.uid, owner.gid);
        // Another number of the same user on another board, and root, as before the file named a user.
        for from in [(54_321, 54_322), (0, 0)] {
            let (_scratch, service) = service(from);
            let aside = service.join("data/db").join(LOST_AND_FOUND);
            fs::create_dir(&aside).unwrap();
            lchown(&aside, Some(from.0), Some(from.1)).unwrap();
            make(&service, Some(&owner)).unwrap();
            hand_over(&service, "data/db", Some(&owner)).unwrap();
            assert_eq!(of(&aside), from);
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
        let scratch = hedgerow_testkit::temp_dir();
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
