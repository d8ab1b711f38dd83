//! Length-prefixed frames: a little-endian `u32`, then a body of that many bytes.
//!
//! The peer chooses the length, so each reader checks it against a limit before it allocates memory.

use std::io;

/// The size of the length in front of each body.
pub const PREFIX_BYTES: usize = 4;

/// The peer announced a body above the limit. The rest of the stream cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{announced} bytes announced, at most {limit} allowed")]
pub struct Oversize {
    announced: usize,
    limit: usize,
}

impl From<Oversize> for io::Error {
    fn from(_: Oversize) -> Self {
        io::ErrorKind::InvalidData.into()
    }
}

/// The length of the body that follows `prefix`, if it is at most `limit`.
pub fn body_len(prefix: [u8; PREFIX_BYTES], limit: usize) -> Result<usize, Oversize> {
    let announced = u32::from_le_bytes(prefix) as usize;
    if announced > limit { Err(Oversize { announced, limit }) } else { Ok(announced) }
}

/// The frame with this body. Panics if the body has 4 GiB or more.
pub fn encode(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + body.len());
    append(&mut bytes, body);
    bytes
}

/// Like [`encode`], but appends the frame to `bytes`.
pub fn append(bytes: &mut Vec<u8>, body: &[u8]) {
    let length = u32::try_from(body.len()).expect("messages are far smaller than 4 GiB");
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(body);
}

/// Collects bytes into frames. Its buffer grows with the bytes that arrive, not with the announced length.
#[derive(Debug)]
pub struct Assembler {
    limit: usize,
    prefix: [u8; PREFIX_BYTES],
    prefix_len: usize,
    body: Vec<u8>,
}

impl Assembler {
    /// For frames of at most `limit` bytes, the length not counted.
    pub fn new(limit: usize) -> Self {
        Self { limit, prefix: [0; PREFIX_BYTES], prefix_len: 0, body: Vec::new() }
    }

    /// Takes from the front of `bytes` what belongs to the current frame, and returns that frame if
    /// it is now complete. Call again until `bytes` is empty and `None` comes back.
    pub fn take(&mut self, bytes: &mut &[u8]) -> Result<Option<Vec<u8>>, Oversize> {
        let missing = (PREFIX_BYTES - self.prefix_len).min(bytes.len());
        let (head, rest) = bytes.split_at(missing);
        self.prefix[self.prefix_len..self.prefix_len + missing].copy_from_slice(head);
        self.prefix_len += missing;
        *bytes = rest;
        if self.prefix_len < PREFIX_BYTES {
            return Ok(None);
        }

        let length = body_len(self.prefix, self.limit)?;
        let (part, rest) = bytes.split_at((length - self.body.len()).min(bytes.len()));
        self.body.extend_from_slice(part);
        *bytes = rest;
        if self.body.len() < length {
            return Ok(None);
        }
        self.prefix_len = 0;
        Ok(Some(std::mem::take(&mut self.body)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn wire(frames: &[Vec<u8>]) -> Vec<u8> {
        let prefix = |frame: &Vec<u8>| (frame.len() as u32).to_le_bytes();
        frames.iter().flat_map(|frame| [&prefix(frame)[..], frame].concat()).collect()
    }

    #[test]
    fn a_length_above_the_limit_is_refused_before_anything_is_kept() {
        let mut assembler = Assembler::new(8);
        let mut bytes = &[9, 0, 0, 0, 1, 2][..];
        assert_eq!(assembler.take(&mut bytes), Err(Oversize { announced: 9, limit: 8 }));
        assert_eq!(assembler.body.capacity(), 0);
    }

    #[test]
    fn an_announced_length_alone_reserves_nothing() {
        let mut assembler = Assembler::new(1 << 20);
        let announced = (1u32 << 20).to_le_bytes();
        assert_eq!(assembler.take(&mut &announced[..]), Ok(None));
        assert_eq!(assembler.body.capacity(), 0);
    }

    proptest! {
        #[test]
        fn frames_come_out_as_they_went_in_however_they_are_cut(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..8),
            cut in 1usize..17,
        ) {
            let mut assembler = Assembler::new(40);
            let mut out = Vec::new();
            for mut piece in wire(&frames).chunks(cut) {
                loop {
                    match assembler.take(&mut piece).expect("within the limit") {
                        Some(frame) => out.push(frame),
                        None if piece.is_empty() => break,
                        None => {}
                    }
                }
            }
            prop_assert_eq!(out, frames);
            prop_assert_eq!(assembler.prefix_len, 0);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut assembler = Assembler::new(64);
            let mut rest = &bytes[..];
            while let Ok(Some(_)) = assembler.take(&mut rest) {}
            prop_assert!(assembler.body.len() <= 64);
        }
    }
}
