use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::vfs::MemVfs;
use hedgerow_replication::{CaptureOptions, CkptId, Layer, SealedManifest, capture};
use hedgerow_volume::parts::{Import, Kept, Part, Parts, Whole};
use hedgerow_volume::state::{View as _, empty};
use hedgerow_volume::tree::Trees;
use hedgerow_volume::volume::Slot;

use super::*;

fn captured(folder: &Path, chunks: &mut MemChunks) -> SealedManifest {
    let options = CaptureOptions {
        ckpt: CkptId { epoch: 1, seq: 1 },
        layer: Layer::Instance,
        page_bytes: 4096,
        now_ns: 0,
        previous: None,
        full: true,
    };
    capture(folder, &options, chunks).unwrap().manifest
}

/// A folder with everything that a state can have, and an archive can hold.
fn create_files(folder: &Path) {
    let long = "a-long-name-".repeat(15);
    fs::create_dir_all(folder.join(&long).join(&long)).unwrap();
    fs::write(folder.join(&long).join(&long).join("deep"), "deep").unwrap();
    fs::write(folder.join("empty"), "").unwrap();
    fs::write(folder.join("small"), vec![7; 100_001]).unwrap();
    fs::set_permissions(folder.join("small"), fs::Permissions::from_mode(0o640)).unwrap();
    fs::hard_link(folder.join("small"), folder.join("the-same")).unwrap();
    symlink("small", folder.join("link")).unwrap();
    symlink(folder.join(&long), folder.join("long-link")).unwrap();
    let holes = File::create(folder.join("holes")).unwrap();
    holes.write_all_at(b"begin", 0).unwrap();
    holes.write_all_at(&[1; 40_000], 3 << 20).unwrap();
    holes.set_len(9 << 20).unwrap();
    File::create(folder.join("only-a-hole")).unwrap().set_len(2 << 20).unwrap();
    let few = File::create(folder.join("few-holes")).unwrap();
    few.write_all_at(b"x", 100_000).unwrap();
    few.set_len(200_000).unwrap();
    let time = UNIX_EPOCH + Duration::new(1_234_567_890, 123_456_789);
    File::open(folder.join("empty")).unwrap().set_modified(time).unwrap();
    let (name, value) = ("user.note", b"with = and\nline".as_slice());
    let flags = rustix::fs::XattrFlags::empty();
    if rustix::fs::setxattr(folder.join("small"), name, value, flags).is_err() {
        hedgerow_testkit::skip("the temporary folder has no extended attributes");
    }
    fs::set_permissions(folder.join(&long), fs::Permissions::from_mode(0o750)).unwrap();
}

#[test]
fn a_file_that_cannot_be_read_is_not_completed_with_zeros() {
    let (folder, mut bytes) = (hedgerow_testkit::temp_dir(), Vec::new());
    fs::write(folder.path().join("small"), "lost").unwrap();
    let state = captured(folder.path(), &mut MemChunks::default());
    write(&mut Whole::new(&state, &MemChunks::default()), &mut bytes).unwrap_err();
    assert!(bytes[bytes.len() - BLOCK..].starts_with(b"small"), "it ends with the header");
}

#[test]
fn gnu_tar_unpacks_exactly_the_state() {
    if !hedgerow_testkit::has_programs(&["tar"]) {
        return;
    }
    let folder = hedgerow_testkit::temp_dir();
    let home = folder.path();
    let [from, to] = ["from", "to"].map(|name| home.join(name));
    fs::create_dir_all(&to).unwrap();
    fs::create_dir_all(&from).unwrap();
    create_files(&from);
    let mut chunks = MemChunks::default();
    let state = captured(&from, &mut chunks);
    let archive = home.join("state.tar");
    write(&mut Whole::new(&state, &chunks), File::create(&archive).unwrap()).unwrap();
    assert!(archive.metadata().unwrap().len() < 1 << 20, "large holes stay holes");
    let mut tar = Command::new("tar");
    tar.args(["--xattrs", "--xattrs-include=*", "-xpf"]).arg(&archive).arg("-C").arg(&to);
    let done = tar.output().unwrap();
    assert!(done.status.success() && done.stderr.is_empty(), "{done:?}");
    // Two states are equal if their entries are: content, names, links, owners, modes, times and attributes.
    assert_eq!(captured(&to, &mut chunks).entries, state.entries);
    assert_eq!(captured(&to, &mut chunks).hash(), state.hash());

    let trees = Trees::open(Arc::new(MemVfs::new(0))).unwrap();
    let mut import = Import::new(&trees, &empty(&trees).unwrap()).unwrap();
    import.add(&Part::whole(state.clone())).unwrap();
    let root = import.finish().unwrap();
    let read =
        |at: Slot| Ok(chunks.read_chunk(&root.chunk(at.number, at.index)?.unwrap()).unwrap());
    for memory in [1, 1000] {
        let (parts, mut bytes) = (Parts::new(&root, state.ckpt, b"").unwrap(), Vec::new());
        write(&mut Kept::new(parts.with_memory(memory), read), &mut bytes).unwrap();
        assert!(bytes == fs::read(&archive).unwrap(), "parts give the same archive");
    }
}
