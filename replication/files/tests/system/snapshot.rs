//! Compares folders.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{DirEntryExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

#[derive(PartialEq, Debug)]
pub(crate) struct Entry {
    kind: fs::FileType,
    mode: u32,
    owner: (u32, u32),
    pub(crate) mtime: (i64, i64),
    /// The length and the hash of the content.
    content: (usize, u64),
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The first name of the same file.
    first: PathBuf,
}

impl Entry {
    pub(crate) fn is_special(&self) -> bool {
        self.kind.is_fifo() || self.kind.is_socket()
    }
}

/// Compares the entries that `filter` accepts. `filter` may also clear fields to exclude them.
#[track_caller]
pub(crate) fn assert_same(one: &Path, other: &Path, filter: impl Fn(&mut Entry) -> bool) {
    let [mut ones, mut others] = [one, other].map(snapshot);
    ones.retain(|_, entry| filter(entry));
    others.retain(|_, entry| filter(entry));
    for path in ones.keys().chain(others.keys()) {
        assert_eq!(ones.get(path), others.get(path), "{path:?} in {one:?} and {other:?}");
    }
}

fn snapshot(root: &Path) -> BTreeMap<PathBuf, Entry> {
    let (mut all, mut first_names) = (BTreeMap::new(), BTreeMap::new());
    let mut pending = vec![PathBuf::from(".")];
    while let Some(path) = pending.pop() {
        let full_path = root.join(&path);
        let status = full_path.symlink_metadata().unwrap();
        let kind = status.file_type();
        let mut content = Vec::new();
        if kind.is_dir() {
            let mut names = Vec::new();
            for entry in fs::read_dir(&full_path).unwrap().map(Result::unwrap) {
                let status = entry.metadata().unwrap();
                assert_eq!(entry.file_type().unwrap(), status.file_type());
                assert_eq!(entry.ino(), status.ino());
                names.push(path.join(entry.file_name()));
            }
            names.sort();
            pending.extend(names);
        } else if kind.is_file() {
            content = fs::read(&full_path).unwrap();
            assert_eq!(content.len() as u64, status.len());
        } else if kind.is_symlink() {
            content = full_path.read_link().unwrap().into_os_string().into_encoded_bytes();
        }
        let mut hasher = std::hash::DefaultHasher::new();
        std::hash::Hasher::write(&mut hasher, &content);
        let entry = Entry {
            kind,
            mode: status.mode(),
            owner: (status.uid(), status.gid()),
            mtime: (status.mtime(), status.mtime_nsec()),
            content: (content.len(), std::hash::Hasher::finish(&hasher)),
            xattrs: xattrs(&full_path),
            first: match kind.is_file() {
                true => first_names.entry(status.ino()).or_insert(path.clone()).clone(),
                false => path.clone(),
            },
        };
        all.insert(path, entry);
    }
    all
}

fn xattrs(path: &Path) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut list = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut list).unwrap();
    let names = list[..length].split(|&byte| byte == 0);
    let with_value = |name: &[u8]| {
        let mut value = [0; 1024];
        let length = rustix::fs::lgetxattr(path, name, &mut value).unwrap();
        assert_eq!(rustix::fs::lgetxattr_query(path, name), Ok(length));
        (name.to_vec(), value[..length].to_vec())
    };
    names.filter(|name| hedgerow_replication::log::is_copied_xattr(name)).map(with_value).collect()
}

/// An ACL that gives the owner and `user` all permissions, and others none.
pub(crate) fn access_list(user: u32) -> Vec<u8> {
    let entries: [(u16, u16, u32); 5] =
        [(1, 7, u32::MAX), (2, 7, user), (4, 5, u32::MAX), (16, 7, u32::MAX), (32, 0, u32::MAX)];
    let mut list = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        list.extend(
            [&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat(),
        );
    }
    list
}
