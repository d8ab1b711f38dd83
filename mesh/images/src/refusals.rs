//! Images that could not be unpacked. A board repeats a start every few seconds, and must not unpack gigabytes each time.

use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::ImageError;
use crate::digest::Digest;

/// The pause after a fault of the image itself, and the longest one after others.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// After a fault of the board, such as a full disk, the pause is the duration of the attempt times this factor.
const PAUSE_FACTOR: u32 = 5;
/// The maximum number of images that are remembered.
const REFUSALS_MAX: usize = 256;

/// The error of each such image, by the digest of its manifest, and the end of its pause.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<HashMap<Digest, (ImageError, Instant)>>);

impl Refusals {
    /// Fails with the last error of the image until its pause is over.
    pub(crate) fn check(&self, manifest: &Digest) -> Result<(), ImageError> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, until)| Instant::now() < *until);
        all.get(manifest).and_then(|(error, _)| copy(error)).map_or(Ok(()), Err)
    }

    /// Records an attempt that has failed after this time.
    pub(crate) fn note(&self, manifest: &Digest, error: &ImageError, took: Duration) {
        let pause = match error {
            ImageError::Damaged { .. } | ImageError::TooLarge { .. } => PAUSE_MAX,
            _ => took.saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX),
        };
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = copy(error).filter(|_| all.len() < REFUSALS_MAX) {
            all.insert(manifest.clone(), (error, Instant::now() + pause));
        }
    }
}

/// A copy of an error that unpacking can have.
fn copy(error: &ImageError) -> Option<ImageError> {
    Some(match error {
        ImageError::Damaged { what, cause } => {
            ImageError::Damaged { what: what.clone(), cause: cause.clone() }
        }
        ImageError::TooLarge { what, limit } => {
            ImageError::TooLarge { what: what.clone(), limit: limit.clone() }
        }
        ImageError::NoRoom { folder, free, needed } => {
            ImageError::NoRoom { folder: folder.clone(), free: *free, needed: *needed }
        }
        ImageError::Disk { what, source } => {
            let source = io::Error::new(source.kind(), source.to_string());
            ImageError::Disk { what: what.clone(), source }
        }
        _ => return None,
    })
}
