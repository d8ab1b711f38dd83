//! Reads the rows of a state.

use std::cell::Cell;
use std::ops::Range;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::Stamp;
use hedgerow_replication::manifest::{Meta, Xattr};
use hedgerow_replication::path::{Blob, PATH_BYTES_MAX};

use super::rows::{CHILD, Child, GROUP_CHUNKS, Group, Key, LINK, Value, XATTR};
use super::rows::{groups, malformed, rest, tagged};
use super::{Link, Node, Number, ROOT, Stream, Totals, join, refusal};
use crate::tree::{Hash, Keys, Root, Row, Rows};
use crate::{Error, Result};

/// A finished state, or one in an editor. Paths have `/` between names, and the empty path is [`ROOT`].
pub trait View {
    /// The value of one row.
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// A range of rows.
    fn rows(&self, keys: Keys) -> Rows;

    /// The first row of a range.
    fn first_row(&self, keys: Keys) -> Result<Option<Row>> {
        self.rows(keys).next().transpose()
    }

    /// The sums.
    fn totals(&self) -> Result<Totals> {
        Totals::decode_any(&self.row(&Key::Totals.of(0))?)?.ok_or_else(malformed)
    }

    /// The entry with this number.
    fn node(&self, number: Number) -> Result<Option<Node>> {
        Node::decode_any(&self.row(&Key::Node.of(number))?.filter(|_| number >= ROOT))
    }

    /// The first entry whose number is at least `from`.
    fn next_node(&self, from: Number) -> Result<Option<(Number, Node)>> {
        let row = self.first_row(Keys::all().starting_at(&Key::Node.of(from.max(ROOT))))?;
        row.map(|(key, value)| Ok((Number::decode(&key)?, Node::decode(&value)?))).transpose()
    }

    /// The metadata of an entry that must exist.
    fn meta(&self, number: Number) -> Result<Meta> {
        let Stamp { mode, uid, gid, mtime_ns } =
            self.node(number)?.ok_or_else(|| missing(number))?.stamp;
        Ok(Meta { mode, uid, gid, mtime_ns, xattrs: self.xattrs(number)? })
    }

    /// The extended attributes, ascending by name.
    fn xattrs(&self, number: Number) -> Result<Vec<Xattr>> {
        let xattr = |(key, value): Row| Xattr { name: Blob(rest(&key).into()), value: Blob(value) };
        self.rows(tagged(number, XATTR)).map(|row| row.map(xattr)).collect()
    }

    /// The entry with this name in a folder.
    fn child(&self, folder: Number, name: &[u8]) -> Result<Option<Number>> {
        Number::decode_any(&self.row(&Key::Child(name).of(folder))?)
    }

    /// The entries of a folder, ascending by name.
    fn children(&self, folder: Number) -> Stream<(Vec<u8>, Number)> {
        Box::new(self.rows(tagged(folder, CHILD)).map(|row| named(row?)))
    }

    /// The entry of a folder that follows the name `after`. The empty name gives the first one.
    fn next_child(&self, folder: Number, after: &[u8]) -> Result<Option<(Vec<u8>, Number)>> {
        let keys = tagged(folder, CHILD).after(&Key::Child(after).of(folder));
        self.first_row(keys)?.map(named).transpose()
    }

    /// The names of an entry, ascending.
    fn links(&self, number: Number) -> Stream<Link> {
        Box::new(self.rows(tagged(number, LINK)).map(|row| Link::decode(rest(&row?.0))))
    }

    /// The first name of an entry.
    fn first_link(&self, number: Number) -> Result<Option<Link>> {
        self.first_row(tagged(number, LINK))?.map(|(key, _)| Link::decode(rest(&key))).transpose()
    }

    /// The entry at a path. No symbolic link is followed.
    fn resolve(&self, path: &[u8]) -> Result<Option<Number>> {
        let mut number = ROOT;
        for name in path.split(|byte| *byte == b'/').filter(|_| !path.is_empty()) {
            let Some(child) = self.child(number, name)? else { return Ok(None) };
            number = child;
        }
        Ok(Some(number))
    }

    /// The last name of a path, with its parent, which must exist.
    fn locate(&self, path: &[u8]) -> Result<Link> {
        let Some(slash @ 1..) = path.iter().rposition(|byte| *byte == b'/') else {
            return Ok(Link::new(ROOT, path));
        };
        let parent = self.resolve(&path[..slash])?;
        let parent = parent.ok_or_else(|| refusal(path, "is in a folder that does not exist"))?;
        Ok(Link::new(parent, &path[slash + 1..]))
    }

    /// The path of the first name of an entry. `None` if no path of at most 4095 bytes leads to it. In a valid state,
    /// that means that the entry does not exist.
    fn path(&self, number: Number) -> Result<Option<Vec<u8>>> {
        walk_up(self, number)
    }

    /// The path of a name whose parent must exist.
    fn path_of(&self, link: &Link) -> Result<Vec<u8>> {
        Ok(join(&self.path(link.parent)?.ok_or_else(|| missing(link.parent))?, &link.name))
    }

    /// The hash of a chunk. `None` for a hole, and behind the end.
    fn chunk(&self, number: Number, index: u64) -> Result<Option<ChunkId>> {
        let group = Group::decode_any(&self.row(&Key::Group(index / GROUP_CHUNKS).of(number))?)?;
        Ok(group.and_then(|it| it.0[(index % GROUP_CHUNKS) as usize]))
    }

    /// The chunks with these indexes, ascending and without holes.
    fn chunks(&self, number: Number, indexes: Range<u64>) -> Stream<(u64, ChunkId)> {
        expand(self.rows(groups(number, &indexes)), move |(key, value)| {
            let all = (u64::decode(rest(&key))? * GROUP_CHUNKS..).zip(Group::decode(&value)?.0);
            let data = all.filter_map(|(index, id)| Some((index, id?)));
            Ok(data.filter(|(index, _)| indexes.contains(index)).collect())
        })
    }
}

impl View for Root {
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.get(key)
    }

    fn rows(&self, keys: Keys) -> Rows {
        self.range(keys)
    }

    fn first_row(&self, keys: Keys) -> Result<Option<Row>> {
        self.first(keys)
    }

    fn path(&self, number: Number) -> Result<Option<Vec<u8>>> {
        if number == ROOT {
            return Ok(Some(Vec::new()));
        }
        let Some(link) = self.first_link(number)? else { return Ok(None) };
        Ok(cached_path_of(self, &link)?.filter(|path| path.len() <= PATH_BYTES_MAX))
    }

    fn path_of(&self, link: &Link) -> Result<Vec<u8>> {
        cached_path_of(self, link)?.ok_or_else(|| missing(link.parent))
    }
}

/// Neighbouring entries mostly have the same folder. The key has the hash of the state, so it is never out of date.
fn cached_path_of(state: &Root, link: &Link) -> Result<Option<Vec<u8>>> {
    type Folder = ((Hash, Number), Option<Vec<u8>>);
    thread_local!(static LAST: Cell<Option<Folder>> = const { Cell::new(None) });
    let key = (state.hash(), link.parent);
    let folder = match LAST.take() {
        Some((last, folder)) if last == key => folder,
        _ => walk_up(state, link.parent)?,
    };
    let path = folder.as_ref().map(|it| join(it, &link.name));
    LAST.set(Some((key, folder)));
    Ok(path)
}

/// [`View::path`], with one look-up for each name.
fn walk_up(state: &(impl View + ?Sized), mut number: Number) -> Result<Option<Vec<u8>>> {
    let (mut names, mut len) = (Vec::new(), 0);
    while number != ROOT {
        let link = state.first_link(number)?.filter(|it| len + it.name.len() <= PATH_BYTES_MAX);
        let Some(Link { parent, name }) = link else { return Ok(None) };
        (number, len) = (parent, len + name.len() + 1);
        names.push(name);
    }
    names.reverse();
    Ok(Some(names.join(&b'/')))
}

/// Whether all paths below a folder keep their limit if its own path has `len` bytes. Reads each name below it.
pub(super) fn fits_below(state: &impl View, folder: Number, len: usize) -> Result<bool> {
    let mut stack = vec![(tagged(folder, CHILD), len)];
    while let Some((keys, len)) = stack.pop() {
        for row in state.rows(keys.clone()) {
            let (key, value) = row?;
            let (child, longer) = (Child::decode(&value)?, len + 1 + rest(&key).len());
            if longer > PATH_BYTES_MAX {
                return Ok(false);
            }
            if child.is_folder {
                stack.extend([(keys.after(&key), len), (tagged(child.number, CHILD), longer)]);
                break;
            }
        }
    }
    Ok(true)
}

/// Makes any count of items of each row.
pub(super) fn expand<R: 'static, T: Send + 'static>(
    rows: Stream<R>,
    items: impl Fn(R) -> Result<Vec<T>> + Send + 'static,
) -> Stream<T> {
    Box::new(rows.flat_map(move |row| match row.and_then(&items) {
        Ok(items) => items.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    }))
}

fn named((key, value): Row) -> Result<(Vec<u8>, Number)> {
    Ok((rest(&key).to_vec(), Number::decode(&value)?))
}

pub(super) fn missing(number: Number) -> Error {
    Error::invalid(format!("the snapshot has no entry with the number {number}"))
}
