//! Compares a folder with a state, without the volume's own code for file systems.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use hedgerow_volume::state::random::Edits;
use hedgerow_volume::state::{Kind, Node, Number, ROOT, View};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{Slot, Volume};

/// The folder is exactly the state. Only `growing` files may have another time, and bytes behind their end.
pub(crate) fn folder(top: &Path, state: &Root, edits: &Edits, growing: &BTreeSet<Number>) {
    let (mut waiting, mut inodes) = (vec![(top.to_owned(), ROOT)], BTreeMap::new());
    while let Some((path, number)) = waiting.pop() {
        let Node { kind, stamp, size, .. } = state.node(number).unwrap().unwrap();
        let (found, grows) = (fs::symlink_metadata(&path).unwrap(), growing.contains(&number));
        let rights = (found.mode() & 0o7777, found.uid(), found.gid());
        assert_eq!(rights, (stamp.mode, stamp.uid, stamp.gid), "{path:?}");
        let mtime_ns = found.mtime() * 1_000_000_000 + found.mtime_nsec();
        assert!(grows || mtime_ns == stamp.mtime_ns, "the time of {path:?}");
        let expected = state.xattrs(number).unwrap().into_iter().map(|it| (it.name.0, it.value.0));
        assert_eq!(xattrs(&path), expected.collect(), "{path:?}");
        assert_eq!(*inodes.entry(number).or_insert(found.ino()), found.ino(), "{path:?}");
        match kind {
            Kind::File => {
                assert!(found.is_file() && (grows || found.len() == size), "the size of {path:?}");
                let content = edits.content(state, number).unwrap();
                assert!(fs::read(&path).unwrap().starts_with(&content), "the content of {path:?}");
                assert_eq!(found.nlink(), state.links(number).count() as u64, "{path:?}");
            }
            Kind::Folder => {
                let count = fs::read_dir(&path).unwrap().count();
                assert!(
                    found.is_dir() && count == state.children(number).count(),
                    "the names in {path:?}"
                );
                for (name, child) in state.children(number).map(Result::unwrap) {
                    waiting.push((path.join(OsStr::from_bytes(&name)), child));
                }
            }
            Kind::Symlink(text) => {
                assert_eq!(fs::read_link(&path).unwrap().into_os_string().into_vec(), text)
            }
            _ => assert!(found.file_type().is_char_device() && found.rdev() == 0, "{path:?}"),
        }
    }
}

/// Each chunk of the state can be read.
pub(crate) fn chunks(volume: &Volume, state: &Root, edits: &Edits) {
    let mut reader = volume.reader();
    for (number, _) in files(state) {
        for (index, id) in state.chunks(number, 0..u64::MAX).map(Result::unwrap) {
            assert!(reader.read(state, Slot::new(number, index)).unwrap() == edits.chunks[&id]);
        }
    }
}

/// The plain files of a state.
pub(crate) fn files(state: &impl View) -> Vec<(Number, Node)> {
    let numbers = ROOT..state.totals().unwrap().next;
    let nodes = numbers.filter_map(|number| Some((number, state.node(number).unwrap()?)));
    nodes.filter(|(_, node)| node.kind == Kind::File).collect()
}

fn xattrs(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let (mut names, mut value) = ([0u8; 256], [0u8; 256]);
    let len = rustix::fs::llistxattr(path, &mut names[..]).unwrap();
    let read = |name: &[u8]| {
        let len = rustix::fs::lgetxattr(path, name, &mut value[..]).unwrap();
        (name.to_vec(), value[..len].to_vec())
    };
    names[..len].split(|byte| *byte == 0).filter(|it| it.starts_with(b"user.")).map(read).collect()
}
