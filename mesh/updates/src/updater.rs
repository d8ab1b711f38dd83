//! The update logic of one board, as a state machine: calls go in, and [`Effect`]s come out.

mod chunks;
mod decide;
mod gossip;
mod removals;
mod results;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek};
use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;

use self::gossip::Gossip;
use crate::bits::Bits;
use crate::content::Store;
use crate::fetch::Download;
use crate::install::Journal;
use crate::message::{self, Head};
use crate::metadata::{Metadata, encode_files};
use crate::notes::Notes;
use crate::{
    EverywhereOrder, Files, Fleet, Id, Index, Installed, Kind, Notary, Release, Statement, Task,
};

/// The tick intervals when busy and when idle.
const BUSY_MS: u64 = 50;
const IDLE_MS: u64 = 1_000;
/// How long a neighbour is ignored after it sent invalid data.
const BAN_MS: u64 = 30_000;
/// The retry delay after a disk error, or for a step that must be repeated.
const RETRY_MS: u64 = 5_000;

/// The updates of one board.
#[derive(Debug)]
pub struct Updater {
    pub(crate) me: Id,
    pub(crate) now: Now,
    pub(crate) fleet: Fleet,
    pub(crate) metadata: Metadata,
    pub(crate) notes: Notes,
    pub(crate) store: Store,
    pub(crate) journal: Journal,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    /// The last warning.
    pub(crate) warning: String,
    disk: Arc<dyn Vfs>,
    notary: Box<dyn Notary>,
    abilities: Abilities,
    /// The members whose program is too old to support the removal of a package.
    outdated: BTreeSet<Id>,
    gossip: Gossip,
    downloads: BTreeMap<Id, Download>,
    /// The contents that this board fetches for a neighbour.
    relayed: BTreeSet<Id>,
    /// The contents that were imported on this board, each with the chunks that were sent to a neighbour.
    published: BTreeMap<Id, Bits>,
    /// The packages with a step that the caller is executing.
    working: BTreeSet<String>,
    banned: BTreeMap<Id, u64>,
    opened_ms: u64,
    tick_ms: u64,
    retry_ms: u64,
    effects: Vec<Effect>,
}

/// The clocks of the board.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Monotonic milliseconds.
    pub ms: u64,
    /// The wall clock in Unix seconds, which may be wrong.
    pub unix: u64,
}

/// The things that this board can do.
#[derive(Clone, Default, Debug)]
pub struct Abilities {
    /// The kinds of release that the board installs. Other kinds are only forwarded.
    pub kinds: Vec<Kind>,
    /// The disk space that releases may use.
    pub free_bytes: u64,
}

/// Work for the caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send this message to this neighbour.
    Send(Id, Vec<u8>),
    /// Execute this step, and then call [`Updater::done`].
    Run(Box<Task>),
    /// The step of this package may end early, because its release is revoked. This effect repeats until the step is
    /// done.
    Cancel(String),
    /// The download of this release begins. The caller may [offer](Updater::offer) a similar file.
    Fetches(Box<Release>),
    /// A line for the log.
    Info(String),
    /// A line for the log about something that went wrong.
    Warn(String),
}

/// Why something was not accepted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The board has no root.
    #[error(
        "this board trusts no repository yet: an operator must run `hedgerow update push` once"
    )]
    NoRoot,
    /// The verifier refuses the metadata.
    #[error(transparent)]
    Refused(#[from] hedgerow_tuf::Error),
    /// The bytes of this target are wrong.
    #[error("the bytes of {0} are not the signed ones: copy the repository again")]
    WrongContent(String),
    /// The disk is too full for this target.
    #[error("the disk has too little free space for {0}")]
    NoRoom(String),
    /// The operator's signed statement is refused.
    #[error("the order is outdated, too large, or not signed by an operator of this mesh")]
    Note,
    /// The disk fails.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl Updater {
    /// Reads the disk. The first [`tick`](Self::tick) continues with the installations that a crash has interrupted.
    ///
    /// # Errors
    /// The disk fails, or its journal or its root is damaged.
    pub fn open(
        me: Id,
        disk: Arc<dyn Vfs>,
        notary: Box<dyn Notary>,
        now: Now,
    ) -> Result<Self, Error> {
        Self::open_with(Notes::new(false), me, disk, notary, now)
    }

    /// Like `open`, for the federation node of a [gateway](crate::federation).
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub fn open_gateway(
        me: Id,
        disk: Arc<dyn Vfs>,
        notary: Box<dyn Notary>,
        now: Now,
    ) -> Result<Self, Error> {
        Self::open_with(Notes::new(true), me, disk, notary, now)
    }

    fn open_with(
        notes: Notes,
        me: Id,
        disk: Arc<dyn Vfs>,
        notary: Box<dyn Notary>,
        now: Now,
    ) -> Result<Self, Error> {
        let mut updater = Self {
            me,
            now,
            fleet: Fleet::default(),
            metadata: Metadata::open(disk.clone())?,
            notes,
            store: Store::open(disk.clone())?,
            journal: Journal::open(disk.clone())?,
            sent_bytes: 0,
            received_bytes: 0,
            warning: String::new(),
            disk,
            notary,
            abilities: Abilities::default(),
            outdated: BTreeSet::new(),
            gossip: Gossip::default(),
            downloads: BTreeMap::new(),
            relayed: BTreeSet::new(),
            published: BTreeMap::new(),
            working: BTreeSet::new(),
            banned: BTreeMap::new(),
            opened_ms: now.ms,
            tick_ms: now.ms,
            retry_ms: 0,
            effects: Vec::new(),
        };
        updater.load_notes()?;
        Ok(updater)
    }

    /// Sets the view of the mesh and the abilities of this board. Call this at the start, and after each change.
    pub fn see(&mut self, fleet: Fleet, abilities: Abilities) {
        fleet.gone.iter().for_each(|board| self.notes.forget(*board));
        (self.fleet, self.abilities) = (fleet, abilities);
    }

    /// Sets the members that run release 0.3.0. These members ignore a removal, so no removal waits for them.
    pub fn see_outdated(&mut self, boards: BTreeSet<Id>) {
        self.outdated = boards;
    }

    /// When [`tick`](Self::tick) is due. Any other call may change this time.
    pub fn tick_ms(&self) -> u64 {
        self.tick_ms
    }

    /// Does everything that is due. An early call does no harm.
    pub fn tick(&mut self, now: Now) {
        (self.now, self.tick_ms) = (now, now.ms + IDLE_MS);
        self.banned.retain(|_, until_ms| *until_ms > now.ms);
        if now.ms >= self.retry_ms {
            // All three run even after an error: a full disk fails each call, and only the last call frees space.
            let results = [self.install(), self.save_notes(), self.sync_contents()];
            self.record_fault(results.into_iter().collect());
        }
        self.report();
        self.gossip();
    }

    /// Handles a message of a member. No message can cause a panic.
    pub fn receive(&mut self, now: Now, from: Id, message: &[u8]) {
        self.now = now;
        self.received_bytes += message.len() as u64;
        let Some((head, body)) =
            message::decode(message).filter(|_| !self.banned.contains_key(&from))
        else {
            return;
        };
        let result = self.dispatch(from, head, body);
        self.record_fault(result);
    }

    fn dispatch(&mut self, from: Id, head: Head, body: &[u8]) -> io::Result<()> {
        match head {
            Head::Summary { versions, notes, asks } => {
                self.on_summary(from, (versions, notes), asks)
            }
            Head::WantMetadata { versions } => {
                self.send(from, Head::Metadata, &encode_files(&self.metadata.files_since(versions)))
            }
            Head::Metadata => self.on_metadata(from, body),
            Head::WantNotes => self.on_want_notes(from, body),
            Head::Notes => self.on_notes(body)?,
            Head::Have { content, asks, starves } => {
                self.on_have(from, content, body, asks, starves)
            }
            Head::WantIndex { content } => self.on_want_index(from, content),
            Head::Index { content } => self.on_index(from, content, body)?,
            Head::Want { content, chunk, starves } => {
                self.on_want(from, content, chunk, starves)?
            }
            Head::Chunk { content, chunk } => self.on_chunk(from, content, chunk.into(), body)?,
            Head::Given { content, chunk } => self.on_served(from, content, chunk.into(), body),
        }
        Ok(())
    }

    /// Takes the effects of the calls so far.
    pub fn effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Imports metadata from a file or folder. Returns the releases whose [content](Self::import_content) this board
    /// still needs.
    ///
    /// # Errors
    /// The metadata is refused, or cannot be stored.
    pub fn import(&mut self, now: Now, files: &Files) -> Result<Vec<Release>, Error> {
        self.now = now;
        self.accept(files)?;
        Ok(self.worth_keeping().filter(|it| !self.store.is_complete(it.content)).cloned().collect())
    }

    /// Imports the content of a release from a file. This board then is the publisher of that content.
    ///
    /// # Errors
    /// The bytes are not the signed ones, or cannot be stored.
    pub fn import_content(
        &mut self,
        release: &Release,
        mut file: impl Read + Seek,
    ) -> Result<(), Error> {
        let (start, content) = (file.stream_position()?, release.content);
        let index = Index::of((&mut file).take(release.bytes))?;
        if index.id() != content {
            return Err(Error::WrongContent(release.target()));
        }
        if !self.has_space(release) {
            return Err(Error::NoRoom(release.target()));
        }
        file.seek(io::SeekFrom::Start(start))?;
        self.store.begin(content, index)?;
        self.store.add_from(content, file.take(release.bytes))?;
        self.published.entry(content).or_default();
        Ok(())
    }

    /// Copies the missing chunks of a download from `file`, if `file` has any.
    pub fn offer(&mut self, content: Id, file: impl Read) {
        let result = self.store.add_from(content, file);
        self.record_fault(result);
    }

    /// The version of each package that should run now. A version may not be committed yet.
    pub fn current(&self) -> impl Iterator<Item = &Installed> {
        self.journal.packages.values().filter_map(|package| package.current())
    }

    /// The orders about services that run on every board, by name. The removal of a package cancels the earlier orders.
    pub fn everywhere_orders(&self) -> impl Iterator<Item = (&str, &EverywhereOrder)> {
        self.all_everywhere_orders().filter(|(name, order)| !self.is_void(name, order))
    }

    /// The old name of [`Self::everywhere_orders`], kept for compatibility.
    #[doc(hidden)]
    pub fn decrees(&self) -> impl Iterator<Item = (&str, &EverywhereOrder)> {
        self.everywhere_orders()
    }

    fn all_everywhere_orders(&self) -> impl Iterator<Item = (&str, &EverywhereOrder)> {
        self.notes.of_operators().filter_map(|note| match &note.says {
            Statement::Decree(name, order) => Some((&**name, order)),
            _ => None,
        })
    }

    fn accept(&mut self, files: &Files) -> Result<(), Error> {
        let before = self.metadata.versions();
        let result = self.metadata.accept(files);
        let after = self.metadata.versions();
        if after != before {
            self.relayed.clear();
            self.warning.clear();
            self.effects.push(Effect::Info(format!(
                "metadata: root {}, timestamp {}",
                after.root, after.timestamp
            )));
            self.tick_soon();
        }
        result
    }

    fn send(&mut self, to: Id, head: Head, body: &[u8]) {
        let message = message::encode(head, body);
        self.sent_bytes += message.len() as u64;
        self.effects.push(Effect::Send(to, message));
    }

    fn tick_soon(&mut self) {
        self.tick_ms = self.tick_ms.min(self.now.ms + BUSY_MS);
    }

    fn ban(&mut self, peer: Id, what: &str) {
        self.banned.insert(peer, self.now.ms + BAN_MS);
        self.warn(format!(
            "{} sent {what}, and is ignored for {} s",
            self.name_of(peer),
            BAN_MS / 1000
        ));
    }

    fn name_of(&self, board: Id) -> String {
        self.fleet.members.get(&board).map_or_else(|| format!("{board:.8}"), |it| it.name.clone())
    }

    fn record_fault(&mut self, result: io::Result<()>) {
        if let Err(error) = result {
            self.retry_ms = self.now.ms + RETRY_MS;
            self.warn(format!("the disk fails: {error}"));
        }
    }

    fn warn(&mut self, text: String) {
        if self.warning != text {
            self.warning.clone_from(&text);
            self.effects.push(Effect::Warn(text));
        }
    }
}
