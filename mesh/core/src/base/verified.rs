//! Remembers valid signatures, so that they are not verified again.
//!
//! A board sees the same signatures again and again: the chain of every peer that reconnects, a record that
//! comes from three neighbours, an order that is both pushed and asked for. Verifying takes a fifth of a
//! millisecond on a small board, and a hash takes a few microseconds.
//!
//! Only valid signatures are remembered, under a BLAKE3 hash of key, signature and message. So the answer is
//! always the same as that of a new verification, and a forgery cannot get in. Each thread has one table of a
//! fixed size, in which a new entry replaces the one in its place.

use std::cell::RefCell;

use super::id::{PublicKey, Signature};

/// The number of signatures that one thread remembers: 64 KiB.
const CACHE_SLOTS: usize = 2048;

thread_local! {
    static VALID: RefCell<Vec<[u8; 32]>> = const { RefCell::new(Vec::new()) };
}

/// Whether this signature is valid. Calls `verify` only if the signature is not remembered.
pub(super) fn remembered(
    key: &PublicKey,
    message: &[u8],
    signature: &Signature,
    verify: impl FnOnce() -> bool,
) -> bool {
    let cache_key = cache_key(key, message, signature);
    let slot = usize::from(u16::from_le_bytes([cache_key[0], cache_key[1]])) % CACHE_SLOTS;
    VALID.with_borrow_mut(|valid| {
        if valid.is_empty() {
            valid.resize(CACHE_SLOTS, [0; 32]);
        }
        if valid[slot] == cache_key {
            return true;
        }
        let is_valid = verify();
        if is_valid {
            valid[slot] = cache_key;
        }
        is_valid
    })
}

/// Key and signature have fixed lengths, so two different triples never give the same bytes.
fn cache_key(key: &PublicKey, message: &[u8], signature: &Signature) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&key.0);
    hasher.update(&signature.0);
    hasher.update(message);
    *hasher.finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Domain, Keypair};

    #[test]
    fn a_valid_signature_is_verified_once_and_makes_no_other_one_valid() {
        let key = PublicKey([7; 32]);
        let other = PublicKey([8; 32]);
        let (one, two) = (Signature([1; 64]), Signature([2; 64]));
        assert!(remembered(&key, b"message", &one, || true));
        assert!(remembered(&key, b"message", &one, || unreachable!("it is remembered")));
        for (key, message, signature) in
            [(&other, b"message", &one), (&key, b"messagE", &one), (&key, b"message", &two)]
        {
            assert!(!remembered(key, message, signature, || false));
        }
    }

    #[test]
    fn a_forgery_is_refused_each_time() {
        let key = Keypair::from_seed(&[7; 32]);
        let signature = key.sign(Domain::Record, b"bytes");
        for _ in 0..2 {
            assert!(key.public().verify(Domain::Record, b"bytes", &signature));
            assert!(!key.public().verify(Domain::Record, b"byteS", &signature));
            assert!(!key.public().verify(Domain::Leave, b"bytes", &signature));
        }
    }
}
