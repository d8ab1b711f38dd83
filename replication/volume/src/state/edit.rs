//! Makes the next state, with the operations and the refusals of a file system.

use std::ops::Range;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::manifest::{Meta, XATTRS_MAX};
use hedgerow_replication::path::PATH_BYTES_MAX;

use super::rows::{Child, GROUP_CHUNKS, Group, Key, Value, groups, rest};
use super::view::{fits_below, missing};
use super::{CHUNK, Kind, Link, Node, Number, ROOT, TOO_LONG, Totals, View, refusal};
use crate::tree::{self, Keys, Root, Row, Rows, Trees};
use crate::{Error, Result};

/// The state of an empty folder.
pub fn empty(trees: &Trees) -> Result<Root> {
    let (spare, rows) = (Totals::default(), trees.edit(&Root::default()));
    let mut editor = Editor { rows, totals: Totals { next: ROOT, ..spare }, spare };
    editor.add_node(Kind::Folder, Stamp { mode: 0o755, ..Stamp::default() })?;
    editor.finish()
}

/// Changes a state, and keeps its rows consistent. No operation changes a time by itself.
///
/// A refusal ([`Error::Invalid`]) leaves the state valid. Only `set_meta` and `set_chunks` may be partly done then.
/// After any other error, drop the editor.
#[derive(Debug)]
pub struct Editor {
    rows: tree::Editor,
    pub(super) totals: Totals,
    /// What may still be removed, so the limits ignore it until the end.
    pub(super) spare: Totals,
}

impl Editor {
    /// Starts from a valid state, which stays as it is.
    pub fn new(trees: &Trees, state: &Root) -> Result<Self> {
        Ok(Self { rows: trees.edit(state), totals: state.totals()?, spare: Totals::default() })
    }

    /// The new state. It is not committed.
    pub fn finish(self) -> Result<Root> {
        self.totals.check_limits(&Totals::default())?;
        self.draft()
    }

    /// The rows as they are, also beyond the limits.
    pub(crate) fn draft(mut self) -> Result<Root> {
        self.put(&Key::Totals.of(0), &self.totals.encode())?;
        self.rows.root()
    }

    /// Creates an empty entry under a free name. It gets the next number.
    pub fn create(&mut self, at: &Link, kind: Kind, stamp: Stamp) -> Result<Number> {
        self.check_free(at)?;
        let child = self.add_node(kind, stamp)?;
        self.attach(at, child)?;
        Ok(child.number)
    }

    /// Gives a further, free name to an entry, and returns the number behind that name. A symbolic link or a whiteout
    /// is copied, because a scan sees two entries there.
    pub fn link(&mut self, number: Number, at: &Link) -> Result<Number> {
        let Node { kind, stamp, .. } = self.existing(number)?;
        match kind {
            Kind::Folder => Err(refusal(&at.name, "cannot be a second name of a folder")),
            Kind::File => {
                self.check_free(at)?;
                self.attach(at, Child { number, is_folder: false })?;
                Ok(number)
            }
            Kind::Symlink(_) | Kind::Whiteout => {
                let copy = self.create(at, kind, stamp)?;
                self.set_meta(copy, &self.meta(number)?)?;
                Ok(copy)
            }
        }
    }

    /// Moves a name, and replaces what is at `to`. Does nothing if both are names of one file.
    ///
    /// If a folder gets a longer path, this reads all names below it.
    pub fn rename(&mut self, from: &Link, to: &Link) -> Result<()> {
        let child = self.check_move(from, to)?;
        match self.find(to)? {
            Some(other) if other == child => return Ok(()),
            Some(other) if other.is_folder != child.is_folder => {
                return Err(refusal(&to.name, "cannot be replaced: only one entry is a folder"));
            }
            Some(_) => self.remove(to)?,
            None => {}
        }
        self.detach(from, child.number)?;
        self.attach(to, child)
    }

    /// Swaps the entries behind two names.
    pub fn exchange(&mut self, a: &Link, b: &Link) -> Result<()> {
        let (first, second) = (self.check_move(a, b)?, self.check_move(b, a)?);
        if first == second {
            return Ok(());
        }
        self.detach(a, first.number)?;
        self.detach(b, second.number)?;
        self.attach(a, second)?;
        self.attach(b, first)
    }

    /// Removes a name, and with its last name the entry. A folder must be empty.
    pub fn remove(&mut self, at: &Link) -> Result<()> {
        let Child { number, is_folder } = self.named(at)?;
        if is_folder && self.next_child(number, b"")?.is_some() {
            return Err(refusal(&at.name, "is a folder that is not empty"));
        }
        self.detach(at, number)?;
        if self.first_link(number)?.is_none() {
            self.remove_node(number)?;
        }
        Ok(())
    }

    /// Sets mode, owner and time.
    pub fn set_stamp(&mut self, number: Number, stamp: Stamp) -> Result<()> {
        let node = self.existing(number)?;
        if node.stamp == stamp { Ok(()) } else { self.put_node(number, &Node { stamp, ..node }) }
    }

    /// Sets or removes an extended attribute. It is not an error to remove one that is absent.
    pub fn set_xattr(&mut self, number: Number, name: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.existing(number)?;
        let key = Key::Xattr(name);
        if !key.allows(number, value.unwrap_or_default()) {
            return Err(refusal(name, "is an extended attribute that is too long or not copied"));
        }
        let Some(value) = value else { return self.rows.remove(&key.of(number)) };
        if self.xattrs(number)?.iter().filter(|it| it.name.0 != name).count() >= XATTRS_MAX {
            let why = format!("has more than {XATTRS_MAX} extended attributes; remove some");
            return Err(refusal(&self.path(number)?.unwrap_or_default(), &why));
        }
        self.put(&key.of(number), value)
    }

    /// Sets the stamp, and exactly these extended attributes.
    pub fn set_meta(&mut self, number: Number, meta: &Meta) -> Result<()> {
        let Meta { mode, uid, gid, mtime_ns, ref xattrs } = *meta;
        self.set_stamp(number, Stamp { mode, uid, gid, mtime_ns })?;
        let old = self.xattrs(number)?;
        for gone in old.iter().filter(|it| !xattrs.contains(it)) {
            self.set_xattr(number, &gone.name.0, None)?;
        }
        let mut added = xattrs.iter().filter(|it| !old.contains(it));
        added.try_for_each(|it| self.set_xattr(number, &it.name.0, Some(&it.value.0)))
    }

    /// Cuts a file, or extends it by a hole. **A chunk whose length changes becomes a hole:** set its new hash.
    pub fn resize(&mut self, number: Number, size: u64) -> Result<()> {
        let node = self.file(number)?;
        if size == node.size {
            return Ok(());
        }
        let bytes = (self.totals.bytes - node.size).checked_add(size).ok_or_else(|| {
            Error::invalid("the file sizes of a volume add up to 16 EiB; shorten its sparse files")
        })?;
        let changed = size.min(node.size) / CHUNK..node.size.div_ceil(CHUNK);
        self.put_node(number, &Node { size, ..node })?;
        self.totals.bytes = bytes;
        if changed.is_empty() { Ok(()) } else { self.punch(number, changed) }
    }

    /// Sets the hash of a chunk inside a file, or makes it a hole.
    pub fn set_chunk(&mut self, number: Number, index: u64, id: Option<ChunkId>) -> Result<()> {
        self.set_chunks(number, index..index.saturating_add(1), id.map(|id| Ok((index, id))))
    }

    /// Makes holes of the chunks with these indexes.
    pub fn punch(&mut self, number: Number, indexes: Range<u64>) -> Result<()> {
        self.set_chunks(number, indexes, None)
    }

    /// Replaces the chunks with these indexes. `chunks` is ascending, and what it leaves out becomes a hole.
    pub fn set_chunks(
        &mut self,
        number: Number,
        indexes: Range<u64>,
        chunks: impl IntoIterator<Item = Result<(u64, ChunkId)>>,
    ) -> Result<()> {
        let (node, mut chunks) = (self.file(number)?, chunks.into_iter());
        let mut allowed = indexes.start..indexes.end.min(node.size.div_ceil(CHUNK));
        let mut read = || match chunks.next().transpose()? {
            Some((index, _)) if !allowed.contains(&index) => Err(Error::invalid(format!(
                "chunk {index} of file {number} is out of order, or behind the end"
            ))),
            next => Ok(next.inspect(|(index, _)| allowed.start = index + 1)),
        };
        let mut rows = self.rows(groups(number, &indexes));
        let (mut next, mut row) = (read()?, rows.next().transpose()?);
        loop {
            // Jump to the next group with old or new data, so that holes cost nothing.
            let stored = row.as_ref().map(|(key, _)| u64::decode(rest(key))).transpose()?;
            let given = next.map(|(index, _)| index / GROUP_CHUNKS);
            let Some(group) = stored.into_iter().chain(given).min() else { return Ok(()) };
            let mut old = Group::default();
            if let Some((_, value)) = row.take_if(|_| stored == Some(group)) {
                (old, row) = (Group::decode(&value)?, rows.next().transpose()?);
            }
            let mut new = old.clone();
            for (index, slot) in (group * GROUP_CHUNKS..).zip(&mut new.0) {
                match next {
                    Some((at, id)) if at == index => (*slot, next) = (Some(id), read()?),
                    _ if indexes.contains(&index) => *slot = None,
                    _ => {}
                }
            }
            self.put_group(&Key::Group(group).of(number), &old, &new)?;
        }
    }
}

/// The refusals. They all come before the first change of an operation.
impl Editor {
    fn existing(&self, number: Number) -> Result<Node> {
        self.node(number)?.ok_or_else(|| missing(number))
    }

    fn file(&self, number: Number) -> Result<Node> {
        match self.existing(number)? {
            node if node.kind == Kind::File => Ok(node),
            _ => Err(refusal(&self.path(number)?.unwrap_or_default(), "is not a plain file")),
        }
    }

    pub(super) fn find(&self, at: &Link) -> Result<Option<Child>> {
        Child::decode_any(&self.row(&at.child_key())?)
    }

    fn named(&self, at: &Link) -> Result<Child> {
        self.find(at)?.ok_or_else(|| refusal(&at.name, "does not exist"))
    }

    /// Returns the path of a name that an entry may get.
    fn check_name(&self, at: &Link) -> Result<Vec<u8>> {
        let path = self.path_of(at)?;
        if !at.is_valid() {
            Err(refusal(&path, "has a name that a volume cannot hold"))
        } else if self.existing(at.parent)?.kind != Kind::Folder {
            Err(refusal(&path, "lies below something that is not a folder"))
        } else if path.len() > PATH_BYTES_MAX {
            Err(refusal(&path, TOO_LONG))
        } else {
            Ok(path)
        }
    }

    pub(super) fn check_free(&self, at: &Link) -> Result<()> {
        let path = self.check_name(at)?;
        if self.find(at)?.is_some() {
            return Err(refusal(&path, "exists already"));
        }
        Totals { entries: self.totals.entries + 1, ..self.totals }.check_limits(&self.spare)
    }

    fn check_move(&self, from: &Link, to: &Link) -> Result<Child> {
        let (child, new) = (self.named(from)?, self.check_name(to)?);
        if child.is_folder {
            let old = self.path_of(from)?;
            if new.strip_prefix(&*old).is_some_and(|rest| rest.starts_with(b"/")) {
                return Err(refusal(&old, "cannot move into itself"));
            }
            if new.len() > old.len() && !fits_below(self, child.number, new.len())? {
                return Err(refusal(&new, TOO_LONG));
            }
        }
        Ok(child)
    }
}

/// The steps of the operations. Each keeps the totals right.
impl Editor {
    pub(super) fn attach(&mut self, at: &Link, child: Child) -> Result<()> {
        self.totals.entries += 1;
        self.rows.put(&at.child_key(), &child.encode())?;
        self.rows.put(&at.key_of(child.number), b"")
    }

    pub(super) fn detach(&mut self, at: &Link, number: Number) -> Result<()> {
        self.totals.entries -= 1;
        self.rows.remove(&at.child_key())?;
        self.rows.remove(&at.key_of(number))
    }

    fn add_node(&mut self, kind: Kind, stamp: Stamp) -> Result<Child> {
        let child = Child { number: self.totals.next, is_folder: kind == Kind::Folder };
        self.put_node(child.number, &Node { kind, stamp, size: 0 })?;
        self.totals.next += 1;
        Ok(child)
    }

    /// The entry has no names and no children.
    pub(super) fn remove_node(&mut self, number: Number) -> Result<()> {
        if self.existing(number)?.size > 0 {
            self.resize(number, 0)?;
        }
        self.rows.remove_range(Keys::prefix(&number.encode()))
    }

    fn put_node(&mut self, number: Number, node: &Node) -> Result<()> {
        if !node.is_valid() {
            return Err(Error::invalid("a mode, a size or the text of a link is beyond its limit"));
        }
        self.rows.put(&Key::Node.of(number), &node.encode())
    }

    fn put_group(&mut self, key: &[u8], old: &Group, new: &Group) -> Result<()> {
        let chunks = self.totals.chunks - old.count() + new.count();
        Totals { chunks, ..self.totals }.check_limits(&self.spare)?;
        self.totals.chunks = chunks;
        match new.count() {
            _ if old == new => Ok(()),
            0 => self.rows.remove(key),
            _ => self.rows.put(key, &new.encode()),
        }
    }

    /// Skips an equal row, so that a scan writes only what has changed.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        if self.row(key)?.as_deref() == Some(value) { Ok(()) } else { self.rows.put(key, value) }
    }
}

impl View for Editor {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.rows.get(key)
    }

    fn rows(&self, keys: Keys) -> Rows {
        self.rows.range(keys)
    }

    fn first_row(&self, keys: Keys) -> Result<Option<Row>> {
        self.rows.first(keys)
    }

    fn totals(&self) -> Result<Totals> {
        Ok(self.totals)
    }
}
