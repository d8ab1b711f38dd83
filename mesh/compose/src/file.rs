//! Reads a text file in UTF-8 or UTF-16. The comments in a file of variables may have any encoding.

use std::borrow::Cow;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use hedgerow_sys::text::decode_utf16;

use crate::budget::Budget;
use crate::disk::Disk;
use crate::error::{ComposeError, Place};

/// Maximum size of a file, bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The text of a file, without a byte-order mark.
pub(crate) struct Decoded {
    pub(crate) text: String,
    /// Whether U+FFFD stands for bytes that are not UTF-8. Only a file of variables can have such bytes.
    pub(crate) is_lossy: bool,
}

impl Decoded {
    /// Whether this part of the text may differ from what its author wrote.
    pub(crate) fn has_lost(&self, part: &str) -> bool {
        self.is_lossy && part.contains(char::REPLACEMENT_CHARACTER)
    }
}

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

/// Returns the text of the file, and records the file as a source of the project.
pub(crate) fn read_text(
    path: &Path,
    is_env: bool,
    budget: &Budget,
) -> Result<Decoded, ComposeError> {
    let (file, path) = (decoded(path, is_env, budget)?, crate::files::absolute(path)?);
    let mut sources = budget.sources.borrow_mut();
    if sources.iter().all(|it| it.path != path) {
        sources.push(Source { path, text: file.text.clone(), is_env });
    }
    Ok(file)
}

fn decoded(path: &Path, is_env: bool, budget: &Budget) -> Result<Decoded, ComposeError> {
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
    let file = match decode_utf16(&bytes[..bytes.len() / 2 * 2]) {
        Some(characters) => {
            let text = characters.collect::<Result<String, _>>().ok();
            text.map(|text| Decoded { text, is_lossy: false })
        }
        None => {
            let text = String::from_utf8_lossy(
                bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes),
            );
            let is_lossy = matches!(text, Cow::Owned(_));
            (is_env || !is_lossy).then(|| Decoded { text: text.into_owned(), is_lossy })
        }
    };
    file.ok_or_else(|| at.error("this file is not UTF-8 text: save it as UTF-8"))
}
