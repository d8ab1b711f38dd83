//! Tests initializing a volume from a folder of an archive. GNU tar makes the archives.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_images::{ImageError, Store, VolumeArchive};
use hedgerow_testkit::{skip, temp_dir};

use crate::common::{self, MemoryBlobs};

fn archive(home: &Path, args: &str) -> PathBuf {
    let path = home.join("archive");
    let mut tar = Command::new("tar");
    tar.current_dir(home.join("from")).arg("-cf").arg(&path).args(args.split(' '));
    assert!(tar.status().unwrap().success());
    path
}

fn find(path: &Path, folder: Option<&str>) -> Result<Option<VolumeArchive>, ImageError> {
    VolumeArchive::find(path, "db", &["/var/lib/data"], folder)
}

fn files(home: &Path) {
    let names = ["var/lib/data/one", "db/two", "logs/three", "more/four", "note"];
    common::write(&home.join("from"), &names.map(|it| (it.to_owned(), vec![1; 600])));
}

#[test]
fn the_folder_of_the_volume_is_found_as_people_make_archives() {
    let home = temp_dir();
    files(home.path());
    let cases = [
        (".", ""),
        ("-z logs", "logs"),
        ("var/lib/data logs", "var/lib/data"),
        ("logs db", "db"),
        ("db note", ""),
    ];
    for (args, folder) in cases {
        let found = find(&archive(home.path(), args), None).unwrap().unwrap();
        assert_eq!(found.folder(), Path::new(folder), "{args}");
    }
    let path = archive(home.path(), "logs more");
    let error = find(&path, None).unwrap_err().to_string();
    assert!(error.contains("no folder for `db`. Its folders: logs, more."), "{error}");
    assert_eq!(find(&path, Some("more")).unwrap().unwrap().folder(), Path::new("more"));
    assert!(matches!(find(&path, Some("more/four")), Err(ImageError::NoVolume { .. })));

    fs::write(home.path().join("from/.hedgerow-order"), "").unwrap();
    let found = find(&archive(home.path(), "."), None).unwrap().unwrap();
    assert_eq!(found.folder(), Path::new("db"));
    assert!(find(&home.path().join("from/note"), None).unwrap().is_none());
    fs::rename(home.path().join("from/note"), home.path().join("note.tar.xz")).unwrap();
    assert!(find(&home.path().join("note.tar.xz"), None).is_err());
}

#[test]
fn an_archive_that_is_cut_short_anywhere_is_refused() {
    let home = temp_dir();
    files(home.path());
    let path = archive(home.path(), "db logs");
    // Two folders with one file each have eight blocks.
    for length in (512..=8 * 512).rev().step_by(256) {
        File::options().write(true).open(&path).unwrap().set_len(length).unwrap();
        let error = find(&path, None).unwrap_err().to_string();
        assert!(error.contains("cut short"), "{length}: {error}");
    }
}

#[test]
fn a_volume_gets_owners_links_and_sparse_files_out_of_a_compressed_archive() {
    let home = temp_dir();
    files(home.path());
    let (db, into) = (home.path().join("from/db"), home.path().join("into"));
    let sparse = File::create(db.join("s".repeat(120))).unwrap();
    sparse.write_all_at(b"middle", 1 << 20).unwrap();
    sparse.set_len(3 << 20).unwrap();
    fs::hard_link(db.join("two"), db.join("twin")).unwrap();
    symlink("../out", db.join("link")).unwrap();
    let path = archive(home.path(), "--posix --sparse --owner=70 --group=71 logs db");
    fs::write(&path, zstd::encode_all(File::open(&path).unwrap(), 1).unwrap()).unwrap();

    let (found, mut blob) = (find(&path, None).unwrap().unwrap(), Vec::new());
    found.write(&mut blob).unwrap();
    let mut blobs = MemoryBlobs::default();
    blobs.add(blob);
    fs::create_dir(&into).unwrap();
    let store = Store::open(&home.path().join("store")).unwrap();
    store.unpack_files(&found.packed().unwrap(), &blobs, &into).unwrap();
    assert_eq!(fs::read_dir(&into).unwrap().count(), 4);
    for name in ["s".repeat(120), "two".to_owned()] {
        assert!(fs::read(into.join(&name)).unwrap() == fs::read(db.join(&name)).unwrap());
    }
    assert_eq!(fs::metadata(into.join("twin")).unwrap().nlink(), 2);
    assert_eq!(fs::read_link(into.join("link")).unwrap(), Path::new("../out"));
    if rustix::process::geteuid().is_root() {
        for found in [&into, &into.join("two")].map(|it| fs::metadata(it).unwrap()) {
            assert_eq!((found.uid(), found.gid()), (70, 71));
        }
    } else {
        skip("only root can restore owners");
    }
}
