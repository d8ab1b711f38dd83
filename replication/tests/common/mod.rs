//! What the tests share: states in memory, transfers and temporary folders.
#![allow(dead_code, reason = "each test program uses its part")]

pub(crate) mod writes;

use std::path::PathBuf;
use std::sync::Arc;

use hedgerow_replication::chunk::{ChunkSource, MemChunks};
use hedgerow_replication::delta::{Delta, DeltaError, DeltaReceiver, Effort, Index};
use hedgerow_replication::manifest::{ManifestBuilder, Meta};
use hedgerow_replication::path::RelPath;
use hedgerow_replication::transfer::TransferError;
use hedgerow_replication::vfs::Vfs;
use hedgerow_replication::{
    Ancestor, CaptureOptions, CkptId, Durable, Layer, Receiver, SealedManifest, Store, StoreConfig,
    Transfer,
};
use hedgerow_testkit::{TempDir, random_bytes, temp_dir};

pub(crate) const SHOP: &str = "shop";
pub(crate) const CHUNK: usize = 16 << 10;

pub(crate) fn path(text: &str) -> RelPath {
    RelPath::new(text).unwrap()
}

pub(crate) fn ckpt(seq: u64) -> CkptId {
    CkptId { epoch: 1, seq }
}

/// The options of a capture at the time 0, without a previous capture.
pub(crate) fn capture_options<'a>(seq: u64) -> CaptureOptions<'a> {
    let (ckpt, layer) = (ckpt(seq), Layer::Instance);
    CaptureOptions { ckpt, layer, page_bytes: 4096, now_ns: 0, previous: None, full: false }
}

/// A state of plain files.
pub(crate) fn state(seq: u64, files: &[(&str, &[u8])], chunks: &mut MemChunks) -> SealedManifest {
    let mut builder = ManifestBuilder::new(ckpt(seq), Layer::Instance, 4096);
    for (name, content) in files {
        let meta = Meta { mode: 0o644, ..Meta::default() };
        builder.file(path(name), meta, content, chunks).unwrap();
    }
    builder.seal().unwrap()
}

pub(crate) fn open(vfs: &(impl Vfs + Clone + 'static)) -> Store {
    Store::open(Arc::new(vfs.clone()), StoreConfig::default()).unwrap()
}

pub(crate) fn encode(
    state: &SealedManifest,
    from: Option<&SealedManifest>,
    chunks: &dyn ChunkSource,
) -> Transfer {
    let ancestor = from.map(|manifest| Ancestor { manifest, chunks });
    Transfer::encode(state, chunks, ancestor, 1).unwrap()
}

/// The transfer of a whole state whose only file is `db`.
pub(crate) fn full_transfer(seq: u64, db: &[u8]) -> Transfer {
    let mut chunks = MemChunks::default();
    let state = state(seq, &[("db", db)], &mut chunks);
    encode(&state, None, &chunks)
}

/// The path of the first pack of [`SHOP`].
pub(crate) fn first_pack(vfs: &impl Vfs) -> String {
    format!("{SHOP}/{}", vfs.list(SHOP).unwrap()[0].name)
}

/// Fills the chunk with this index with random bytes.
pub(crate) fn rewrite_chunk(db: &mut [u8], index: u64, seed: u64) {
    let at = usize::try_from(index).unwrap() * CHUNK;
    db[at..at + CHUNK].copy_from_slice(&random_bytes(seed, CHUNK));
}

/// Receives the missing segments of a transfer, and finishes it.
pub(crate) fn receive(store: &mut Store, transfer: &Transfer) -> Result<Durable, TransferError> {
    let mut receiver = Receiver::open(store, SHOP, transfer.header.bytes())?;
    for index in receiver.missing().collect::<Vec<_>>() {
        receiver.accept(index, &transfer.segments[index as usize])?;
    }
    receiver.finish(store)
}

pub(crate) fn delta(
    state: &SealedManifest,
    from: Option<&SealedManifest>,
    chunks: &dyn ChunkSource,
) -> Delta {
    Delta::make(state, from, chunks, &mut Index::default(), Effort::Fast).unwrap()
}

/// Receives the missing frames of a delta, and finishes it.
pub(crate) fn receive_delta(store: &mut Store, delta: &Delta) -> Result<Durable, DeltaError> {
    let mut receiver = DeltaReceiver::open(store, SHOP, delta.head)?;
    for frame in &delta.frames {
        match receiver.accept(frame) {
            // A frame that was received before fails the checksum, which covers its position.
            Err(DeltaError::Damaged { .. }) => {}
            other => other?,
        }
    }
    receiver.finish(store)
}

/// Reads a whole file of a stored state.
pub(crate) fn content(store: &Store, seq: u64, name: &str) -> Vec<u8> {
    let state = store.manifest(SHOP, ckpt(seq)).unwrap();
    let body = state.file(&path(name)).unwrap();
    let mut bytes = vec![0; usize::try_from(body.size).unwrap()];
    let chunks = store.chunks(SHOP);
    for at in body.chunks(state.chunk_bytes) {
        let start = usize::try_from(at.index).unwrap() * state.chunk_bytes as usize;
        bytes[start..start + at.len as usize].copy_from_slice(&chunks.read_chunk(&at.id).unwrap());
    }
    bytes
}

/// A temporary folder in memory, if the system has `/dev/shm`. It may contain read-only folders.
pub(crate) struct MemoryDir(TempDir);

impl MemoryDir {
    pub(crate) fn new() -> Self {
        Self(TempDir::with_prefix_in("hedgerow-test-", "/dev/shm").unwrap_or_else(|_| temp_dir()))
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Creates a folder in this one, and returns its path.
    pub(crate) fn new_folder(&self, name: &str) -> PathBuf {
        let folder = self.join(name);
        std::fs::create_dir(&folder).unwrap();
        folder
    }
}

impl Drop for MemoryDir {
    fn drop(&mut self) {
        // Without root, `TempDir` cannot empty a read-only folder.
        _ = std::process::Command::new("chmod").args(["-R", "u+rwX"]).arg(self.0.path()).status();
    }
}
