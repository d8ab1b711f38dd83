//! Reads a text file in UTF-8 or UTF-16.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use hedgerow_sys::text::decode_utf16;

use crate::budget::Budget;
use crate::disk::Disk;
use crate::error::{ComposeError, Place};

/// Maximum size of a file, bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A file that a project was read from.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Source {
    /// The absolute path.
    pub path: PathBuf,
    /// The content.
    pub text: String,
    /// True for a file of variables, such as `.env`. False for a compose file.
    pub is_env: bool,
}

/// Returns the text of the file without a byte-order mark, and records the file as a source of the project.
pub(crate) fn read_text(
    path: &Path,
    is_env: bool,
    budget: &Budget,
) -> Result<String, ComposeError> {
    let (text, path) = (decoded(path, budget)?, crate::files::absolute(path)?);
    let mut sources = budget.sources.borrow_mut();
    if sources.iter().all(|it| it.path != path) {
        sources.push(Source { path, text: text.clone(), is_env });
    }
    Ok(text)
}

fn decoded(path: &Path, budget: &Budget) -> Result<String, ComposeError> {
    let at = Place::of_file(path);
    let mut bytes = Vec::new();
    if let Disk::Pasted(pasted) = &budget.disk {
        let text = pasted
            .texts
            .get(path)
            .ok_or_else(|| at.error(budget.disk.missing_message(path, "")))?;
        bytes.extend(text.as_bytes());
    } else {
        let read =
            File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        read.map_err(|error| at.error(format!("cannot read this file: {error}")))?;
    }
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(at.error("this file has more than 1 MiB: is it the right one?"));
    }
    budget.spend_at(bytes.len(), &at)?;
    // An odd last byte of UTF-16 is ignored.
    let text = match decode_utf16(&bytes[..bytes.len() / 2 * 2]) {
        Some(characters) => characters.collect::<Result<String, _>>().ok(),
        None => std::str::from_utf8(&bytes)
            .ok()
            .map(|text| text.strip_prefix('\u{feff}').unwrap_or(text).to_owned()),
    };
    text.ok_or_else(|| at.error("this file is not UTF-8 text: save it as UTF-8"))
}
