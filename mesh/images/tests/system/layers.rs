//! Images that share their unpacked layers.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_images::{Image, ImageError, Store};
use hedgerow_sys::overlay;
use hedgerow_testkit::{TempDir, has_root, skip, temp_dir};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use crate::common::{MemoryBlobs, architecture, archive, file, folder, hard_link, link};

/// A store that shares layers, and the other board that has the images.
struct Board {
    store: Store,
    folder: PathBuf,
    blobs: MemoryBlobs,
}

impl Board {
    fn at(folder: &Path) -> Board {
        let store = Store::open(folder).unwrap().with_shared_layers();
        Board { store, folder: folder.to_owned(), blobs: MemoryBlobs::default() }
    }

    fn fetch(&mut self, layers: &[Vec<u8>]) -> Result<Image, ImageError> {
        let digest = self.blobs.image(architecture(), layers);
        self.store.fetch("", &digest, &self.blobs, &|_| {})
    }

    fn count(&self, name: &str) -> usize {
        fs::read_dir(self.folder.join(name)).unwrap().count()
    }
}

/// A disk in memory that only this thread sees. Each layer syncs its disk, and other tests write to the real one.
struct Disk(TempDir);

impl Disk {
    fn new() -> Option<Disk> {
        has_root().then_some(())?;
        let folder = temp_dir();
        overlay::enter_private_mounts().unwrap();
        mount("disk", folder.path(), "tmpfs", MountFlags::empty(), c"").unwrap();
        Some(Disk(folder))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(self.0.path(), UnmountFlags::DETACH).unwrap();
    }
}

fn read(image: &Image, path: &str) -> String {
    overlay::open(&image.root).unwrap().read_to_string(path, u64::MAX).unwrap()
}

/// The mode and the content of all that is in an image.
fn content(image: &Image) -> BTreeMap<PathBuf, (u32, String)> {
    let root = overlay::open(&image.root).unwrap();
    let (mut all, mut paths) = (BTreeMap::new(), vec![PathBuf::from(".")]);
    while let Some(path) = paths.pop() {
        let full = root.proc_path().join(&path);
        let found = fs::symlink_metadata(&full).unwrap();
        let text = if found.is_dir() {
            paths.extend(fs::read_dir(full).unwrap().map(|it| path.join(it.unwrap().file_name())));
            String::new()
        } else if found.is_symlink() {
            fs::read_link(full).unwrap().display().to_string()
        } else {
            fs::read_to_string(full).unwrap()
        };
        all.insert(path, (found.mode(), text));
    }
    all
}

#[test]
fn shared_layers_show_the_same_files_as_one_folder() {
    if !has_root() {
        return;
    }
    let lowest = archive(&[
        folder("./"),
        folder("usr/lib"),
        link("lib", "usr/lib"),
        link("var/run", "/run"),
        file("gone", "1"),
        file("both", "1"),
        file("linked", "1"),
        file("file", "1"),
        file("folder/x", "1"),
        file("opaque/below", "1"),
        file("opaque/inner/below", "1"),
        file("again/below", "1"),
    ]);
    let middle = archive(&[
        file("lib/new", "2"),
        file("var/run/pid", "2"),
        file(".wh.gone", ""),
        file("both", "2"),
        file(".wh.both", ""),
        hard_link("link", "linked"),
        folder("file"),
        file("folder", "2"),
        file("opaque/inner/above", "2"),
        file("opaque/.wh..wh..opq", ""),
        file(".wh.again", ""),
        file("again/above", "2"),
    ]);
    let top = archive(&[folder("folder"), file("gone/new", "3"), file("lib/.wh.new", "")]);
    let layers = [lowest, middle, top];

    let home = temp_dir();
    let mut board = Board::at(&home.path().join("shared"));
    let flat = Store::open(&home.path().join("flat")).unwrap();
    for count in 1..=layers.len() {
        let shared = board.fetch(&layers[..count]).unwrap();
        let whole = flat.fetch("", &shared.digest, &board.blobs, &|_| {}).unwrap();
        assert_eq!(content(&shared), content(&whole), "{count} layers");
    }
    assert_eq!((board.count("layers"), board.count("roots"), board.count("work")), (3, 0, 0));
}

#[test]
fn the_root_of_a_user_namespace_shares_layers() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount"]);
        command
    };
    if !unshare().arg("true").status().is_ok_and(|status| status.success()) {
        return skip("user namespaces are not allowed here");
    }
    let test = "layers::shared_layers_show_the_same_files_as_one_folder";
    let rerun = unshare().arg(std::env::current_exe().unwrap()).args(["--exact", test]).output();
    let output = String::from_utf8(rerun.unwrap().stdout).unwrap();
    assert!(output.contains("1 passed"), "{output}");
}

#[test]
fn six_images_unpack_their_base_once_and_it_stays_while_one_needs_it() {
    const BASE_BYTES: usize = 1 << 20;
    let Some(disk) = Disk::new() else { return };
    let mut board = Board::at(disk.0.path());
    let base = archive(&[file("base", &"x".repeat(BASE_BYTES))]);
    let digests = Vec::from_iter((0..6).map(|number| {
        let top = archive(&[file("number", &number.to_string())]);
        board.blobs.image(architecture(), &[base.clone(), top])
    }));
    let Board { store, blobs, .. } = &board;
    std::thread::scope(|scope| {
        for digest in &digests {
            scope.spawn(move || store.fetch("", digest, blobs, &|_| {}).unwrap());
        }
        scope.spawn(|| {
            let all = Vec::from_iter(digests.iter().map(String::as_str));
            (0..100).for_each(|_| _ = store.keep_only(&all, 0).unwrap());
        });
    });
    let space = rustix::fs::statvfs(disk.0.path()).unwrap();
    let used = (space.f_blocks - space.f_bfree) * space.f_frsize;
    assert!(used < 3 * BASE_BYTES as u64 / 2, "{used}");

    let unused = store.others_than(&[&digests[5]], u64::MAX).unwrap();
    assert_eq!((unused.images, unused.bytes, board.count("layers")), (5, 5, 7));
    assert_eq!(store.keep_only(&[&digests[5]], u64::MAX).unwrap(), unused);
    assert!(store.get(&digests[0]).is_none());
    let kept = store.get(&digests[5]).unwrap();
    assert_eq!((read(&kept, "base").len(), &*read(&kept, "number")), (BASE_BYTES, "5"));

    assert_eq!(store.keep_only(&[], u64::MAX).unwrap().bytes, BASE_BYTES as u64 + 1);
    assert_eq!((board.count("layers"), board.count("work")), (0, 0));
}

#[test]
fn an_image_that_fails_leaves_only_the_layers_of_others() {
    let Some(disk) = Disk::new() else { return };
    let mut board = Board::at(disk.0.path());
    let [base, middle, top] = ["a", "b", "c"].map(|name| archive(&[file(name, "text")]));
    let good = board.fetch(std::slice::from_ref(&base)).unwrap();

    let error = board.fetch(&[base, middle, top[..514].to_vec()]).unwrap_err();
    assert!(matches!(error, ImageError::Damaged { .. }), "{error}");
    assert_eq!((board.count("layers"), board.count("layered"), board.count("work")), (1, 1, 0));
    assert_eq!(read(&good, "a"), "text");
}

#[test]
fn a_missing_layer_and_a_damaged_list_are_repaired() {
    let Some(disk) = Disk::new() else { return };
    let mut board = Board::at(disk.0.path());
    let layers = ["a", "b"].map(|name| archive(&[file(name, "text")]));
    let image = board.fetch(&layers).unwrap();

    let lowest = overlay::layers(&image.root).unwrap().pop().unwrap();
    fs::remove_dir_all(lowest.parent().unwrap()).unwrap();
    assert!(board.store.get(&image.digest).is_none());
    let image = board.fetch(&layers).unwrap();
    assert_eq!(read(&image, "a") + &read(&image, "b"), "texttext");

    fs::write(&image.root, "").unwrap();
    board.store.keep_only(&[&image.digest], 0).unwrap();
    assert_eq!(board.count("layers"), 2, "a container may still use them");
    assert_eq!(read(&board.fetch(&layers).unwrap(), "a"), "text");
}

#[test]
fn a_hard_link_to_a_lower_layer_needs_space_for_a_copy() {
    let Some(disk) = Disk::new() else { return };
    mount_remount(disk.0.path(), MountFlags::empty(), "size=70m").unwrap();
    let mut board = Board::at(disk.0.path());
    let names = Vec::from_iter((0..10).map(|number| format!("name-{number}")));
    let links = |prefix: &str, target: fn(&str) -> &str| {
        Vec::from_iter(names.iter().map(|name| hard_link(&format!("{prefix}{name}"), target(name))))
    };
    let lower = archive(&[vec![file("a", &"x".repeat(1 << 20))], links("", |_| "a")].concat());
    board.fetch(std::slice::from_ref(&lower)).unwrap();

    let error = board.fetch(&[lower, archive(&links("new-", |name| name))]).unwrap_err();
    assert!(matches!(error, ImageError::NoRoom { .. }), "{error}");
}

#[test]
fn an_image_with_more_layers_than_an_overlay_takes_gets_one_folder() {
    let Some(disk) = Disk::new() else { return };
    let mut board = Board::at(disk.0.path());
    let layer = |number: usize| archive(&[file(&number.to_string(), "text")]);
    let layers = Vec::from_iter((0..=overlay::LAYERS_MAX).map(layer));

    for (count, roots) in [(overlay::LAYERS_MAX, 0), (overlay::LAYERS_MAX + 1, 1)] {
        let image = board.fetch(&layers[..count]).unwrap();
        assert_eq!((content(&image).len(), board.count("roots")), (count + 1, roots));
    }
}

#[test]
fn the_overlay_of_a_new_layer_leaves_the_sync_to_the_store() {
    let Some(disk) = Disk::new() else { return };
    let [lower, upper, work] = ["lower", "upper", "work"].map(|name| disk.0.path().join(name));
    for folder in [&lower, &upper, &work] {
        fs::create_dir(folder).unwrap();
    }
    drop(overlay::open_writable(&[lower], &upper, &work).unwrap());
    // The kernel leaves this mark for an overlay that never syncs.
    assert!(work.join("work/incompat/volatile").exists());
}

#[test]
fn a_disk_that_cannot_have_overlays_gets_one_folder_for_each_image() {
    let Some(disk) = Disk::new() else { return };
    let [lower, upper, work] = ["lower", "upper", "work"].map(|name| disk.0.path().join(name));
    for folder in [&lower, &upper, &work] {
        fs::create_dir(folder).unwrap();
    }
    // An overlay cannot be the upper folder of another one.
    overlay::mount(&lower, &upper, &work, &lower).unwrap();

    let mut board = Board::at(&lower);
    let image = board.fetch(&["a", "b"].map(|name| archive(&[file(name, "text")]))).unwrap();
    assert_eq!((content(&image).len(), board.count("roots"), board.count("layers")), (3, 1, 0));
}

#[test]
fn the_folder_of_an_earlier_release_stays_in_use() {
    let Some(disk) = Disk::new() else { return };
    let mut blobs = MemoryBlobs::default();
    let digest = blobs.image(architecture(), &[archive(&[file("a", "text")])]);
    let earlier = Store::open(disk.0.path()).unwrap();
    let root = earlier.fetch("", &digest, &blobs, &|_| {}).unwrap().root;

    let store = earlier.with_shared_layers();
    store.keep_only(&[&digest], 0).unwrap();
    assert_eq!(store.fetch("", &digest, &(), &|_| {}).unwrap().root, root);
    assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "text");
}
