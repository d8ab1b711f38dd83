//! Scans with the log, while a service changes the folder between any two calls of the scan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use hedgerow_replication::log::{Change, NewEntry, Position, Writer};
use hedgerow_replication::manifest::{Meta, Xattr};
use hedgerow_replication::path::Blob;

use super::*;
use crate::fs::{File, Names, Status, Type};

#[test]
fn open_scans_and_a_closed_one_find_the_folder_and_keep_numbers() {
    for seed in seeds(25) {
        let (mut index, busy) = (Index::new(), Busy::new(seed));
        let (fs, mut random) = (busy.lock().fs.clone(), Edits::new(!seed));
        let (mut valid, mut numbers) = (index.state.clone(), BTreeMap::new());
        for _ in 0..12 {
            for left in (0..=random.below(4)).rev() {
                busy.lock().work(random.pick(&[0, 3, 25]));
                let touched = busy.lock().touched();
                let touched = (random.below(5) > 0).then_some(touched);
                busy.lock().rate = if left > 0 { random.pick(&[5, 30, 80]) } else { 0 };
                busy.lock().work(left * random.below(5));
                advance(&mut index, &busy, touched.as_ref(), left > 0);
            }
            check(&valid, &index.state).unwrap();
            valid = index.state.clone();
            let truth = Index::new().scan(&fs, Scan::default()).unwrap().state;
            assert_eq!(all(entries(&valid)), all(entries(&truth)), "seed {seed}");
            assert_eq!(valid.meta(ROOT).unwrap(), truth.meta(ROOT).unwrap(), "seed {seed}");
            for (at, status) in walk(&fs).into_iter().filter(|it| it.1.kind != Type::Symlink) {
                let number = valid.resolve(at.path()).unwrap();
                assert_eq!(*numbers.entry(status.inode).or_insert(number), number, "seed {seed}");
            }
            let later = scan(&index.trees, &busy, &valid, &index.inodes, &Scan::default()).unwrap();
            assert_eq!((later.read_bytes, &later.state), (0, &valid), "seed {seed}");
        }
    }
}

#[test]
fn a_scan_with_the_log_costs_what_has_changed() {
    let (mut index, busy) = (Index::new(), Busy::new(0));
    let [a, b, c, file] = ["a", "b", "c", "a/0"].map(Spot::live);
    busy.lock().create(&a, New::Folder).unwrap();
    for name in 0..100 {
        busy.lock().create(&Spot::live(format!("a/{name}")), New::File).unwrap();
    }
    busy.lock().write(&file, 0, 20 * CHUNK).unwrap();
    let cost = |index: &mut Index| {
        let touched = busy.lock().touched();
        busy.lock().calls = 0;
        let read_bytes = advance(index, &busy, Some(&touched), false);
        (read_bytes, busy.lock().calls < 15)
    };
    assert_eq!(cost(&mut index), (20 * CHUNK, false));
    busy.lock().create(&a.join(b"new"), New::File).unwrap();
    assert_eq!(cost(&mut index), (0, true));
    busy.lock().write(&file, 7 * CHUNK + 4096, 4096).unwrap();
    assert_eq!(cost(&mut index), (CHUNK, true));
    // The open scan finds the folder under neither name.
    let number = index.number("a/0");
    busy.lock().rename(&a, &b).unwrap();
    let touched = busy.lock().touched();
    busy.lock().rename(&b, &c).unwrap();
    assert_eq!(advance(&mut index, &busy, Some(&touched), true), 0);
    assert_eq!((cost(&mut index).0, index.number("c/0")), (0, number));
}

/// Returns the count of bytes that were read.
fn advance(index: &mut Index, busy: &Busy, touched: Option<&Touched>, is_open: bool) -> u64 {
    let options = Scan { touched, is_open, by_name: false, ..Scan::default() };
    let found = scan(&index.trees, busy, &index.state, &index.inodes, &options).unwrap();
    (index.state, index.inodes) = (found.state, found.inodes);
    found.read_bytes
}

fn walk(fs: &MemFs) -> Vec<(Spot, Status)> {
    let (mut left, mut found) = (vec![Spot::live("")], Vec::new());
    while let Some(at) = left.pop() {
        left.extend(fs.list(&at).into_iter().flatten().map(|name| at.join(&name.unwrap())));
        found.push((at.clone(), fs.status(&at).unwrap().unwrap()));
    }
    found
}

/// Changes a folder, and logs that.
#[derive(Debug)]
struct Service {
    fs: MemFs,
    random: Edits,
    log: Writer,
    segments: tempfile::TempDir,
    scanned: Position,
    /// For each inode of `fs`, the number that the log and the scan see. Those are used again.
    shown: BTreeMap<u64, u64>,
    /// The chance of changes before a call, in percent.
    rate: u64,
    calls: u64,
}

impl Service {
    fn touched(&mut self) -> Touched {
        let to = self.log.flush().unwrap();
        Touched::between(self.segments.path(), std::mem::replace(&mut self.scanned, to), to)
            .unwrap()
    }

    fn work(&mut self, attempts: u64) {
        (0..attempts).for_each(|_| _ = self.attempt());
    }

    fn attempt(&mut self) -> io::Result<()> {
        let mut all = walk(&self.fs);
        let (count, (at, status), (other, _)) =
            (all.len(), self.random.pick(&all), self.random.pick(&all));
        all.retain(|it| it.1.kind == Type::Folder);
        let to =
            self.random.pick(&all).0.join(self.random.pick(&["a", "a-b", "b", "c"]).as_bytes());
        let (path, inode, offset) = (at.path(), self.inode(&at), self.random.below(4 * CHUNK));
        let is_apart = !path.starts_with(other.path()) && !other.path().starts_with(path);
        match self.random.below(17) {
            0..=3 if count < 14 => {
                let link = New::Symlink(b"a");
                let new = self.random.pick(&[New::File, New::File, New::Folder, New::Folder, link]);
                self.create(&to, new)?;
            }
            4 | 5 if status.kind == Type::File && count < 18 => {
                self.fs.link(&at, &to)?;
                self.log.append(&Change::Link { from: path, to: to.path() });
            }
            6 | 7 if !to.path().starts_with(path) => self.rename(&at, &to)?,
            8 if is_apart => {
                let aside = Spot::live("aside");
                for (from, to) in [(&at, &aside), (&other, &at), (&aside, &other)] {
                    self.rename(from, to)?;
                }
            }
            9 | 10 if count > 1 && self.fs.list(&at).map_or(0, Iterator::count) == 0 => {
                self.fs.remove(&at)?;
                self.log.append(&Change::Remove { path });
            }
            11 | 12 => {
                let xattr = Xattr { name: Blob(b"user.a".into()), value: Blob(vec![offset as u8]) };
                let meta = status.meta(self.random.pick(&[Vec::new(), vec![xattr]]));
                self.fs.set_meta(&at, &Meta { uid: offset as u32, ..meta })?;
                self.log.append(&Change::Stamp { path, stamp: Stamp::default() });
            }
            13 => {
                self.fs.edit(&at)?.set_len(offset)?;
                self.log.append(&Change::Resize { path, inode, size: offset, mtime_ns: 0 });
            }
            _ => self.write(&at, offset, 3000)?,
        }
        Ok(())
    }

    fn create(&mut self, at: &Spot, new: New<'_>) -> io::Result<()> {
        let used: BTreeSet<_> = walk(&self.fs).iter().map(|it| self.shown[&it.1.inode]).collect();
        self.fs.create(at, new)?;
        let inode = (1..u64::MAX).find(|it| !used.contains(it)).unwrap();
        self.shown.insert(self.fs.status(at)?.unwrap().inode, inode);
        let (entry, stamp) = (NewEntry::File, Stamp::default());
        self.log.append(&Change::Create { path: at.path(), inode, entry, stamp });
        Ok(())
    }

    fn rename(&mut self, from: &Spot, to: &Spot) -> io::Result<()> {
        self.fs.rename(from, to)?;
        self.log.append(&Change::Rename { from: from.path(), to: to.path(), exchange: false });
        Ok(())
    }

    fn write(&mut self, at: &Spot, offset: u64, length: u64) -> io::Result<()> {
        self.fs
            .edit(at)?
            .write_at(offset, &vec![1 + self.random.below(255) as u8; length as usize])?;
        let inode = self.inode(at);
        self.log.append(&Change::Omitted { path: at.path(), inode, offset, length });
        Ok(())
    }

    fn inode(&self, at: &Spot) -> u64 {
        self.shown[&self.fs.status(at).unwrap().unwrap().inode]
    }
}

/// The folder of a running service. It can only be read.
#[derive(Clone, Debug)]
struct Busy(Arc<Mutex<Service>>);

impl Busy {
    fn new(seed: u64) -> Self {
        let segments = tempfile::tempdir().unwrap();
        let mut log = Writer::new(segments.path()).unwrap();
        log.cut(CkptId { epoch: 1, seq: 1 });
        let (fs, random, scanned) = (MemFs::new(seed), Edits::new(seed), log.flush().unwrap());
        let shown = [(1, 1)].into();
        Self(Arc::new(Mutex::new(Service {
            fs,
            random,
            log,
            segments,
            scanned,
            shown,
            rate: 0,
            calls: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Service> {
        self.0.lock().unwrap()
    }

    fn call(&self) -> MemFs {
        let mut service = self.lock();
        service.calls += 1;
        if service.random.below(100) < service.rate {
            service.work(2);
        }
        service.fs.clone()
    }

    fn show(&self, status: Status) -> Status {
        Status { inode: self.lock().shown[&status.inode], ..status }
    }
}

macro_rules! refused {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $(_: $argument),*) -> io::Result<$result> {
            panic!("a scan only reads")
        })*
    };
}

impl Fs for Busy {
    fn status(&self, at: &Spot) -> io::Result<Option<Status>> {
        Ok(self.call().status(at)?.map(|it| self.show(it)))
    }

    fn xattrs(&self, at: &Spot) -> io::Result<Vec<Xattr>> {
        self.call().xattrs(at)
    }

    fn link_text(&self, at: &Spot) -> io::Result<Vec<u8>> {
        self.call().link_text(at)
    }

    fn list(&self, at: &Spot) -> io::Result<Names> {
        self.call().list(at)
    }

    fn open(&self, at: &Spot) -> io::Result<Box<dyn File>> {
        Ok(Box::new(BusyFile(self.clone(), self.call().open(at)?)))
    }

    fn now_ns(&self) -> io::Result<i64> {
        self.call().now_ns()
    }

    refused! {
        edit(&Spot) -> Box<dyn File>;
        create(&Spot, New<'_>) -> ();
        rename(&Spot, &Spot) -> ();
        link(&Spot, &Spot) -> ();
        remove(&Spot) -> ();
        set_meta(&Spot, &Meta) -> ();
        sync() -> ();
        free_bytes() -> u64;
    }
}

struct BusyFile(Busy, Box<dyn File>);

impl BusyFile {
    fn call(&self) -> &dyn File {
        self.0.call();
        &*self.1
    }
}

impl File for BusyFile {
    fn status(&self) -> io::Result<Status> {
        Ok(self.0.show(self.call().status()?))
    }

    fn has_xattrs(&self) -> io::Result<bool> {
        self.call().has_xattrs()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        self.call().read_at(offset, into)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        self.call().next_data(offset)
    }

    refused! {
        write_at(u64, &[u8]) -> ();
        set_len(u64) -> ();
        punch(u64, u64) -> ();
    }
}
