//! Compresses single chunks for the packs.

use std::cell::RefCell;
use std::io;

use zstd::bulk::{Compressor, Decompressor};

use crate::state::CHUNK;

/// Each context is made at its first use, because many volumes never need one.
#[derive(Default)]
pub(super) struct Codec {
    compressor: Option<Compressor<'static>>,
    decompressor: RefCell<Option<Decompressor<'static>>>,
}

impl Codec {
    /// None: that would save less than an eighth, which is not worth slower reads.
    pub(super) fn compress(&mut self, bytes: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let compressor = match &mut self.compressor {
            Some(compressor) => compressor,
            none => none.insert(Compressor::new(LEVEL)?),
        };
        let compressed = compressor.compress(bytes)?;
        Ok((compressed.len() < bytes.len() - bytes.len() / 8).then_some(compressed))
    }

    /// None: the bytes are damaged.
    pub(super) fn decompress(&self, bytes: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut decompressor = self.decompressor.borrow_mut();
        let decompressor = match &mut *decompressor {
            Some(decompressor) => decompressor,
            none => none.insert(Decompressor::new()?),
        };
        Ok(decompressor.decompress(bytes, CHUNK as usize).ok())
    }
}

/// Even on a small board, this level is faster than an SD card.
const LEVEL: i32 = 1;
