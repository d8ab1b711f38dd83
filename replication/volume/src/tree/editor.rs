//! Edits of any number and order, in bounded memory.
//!
//! A full buffer normally goes straight into the tree. But scattered keys would rewrite most of a large tree each
//! time. So after an expensive write, edits collect in a temporary tree on top, until there are enough of them to
//! pay for the next write. The same rule holds for that tree, so n edits write O(n log n) bytes. In a temporary
//! tree, an empty value is a removal, and all other values have one more byte at the end.

use std::fmt;

use super::page::LENGTHS_BYTES;
use super::read::until_error;
use super::{
    Batch, Edit, KEY_BYTES_MAX, Keys, Root, Row, Rows, Trees, VALUE_BYTES_MAX, check_length, lock,
};
use crate::Result;

/// A map that is being changed. Reads see all earlier edits, and an error loses none of them.
pub struct Editor {
    trees: Trees,
    /// The real tree, then the temporary ones from old to new.
    layers: Vec<Layer>,
    buffer: Buffer,
}

#[derive(Clone, Default)]
struct Layer {
    root: Root,
    /// The length of all edits that it took.
    edit_bytes: u64,
    /// What the last write into it cost.
    cost_bytes: u64,
}

#[derive(Default)]
struct Buffer {
    batch: Batch,
    edit_bytes: usize,
}

impl Editor {
    pub(super) fn new(trees: Trees, root: Root) -> Self {
        Self { trees, layers: vec![Layer { root, ..Layer::default() }], buffer: Buffer::default() }
    }

    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if let Some(value) = self.buffer.batch.get(key) {
            return Ok(value.clone());
        }
        for layer in self.layers[1..].iter().rev() {
            if let Some(value) = layer.root.get(key)? {
                return Ok(from_temporary(value));
            }
        }
        self.layers[0].root.get(key)
    }

    /// The first row in `keys`. It steps over removed rows, so take rows from a queue with [`Keys::after`].
    pub fn first(&self, keys: Keys) -> Result<Option<Row>> {
        overlay(self.written(&keys), self.buffer.edits(&keys)).next().transpose()
    }

    /// The rows in `keys` as they are now. It copies the buffered edits in that range.
    pub fn range(&self, keys: Keys) -> Rows {
        let edits: Vec<_> = self.buffer.edits(&keys).collect();
        Box::new(overlay(self.written(&keys), edits.into_iter()))
    }

    /// Adds or replaces a row, within [`KEY_BYTES_MAX`] and [`VALUE_BYTES_MAX`].
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.set((key.to_vec(), Some(value.to_vec())))
    }

    /// Removes a row, if it exists.
    pub fn remove(&mut self, key: &[u8]) -> Result<()> {
        self.set((key.to_vec(), None))
    }

    /// Removes the rows in `keys`.
    pub fn remove_range(&mut self, keys: Keys) -> Result<()> {
        self.range(keys).try_for_each(|row| self.set((row?.0, None)))
    }

    /// Writes all edits, without a sync, and returns the result. The editor stays usable.
    pub fn root(&mut self) -> Result<Root> {
        self.spill(|_, _| true)?;
        Ok(self.layers[0].root.clone())
    }

    pub(super) fn set(&mut self, (key, value): Edit) -> Result<()> {
        check_length("key", key.len(), KEY_BYTES_MAX)?;
        check_length("value", value.as_ref().map_or(0, Vec::len), VALUE_BYTES_MAX)?;
        if self.buffer.is_full() {
            self.spill(|edit_bytes, into| 2 * edit_bytes >= into.cost_bytes)?;
        }
        self.buffer.insert(key, value);
        Ok(())
    }

    fn written(&self, keys: &Keys) -> Rows {
        self.layers[1..].iter().fold(self.layers[0].root.range(keys.clone()), |rows, layer| {
            Box::new(overlay(rows, layer.edits(keys.clone())))
        })
    }

    /// Empties the buffer, and merges layers downwards while their edits are `enough` for the layer below.
    fn spill(&mut self, enough: fn(u64, &Layer) -> bool) -> Result<()> {
        if self.layers.last().is_some_and(|top| !enough(self.buffer.edit_bytes as u64, top)) {
            self.layers.push(Layer::default());
        }
        let mut top = self.layers.len() - 1;
        self.layers[top] = self.merged(top, self.buffer.edits(&Keys::all()))?;
        self.buffer = Buffer::default();
        while top > 0 && enough(self.layers[top].edit_bytes, &self.layers[top - 1]) {
            self.layers[top - 1] = self.merged(top - 1, self.layers[top].edits(Keys::all()))?;
            self.layers.pop();
            top -= 1;
        }
        Ok(())
    }

    /// The layer number `at` after ascending `edits`.
    fn merged(&self, at: usize, edits: impl Iterator<Item = Result<Edit>>) -> Result<Layer> {
        let mut layer = Layer { cost_bytes: 0, ..self.layers[at].clone() };
        let mut edits = edits.peekable();
        while edits.peek().is_some() {
            let mut part = Buffer::default();
            while let Some((key, value)) = edits.next_if(|_| !part.is_full()).transpose()? {
                part.insert(key, if at == 0 { value } else { Some(to_temporary(value)) });
            }
            let (root, written_bytes) = lock(&self.trees.0).apply(&layer.root, &part.batch)?;
            layer.root = root;
            layer.cost_bytes += written_bytes;
            layer.edit_bytes += part.edit_bytes as u64;
        }
        Ok(layer)
    }
}

impl fmt::Debug for Editor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Editor").finish_non_exhaustive()
    }
}

impl Layer {
    fn edits(&self, keys: Keys) -> impl Iterator<Item = Result<Edit>> + use<> {
        self.root.range(keys).map(|row| row.map(|(key, value)| (key, from_temporary(value))))
    }
}

impl Buffer {
    fn insert(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let key_bytes = LENGTHS_BYTES + key.len();
        let length = |value: &Option<Vec<u8>>| key_bytes + value.as_ref().map_or(0, Vec::len);
        self.edit_bytes += length(&value);
        self.edit_bytes -= self.batch.insert(key, value).as_ref().map_or(0, length);
    }

    fn is_full(&self) -> bool {
        self.edit_bytes + self.batch.len() * EDIT_OVERHEAD_BYTES >= BUFFER_BYTES_MAX
    }

    fn edits(&self, keys: &Keys) -> impl Iterator<Item = Result<Edit>> + use<'_> {
        self.batch
            .range::<[u8], _>(keys.bounds())
            .map(|(key, value)| Ok((key.clone(), value.clone())))
    }
}

fn to_temporary(value: Option<Vec<u8>>) -> Vec<u8> {
    value.map_or_else(Vec::new, |value| [&value[..], &[0]].concat())
}

fn from_temporary(mut value: Vec<u8>) -> Option<Vec<u8>> {
    value.pop().map(|_| value)
}

/// `rows` after ascending `edits`.
fn overlay(
    rows: Rows,
    edits: impl Iterator<Item = Result<Edit>>,
) -> impl Iterator<Item = Result<Row>> {
    let (mut rows, mut edits) = (rows.peekable(), edits.peekable());
    until_error(move || {
        loop {
            let edit = edits.next_if(|edit| match (edit, rows.peek()) {
                (Ok(edit), Some(row)) => row.as_ref().is_ok_and(|row| edit.0 <= row.0),
                _ => true,
            });
            let Some((key, value)) = edit.transpose()? else { return rows.next().transpose() };
            rows.next_if(|row| row.as_ref().is_ok_and(|row| row.0 == key));
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
    })
}

/// Unit tests use less, so that temporary trees occur in them.
const BUFFER_BYTES_MAX: usize = if cfg!(test) { 64 << 10 } else { 1 << 20 };
/// The memory of an edit in the map and in the allocator.
const EDIT_OVERHEAD_BYTES: usize = 100;
