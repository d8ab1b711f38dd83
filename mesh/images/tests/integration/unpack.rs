//! Tests unpacking valid and malicious layers. All blobs come from memory, so no network is needed.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use hedgerow_images::ImageError;
use hedgerow_testkit::{TempDir, skip, temp_dir};
use tar::EntryType;

use crate::common::{
    MemoryBlobs, architecture, archive, entry, file, folder, hard_link, link, reopen,
};

/// Unpacks an image. The name "" is invalid, so no registry is contacted.
fn unpack(home: &TempDir, layers: &[Vec<u8>]) -> Result<PathBuf, ImageError> {
    let mut blobs = MemoryBlobs::default();
    let image = blobs.image(architecture(), layers);
    let store = reopen(&home.path().join("images"));
    store.fetch("", &image, &blobs, &|_| {}).map(|image| image.root)
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn keeps_modes_times_and_links() {
    let home = temp_dir();
    let layer = archive(&[
        folder("etc/"),
        file("etc/a", "text"),
        hard_link("etc/b", "/etc/a"),
        link("c", "/etc"),
    ]);
    let root = unpack(&home, &[layer]).unwrap();
    let a = fs::metadata(root.join("etc/a")).unwrap();
    assert_eq!((a.mode() & 0o7777, a.mtime(), a.nlink()), (0o640, 1_000_000_000, 2));
    let etc = fs::metadata(root.join("etc")).unwrap();
    assert_eq!((etc.mode() & 0o7777, etc.mtime()), (0o750, 1_000_000_000));
    assert_eq!(fs::read_link(root.join("c")).unwrap(), PathBuf::from("/etc"));
    assert_eq!(fs::metadata(&root).unwrap().permissions().mode() & 0o777, 0o755);
}

#[test]
fn whiteouts_concern_the_layers_below_only() {
    let home = temp_dir();
    let below = archive(&[
        file("gone", "1"),
        file("both", "1"),
        file("folder/below", "1"),
        file("folder/inner/below", "1"),
        file("whole/inner/below", "1"),
        file("stays", "1"),
    ]);
    let above = archive(&[
        file(".wh.gone", ""),
        file("both", "2"),
        file(".wh.both", ""),
        file("folder/above", "2"),
        file("folder/inner/above", "2"),
        file("folder/.wh..wh..opq", ""),
        file(".wh.whole", ""),
        file(".wh..wh.plnk", ""),
        file("nowhere/.wh.x", ""),
    ]);
    let root = unpack(&home, &[below, above]).unwrap();
    let mut names: Vec<_> =
        fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["both", "folder", "stays"]);
    assert_eq!(read(root.join("both")), "2");
    assert_eq!(read(root.join("folder/above")), "2");
    assert_eq!(read(root.join("folder/inner/above")), "2");
    assert!(!root.join("folder/below").exists());
    assert!(!root.join("folder/inner/below").exists());
}

#[test]
fn later_layers_write_through_links_and_replace_things() {
    let home = temp_dir();
    let below = archive(&[
        folder("usr/lib"),
        link("lib", "usr/lib"),
        link("var/run", "/run"),
        file("file", "1"),
        folder("folder"),
        file("folder/x", "1"),
        link("other", "usr"),
    ]);
    let above = archive(&[
        file("lib/new", "2"),
        file("var/run/pid", "2"),
        folder("file"),
        file("folder", "2"),
        folder("other"),
        file("other/y", "2"),
    ]);
    let root = unpack(&home, &[below, above]).unwrap();
    assert_eq!(read(root.join("usr/lib/new")), "2");
    assert_eq!(read(root.join("run/pid")), "2");
    assert!(root.join("file").is_dir());
    assert_eq!(read(root.join("folder")), "2");
    assert!(!root.join("usr/y").exists());
}

/// Each layer tries to write "outside", a folder beside the store.
#[test]
fn nothing_is_written_outside_of_the_root() {
    let home = temp_dir();
    let outside = home.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "secret").unwrap();
    let absolute = outside.to_str().unwrap();
    let up = "../../../../outside";
    let attempts: Vec<Vec<Vec<u8>>> = vec![
        vec![file(&format!("{up}/new"), "x")],
        vec![file(&format!("{absolute}/new"), "x")],
        vec![link("a", absolute), file("a/new", "x")],
        vec![link("a", up), file("a/new", "x")],
        vec![link("a", up), folder("a/new")],
        vec![link("a", absolute), file("a/.wh.secret", "")],
        vec![link("a", absolute), file("a/.wh..wh..opq", "")],
        vec![link("a", &format!("{absolute}/secret")), file("a", "x")],
        vec![link("a", &format!("{absolute}/new")), file("a", "x")],
        vec![hard_link("a", &format!("{absolute}/secret")), file("a", "x")],
        vec![link("l", absolute), hard_link("a", "l/secret")],
        vec![link("a", ".."), link("a/b", ".."), file("a/b/outside/new", "x")],
        vec![folder("a"), file("a/.wh...", "")],
        vec![folder("a"), file("a/.wh..", "")],
        vec![folder("a"), file("a/.wh.", "")],
        vec![file("..", "x")],
        vec![link("/", absolute), file("new", "x")],
    ];
    for (number, entries) in attempts.iter().enumerate() {
        // An error is fine, too.
        let result = unpack(&home, &[archive(entries)]);
        if let Ok(root) = &result {
            assert!(fs::symlink_metadata(root).unwrap().is_dir());
            // A hard link to a secret would show it to the container.
            assert_ne!(
                fs::read_to_string(root.join("a")).ok().as_deref(),
                Some("secret"),
                "{number}"
            );
        }
        let names: Vec<_> =
            fs::read_dir(&outside).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names, ["secret"], "{number}: {result:?}");
        assert_eq!(read(outside.join("secret")), "secret", "{number}");
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 2, "{number}");
    }
}

#[test]
fn a_layer_that_is_cut_short_is_an_error_and_leaves_nothing() {
    let home = temp_dir();
    let complete = archive(&[file("a", &"x".repeat(2000)), file("b", "y")]);
    for length in [100, 700, 2600] {
        let error = unpack(&home, &[complete[..length].to_vec()]).unwrap_err();
        assert!(
            matches!(&error, ImageError::Damaged { cause, .. } if cause.contains("cut short")),
            "{error}"
        );
    }
    assert_eq!(fs::read_dir(home.path().join("images/work")).unwrap().count(), 0);
    assert_eq!(fs::read_dir(home.path().join("images/roots")).unwrap().count(), 0);
}

#[test]
fn reads_extended_headers_with_binary_values() {
    let home = temp_dir();
    let long = format!("{}/name", "folder/".repeat(30));
    let mut records = Vec::new();
    for (key, value) in [
        ("path", long.as_bytes()),
        ("SCHILY.xattr.user.test", b"a\nb=\xff"),
        ("SCHILY.xattr.user.overlay.opaque", b"y"),
        ("mtime", b"1500000000.5"),
    ] {
        let rest = [b" ", key.as_bytes(), b"=", value, b"\n"].concat();
        // The length counts its own digits.
        let length = (1..4)
            .map(|digits| rest.len() + digits)
            .find(|n| n.to_string().len() + rest.len() == *n);
        records.extend([length.unwrap().to_string().as_bytes(), &rest].concat());
    }
    let layer = archive(&[entry(EntryType::XHeader, "x", "", &records), file("short", "text")]);
    let root = unpack(&home, &[layer]).unwrap();
    assert_eq!(read(root.join(&long)), "text");
    assert_eq!(fs::metadata(root.join(&long)).unwrap().mtime_nsec(), 500_000_000);
    let mut value = [0; 16];
    match rustix::fs::getxattr(root.join(&long), "user.test", &mut value) {
        Ok(length) => assert_eq!(&value[..length], b"a\nb=\xff"),
        Err(rustix::io::Errno::NOTSUP) => skip("this disk has no extended attributes"),
        Err(error) => panic!("{error}"),
    }
    assert!(rustix::fs::getxattr(root.join(&long), "user.overlay.opaque", &mut value).is_err());
}

#[test]
fn a_deep_image_can_be_removed() {
    let home = temp_dir();
    // Too deep to open all folders at the same time.
    let folders = (1..=8).flat_map(|n| {
        let name = format!("{}y", "x/".repeat(n * 150));
        [entry(EntryType::GNULongName, "", "", name.as_bytes()), folder("short")]
    });
    let folders: Vec<_> = folders.collect();
    let root = unpack(&home, &[archive(&folders)]).unwrap();
    assert!(root.join("x/".repeat(1200)).is_dir());
    let error = unpack(&home, &[archive(&folders), archive(&[file(".wh.x", "")])]).unwrap_err();
    assert!(matches!(error, ImageError::Disk { .. }), "{error}");
    let store = reopen(&home.path().join("images"));
    assert_eq!(store.keep_only(&[], 0).unwrap().images, 1);
    assert_eq!(fs::read_dir(home.path().join("images/work")).unwrap().count(), 0);
}
