//! Downloads with size and time limits, and atomic file writes.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub(crate) struct Server {
    pub(crate) url: String,
    pub(crate) timeout: Duration,
}

impl Server {
    /// `None`: the file does not exist. The size limit stops endless data, and the deadline stops slow retrieval.
    pub(crate) fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        let url = format!("{}/{name}", self.url.trim_end_matches('/'));
        let (start, limit) = (Instant::now(), self.timeout + Duration::from_secs(bytes_max >> 14));
        let response = attohttpc::get(&url).timeout(limit).send().context(url.clone())?;
        // Some object stores answer 403 for a missing file.
        if matches!(response.status().as_u16(), 403 | 404) {
            return Ok(None);
        }
        ensure!(response.is_success(), "{url}: {}", response.status());
        let mut bytes = Vec::new();
        let read = response.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes);
        ensure!(start.elapsed() < limit, "{url} is too slow: it took more than {limit:?}");
        ensure!(
            read.context(url.clone())? as u64 <= bytes_max,
            "{url} is longer than {bytes_max} bytes"
        );
        Ok(Some(bytes))
    }

    pub(crate) fn require(&self, name: &str, bytes_max: u64) -> Result<Vec<u8>> {
        self.get(name, bytes_max)?.with_context(|| format!("{} has no {name}", self.url))
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

pub(crate) fn store(path: &Path, bytes: &[u8]) -> Result<()> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // `quote` encodes each `+`, so this name cannot collide with a stored file.
        let part = path.with_file_name(format!(".part+{}", std::process::id()));
        let mut file = File::create(&part)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(part, path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Percent-encodes one component of a URL or of a path.
pub(crate) fn quote(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}
