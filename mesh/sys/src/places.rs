//! On which disk a board has the data of each instance.
//!
//! A further disk has a data folder of its own, with `services`, `copies` and `set-aside`. Two kinds of links in the board's
//! data folder lead there:
//!
//! ```text
//! .hedgerow-disk-HASH      -> /mnt/usb/hedgerow-ID
//! .hedgerow-places/photos  -> ../.hedgerow-disk-HASH
//! ```
//!
//! All paths on that disk go through the first link. It dangles while the disk is missing, so nothing is ever written below
//! an empty mount point.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use crate::files::sync_folder;
use crate::layout::SERVICES;

/// The name of each link to a further disk begins with this.
pub const DISK_PREFIX: &str = ".hedgerow-disk-";
/// The folder with one link for each instance that has its data on a further disk.
pub const PLACES: &str = ".hedgerow-places";

/// The name of the link to its disk, by the name of the instance.
type Places = BTreeMap<String, OsString>;

/// The places of each board in this process. The thread that renews leases needs them, and must not wait for a disk.
static KNOWN: Mutex<BTreeMap<PathBuf, Places>> = Mutex::new(BTreeMap::new());

/// Reads the places of the board with the data folder `home` again. Blocks.
pub fn load(home: &Path) {
    let links = fs::read_dir(home.join(PLACES)).into_iter().flatten().flatten();
    let places = links.filter_map(|link| {
        let instance = link.file_name().into_string().ok().filter(|it| !it.starts_with('.'))?;
        Some((instance, fs::read_link(link.path()).ok()?.file_name()?.to_owned()))
    });
    let places = places.collect();
    known().insert(home.to_owned(), places);
}

/// The data folder that has the data of an instance such as `web.2`.
pub fn data_folder_of(home: &Path, instance: &str) -> PathBuf {
    let disk = with_places(home, |places| places.get(instance).cloned());
    disk.map_or_else(|| home.to_owned(), |disk| home.join(disk))
}

/// The folder of an instance, in which its service runs.
pub fn service_folder(home: &Path, instance: &str) -> PathBuf {
    data_folder_of(home, instance).join(SERVICES).join(instance)
}

/// The instances on further disks, each with its data folder.
pub fn on_further_disks(home: &Path) -> Vec<(String, PathBuf)> {
    with_places(home, |places| {
        places.iter().map(|(instance, disk)| (instance.clone(), home.join(disk))).collect()
    })
}

/// All data folders of a board, also those on missing disks. `home` is the first one. Blocks.
pub fn data_folders(home: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(home).into_iter().flatten().flatten();
    let further = entries.map(|entry| entry.path()).filter(|path| is_further(path));
    [home.to_owned()].into_iter().chain(further).collect()
}

/// Whether this is the data folder of a further disk.
pub fn is_further(data_folder: &Path) -> bool {
    let name = data_folder.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(DISK_PREFIX.as_bytes())
}

/// The first data folder of the board that has this one.
pub fn home_of(data_folder: &Path) -> &Path {
    data_folder.parent().filter(|_| is_further(data_folder)).unwrap_or(data_folder)
}

/// The mount point of the disk with this further data folder.
pub fn mount_point_of(data_folder: &Path) -> Option<PathBuf> {
    let target = fs::read_link(data_folder).ok().filter(|_| is_further(data_folder))?;
    target.parent().map(Path::to_owned)
}

/// Durably records that an instance has its data in this data folder. Blocks.
pub fn set(instance: &str, data_folder: &Path) -> io::Result<()> {
    let home = home_of(data_folder);
    let (places, disk) = (home.join(PLACES), data_folder.file_name().unwrap_or_default());
    fs::create_dir_all(&places)?;
    sync_folder(&places)?;

    let (link, new) = (places.join(instance), places.join(format!(".{instance}")));
    if is_further(data_folder) {
        let _ = fs::remove_file(&new);
        symlink(Path::new("..").join(disk), &new)?;
        fs::rename(&new, &link)?;
    } else {
        fs::remove_file(&link)?;
    }

    with_places(home, |places| match is_further(data_folder) {
        true => places.insert(instance.to_owned(), disk.to_owned()),
        false => places.remove(instance),
    });
    sync_folder(&link)
}

fn with_places<T>(home: &Path, work: impl FnOnce(&mut Places) -> T) -> T {
    let is_loaded = known().contains_key(home);
    if !is_loaded {
        load(home);
    }
    work(known().entry(home.to_owned()).or_default())
}

fn known() -> MutexGuard<'static, BTreeMap<PathBuf, Places>> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}
