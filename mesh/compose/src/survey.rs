//! Classifies a mounted path by its name and by the disks of this computer.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_sys::mounts::Entry;

/// A folder with more bytes is not replicated without asking the user.
pub(crate) const BYTES_MAX: u64 = 2 << 30;
/// The same limit for the number of files and folders. A replicated state cannot have more.
const ENTRIES_MAX: usize = 1 << 19;

use hedgerow_core::service::system_paths::is_system_path;

/// System paths at which an empty folder does no harm.
const MAY_BE_EMPTY: &[&str] = &["/usr/src", "/var/lib/docker", "/var/log"];
/// Folders in `/run` that the system creates. That could fail if root has created them earlier.
const SYSTEM_RUN_FOLDERS: &[&str] =
    &["containerd", "dbus", "docker", "podman", "systemd", "udev", "user"];

/// Folders of the system with keys.
const SECRET: &[&str] = &["/etc/pki", "/etc/ssh", "/etc/ssl", "/etc/wireguard"];
/// Folders with keys in a home folder.
const SECRET_AT_HOME: &[&str] = &[".aws", ".docker", ".gnupg", ".kube", ".ssh"];

/// The last words in the names of folders that grow large, or that several programs share.
const COLLECTIONS: &str = "audiobooks backup backups books comics download downloads ebooks films home media mnt movies music \
                           nas photos pictures podcasts recordings series shows torrents tv tvshows videos";
const FILE_EXTENSIONS: &str = "cfg cnf conf crt csv db env html ini js json key log pem php properties py rb sh sock socket sql \
                            sqlite sqlite3 toml txt xml yaml yml";
/// Extensions that suggest a folder, even if both sides of a mount have them: `conf.d`, `example.org`.
const FOLDER_EXTENSIONS: &str = "app com d dev git info io lan net org";
/// System files without an extension.
const SYSTEM_FILES: &str = "btmp lastlog messages secure syslog utmp wtmp";

/// Whether the path is a part of the operating system, a socket, a pipe or a device.
pub(crate) fn is_system(path: &Path) -> bool {
    is_system_path(path) || is_special(path)
}

/// Whether the path is a socket, a pipe or a device. They hold no data.
pub(crate) fn is_special(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(found) => !found.is_dir() && !found.is_file(),
        Err(_) => matches!(extension_of(path), Some("sock" | "socket")),
    }
}

/// Whether a board may make a folder at this path.
pub(crate) fn may_be_created(path: &Path) -> bool {
    let in_run = ["/run", "/var/run"].iter().find_map(|run| path.strip_prefix(run).ok());
    let is_free = match in_run.and_then(|rest| rest.iter().next()) {
        Some(first) => !SYSTEM_RUN_FOLDERS.iter().any(|name| first == *name),
        None => is_below(path, MAY_BE_EMPTY),
    };
    !is_special(path) && (!is_system(path) || is_free && !is_one_of(SYSTEM_FILES, &name(path)))
}

/// Whether programs of the board keep these files up to date, so that a copy would be of no use.
pub(crate) fn is_updated_by_board(path: &Path) -> bool {
    path.iter().any(|part| part == "log" || part == "logs")
        || extension_of(path) == Some("log")
        || path.starts_with("/etc/letsencrypt")
}

/// Whether the path is a home folder, or a usual location of keys and passwords. `home` is the caller's home folder.
pub(crate) fn is_secret(path: &Path, home: Option<&Path>) -> bool {
    let is_home = |it: &Path| {
        Some(it) == home || it == Path::new("/root") || it.parent() == Some(Path::new("/home"))
    };
    let has_keys =
        |it: &Path| SECRET_AT_HOME.contains(&&*name(it)) && it.parent().is_some_and(is_home);
    is_below(path, SECRET) || is_home(path) || path.ancestors().any(has_keys)
}

/// The entries of the path's parent folder.
pub(crate) fn siblings(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = path.parent().and_then(|folder| fs::read_dir(folder).ok());
    entries.into_iter().flatten().flatten().take(ENTRIES_MAX).map(|entry| entry.path())
}

/// Whether the last word of the path suggests a collection, as in `/srv/my_movies`.
pub(crate) fn is_collection(path: &Path) -> bool {
    let name = name(path);
    name.rsplit(['-', '_', ' ']).next().is_some_and(|word| is_one_of(COLLECTIONS, word))
}

/// Whether the source and target of a mount look like file names.
pub(crate) fn is_named_like_file(source: &Path, target: &Path) -> bool {
    extension_of(source).is_some_and(|extension| {
        // Two letters suggest a country domain, and digits suggest a version.
        let is_of_folder = is_one_of(FOLDER_EXTENSIONS, extension)
            || extension.len() == 2
            || extension.contains(|c: char| c.is_ascii_digit() || c == '-');
        is_one_of(FILE_EXTENSIONS, extension)
            || extension_of(target) == Some(extension) && !is_of_folder
    })
}

/// Whether the path has more than [`BYTES_MAX`] bytes, or too many files. Links below it are not followed.
pub(crate) fn is_large(path: &Path) -> bool {
    let mut bytes = fs::metadata(path).map_or(0, |found| found.len());
    let (mut waiting, mut count) = (vec![path.to_owned()], 0);
    while let Some(folder) = waiting.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            count += 1;
            match entry.metadata() {
                Ok(found) if found.is_dir() => waiting.push(entry.path()),
                found => bytes = bytes.saturating_add(found.map_or(0, |found| found.len())),
            }
            if bytes > BYTES_MAX || count > ENTRIES_MAX {
                return true;
            }
        }
    }
    bytes > BYTES_MAX
}

pub(crate) fn is_empty(folder: &Path) -> bool {
    fs::read_dir(folder).is_ok_and(|mut names| names.next().is_none())
}

/// The file systems of this computer except `/`, each with its mount point and type.
pub(crate) struct Disks {
    mounted: Vec<(PathBuf, String)>,
    expected: Vec<(PathBuf, String)>,
}

impl Disks {
    pub(crate) fn of_this_computer() -> Self {
        let table = |file| fs::read(file).unwrap_or_default();
        Self {
            mounted: parse_mounts(table("/proc/self/mounts")),
            expected: parse_mounts(table("/etc/fstab")),
        }
    }

    /// The type of a network or FUSE file system that has the path, or a part of it.
    pub(crate) fn remote(&self, path: &Path) -> Option<&str> {
        let real = real(path);
        let above = self.mounted.iter().filter(|(point, _)| real.starts_with(point));
        let own = above.max_by_key(|(point, _)| point.as_os_str().len());
        let below = self.mounted.iter().filter(|(point, _)| point.starts_with(&real));
        own.into_iter().chain(below).map(|(_, kind)| &**kind).find(|kind| is_remote(kind))
    }

    /// As [`Self::remote`] for a path in `folder`. A share that has the folder itself does not count.
    pub(crate) fn remote_within(&self, folder: &Path, path: &Path) -> Option<&str> {
        let (folder, path) = (real(folder), real(path));
        let overlaps = |point: &Path| point.starts_with(&path) || path.starts_with(point);
        let others = self.mounted.iter().filter(|it| !folder.starts_with(&it.0) && overlaps(&it.0));
        others.map(|(_, kind)| &**kind).find(|kind| is_remote(kind))
    }

    /// The mount point above the path at which `/etc/fstab` expects a disk that is not there.
    pub(crate) fn missing(&self, path: &Path) -> Option<&Path> {
        let path = real(path);
        let mut points = self.expected.iter().map(|(point, _)| &**point);
        points.find(|point| {
            let point = real(point);
            path.starts_with(&point) && self.mounted.iter().all(|(other, _)| *other != point)
        })
    }
}

fn is_remote(kind: &str) -> bool {
    ["9p", "ceph", "cifs", "fuse", "nfs", "smb"].iter().any(|start| kind.starts_with(start))
}

/// Reads the format of `fstab`.
fn parse_mounts(table: impl AsRef<[u8]>) -> Vec<(PathBuf, String)> {
    let beside_root = Entry::parse_all(table).into_iter().filter(|it| it.point.parent().is_some());
    beside_root.map(|it| (it.point, it.kind)).collect()
}

/// The path with symlinks resolved, even if its last components do not exist.
fn real(path: &Path) -> PathBuf {
    let found = path.ancestors().find_map(|ancestor| {
        Some(fs::canonicalize(ancestor).ok()?.join(path.strip_prefix(ancestor).ok()?))
    });
    found.unwrap_or_else(|| path.to_owned())
}

fn is_below(path: &Path, roots: &[&str]) -> bool {
    roots.iter().any(|root| path.starts_with(root))
}

fn is_one_of(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it.eq_ignore_ascii_case(word))
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn extension_of(path: &Path) -> Option<&str> {
    path.extension()?.to_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_missing_disks_are_found_in_the_tables_of_mounts() {
        let mounted =
            "x / fuse.root rw\nnas:/a /x/My\\040NAS nfs4 rw\n/dev/sda1 /x/My\\040NAS/usb ext4 rw";
        let expected =
            "# /dev/old /x/old ext4\nUUID=1 /x/usb ext4 nofail\nnas:/a /x/My\\040NAS nfs";
        let disks = Disks { mounted: parse_mounts(mounted), expected: parse_mounts(expected) };
        let remote = |path: &str| disks.remote(Path::new(path));
        assert_eq!([remote("/x/My NAS/app"), remote("/x")], [Some("nfs4"); 2]);
        assert_eq!([remote("/x/My NAS/usb/app"), remote("/x/app")], [None; 2]);
        let within = |folder: &str, path: &str| disks.remote_within(folder.as_ref(), path.as_ref());
        assert_eq!([within("/x", "/x/My NAS/scans"), within("/x", "/x")], [Some("nfs4"); 2]);
        assert_eq!([within("/x/My NAS", "/x/My NAS/data"), within("/x", "/x/app")], [None; 2]);
        let missing = |path: &str| disks.missing(Path::new(path));
        assert_eq!(missing("/x/usb/app"), Some(Path::new("/x/usb")));
        assert_eq!([missing("/x/old/app"), missing("/x/My NAS/app")], [None; 2]);
    }
}
