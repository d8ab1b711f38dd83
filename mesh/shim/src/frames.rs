//! Frames on a stream: a `u32` little-endian length and that many bytes. The bytes are JSON, except in messages to the
//! log writer.
//!
//! Used on the shim's socket and on the sockets to its helper processes. A frame that is too long is refused by its
//! length, before any of its body is stored.

use hedgerow_sys::frame::{Assembler, Oversize, encode};
use serde::Serialize;

/// Splits a byte stream into frames. Give it all bytes that were read; it keeps no more than necessary.
#[derive(Debug)]
pub(crate) struct Frames {
    bytes: Vec<u8>,
    assembler: Assembler,
}

impl Frames {
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), assembler: Assembler::new(frame_bytes_max) }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The body of the next complete frame.
    pub(crate) fn pop(&mut self) -> Result<Option<Vec<u8>>, Oversize> {
        let mut rest = &self.bytes[..];
        let body = self.assembler.take(&mut rest);
        let used = self.bytes.len() - rest.len();
        self.bytes.drain(..used);
        body
    }
}

/// One message as a frame.
pub(crate) fn frame<T: Serialize>(message: &T) -> Vec<u8> {
    let body = serde_json::to_vec(message).expect("no map in these types has a key but strings");
    encode(&body)
}

#[cfg(test)]
mod tests {
    use super::super::wire::FRAME_BYTES_MAX;
    use super::*;

    #[test]
    fn frames_come_out_whole_however_the_bytes_arrive() {
        let stream = [frame(&1), frame(&"two"), frame(&3)].concat();
        for step in 1..=stream.len() {
            let mut frames = Frames::new(FRAME_BYTES_MAX);
            let mut out = Vec::new();
            for piece in stream.chunks(step) {
                frames.push(piece);
                while let Some(body) = frames.pop().unwrap() {
                    out.push(String::from_utf8(body).unwrap());
                }
            }
            assert_eq!(out, ["1", "\"two\"", "3"], "in steps of {step}");
        }
    }

    #[test]
    fn a_length_bomb_is_refused_before_its_body_arrives() {
        let mut frames = Frames::new(10);
        frames.push(&11u32.to_le_bytes());
        assert_eq!(frames.pop().unwrap_err().to_string(), "11 bytes announced, at most 10 allowed");
    }
}
