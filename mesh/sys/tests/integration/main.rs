//! No path escapes from a `Folder`, and no entry in a `Folder` can make a call block.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};

use hedgerow_sys::beneath::{Folder, Refused};
use hedgerow_testkit::{TempDir, rounds, temp_dir};
use rustix::fs::{CWD, FileType, Mode, mknodat};

/// Creates the file `outside/secret` and the folder `inside`, which has a pipe, and symlinks to `outside` and to the
/// file.
fn fixture() -> (TempDir, Folder) {
    let scratch = temp_dir();
    let path = |name: &str| scratch.path().join(name);
    let made = (|| {
        fs::create_dir(path("outside"))?;
        fs::create_dir(path("inside"))?;
        fs::write(path("outside/secret"), "secret")?;
        fs::set_permissions(path("outside/secret"), fs::Permissions::from_mode(0o600))?;
        symlink("../outside", path("inside/folder"))?;
        symlink(path("outside/secret"), path("inside/file"))?;
        mknodat(CWD, path("inside/pipe"), FileType::Fifo, Mode::RWXU, 0)?;
        Folder::open(path("inside"))
    })();
    (scratch, made.expect("the scene"))
}

fn refusal<T>(result: io::Result<T>) -> Option<Refused> {
    Refused::of(&result.err()?)
}

#[test]
fn links_and_pipes_are_refused() {
    let (scratch, folder) = fixture();
    for path in ["file", "folder/secret", "folder/", "folder/."] {
        assert_eq!(refusal(folder.file(path)), Some(Refused::Link), "{path}");
        assert_eq!(refusal(folder.set_mode(path, 0o777)), Some(Refused::Link), "{path}");
    }
    for path in ["../outside/secret", "/etc/passwd", "/etc", ".."] {
        assert_eq!(refusal(folder.file(path)), Some(Refused::Outside), "{path}");
        assert_eq!(refusal(folder.status(path)), Some(Refused::Outside), "{path}");
    }
    assert_eq!(refusal(folder.file("pipe")), Some(Refused::NotPlain));
    assert_eq!(refusal(folder.create("folder/new", 0o600)), Some(Refused::Link));
    assert_eq!(refusal(folder.make_folders("folder/new", 0o700)), Some(Refused::Link));
    assert_eq!(refusal(folder.remove_tree("folder/secret")), Some(Refused::Link));
    assert_eq!(refusal(folder.rename("folder/secret", &folder, "mine")), Some(Refused::Link));
    assert_eq!(folder.create("file", 0o600).unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert!(folder.status("folder/").unwrap().is_link());

    for name in ["file", "pipe"] {
        folder.replace(name, b"mine", 0o600).unwrap();
        assert_eq!(folder.read(name, 4).unwrap(), b"mine");
        assert_eq!(refusal(folder.read(name, 3)), Some(Refused::TooLarge));
    }
    folder.remove_tree("folder/").unwrap();
    assert_eq!(folder.list().unwrap().count(), 2);
    let secret = scratch.path().join("outside/secret");
    assert_eq!(fs::read_to_string(&secret).unwrap(), "secret");
    assert_eq!(fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn links_in_a_root_stay_inside() {
    let (scratch, folder) = fixture();
    let root = folder.into_root();
    assert_eq!(root.file("folder/secret").unwrap_err().kind(), ErrorKind::NotFound);
    root.make_folders("/folder/deep", 0o755).unwrap();
    root.replace("folder/secret", b"mine", 0o600).unwrap();
    assert_eq!(root.read("/../outside/secret", 9).unwrap(), b"mine");
    assert!(scratch.path().join("inside/outside/deep").is_dir());
    assert_eq!(fs::read_dir(scratch.path().join("outside")).unwrap().count(), 1);
}

#[test]
fn a_tree_of_any_depth_and_mode_is_removed() {
    let (scratch, folder) = fixture();
    let mut deep = folder.make_folders("tree", 0o700).unwrap();
    for _ in 0..rounds(1100, 3000) {
        deep.symlink(scratch.path().join("outside"), "link").unwrap();
        let next = deep.make_folders("deeper", 0o700).unwrap();
        deep.set_mode("", 0o000).unwrap();
        deep = next;
    }
    folder.remove_tree("tree").unwrap();
    assert!(!folder.has("tree") && scratch.path().join("outside/secret").exists());
}
