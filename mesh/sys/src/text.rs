//! Text as people write it: in the UTF-16 of PowerShell and Notepad, or with a whole command in one word.

use std::char::DecodeUtf16Error;

/// The characters after a UTF-16 byte-order mark. None: `bytes` does not start with such a mark.
///
/// An odd last byte is padded with zero.
pub fn decode_utf16(bytes: &[u8]) -> Option<impl Iterator<Item = Result<char, DecodeUtf16Error>>> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return None,
    };
    let units = bytes[2..].chunks(2).map(move |pair| unit([pair[0], *pair.get(1).unwrap_or(&0)]));
    Some(char::decode_utf16(units))
}

/// The name of a program for an error message. All members see such messages, and a command that is one word by
/// mistake may have a password in its arguments.
pub fn without_arguments(program: &str) -> String {
    match program.split_once(|c: char| c.is_whitespace() || c == '=') {
        Some((name, _)) => format!("{name}… (a name with a space or =)"),
        None => program.to_owned(),
    }
}
