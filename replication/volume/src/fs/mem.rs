//! A file system in memory, with power cuts. Each operation that changes or syncs something is one *step*.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_replication::manifest::{Meta, Xattr};

use super::{File, Fs, Names, New, Spot, Status, Type};

/// The simulated file system. Clones share it.
#[derive(Clone, Debug)]
pub struct MemFs(Arc<Mutex<Disk>>);

/// What a [`MemFs`] has done so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Counts {
    /// Operations that change or sync something.
    pub steps: u64,
    /// Syncs.
    pub syncs: u64,
    /// Content that was read.
    pub read_bytes: u64,
    /// Content that was written.
    pub written_bytes: u64,
    /// Searches for the next data.
    pub seeks: u64,
}

#[derive(Debug, Default)]
struct Disk {
    /// The first three are the roots.
    inodes: Vec<Inode>,
    names: BTreeMap<Name, usize>,
    /// The durable version of each inode that has changed since the last sync.
    durable: BTreeMap<usize, Inode>,
    /// Unsynced changes of names: the inode, the name that it lost, and the one that it got.
    journal: Vec<(usize, Option<Name>, Option<Name>)>,
    links: BTreeMap<usize, u64>,
    counts: Counts,
    clock_ns: i64,
    crash_before: Option<u64>,
    fail_at: Option<u64>,
    capacity_bytes: Option<u64>,
    random: u64,
}

type Name = (usize, Vec<u8>);

#[derive(Clone, Debug, Default)]
struct Inode {
    kind: Type,
    meta: Meta,
    ctime_ns: i64,
    size: u64,
    text: Vec<u8>,
    sectors: BTreeMap<u64, Arc<[u8; SECTOR as usize]>>,
}

impl MemFs {
    /// An empty file system. The seed decides what power cuts lose.
    pub fn new(seed: u64) -> Self {
        let inodes = vec![Inode { kind: Type::Folder, ..Inode::default() }; 3];
        Self(Arc::new(Mutex::new(Disk { inodes, random: seed, ..Disk::default() })))
    }

    /// What it has done so far.
    pub fn counts(&self) -> Counts {
        self.lock().counts
    }

    /// The space of all files that have a name.
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// From now on, writes beyond this space fail with `StorageFull`.
    pub fn set_capacity_bytes(&self, bytes: u64) {
        self.lock().capacity_bytes = Some(bytes);
    }

    /// This step and all later ones fail. The first step is 0.
    pub fn crash_before_step(&self, step: u64) {
        self.lock().crash_before = Some(step);
    }

    /// Only this step fails. If it is a sync, unsynced data is lost as in a power cut.
    pub fn fail_step(&self, step: u64) {
        self.lock().fail_at = Some(step);
    }

    /// Clears the planned faults. Unsynced changes stay unsynced, as after the death of a process.
    pub fn revive(&self) {
        let mut disk = self.lock();
        (disk.crash_before, disk.fail_at) = (None, None);
    }

    /// A power cut. It clears the planned faults.
    pub fn crash(&self) {
        self.revive();
        let mut disk = self.lock();
        let journal = std::mem::take(&mut disk.journal);
        let kept = disk.random(journal.len() + 1);
        for (inode, from, to) in journal.into_iter().skip(kept).rev() {
            disk.apply(inode, to, from);
        }
        disk.tear();
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn step(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let mut disk = self.lock();
        let step = disk.counts.steps;
        disk.counts.steps += 1;
        if disk.fail_at == Some(step) || disk.crash_before.is_some_and(|at| step >= at) {
            return Err(io::Error::other("simulated disk failure"));
        }
        Ok(disk)
    }
}

impl Disk {
    fn find(&self, at: &Spot) -> io::Result<usize> {
        let mut names = at.path.split(|&byte| byte == b'/').filter(|name| !name.is_empty());
        let child = |folder, name: &[u8]| self.names.get(&(folder, name.to_vec())).copied();
        let found = names.try_fold(at.area as usize, child);
        found.ok_or_else(|| io::Error::new(ErrorKind::NotFound, format!("{at} is missing")))
    }

    fn status(&self, inode: usize) -> Status {
        let Inode { kind, ctime_ns, size, ref meta, ref sectors, .. } = self.inodes[inode];
        let Meta { mode, uid, gid, mtime_ns, .. } = *meta;
        let links = self.links.get(&inode).copied().unwrap_or(1);
        let (inode, disk_bytes) = (inode as u64 + 1, sectors.len() as u64 * SECTOR);
        Status { kind, mode, uid, gid, size, disk_bytes, inode, links, mtime_ns, ctime_ns }
    }

    fn find_a(&self, kind: Type, at: &Spot) -> io::Result<usize> {
        let found = Some(self.find(at)?).filter(|&inode| self.inodes[inode].kind == kind);
        found.ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, format!("{at} is no {kind:?}")))
    }

    fn name(&self, at: &Spot) -> io::Result<Name> {
        let start = at.path.iter().rposition(|&byte| byte == b'/').map_or(0, |slash| slash + 1);
        let parent = Spot { area: at.area, path: at.path[..start].to_vec() };
        Ok((self.find_a(Type::Folder, &parent)?, at.path[start..].to_vec()))
    }

    fn free_name(&self, at: &Spot) -> io::Result<Name> {
        let free = Some(self.name(at)?).filter(|name| !self.names.contains_key(name));
        free.ok_or_else(|| io::Error::new(ErrorKind::AlreadyExists, format!("{at} exists")))
    }

    fn children(&self, folder: usize) -> Vec<Name> {
        let names = self.names.range((folder, Vec::new())..(folder + 1, Vec::new()));
        names.map(|(name, _)| name.clone()).collect()
    }

    fn remove(&mut self, name: Name) {
        let inode = self.names[&name];
        self.children(inode).into_iter().for_each(|child| self.remove(child));
        self.rename(inode, Some(name), None);
    }

    fn rename(&mut self, inode: usize, from: Option<Name>, to: Option<Name>) {
        self.change(inode);
        from.iter().chain(&to).for_each(|(folder, _)| _ = self.modify(*folder));
        self.journal.push((inode, from.clone(), to.clone()));
        self.apply(inode, from, to);
    }

    fn apply(&mut self, inode: usize, from: Option<Name>, to: Option<Name>) {
        let links = self.links.entry(inode).or_default();
        *links = *links + u64::from(to.is_some()) - u64::from(from.is_some());
        if let Some(name) = from {
            self.names.remove(&name);
        }
        self.names.extend(to.map(|name| (name, inode)));
    }

    fn change(&mut self, inode: usize) -> &mut Inode {
        let now = &mut self.inodes[inode];
        self.durable.entry(inode).or_insert_with(|| now.clone());
        self.clock_ns += TICK_NS;
        now.ctime_ns = self.clock_ns;
        now
    }

    fn modify(&mut self, inode: usize) -> &mut Inode {
        let inode = self.change(inode);
        inode.meta.mtime_ns = inode.ctime_ns;
        inode
    }

    fn tear(&mut self) {
        for (inode, old) in std::mem::take(&mut self.durable) {
            let mut new = std::mem::take(&mut self.inodes[inode]);
            let all: BTreeSet<u64> =
                old.sectors.keys().chain(new.sectors.keys()).copied().collect();
            for at in all {
                match (old.sectors.get(&at), self.random(5)) {
                    (was, fate) if fate > 2 || was == new.sectors.get(&at) => None,
                    (Some(_), 0) => new.sectors.insert(at, Arc::new([0xdb; SECTOR as usize])),
                    (Some(was), _) => new.sectors.insert(at, was.clone()),
                    (None, _) => new.sectors.remove(&at),
                };
            }
            new.resize([old.size, new.size][self.random(2)]);
            if self.random(2) == 0 {
                (new.meta, new.ctime_ns) = (old.meta, old.ctime_ns);
            }
            self.inodes[inode] = new;
        }
    }

    fn used_bytes(&self) -> u64 {
        let named = self.links.iter().filter(|(_, links)| **links > 0);
        named.map(|(inode, _)| self.inodes[*inode].sectors.len() as u64 * SECTOR).sum()
    }

    fn free_bytes(&self) -> u64 {
        self.capacity_bytes.map_or(u64::MAX, |all| all.saturating_sub(self.used_bytes()))
    }

    /// A linear congruential generator; its high bits are good enough here.
    fn random(&mut self, below: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % below
    }
}

impl Inode {
    fn resize(&mut self, size: u64) {
        self.size = size;
        self.clear(size, u64::MAX);
    }

    fn clear(&mut self, start: u64, end: u64) {
        self.sectors.retain(|index, sector| {
            let [from, to] = [start, end].map(|at| at.saturating_sub(index * SECTOR).min(SECTOR));
            if (1..SECTOR).contains(&(to - from)) {
                Arc::make_mut(sector)[from as usize..to as usize].fill(0);
            }
            to - from < SECTOR
        });
    }
}

impl Fs for MemFs {
    fn status(&self, at: &Spot) -> io::Result<Option<Status>> {
        let disk = self.lock();
        Ok(disk.find(at).ok().map(|inode| disk.status(inode)))
    }

    fn xattrs(&self, at: &Spot) -> io::Result<Vec<Xattr>> {
        let disk = self.lock();
        Ok(disk.inodes[disk.find(at)?].meta.xattrs.clone())
    }

    fn link_text(&self, at: &Spot) -> io::Result<Vec<u8>> {
        let disk = self.lock();
        Ok(disk.inodes[disk.find_a(Type::Symlink, at)?].text.clone())
    }

    fn list(&self, at: &Spot) -> io::Result<Names> {
        let disk = self.lock();
        let names = disk.children(disk.find_a(Type::Folder, at)?);
        // Backwards, so that no caller relies on an order.
        Ok(Box::new(names.into_iter().rev().map(|(_, name)| Ok(name))))
    }

    fn open(&self, at: &Spot) -> io::Result<Box<dyn File>> {
        Ok(Box::new(MemFile { fs: self.clone(), inode: self.lock().find_a(Type::File, at)? }))
    }

    fn edit(&self, at: &Spot) -> io::Result<Box<dyn File>> {
        self.open(at)
    }

    fn create(&self, at: &Spot, new: New<'_>) -> io::Result<()> {
        let mut disk = self.step()?;
        let (inode, name) = (disk.inodes.len(), disk.free_name(at)?);
        let (kind, mode, text) = match new {
            New::File => (Type::File, 0o600, Vec::new()),
            New::Folder => (Type::Folder, 0o700, Vec::new()),
            New::Symlink(text) => (Type::Symlink, 0o777, text.to_vec()),
            New::Whiteout => (Type::Whiteout, 0, Vec::new()),
        };
        let meta = Meta { mode, mtime_ns: disk.clock_ns, ..Meta::default() };
        disk.inodes.push(Inode { kind, meta, text, ..Inode::default() });
        disk.rename(inode, None, Some(name));
        Ok(())
    }

    fn rename(&self, from: &Spot, to: &Spot) -> io::Result<()> {
        let mut disk = self.step()?;
        let (inode, from, to) = (disk.find(from)?, disk.name(from)?, disk.free_name(to)?);
        disk.rename(inode, Some(from), Some(to));
        Ok(())
    }

    fn link(&self, from: &Spot, to: &Spot) -> io::Result<()> {
        let mut disk = self.step()?;
        let (inode, to) = (disk.find(from)?, disk.free_name(to)?);
        disk.rename(inode, None, Some(to));
        Ok(())
    }

    fn remove(&self, at: &Spot) -> io::Result<()> {
        let mut disk = self.step()?;
        if let Ok(name) = disk.find(at).and_then(|_| disk.name(at)) {
            disk.remove(name);
        }
        Ok(())
    }

    fn set_meta(&self, at: &Spot, meta: &Meta) -> io::Result<()> {
        let mut disk = self.step()?;
        let inode = disk.find(at)?;
        disk.change(inode).meta = meta.clone();
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let result = self.step().map(drop);
        let mut disk = self.lock();
        if disk.fail_at == Some(disk.counts.steps - 1) {
            disk.tear();
        }
        result?;
        disk.counts.syncs += 1;
        disk.durable.clear();
        disk.journal.clear();
        Ok(())
    }

    fn now_ns(&self) -> io::Result<i64> {
        let mut disk = self.lock();
        disk.clock_ns += TICK_NS;
        Ok(disk.clock_ns)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.lock().free_bytes())
    }
}

struct MemFile {
    fs: MemFs,
    inode: usize,
}

impl File for MemFile {
    fn status(&self) -> io::Result<Status> {
        Ok(self.fs.lock().status(self.inode))
    }

    fn has_xattrs(&self) -> io::Result<bool> {
        Ok(!self.fs.lock().inodes[self.inode].meta.xattrs.is_empty())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut disk = self.fs.lock();
        let inode = &disk.inodes[self.inode];
        let len = inode.size.saturating_sub(offset).min(into.len() as u64) as usize;
        for (index, inside, at, len) in pieces(offset, len) {
            let sector = inode.sectors.get(&index).map_or(&ZEROS, |it| it);
            into[at..][..len].copy_from_slice(&sector[inside..][..len]);
        }
        disk.counts.read_bytes += len as u64;
        Ok(len)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        let mut disk = self.fs.lock();
        disk.counts.seeks += 1;
        let inode = &disk.inodes[self.inode];
        let next = inode.sectors.range(offset / SECTOR..).next();
        Ok(next.map(|(index, _)| offset.max(index * SECTOR)).filter(|at| *at < inode.size))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut disk = self.fs.step()?;
        for (index, inside, at, len) in pieces(offset, bytes.len()) {
            if !disk.inodes[self.inode].sectors.contains_key(&index) && disk.free_bytes() < SECTOR {
                return Err(ErrorKind::StorageFull.into());
            }
            disk.counts.written_bytes += len as u64;
            let inode = disk.modify(self.inode);
            let sector = inode.sectors.entry(index).or_insert_with(|| Arc::new(ZEROS));
            Arc::make_mut(sector)[inside..][..len].copy_from_slice(&bytes[at..][..len]);
            inode.size = inode.size.max(offset + (at + len) as u64);
        }
        Ok(())
    }

    #[cfg(test)]
    fn after_append(&self, _: u64, _: u64) -> io::Result<()> {
        self.fs.step().map(drop)
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.fs.step()?.modify(self.inode).resize(size);
        Ok(())
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        self.fs.step()?.modify(self.inode).clear(offset, offset + len);
        Ok(())
    }
}

/// Splits a range by sector: its index, the offset in it, the offset in the range, and the length.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize, usize)> {
    let end = offset + len as u64;
    (offset / SECTOR..end.div_ceil(SECTOR)).filter(move |_| len > 0).map(move |index| {
        let (from, to) = (offset.max(index * SECTOR), end.min((index + 1) * SECTOR));
        (index, (from % SECTOR) as usize, (from - offset) as usize, (to - from) as usize)
    })
}

const SECTOR: u64 = 4096;
const ZEROS: [u8; SECTOR as usize] = [0; SECTOR as usize];
const TICK_NS: i64 = 1_000_003;
