//! Text in the encodings that editors write.
//!
//! Editors on Windows save as UTF-16, or put a mark before UTF-8: both say themselves what they are. Older
//! encodings such as Latin-1 do not, so a guess could change a password in silence.

/// The text of a file with these bytes, without a mark of its encoding. The error is the first line that is not UTF-8.
pub(crate) fn text_of(bytes: &[u8]) -> Result<String, usize> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let pairs = bytes.chunks(2).map(|pair| unit([pair[0], *pair.get(1).unwrap_or(&0)]));
        char::decode_utf16(pairs).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    };
    match bytes {
        [0xff, 0xfe, text @ ..] => return Ok(wide(text, u16::from_le_bytes)),
        [0xfe, 0xff, text @ ..] => return Ok(wide(text, u16::from_be_bytes)),
        _ => {}
    }
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    std::str::from_utf8(text).map(str::to_owned).map_err(|error| {
        text[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1
    })
}
