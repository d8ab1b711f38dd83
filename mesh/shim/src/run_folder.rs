//! Where the sockets, locks and lease files of services are: in a private folder on tmpfs.
//!
//! A kill writes the lease file first, so that file must not be on a disk, which may stall. The folder must also
//! outlive the agent, so that the next agent finds the running services. So it is in no folder that systemd
//! removes when a unit stops (`RuntimeDirectory=`) or when a user logs out (`/run/user/UID`). At that moment,
//! `systemd-logind` also removes what a normal user has in `/dev/shm` (`RemoveIPC=`).
//!
//! The name of the folder is short, because Linux limits the paths of sockets. It is a hash of the data folder's inode
//! and of the board's key. So two agents never share a folder, not even if one data folder is a copy of the other one,
//! or has replaced it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use data_encoding::BASE32_NOPAD;
use rustix::fs::{FlockOperation, flock, statfs};
use rustix::process::geteuid;

use super::instance::LOCK;
use super::scope::SYSTEMD;

/// Why there is no folder on tmpfs.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunFolderError {
    /// The data folder, from which the name comes, cannot be read.
    #[error("{}: {}", .0.display(), .1)]
    DataFolder(PathBuf, #[source] io::Error),
    /// Each place that was tried, with its error.
    #[error("{}", list(.0))]
    NoPlace(Vec<(&'static str, io::Error)>),
}

fn list(tried: &[(&str, io::Error)]) -> String {
    tried.iter().map(|(place, error)| format!("{place}: {error}")).collect::<Vec<_>>().join("; ")
}

/// Makes the folder for the agent with this data folder and node id, or finds it.
pub fn open(data: &Path, node: &str) -> Result<PathBuf, RunFolderError> {
    let name =
        name(data, node).map_err(|error| RunFolderError::DataFolder(data.to_owned(), error))?;
    let mut tried = Vec::new();
    for place in tmpfs_roots() {
        match open_in(Path::new(place), &name) {
            Ok(folder) => return Ok(folder),
            Err(error) => tried.push((place, error)),
        }
    }
    Err(RunFolderError::NoPlace(tried))
}

/// Whether a shim still runs that has its files in this folder.
pub fn is_used(folder: &Path) -> bool {
    let mut all = fs::read_dir(folder).into_iter().flatten().flatten();
    all.any(|entry| {
        let lock = File::open(entry.path().join(LOCK));
        lock.is_ok_and(|lock| flock(&lock, FlockOperation::NonBlockingLockShared).is_err())
    })
}

/// Removes the run folder to which this symlink of the agent points.
pub fn remove(link: &Path) {
    let Ok(folder) = fs::read_link(link) else { return };
    let name = folder.file_name().and_then(|name| name.to_str());
    let is_run_folder = tmpfs_roots().iter().any(|place| folder.parent() == Some(Path::new(place)));
    if is_run_folder && name.is_some_and(|name| name.starts_with(PREFIX)) {
        // What is left costs a little memory until the next boot.
        let _ = fs::remove_dir_all(&folder);
    }
}

fn tmpfs_roots() -> Vec<&'static str> {
    let user = geteuid().as_raw();
    let shared_memory_stays = user < NORMAL_USER_MIN || !Path::new(SYSTEMD).exists();
    let mut tmpfs_roots = vec![if user == 0 { "/run" } else { "/run/lock" }];
    tmpfs_roots.extend(shared_memory_stays.then_some("/dev/shm"));
    tmpfs_roots
}

fn name(data: &Path, node: &str) -> io::Result<String> {
    let meta = fs::metadata(data)?;
    let mut hash = blake3::Hasher::new();
    hash.update(&meta.dev().to_le_bytes()).update(&meta.ino().to_le_bytes());
    hash.update(node.as_bytes());
    let text = BASE32_NOPAD.encode(&hash.finalize().as_bytes()[..HASH_BYTES]);
    Ok(format!("{PREFIX}{}", text.to_ascii_lowercase()))
}

fn open_in(place: &Path, name: &str) -> io::Result<PathBuf> {
    if statfs(place)?.f_type as u64 != TMPFS_MAGIC {
        return Err(io::Error::other("it is not a tmpfs"));
    }
    let folder = place.join(name);
    match DirBuilder::new().mode(0o700).create(&folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    // Every user may write here, so another user may have created the folder, or a symlink with its name. If the folder
    // is ours, no other user can replace it later, because the parent has the sticky bit.
    let found = fs::symlink_metadata(&folder)?;
    if !found.is_dir() || found.uid() != geteuid().as_raw() {
        return Err(io::Error::other(format!("another user has made {}", folder.display())));
    }
    fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
    Ok(folder)
}

const PREFIX: &str = "hedgerow-";
/// Smaller ids belong to system users, who do not log out.
const NORMAL_USER_MIN: u32 = 1_000;
const TMPFS_MAGIC: u64 = 0x0102_1994;
/// Eight letters. With them, the longest name of a service fits into the path of a socket.
const HASH_BYTES: usize = 5;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use hedgerow_testkit::TempDir;

    use super::super::instance::{Files, NAME_BYTES_MAX};
    use super::*;

    fn tmpfs_dir() -> TempDir {
        TempDir::new_in("/dev/shm").unwrap()
    }

    #[test]
    fn two_agents_never_share_a_folder() {
        let folders = [tmpfs_dir(), tmpfs_dir()];
        let [one, other] = folders.each_ref().map(TempDir::path);
        assert_eq!(
            name(one, "node").unwrap(),
            name(&one.join("../").join(one.file_name().unwrap()), "node").unwrap()
        );
        assert_ne!(name(one, "node").unwrap(), name(other, "node").unwrap(), "a copy");
        assert_ne!(name(one, "node").unwrap(), name(one, "another node").unwrap(), "another node");
    }

    #[test]
    fn what_another_user_has_planted_is_not_used() {
        let folder = tmpfs_dir();
        let place = folder.path();
        symlink("/tmp", place.join("link")).unwrap();
        fs::write(place.join("file"), "").unwrap();
        assert!(open_in(place, "link").is_err());
        assert!(open_in(place, "file").is_err());
        if geteuid().is_root() {
            fs::create_dir(place.join("other")).unwrap();
            std::os::unix::fs::chown(place.join("other"), Some(54_321), None).unwrap();
            assert!(open_in(place, "other").is_err());
        } else {
            hedgerow_testkit::skip("only root can create a folder of another user");
        }
        fs::create_dir(place.join("open")).unwrap();
        let own = open_in(place, "open").unwrap();
        assert_eq!(fs::metadata(&own).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_disk_is_not_used_and_the_longest_name_fits() {
        assert!(open_in(Path::new("/proc"), "x").unwrap_err().to_string().contains("tmpfs"));
        let name = name(Path::new("/"), "node").unwrap();
        let service = format!("{}.0", "x".repeat(NAME_BYTES_MAX - 1));
        for place in ["/run", "/run/lock", "/dev/shm"] {
            assert!(Files::new(&Path::new(place).join(&name).join(&service)).is_ok());
        }
    }
}
