//! A backoff for images that could not be unpacked. A board retries a start every few seconds, and must not unpack
//! gigabytes each time.

use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::ImageError;
use crate::digest::Digest;

/// The backoff after a fault of the image itself, and the maximum backoff after other faults.
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// After a fault of the board, such as a full disk, the backoff is the duration of the attempt times this factor.
const BACKOFF_FACTOR: u32 = 5;
/// The maximum number of images that are remembered.
const REFUSALS_MAX: usize = 256;

/// The last error and the end of the backoff for each failed image, by the digest of its manifest.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<HashMap<Digest, (ImageError, Instant)>>);

impl Refusals {
    /// Returns the last error of the image until its backoff ends.
    pub(crate) fn check(&self, manifest: &Digest) -> Result<(), ImageError> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, until)| Instant::now() < *until);
        all.get(manifest).and_then(|(error, _)| copy(error)).map_or(Ok(()), Err)
    }

    /// Records a failed attempt. `took` is its duration.
    pub(crate) fn record(&self, manifest: &Digest, error: &ImageError, took: Duration) {
        let backoff = match error {
            ImageError::Damaged { .. } | ImageError::TooLarge { .. } => BACKOFF_MAX,
            _ => took.saturating_mul(BACKOFF_FACTOR).min(BACKOFF_MAX),
        };
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = copy(error).filter(|_| all.len() < REFUSALS_MAX) {
            all.insert(manifest.clone(), (error, Instant::now() + backoff));
        }
    }
}

/// Clones an error. None: unpacking never returns this variant.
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
