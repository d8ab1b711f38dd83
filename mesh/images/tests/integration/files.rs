//! Tests packing and unpacking the initial files of a volume.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;

use hedgerow_images::{ImageError, Store};
use hedgerow_testkit::temp_dir;
use rustix::fs::inotify;

use crate::common::{self, MemoryBlobs};

#[test]
fn another_board_gets_the_files_with_their_modes_and_links() {
    let home = temp_dir();
    let (from, into) = (home.path().join("from"), home.path().join("into"));
    let long = format!("deep/{}", "ü".repeat(100));
    let files = [(long.clone(), vec![0xff; 70_000]), (".wh.deep".to_owned(), b"a file".to_vec())];
    common::write(&from, &files);
    fs::hard_link(from.join(&long), from.join("twin")).unwrap();
    symlink("../..", from.join("out")).unwrap();
    let _socket = UnixListener::bind(from.join("socket")).unwrap();
    fs::set_permissions(&from, fs::Permissions::from_mode(0o710)).unwrap();
    let [one, other] = ["one", "other"].map(|name| Store::open(&home.path().join(name)).unwrap());
    let packed = one.pack_files(&from).unwrap();
    assert_eq!(one.pack_files(&from).unwrap(), packed);

    fs::create_dir(&into).unwrap();
    assert!(matches!(other.unpack_files(&packed, &(), &into), Err(ImageError::FilesGone)));
    let (mut blobs, mut content) = (MemoryBlobs::default(), Vec::new());
    one.blob(&packed.digest).unwrap().read_to_end(&mut content).unwrap();
    blobs.add(content);
    other.unpack_files(&packed, &blobs, &into).unwrap();
    for (name, content) in files {
        assert!(fs::read(into.join(&name)).unwrap() == content, "{name}");
    }
    assert_eq!(fs::metadata(into.join("twin")).unwrap().nlink(), 2);
    assert_eq!(fs::read_link(into.join("out")).unwrap().to_str(), Some("../.."));
    assert_eq!(fs::metadata(&into).unwrap().mode() & 0o777, 0o710);
    assert!(matches!(one.pack_files(home.path()), Err(ImageError::HoldsTheStore(_))));
}

#[test]
fn files_that_a_program_writes_are_refused() {
    let home = temp_dir();
    let from = home.path().join("from");
    common::write(&from, &[("table".to_owned(), vec![1; 8 << 20])]);
    let mut journal = File::create(from.join("journal")).unwrap();
    let store = Store::open(&home.path().join("store")).unwrap();
    // On a busy computer, the writer may not run during one attempt.
    let packing = std::thread::spawn(move || (0..50).find_map(|_| store.pack_files(&from).err()));
    while !packing.is_finished() {
        journal.write_all(b".").unwrap();
    }
    let error = packing.join().unwrap().expect("a change is noticed");
    assert!(error.to_string().contains("journal changed"), "{error}");
}

#[test]
fn a_folder_that_is_swapped_for_a_link_meanwhile_brings_no_other_files() {
    use rustix::fs::{CWD, FileType, Mode, RenameFlags, mknodat, renameat_with};
    let home = temp_dir();
    let (from, outside) = (home.path().join("from"), home.path().join("outside"));
    common::write(&from, &["deep/folder/file", "deep/file"].map(|it| (it.to_owned(), vec![1])));
    common::write(&outside, &[("secret".to_owned(), vec![2]), ("file".to_owned(), vec![2])]);
    let at = |name: &str| from.join("deep").join(name);
    symlink(&outside, at("link")).unwrap();
    mknodat(CWD, at("pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let reads = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(&reads, &outside, inotify::WatchFlags::ACCESS).unwrap();
    let store = Store::open(&home.path().join("store")).unwrap();
    std::thread::scope(|scope| {
        let packer = scope.spawn(|| (0..300).for_each(|_| drop(store.pack_files(&from))));
        for (one, other) in [("folder", "link"), ("file", "pipe")].iter().cycle() {
            renameat_with(CWD, at(one), CWD, at(other), RenameFlags::EXCHANGE).unwrap();
            if packer.is_finished() {
                break;
            }
        }
    });
    assert_eq!(rustix::io::ioctl_fionread(&reads).unwrap(), 0, "something outside was read");
    store.pack_files(&from).unwrap();
}
