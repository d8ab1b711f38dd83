//! A service with its file server: random calls on a real folder, and the changes that they log.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use hedgerow_replication::log::{Change, NewEntry, Stamp, Writer};
use hedgerow_testkit::{Rng, random_bytes};
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, RenameFlags, XattrFlags};

use crate::common::CHUNK;

pub(crate) struct Service {
    pub(crate) root: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) writer: Writer,
    pub(crate) rng: Rng,
}

impl Service {
    pub(crate) fn new(folder: &Path, seed: u64) -> Self {
        let (root, log) = (folder.join("live"), folder.join("log"));
        fs::create_dir(&root).unwrap();
        Self { writer: Writer::new(&log).unwrap(), root, log, rng: Rng::new(seed) }
    }

    /// Makes this many calls. Some fail, and log nothing.
    pub(crate) fn run(&mut self, calls: u64) {
        for _ in 0..calls {
            let mut all = vec![String::new()];
            self.list("", &mut all);
            let old = self.rng.pick(&all).clone();
            let folders: Vec<_> = all.iter().filter(|it| self.meta(it).is_dir()).cloned().collect();
            let new = join(
                self.rng.pick::<String>(&folders),
                self.rng.pick::<&str>(&["a", "b", "a-b", "c"]),
            );
            let files: Vec<_> = all.iter().filter(|it| self.meta(it).is_file()).cloned().collect();
            let file = (!files.is_empty()).then(|| self.rng.pick(&files).clone());
            match (self.rng.below(20), file) {
                (0..=6, Some(file)) => self.change_content(&file),
                (7 | 8, Some(file)) => self.link(&file, &new),
                (9..=11, _) => self.rename(&old, &new, false),
                (12, _) => {
                    let other = self.rng.pick(&all).clone();
                    self.rename(&old, &other, true);
                }
                (13 | 14, _) => self.remove(&old),
                (15 | 16, _) => self.change_meta(&old),
                _ => {
                    use NewEntry::{File, Folder, Symlink, Whiteout};
                    let kinds = [File, File, File, File, Folder, Folder, Symlink(b"a"), Whiteout];
                    let entry = *self.rng.pick(&kinds);
                    self.create(&new, entry);
                }
            }
        }
    }

    pub(crate) fn create(&mut self, path: &str, entry: NewEntry<'_>) {
        let (target, device) = (self.root.join(path), FileType::CharacterDevice);
        let is_made = match entry {
            NewEntry::File => File::create_new(target).is_ok(),
            NewEntry::Folder => fs::create_dir(target).is_ok(),
            NewEntry::Symlink(text) => symlink(str::from_utf8(text).unwrap(), target).is_ok(),
            NewEntry::Whiteout => rustix::fs::mknodat(CWD, target, device, Mode::RUSR, 0).is_ok(),
        };
        if is_made {
            let (inode, stamp) = (self.meta(path).ino(), self.stamp(path));
            self.writer.append(&Change::Create { path: path.as_bytes(), inode, entry, stamp });
            self.log_metadata(parent_of(path));
        }
    }

    pub(crate) fn write(&mut self, path: &str, offset: u64, bytes: &[u8]) {
        self.open(path).write_all_at(bytes, offset).unwrap();
        let (inode, mtime_ns) = (self.meta(path).ino(), self.stamp(path).mtime_ns);
        self.writer.append(&Change::Write {
            path: path.as_bytes(),
            inode,
            offset,
            bytes,
            mtime_ns,
        });
    }

    pub(crate) fn resize(&mut self, path: &str, size: u64) {
        self.open(path).set_len(size).unwrap();
        let (inode, mtime_ns) = (self.meta(path).ino(), self.stamp(path).mtime_ns);
        self.writer.append(&Change::Resize { path: path.as_bytes(), inode, size, mtime_ns });
    }

    pub(crate) fn link(&mut self, from: &str, to: &str) {
        if fs::hard_link(self.root.join(from), self.root.join(to)).is_ok() {
            self.writer.append(&Change::Link { from: from.as_bytes(), to: to.as_bytes() });
            self.log_metadata(parent_of(to));
        }
    }

    pub(crate) fn rename(&mut self, from: &str, to: &str, exchange: bool) {
        let flags = if exchange { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        let (old, new) = (self.root.join(from), self.root.join(to));
        if !from.is_empty()
            && !to.is_empty()
            && rustix::fs::renameat_with(CWD, old, CWD, new, flags).is_ok()
        {
            let change = Change::Rename { from: from.as_bytes(), to: to.as_bytes(), exchange };
            self.writer.append(&change);
            self.log_metadata(parent_of(from));
            self.log_metadata(parent_of(to));
        }
    }

    pub(crate) fn remove(&mut self, path: &str) {
        let target = self.root.join(path);
        if !path.is_empty() && fs::remove_file(&target).or_else(|_| fs::remove_dir(&target)).is_ok()
        {
            self.writer.append(&Change::Remove { path: path.as_bytes() });
            self.log_metadata(parent_of(path));
        }
    }

    pub(crate) fn set_mode(&mut self, path: &str, mode: u32) {
        fs::set_permissions(self.root.join(path), Permissions::from_mode(mode)).unwrap();
        self.log_metadata(path);
    }

    fn change_content(&mut self, path: &str) {
        let mut random_size = || {
            let within = self.rng.below(CHUNK as u64);
            self.rng.below(6) * CHUNK as u64 + *self.rng.pick(&[0, within])
        };
        let (offset, length) = (random_size(), random_size() / 2 + 1);
        match self.rng.below(8) {
            0 | 1 => self.resize(path, offset),
            2 => {
                let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                rustix::fs::fallocate(self.open(path), hole, offset, length).unwrap();
                let (inode, mtime_ns) = (self.meta(path).ino(), self.stamp(path).mtime_ns);
                let path = path.as_bytes();
                self.writer.append(&Change::Hole { path, inode, offset, length, mtime_ns });
            }
            3 => self.write(path, offset, &vec![0; length as usize]),
            _ => {
                let bytes = random_bytes(self.rng.below(u64::MAX), length as usize);
                self.write(path, offset, &bytes);
            }
        }
    }

    fn change_meta(&mut self, path: &str) {
        let (target, meta) = (self.root.join(path), self.meta(path));
        let name = *self.rng.pick(&["user.a", "user.b"]);
        let value = *self.rng.pick(&[None, Some(&b""[..]), Some(b"value")]);
        let owner = Some(self.rng.below(3) as u32);
        match self.rng.below(4) {
            0 if !meta.is_symlink() => {
                let mode = *self.rng.pick(&[0o700, 0o755, 0o1777]);
                self.set_mode(path, mode);
            }
            2 if meta.is_file() => {
                let time = UNIX_EPOCH + Duration::from_nanos(self.rng.below(1 << 60));
                self.open(path).set_modified(time).unwrap();
                self.log_metadata(path);
            }
            1 if lchown(&target, owner, owner).is_ok() => self.log_metadata(path),
            _ => {
                let set = match value {
                    Some(value) => rustix::fs::lsetxattr(&target, name, value, XattrFlags::empty()),
                    None => rustix::fs::lremovexattr(&target, name),
                };
                if set.is_ok() {
                    let (path, name) = (path.as_bytes(), name.as_bytes());
                    self.writer.append(&Change::Xattr { path, name, value });
                }
            }
        }
    }

    fn log_metadata(&mut self, path: &str) {
        self.writer.append(&Change::Stamp { path: path.as_bytes(), stamp: self.stamp(path) });
    }

    fn stamp(&self, path: &str) -> Stamp {
        let meta = self.meta(path);
        let mtime_ns = meta.mtime() * 1_000_000_000 + meta.mtime_nsec();
        Stamp { mode: meta.mode(), uid: meta.uid(), gid: meta.gid(), mtime_ns }
    }

    fn meta(&self, path: &str) -> fs::Metadata {
        fs::symlink_metadata(self.root.join(path)).unwrap()
    }

    fn open(&self, path: &str) -> File {
        File::options().write(true).open(self.root.join(path)).unwrap()
    }

    fn list(&self, folder: &str, all: &mut Vec<String>) {
        let entries = fs::read_dir(self.root.join(folder)).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        for name in names {
            let path = join(folder, name.to_str().unwrap());
            all.push(path.clone());
            if self.meta(&path).is_dir() {
                self.list(&path, all);
            }
        }
    }
}

fn join(folder: &str, name: &str) -> String {
    if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") }
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}
