//! Checks the state of a peer against a valid one.
//!
//! Each rule links a few rows. It held in the valid state, so it can only be broken where one of those rows differs.
//! A cycle has a new name in it. So has a path that has become too long.

use hedgerow_replication::manifest::XATTRS_MAX;
use hedgerow_replication::path::PATH_BYTES_MAX;

use super::rows::{Child, Group, Key, Value, XATTR, tagged};
use super::view::fits_below;
use super::{CHUNK, Kind, Link, Node, Number, ROOT, Totals, View, count, join};
use crate::tree::{Difference, Keys, Root};
use crate::{Error, Result};

/// Refuses `new` unless it is a valid state. `valid` may be of any history, or the [empty](super::empty) state.
///
/// It reads what differs, and the names below a folder whose path has become longer. A hash does not tell the length
/// of its chunk: whoever gets the bytes must compare it with [`Node::chunk_len`].
pub fn check(valid: &Root, new: &Root) -> Result<()> {
    // Each pass relies on the one before it.
    check_rows(valid, new)?;
    let (mut last, mut moves_folder) = (0, false);
    // Neighbouring entries mostly have the same folder.
    let mut folder = (ROOT, Some(Vec::new()));
    for row in valid.diff(new, Keys::all()) {
        let row = row?;
        let (number, key) = Key::parse(&row.key)?;
        if std::mem::replace(&mut last, number) != number {
            check_entry(new, number)?;
        }
        match key {
            Key::Node => check_node(valid, new, number, &row)?,
            Key::Link(parent, name) => {
                check_name(new, number, &Link::new(parent, name))?;
                if row.new.is_some() {
                    if folder.0 != parent {
                        folder = (parent, new.path(parent)?);
                    }
                    let len = folder.1.as_ref().map_or(usize::MAX, |it| join(it, name).len());
                    require(len <= PATH_BYTES_MAX, number, "has no path, or too long a path")?;
                    moves_folder |= is_folder(valid, number)?;
                }
            }
            Key::Child(name) => {
                for value in row.old.iter().chain(&row.new) {
                    check_name(new, Number::decode(value)?, &Link::new(number, name))?;
                }
            }
            Key::Totals | Key::Xattr(_) | Key::Group(_) => {}
        }
    }
    if moves_folder { check_moved_folders(valid, new) } else { Ok(()) }
}

/// The form of each row, and the totals.
fn check_rows(valid: &Root, new: &Root) -> Result<()> {
    let sums_of = |it: Totals| [it.entries, it.bytes, it.chunks].map(i128::from);
    let [mut entries, mut bytes, mut chunks] = sums_of(valid.totals()?);
    for row in valid.diff(new, Keys::all()) {
        let row = row?;
        let (number, key) =
            Key::parse(&row.key).map_err(|_| Error::bad_peer("a snapshot has an unknown row"))?;
        let is_allowed = row.new.as_ref().map_or(number != 0, |it| key.allows(number, it));
        require(is_allowed, number, "has a malformed row")?;
        for (value, sign) in [(&row.old, -1), (&row.new, 1)] {
            match (key, value) {
                (Key::Child(_), Some(_)) => entries += sign,
                (Key::Node, Some(it)) => bytes += sign * i128::from(Node::decode(it)?.size),
                (Key::Group(_), Some(it)) => {
                    chunks += sign * i128::from(Group::decode(it)?.count())
                }
                _ => {}
            }
        }
    }
    let totals = new.totals()?;
    require(sums_of(totals) == [entries, bytes, chunks], ROOT, "has wrong totals")?;
    let beyond = new.first_row(Keys::all().starting_at(&totals.next.encode()))?;
    require(beyond.is_none(), totals.next, "is not the next free number")?;
    require(is_folder(new, ROOT)?, ROOT, "is not a folder")?;
    totals.check_limits(&Totals::default())
}

/// The rows of an entry fit its node.
fn check_entry(state: &Root, number: Number) -> Result<()> {
    let Some(node) = state.node(number)? else {
        let row = state.first_row(Keys::prefix(&number.encode()))?;
        return require(row.is_none(), number, "has rows, but does not exist");
    };
    let names = match node.kind {
        _ if number == ROOT => 0..=0,
        Kind::File => 1..=2,
        _ => 1..=1,
    };
    let found = count(state.links(number).take(2))?;
    require(names.contains(&found), number, "has too few or too many names")?;
    let xattrs = count(state.rows(tagged(number, XATTR)).take(XATTRS_MAX + 1))?;
    require(xattrs <= XATTRS_MAX, number, "has too many extended attributes")?;
    let fits = node.kind == Kind::Folder || state.next_child(number, b"")?.is_none();
    require(fits, number, "has entries, but is not a folder")?;
    let beyond = count(state.chunks(number, node.size.div_ceil(CHUNK)..u64::MAX).take(1))?;
    require(beyond == 0, number, "has a chunk behind its end")
}

/// The unchanged rows that depend on a changed node.
fn check_node(valid: &Root, new: &Root, number: Number, row: &Difference) -> Result<()> {
    let nodes = Node::decode_any(&row.old)?.zip(Node::decode_any(&row.new)?);
    let Some((before, after)) = nodes else { return Ok(()) };
    if before.kind != after.kind {
        new.links(number).try_for_each(|link| check_name(new, number, &link?))?;
    }
    let last = before.size.min(after.size) / CHUNK;
    let id = new.chunk(number, last)?;
    let fits = before.size == after.size || id.is_none() || id != valid.chunk(number, last)?;
    require(fits, number, "has a chunk with a new length and its old hash")
}

/// The entry has the name exactly if the folder says so.
fn check_name(state: &Root, number: Number, link: &Link) -> Result<()> {
    let child = Child::decode_any(&state.row(&link.child_key())?)?.filter(|it| it.number == number);
    let is_folder = is_folder(state, number)?;
    let expected = state.row(&link.key_of(number))?.map(|_| Child { number, is_folder });
    require(child == expected, number, "and its folder disagree about a name")
}

fn check_moved_folders(valid: &Root, new: &Root) -> Result<()> {
    for row in valid.diff(new, Keys::all()) {
        let row = row?;
        let (number, Key::Link(..)) = Key::parse(&row.key)? else { continue };
        if row.new.is_some() && is_folder(valid, number)? {
            let len = new.path(number)?.unwrap_or_default().len();
            let fits = len <= valid.path(number)?.unwrap_or_default().len()
                || fits_below(new, number, len)?;
            require(fits, number, "has too long a path below it")?;
        }
    }
    Ok(())
}

fn is_folder(state: &Root, number: Number) -> Result<bool> {
    Ok(state.node(number)?.is_some_and(|node| node.kind == Kind::Folder))
}

fn require(holds: bool, number: Number, why: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::bad_peer(format!("entry {number} of a snapshot {why}"))) }
}
