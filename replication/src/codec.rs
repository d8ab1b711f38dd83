//! Compression: varints, and zstd with limits.
//!
//! These are pure functions, each with its inverse. The input of every decoder here comes from peers. A decoder never
//! panics, and never produces more than the caller allowed, whatever the input claims (no zstd bombs).

use std::io;

use zstd::zstd_safe::{CParameter, DCtx};

/// Appends `value` in LEB128.
pub(crate) fn put_varint(out: &mut Vec<u8>, value: u32) {
    put_wide(out, value.into());
}

/// Appends `value` in LEB128, with the sign as its lowest bit (zigzag).
pub(crate) fn put_signed(out: &mut Vec<u8>, value: i64) {
    put_wide(out, (value << 1 ^ value >> 63).cast_unsigned());
}

fn put_wide(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

/// Reads values from the front of a slice. Each method returns `None` if the slice is too short.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn varint(&mut self) -> Option<u32> {
        u32::try_from(self.wide(u32::BITS)?).ok()
    }

    pub(crate) fn signed(&mut self) -> Option<i64> {
        let value = self.wide(u64::BITS)?;
        Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    fn wide(&mut self, bits: u32) -> Option<u64> {
        let mut value = 0u64;
        for shift in (0..bits).step_by(7) {
            let (&byte, rest) = self.0.split_first()?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(head)
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.bytes(1).map(|one| one[0])
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        let (head, rest) = self.0.split_first_chunk::<4>()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*head))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Compresses as one zstd frame that records its length and no checksum (BLAKE3 covers it).
///
/// `prefix` is content that the receiver has too. At levels 1 to 3, zstd silently ignores a prefix that is
/// larger than its hash table, so the tables are sized to the data here.
pub(crate) fn pack(bytes: &[u8], prefix: &[u8], level: i32) -> io::Result<Vec<u8>> {
    let mut compressor = zstd::bulk::Compressor::new(level)?;
    if !prefix.is_empty() {
        // The smallest power of two that covers both, within what every decoder accepts.
        let log = (bytes.len() + prefix.len()).max(1024).ilog2() + 1;
        compressor.set_parameter(CParameter::WindowLog(log.min(24)))?;
        compressor.set_parameter(CParameter::HashLog(log.min(22)))?;
        let context = compressor.context_mut();
        context.ref_prefix(prefix).map_err(zstd_error)?;
    }
    compressor.compress(bytes)
}

/// The inverse of [`pack`]. Fails unless the result is exactly `len` bytes, and never allocates more.
pub(crate) fn unpack(packed: &[u8], prefix: &[u8], len: usize) -> io::Result<Vec<u8>> {
    let mut context = DCtx::create();
    if !prefix.is_empty() {
        context.ref_prefix(prefix).map_err(zstd_error)?;
    }
    let mut bytes = Vec::with_capacity(len);
    let found = context.decompress(&mut bytes, packed).map_err(zstd_error)?;
    if found != len || bytes.len() != len {
        return Err(io::Error::other(format!("{found} bytes instead of the declared {len}")));
    }
    Ok(bytes)
}

pub(crate) fn zstd_error(code: usize) -> io::Error {
    io::Error::other(zstd::zstd_safe::get_error_name(code))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_bomb_is_refused_before_it_expands() {
        let bomb = pack(&vec![0; 10 << 20], &[], 3).unwrap();
        assert!(bomb.len() < 2048);
        assert!(unpack(&bomb, &[], 1 << 20).is_err());
        assert!(unpack(&bomb, &[], (10 << 20) + 1).is_err(), "shorter than declared");
    }

    #[test]
    fn a_prefix_is_worth_its_bytes_at_every_level() {
        let mut random = 1u32;
        let mut incompressible = |len: usize| -> Vec<u8> {
            std::iter::repeat_with(|| {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                random.to_be_bytes()[0]
            })
            .take(len)
            .collect()
        };
        let old = incompressible(400 << 10);
        let mut new = old[100 << 10..300 << 10].to_vec();
        new[5000] ^= 1;
        for level in [1, 3, 9] {
            let packed = pack(&new, &old, level).unwrap();
            assert!(packed.len() < 1000, "level {level}: {} bytes", packed.len());
            assert_eq!(unpack(&packed, &old, new.len()).unwrap(), new);
        }
    }

    proptest! {
        #[test]
        fn varints_survive(value in any::<u32>()) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            let mut reader = Reader(&bytes);
            prop_assert_eq!(reader.varint(), Some(value));
            prop_assert!(reader.is_empty());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            _ = unpack(&bytes, &[], 1000);
            _ = Reader(&bytes).varint();
        }
    }
}
