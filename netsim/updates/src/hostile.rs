//! Malicious members. Each runs an honest updater, and tampers with its outgoing messages.

use hedgerow_updates::message::{self, Head};
use hedgerow_updates::{Files, encode_files};

use crate::Rng;

/// One kind of attack.
#[derive(Clone, Debug)]
pub enum Hostile {
    /// Claims the newest metadata, and answers with these files.
    Offers(Files),
    /// Flips one bit in each chunk.
    Poisons,
    /// Flips one bit in each message.
    Garbles,
    /// Claims all chunks, takes chunks, and gives none.
    Hoards,
    /// Claims all chunks, and answers each request with "ask another board".
    Deflects,
    /// Delays each chunk by this time, in milliseconds.
    Drips(u64),
}

impl Hostile {
    /// One of each kind.
    pub fn all(offered: Files) -> [Self; 7] {
        use Hostile::*;
        [Offers(offered), Poisons, Garbles, Hoards, Deflects, Drips(1_900), Drips(20_000)]
    }

    /// The message that is sent in place of `honest`, and its extra delay in milliseconds.
    pub(crate) fn change(&self, honest: Vec<u8>, rng: &mut Rng) -> Option<(Vec<u8>, u64)> {
        let (head, body) = message::decode(&honest)?;
        let mut flip = |bytes: &[u8]| {
            let mut flipped = bytes.to_vec();
            flipped[rng.below(bytes.len())] ^= 1 << rng.below(8);
            flipped
        };
        let changed = match (self, head) {
            (Self::Offers(_), Head::Summary { mut versions, notes, asks }) => {
                versions.root = u64::MAX;
                message::encode(Head::Summary { versions, notes, asks }, body)
            }
            (Self::Offers(files), Head::Metadata) => message::encode(head, &encode_files(files)),
            (Self::Poisons, Head::Chunk { .. }) => message::encode(head, &flip(body)),
            (Self::Garbles, _) => flip(&honest),
            (Self::Hoards | Self::Deflects, Head::Have { .. }) => {
                message::encode(head, &[0xff; 1024])
            }
            (Self::Hoards, Head::Chunk { .. } | Head::Index { .. }) => return None,
            (Self::Deflects, Head::Chunk { content, chunk }) => {
                message::encode(Head::Given { content, chunk }, &[])
            }
            (Self::Drips(delay_ms), Head::Chunk { .. }) => return Some((honest, *delay_ms)),
            _ => honest,
        };
        Some((changed, 0))
    }
}
