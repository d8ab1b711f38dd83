//! The digest by which everything in an image is named.

use std::ffi::OsStr;
use std::fmt;
use std::io::{self, Read};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::ImageError;

/// The sha256 of some content.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Digest {
    hex: String,
}

impl Digest {
    /// Reads `sha256:…`.
    pub(crate) fn parse(text: &str) -> Result<Digest, ImageError> {
        match text.strip_prefix("sha256:") {
            Some(hex) if hex.len() == 64 && HEXLOWER.decode(hex.as_bytes()).is_ok() => {
                Ok(Digest { hex: hex.to_owned() })
            }
            _ => Err(ImageError::Digest(text.to_owned())),
        }
    }

    /// Reads the name of a file, which has only the digits.
    pub(crate) fn of_file_name(name: &OsStr) -> Option<Digest> {
        Digest::parse(&format!("sha256:{}", name.display())).ok()
    }

    pub(crate) fn of_text(text: &str) -> Digest {
        Digest { hex: HEXLOWER.encode(&Sha256::digest(text)) }
    }

    /// The digits, which are safe as a file name.
    pub(crate) fn hex(&self) -> &str {
        &self.hex
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.hex)
    }
}

/// A reader that computes the digest of what it reads.
pub(crate) struct Hashed<R> {
    inner: R,
    hash: Sha256,
    /// The number of bytes read so far.
    pub(crate) bytes: u64,
}

impl<R: Read> Hashed<R> {
    pub(crate) fn new(inner: R) -> Hashed<R> {
        Hashed { inner, hash: Sha256::new(), bytes: 0 }
    }

    /// The digest of what was read up to now.
    pub(crate) fn digest(self) -> Digest {
        Digest { hex: HEXLOWER.encode(&self.hash.finalize()) }
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.hash.update(&buffer[..read]);
        self.bytes += read as u64;
        Ok(read)
    }
}

/// The digest of the rest of `content`.
pub(crate) fn of(content: impl Read) -> io::Result<Digest> {
    let mut content = Hashed::new(content);
    let mut buffer = vec![0; 128 * 1024];
    while content.read(&mut buffer)? > 0 {}
    Ok(content.digest())
}
