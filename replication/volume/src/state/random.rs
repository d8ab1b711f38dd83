//! Seeded random edits, for the tests of all layers and for the simulator.
//!
//! There are few names, so they often collide and change their kind. Two calls on one state make two histories that
//! use the same numbers for different things.

use std::collections::BTreeMap;

use hedgerow_replication::ChunkId;
use hedgerow_replication::log::Stamp;

use super::rows::GROUP_CHUNKS;
use super::view::missing;
use super::{CHUNK, Editor, Kind, Link, Number, View, chunk_id};
use crate::tree::{Root, Trees};
use crate::{Error, Result};

/// Makes small states that a real folder can hold, and keeps their bytes in memory.
#[derive(Clone, Debug)]
pub struct Edits {
    /// Each chunk that was ever made.
    pub chunks: BTreeMap<ChunkId, Vec<u8>>,
    /// With a user and a group, the states need no rights of root.
    pub owner: Option<(u32, u32)>,
    random: blake3::OutputReader,
}

impl Edits {
    /// Equal seeds give equal edits.
    pub fn new(seed: u64) -> Self {
        let random = blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof();
        Self { chunks: BTreeMap::new(), owner: None, random }
    }

    /// The state after `count` edits. All chunks of `state` must be in `self.chunks`.
    pub fn edit(&mut self, trees: &Trees, state: &Root, count: usize) -> Result<Root> {
        let mut editor = Editor::new(trees, state)?;
        if let Some((uid, gid)) = self.owner
            && let Some((root, node)) = editor.next_node(0)?
        {
            editor.set_stamp(root, Stamp { uid, gid, ..node.stamp })?;
        }
        for _ in 0..count {
            // Many random operations are impossible, and are refused.
            while let Err(error) = self.attempt(&mut editor) {
                let Error::Invalid(_) = error else { return Err(error) };
            }
        }
        editor.finish()
    }

    /// The bytes of a file.
    pub fn content(&self, state: &impl View, number: Number) -> Result<Vec<u8>> {
        let mut bytes = vec![0; state.node(number)?.ok_or_else(|| missing(number))?.size as usize];
        for chunk in state.chunks(number, 0..u64::MAX) {
            let (index, id) = chunk?;
            let chunk = self.chunks.get(&id).ok_or_else(|| Error::damaged("an unknown chunk"))?;
            bytes[(index * CHUNK) as usize..][..chunk.len()].copy_from_slice(chunk);
        }
        Ok(bytes)
    }

    /// A random number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        let mut bytes = [0; 8];
        self.random.fill(&mut bytes);
        u64::from_be_bytes(bytes) % bound
    }

    /// One of the choices.
    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    fn attempt(&mut self, editor: &mut Editor) -> Result<()> {
        let (number, kind, from) = self.entry(editor)?;
        let (other, other_kind, other_name) = self.entry(editor)?;
        let folder = if other_kind == Kind::Folder { other } else { other_name.parent };
        let to = Link::new(folder, self.pick(&NAMES));
        match self.below(20) {
            0..=4 => self.create(editor, &to),
            5 => editor.link(number, &to).map(drop),
            6..=7 => editor.rename(&from, &to),
            8..=9 => editor.exchange(&from, &other_name),
            10 => remove_all(editor, &from),
            11 => editor.remove(&from).and_then(|()| self.create(editor, &from)),
            12 => editor.set_stamp(number, self.stamp(&kind)),
            13 if matches!(kind, Kind::File | Kind::Folder) => {
                let value = self.pick(&[None, Some(""), Some("x"), Some("longer")]);
                let name = self.pick(&[b"user.a", b"user.b"]);
                editor.set_xattr(number, name, value.map(str::as_bytes))
            }
            14 => self.store(editor, number, &self.content(editor, other)?),
            _ => self.write(editor, number),
        }
    }

    /// A random entry with one of its names. The root gets a name that does not exist.
    fn entry(&mut self, editor: &Editor) -> Result<(Number, Kind, Link)> {
        let from = self.below(editor.totals.next);
        let (number, node) = editor.next_node(from)?.ok_or_else(|| missing(from))?;
        let links = editor.links(number).collect::<Result<Vec<_>>>()?;
        let link = if links.is_empty() { Link::new(number, b"") } else { self.pick(&links) };
        Ok((number, node.kind, link))
    }

    fn create(&mut self, editor: &mut Editor, at: &Link) -> Result<()> {
        let kind = match self.below(12) {
            0..=3 => Kind::Folder,
            4 => Kind::Symlink(self.pick(&NAMES).to_vec()),
            5 if self.owner.is_none() => Kind::Whiteout,
            _ => Kind::File,
        };
        let number = editor.create(at, kind.clone(), self.stamp(&kind))?;
        if kind == Kind::File { self.write(editor, number) } else { Ok(()) }
    }

    fn stamp(&mut self, kind: &Kind) -> Stamp {
        let mode = match kind {
            Kind::Symlink(_) => 0o777,
            Kind::Folder => self.pick(&[0o755, 0o700, 0o2770, 0o1777]),
            Kind::File | Kind::Whiteout => self.pick(&[0o644, 0o600, 0o444, 0o4755]),
        };
        let (uid, gid) = self.owner.unwrap_or_else(|| self.pick(&[(0, 0), (1000, 100)]));
        Stamp { mode, uid, gid, mtime_ns: self.below(1 << 60) as i64 }
    }

    /// Leaves the time as it is: that is the harder case for other layers.
    fn write(&mut self, editor: &mut Editor, number: Number) -> Result<()> {
        let mut bytes = self.content(editor, number)?;
        let (size, inside) = (bytes.len() as u64, self.below(bytes.len() as u64 + 1));
        let start = match self.below(30) {
            0 => GROUP_CHUNKS * CHUNK - 100,
            1..=3 => size + 2 * CHUNK,
            _ => self.pick(&[size, inside, inside / CHUNK * CHUNK]),
        } as usize;
        let end = start + self.pick(&[1, 300, 5000, CHUNK, 2 * CHUNK + 7]) as usize;
        bytes.extend_from_slice(&vec![0; end.saturating_sub(bytes.len())]);
        match self.below(6) {
            0 => bytes.truncate(start),
            1 => bytes[start..end].copy_from_slice(&vec![0; end - start]),
            _ => self.random.fill(&mut bytes[start..end]),
        }
        self.store(editor, number, &bytes)
    }

    fn store(&mut self, editor: &mut Editor, number: Number, bytes: &[u8]) -> Result<()> {
        editor.resize(number, bytes.len() as u64)?;
        let chunks = (0..).zip(bytes.chunks(CHUNK as usize)).filter_map(|(index, chunk)| {
            let id = chunk_id(chunk)?;
            self.chunks.entry(id).or_insert_with(|| chunk.to_vec());
            Some(Ok((index, id)))
        });
        editor.set_chunks(number, 0..u64::MAX, chunks)
    }
}

fn remove_all(editor: &mut Editor, at: &Link) -> Result<()> {
    if let Some(parent) = editor.child(at.parent, &at.name)? {
        for child in editor.children(parent) {
            remove_all(editor, &Link { parent, name: child?.0 })?;
        }
    }
    editor.remove(at)
}

/// In a manifest, `a-b` lies between `a` and `a/b`. The last name is not UTF-8.
const NAMES: [&[u8]; 5] = [b"a", b"a-b", b"b", b"c", b"\xff d"];
