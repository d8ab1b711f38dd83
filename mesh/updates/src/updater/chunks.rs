//! Decides which release contents a board fetches and keeps, and handles the messages about chunks.

use std::collections::BTreeSet;
use std::io;

use super::{Effect, Error, Updater};
use crate::fetch::Download;
use crate::message::Head;
use crate::{Id, Index, Kind, Release};

/// The number of newest versions of a package whose contents stay on the disk, for boards that are behind.
const VERSIONS_KEPT: usize = 3;

impl Updater {
    /// Begins and ends downloads, and removes old contents.
    pub(super) fn sync_contents(&mut self) -> io::Result<()> {
        let own: BTreeSet<Id> =
            self.desired().filter(|it| self.needs(it)).map(|it| it.content).collect();
        let is_wanted = |it: &&Release| {
            own.contains(&it.content)
                || self.relayed.contains(&it.content)
                || self.fleet.carries_all && self.metadata.age(it) == Some(0)
        };
        let wanted = self.metadata.releases.iter().filter(is_wanted);
        let missing = wanted.clone().filter(|it| !self.store.is_complete(it.content));
        let (possible, too_large): (Vec<_>, Vec<_>) = missing.partition(|it| self.has_space(it));
        let fetched: BTreeSet<Id> = possible.iter().map(|it| it.content).collect();
        let no_space = too_large.first().map(|it| Error::NoRoom(it.target()).to_string());
        let packages = self.journal.packages.values();
        let installed = packages
            .flat_map(|it| it.committed.iter().chain(it.attempt.as_ref().map(|it| &it.new)));
        let kept = wanted.chain(self.worth_keeping()).chain(installed.map(|it| &it.release));
        let kept: BTreeSet<Id> = kept.map(|it| it.content).collect();

        no_space.into_iter().for_each(|text| self.warn(text));
        let ended: Vec<Id> =
            self.downloads.keys().copied().filter(|it| !fetched.contains(it)).collect();
        for content in ended {
            self.downloads.remove(&content);
            self.announce(content, Head::Have { content, asks: false, starves: false });
        }
        fetched.into_iter().for_each(|content| self.fetch(content));
        self.published.retain(|content, _| kept.contains(content));
        // Nothing is removed while no release is known, which happens between a new root and its timestamp.
        if self.metadata.releases.is_empty() { Ok(()) } else { self.store.keep_only(&kept) }
    }

    pub(super) fn worth_keeping(&self) -> impl Iterator<Item = &Release> {
        self.metadata
            .releases
            .iter()
            .filter(|it| self.metadata.age(it).is_some_and(|age| age < VERSIONS_KEPT))
    }

    /// Whether the disk has space for the content and the installed copy. An archive needs one more copy while it is
    /// unpacked.
    pub(super) fn has_space(&self, release: &Release) -> bool {
        let is_archive = !matches!(release.kind, Kind::File | Kind::Program);
        let copies =
            1 + u64::from(self.store.get(release.content).is_none()) + u64::from(is_archive);
        release.bytes.saturating_mul(copies) <= self.abilities.free_bytes
    }

    pub(super) fn on_have(
        &mut self,
        from: Id,
        content: Id,
        bits: &[u8],
        asks: bool,
        starves: bool,
    ) {
        if starves && self.metadata.release_with(content).is_some() && self.relayed.insert(content)
        {
            self.tick_soon();
        }
        if asks && let Some(have) = self.store.get(content).map(|item| item.have.clone()) {
            self.send(from, Head::Have { content, asks: false, starves: false }, &have.0);
        }
        if let (Some(download), Some(cost)) =
            (self.downloads.get_mut(&content), self.fleet.links.get(&from))
        {
            download.on_have(from, *cost, bits);
        }
    }

    pub(super) fn on_want_index(&mut self, from: Id, content: Id) {
        if let Some(index) = self.store.get(content).map(|item| item.index.encode()) {
            self.send(from, Head::Index { content }, &index);
        }
    }

    pub(super) fn on_index(&mut self, from: Id, content: Id, body: &[u8]) -> io::Result<()> {
        let is_awaited = self.downloads.contains_key(&content) && self.store.get(content).is_none();
        let Some(release) = self.metadata.release_with(content).filter(|_| is_awaited) else {
            return Ok(());
        };
        match Index::decode(content, body).filter(|index| index.len_bytes() == release.bytes) {
            Some(index) => {
                self.store.begin(content, index)?;
                self.effects.push(Effect::Fetches(release.clone().into()));
            }
            None => self.ban(from, "a false list of chunks"),
        }
        Ok(())
    }

    pub(super) fn on_want(
        &mut self,
        from: Id,
        content: Id,
        chunk: u16,
        starves: bool,
    ) -> io::Result<()> {
        if let Some(served) = self.published.get_mut(&content) {
            if served.has(chunk.into()) && !starves {
                let served = served.clone();
                self.send(from, Head::Given { content, chunk }, &served.0);
                return Ok(());
            }
            served.add(chunk.into());
        }
        if let Some(bytes) = self.store.read(content, chunk.into())? {
            self.send(from, Head::Chunk { content, chunk }, &bytes);
        }
        Ok(())
    }

    pub(super) fn on_chunk(
        &mut self,
        from: Id,
        content: Id,
        chunk: usize,
        body: &[u8],
    ) -> io::Result<()> {
        let (Some(download), Some(item)) =
            (self.downloads.get_mut(&content), self.store.get(content))
        else {
            return Ok(());
        };
        let id = Id::of(body);
        if item.index.chunks.get(chunk).is_none_or(|signed| signed.id != id) {
            self.ban(from, "a false chunk");
            return Ok(());
        }
        download.on_chunk(from, chunk, self.now.ms);
        self.store.put(content, id, body)?;
        self.request(content);
        Ok(())
    }

    pub(super) fn on_served(&mut self, from: Id, content: Id, chunk: usize, bits: &[u8]) {
        if let Some(download) = self.downloads.get_mut(&content) {
            download.on_served(from, chunk, bits, self.now.ms);
        }
    }

    fn fetch(&mut self, content: Id) {
        if content == Index::default().id() {
            // An empty file has no chunk that a neighbour could announce.
            let result = self.store.begin(content, Index::default());
            return self.record_fault(result);
        }
        let download = self
            .downloads
            .entry(content)
            .or_insert_with(|| Download::new(self.me, content, self.now.ms));
        download
            .retain(|peer| self.fleet.links.contains_key(peer) && !self.banned.contains_key(peer));
        if let Some(head) = download.announcement(self.now.ms) {
            self.announce(content, head);
        }
        self.request(content);
        self.tick_soon();
    }

    fn announce(&mut self, content: Id, head: Head) {
        let have = self.store.get(content).map(|item| item.have.clone()).unwrap_or_default();
        for peer in Vec::from_iter(self.fleet.links.keys().copied()) {
            self.send(peer, head, &have.0);
        }
    }

    fn request(&mut self, content: Id) {
        let Some(download) = self.downloads.get_mut(&content) else { return };
        for (peer, head) in download.requests(self.store.get(content), self.now.ms) {
            self.send(peer, head, &[]);
        }
    }
}
