//! Tests packing and unpacking for `cp`.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use hedgerow_images::copy::{CopyError, Shape, name_of, pack, unpack, unpack_into_data};
use hedgerow_sys::beneath::Folder;
use hedgerow_testkit::temp_dir;
use tar::{EntryType, Header};

/// A root folder with some files, and a secret file outside of the root.
struct Fixture {
    scratch: hedgerow_testkit::TempDir,
    root: Folder,
}

impl Fixture {
    fn new() -> Self {
        let scratch = temp_dir();
        for folder in ["root/src/sub", "root/dest", "outside"] {
            fs::create_dir_all(scratch.path().join(folder)).unwrap();
        }
        for name in ["root/src/a", "root/src/sub/b", "root/old", "outside/secret"] {
            fs::write(scratch.path().join(name), name).unwrap();
        }
        symlink("/src/a", scratch.path().join("root/link")).unwrap();
        Self { root: Folder::open_root(scratch.path().join("root")).unwrap(), scratch }
    }

    fn path(&self, inside: &str) -> PathBuf {
        self.scratch.path().join("root").join(inside)
    }

    fn packed(&self, from: &str, follow: bool) -> Result<Vec<u8>, CopyError> {
        let mut stream = Vec::new();
        pack(&self.root, (from, name_of(from)), follow, &mut stream).map(|()| stream)
    }

    fn copy(&self, from: &str, to: &str, follow: bool) -> Result<(), CopyError> {
        let stream = self.packed(from, follow)?;
        unpack(&self.root, to, (Shape::One(name_of(from)), false), &stream[..])
    }

    fn names(&self, folder: &str) -> Vec<String> {
        let all = fs::read_dir(self.path(folder)).unwrap();
        let mut names: Vec<_> =
            all.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

/// An archive whose names are not validated, so they can be malicious.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (kind, name, link) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name_literal(link).unwrap();
        header.set_entry_type(*kind);
        header.set_mode(0o4755);
        header.set_size(0);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_cksum();
        bytes.extend(header.as_bytes());
    }
    bytes
}

#[test]
fn the_destination_is_chosen_as_by_docker() {
    for (from, to, expected) in [
        ("/src/a", "/new", "new"),
        ("/src/a", "/old", "old"),
        ("src/a", "dest", "dest/a"),
        ("/src", "/new", "new/a"),
        ("/src", "/new/", "new/a"),
        ("/src/", "/dest", "dest/src/a"),
        ("/src/.", "/dest", "dest/a"),
        ("/src/.", "/new", "new/a"),
        ("/src/sub/..", "/dest/", "dest/a"),
    ] {
        let fixture = Fixture::new();
        fixture.copy(from, to, false).unwrap();
        assert_eq!(
            fs::read_to_string(fixture.path(expected)).unwrap(),
            "root/src/a",
            "{from} {to}"
        );
    }
    for (from, to, why) in [
        ("/none", "/dest", "/none does not exist"),
        ("/src/a", "/new/", "/new/ does not exist"),
        ("/src", "/new/deeper", "/new does not exist"),
        ("/src", "/old", "/old is not a folder"),
    ] {
        assert_eq!(Fixture::new().copy(from, to, false).unwrap_err().to_string(), why);
    }
}

#[test]
fn links_modes_and_times_are_preserved() {
    let fixture = Fixture::new();
    fixture.copy("/link", "/dest", false).unwrap();
    assert_eq!(fs::read_link(fixture.path("dest/link")).unwrap(), Path::new("/src/a"));
    fixture.copy("/link", "/dest", true).unwrap();
    assert_eq!(fs::read_to_string(fixture.path("dest/link")).unwrap(), "root/src/a");

    fs::hard_link(fixture.path("src/a"), fixture.path("src/sub/same")).unwrap();
    fs::set_permissions(fixture.path("src/a"), PermissionsExt::from_mode(0o4751)).unwrap();
    fs::set_permissions(fixture.path("src/sub"), PermissionsExt::from_mode(0o750)).unwrap();
    fs::File::open(fixture.path("src/sub")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    fixture.copy("/src", "/new", false).unwrap();
    let [file, folder] = ["new/a", "new/sub"].map(|it| fs::metadata(fixture.path(it)).unwrap());
    assert_eq!((file.nlink(), file.mode() & 0o7777), (2, 0o751), "without set-user-id");
    assert_eq!((folder.mtime(), folder.mode() & 0o7777), (0, 0o750));
}

#[test]
fn a_stream_writes_nothing_beside_its_copy() {
    use EntryType::{Directory, Link, Regular, Symlink};
    let top = (Directory, "top", "");
    for entries in [
        &[top, (Regular, "top/../evil", "")][..],
        &[top, (Regular, "evil", "")],
        &[top, (Regular, "/evil", "")],
        &[top, (Symlink, "top/up", ".."), (Regular, "top/up/evil", "")],
        &[(Symlink, "top", "."), (Regular, "top/evil", "")],
        &[top, (Link, "top/evil", "../old")],
        &[top, (Link, "top/evil", "mine")],
    ] {
        let fixture = Fixture::new();
        fs::write(fixture.path("dest/mine"), "").unwrap();
        let stream = archive(entries);
        let result = unpack(&fixture.root, "/dest", (Shape::One("asked"), false), &stream[..]);
        assert!(result.is_err() && !fixture.path("dest/asked/evil").exists(), "{entries:?}");
        assert_eq!(fixture.names("dest"), ["asked", "mine"], "{entries:?}");
    }
}

#[test]
fn a_broken_stream_leaves_the_old_file() {
    let fixture = Fixture::new();
    let (stream, before) = (fixture.packed("/src/a", false).unwrap(), fixture.names(""));
    for to in ["/old", "/new"] {
        unpack(&fixture.root, to, (Shape::One("a"), false), &stream[..515]).unwrap_err();
    }
    assert_eq!(fs::read_to_string(fixture.path("old")).unwrap(), "root/old");
    assert_eq!(fixture.names(""), before);
}

#[test]
fn a_file_that_shrinks_does_not_look_complete() {
    /// Empties the file as soon as its header is written.
    struct Shrinks(PathBuf, Vec<u8>);
    impl Write for Shrinks {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            fs::write(&self.0, "").and_then(|()| self.1.write(bytes))
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let fixture = Fixture::new();
    let mut stream = Shrinks(fixture.path("src/a"), Vec::new());
    pack(&fixture.root, ("/src/a", "a"), false, &mut stream).unwrap_err();
    unpack(&fixture.root, "/dest", (Shape::One("a"), false), &stream.1[..]).unwrap_err();
    assert!(fixture.names("dest").is_empty());
}

#[test]
fn no_link_leads_out_of_the_root_while_links_are_swapped() {
    let (fixture, is_done) = (Fixture::new(), AtomicBool::new(false));
    let outside = fixture.scratch.path().join("outside");
    symlink(&outside, fixture.path("src/other")).unwrap();
    let stream = archive(&[(EntryType::Regular, "sub/evil", "")]);
    let leaked = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                fixture.root.exchange("src/sub", &fixture.root, "src/other").unwrap();
            }
        });
        let leaked = (0..100).any(|_| {
            for to in ["/src", "/src/sub"] {
                let _ = unpack(&fixture.root, to, (Shape::Archive, false), &stream[..]);
            }
            let read = ["/src", "/src/sub", "/src/sub/secret"].map(|it| fixture.packed(it, true));
            read.iter().flatten().any(|it| it.windows(14).any(|part| part == b"outside/secret"))
        });
        is_done.store(true, Ordering::Relaxed);
        leaked
    });
    assert!(!leaked);
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
}

#[test]
fn a_fetched_database_never_lies_beside_the_wal_of_an_older_one() {
    let fixture = Fixture::new();
    fs::write(fixture.path("src/app.db"), "SQLite format 3\0 new").unwrap();
    fs::write(fixture.path("dest/app.db"), "SQLite format 3\0 old").unwrap();
    fs::write(fixture.path("dest/app.db-wal"), "old commits").unwrap();
    fixture.copy("/src/app.db", "/dest", false).unwrap();
    assert_eq!(fixture.names("dest"), ["app.db", "app.db-wal.old"]);

    // Its own WAL stays, whether it comes before or after the database.
    fs::write(fixture.path("src/app.db-wal"), "new commits").unwrap();
    for names in [["app.db", "app.db-wal"], ["app.db-wal", "app.db"]] {
        let mut stream = tar::Builder::new(Vec::new());
        for name in names {
            stream.append_path_with_name(fixture.path("src").join(name), name).unwrap();
        }
        let stream = stream.into_inner().unwrap();
        unpack(&fixture.root, "/dest", (Shape::Archive, false), &stream[..]).unwrap();
        assert_eq!(fs::read(fixture.path("dest/app.db-wal")).unwrap(), b"new commits");
    }
}

#[test]
fn only_a_database_takes_the_files_with_the_names_of_its_sidecars_along() {
    let fixture = Fixture::new();
    for name in ["backup", "encrypted.db"] {
        for path in [format!("src/{name}"), format!("dest/{name}"), format!("dest/{name}-wal")] {
            fs::write(fixture.path(&path), &path).unwrap();
        }
        let stream = fixture.packed(&format!("/src/{name}"), false).unwrap();
        let mut options = fs::File::options();
        let saved = options.read(true).write(true).create(true).open(fixture.path(name)).ok();
        let shape = (Shape::One(name), false);
        unpack_into_data(&fixture.root, "/dest", shape, &stream[..], saved, (true, true)).unwrap();
    }
    assert_eq!(fixture.names("dest"), ["backup", "backup-wal", "encrypted.db"]);
}

#[test]
fn a_wal_in_a_folder_enters_a_service_only_with_its_database() {
    check_wal_needs_its_database("SQLite format 3\0 old", "SQLite format 3\0 new");
}

#[test]
fn a_wal_in_a_folder_enters_a_service_only_with_its_encrypted_database() {
    check_wal_needs_its_database(&"o".repeat(4096), &"n".repeat(4096));
}

#[test]
fn many_files_of_whole_pages_do_not_separate_an_encrypted_database_from_its_wal() {
    let fixture = Fixture::new();
    let frames = (0..5000).map(|number| format!("{number}.raw"));
    let mut stream = tar::Builder::new(Vec::new());
    for name in ["app.db".to_owned()].into_iter().chain(frames).chain(["app.db-wal".to_owned()]) {
        let mut header = tar::Header::new_gnu();
        header.set_size(512);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        stream.append_data(&mut header, name, &[7; 512][..]).unwrap();
    }

    let (stream, saved) =
        (stream.into_inner().unwrap(), fs::File::create_new(fixture.path("saved")).ok());
    let shape = (Shape::Archive, false);
    unpack_into_data(&fixture.root, "/dest", shape, &stream[..], saved, (true, true)).unwrap();
    assert!(fixture.path("dest/app.db-wal").exists());
}

fn check_wal_needs_its_database(old: &str, new: &str) {
    let fixture = Fixture::new();
    let read = |name| fs::read_to_string(fixture.path("dest").join(name)).unwrap();
    let copy = |names: &[&str]| {
        fs::write(fixture.path("dest/app.db"), old).unwrap();
        fs::write(fixture.path("dest/app.db-wal"), "old commits").unwrap();
        let mut stream = tar::Builder::new(Vec::new());
        for name in names {
            stream.append_path_with_name(fixture.path("src").join(name), name).unwrap();
        }
        let stream = stream.into_inner().unwrap();
        let saved = fs::File::create_new(fixture.path(&names.concat())).ok();
        let shape = (Shape::Archive, false);
        unpack_into_data(&fixture.root, "/dest", shape, &stream[..], saved, (true, true))
    };
    fs::write(fixture.path("src/app.db"), new).unwrap();
    fs::write(fixture.path("src/app.db-wal"), "new commits").unwrap();

    assert!(matches!(copy(&["app.db-wal"]), Err(CopyError::SidecarAlone(_))));
    assert_eq!(fixture.names("dest"), ["app.db", "app.db-wal"]);
    assert_eq!(read("app.db-wal"), "old commits");

    for names in [["app.db", "app.db-wal"], ["app.db-wal", "app.db"]] {
        copy(&names).unwrap();
        assert_eq!(fixture.names("dest"), ["app.db", "app.db-wal"]);
        assert_eq!([read("app.db"), read("app.db-wal")], [new, "new commits"]);
    }
}
