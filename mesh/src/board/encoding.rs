//! Text in the encodings that editors write.
//!
//! Editors on Windows save as UTF-16, or put a byte order mark before UTF-8. Both can be detected. Older encodings such as
//! Latin-1 cannot, and a wrong guess could silently change a password.

/// Decodes the bytes of a file, and drops a byte order mark. The error is the number of the first line that is not
/// UTF-8.
pub(crate) fn text_of(bytes: &[u8]) -> Result<String, usize> {
    if let Some(chars) = hedgerow_sys::text::decode_utf16(bytes) {
        return Ok(chars.map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect());
    }
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    std::str::from_utf8(text).map(str::to_owned).map_err(|error| {
        text[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1
    })
}
