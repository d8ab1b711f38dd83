//! Files that people write, in the encodings that editors write.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use hedgerow_core::words::shell::quoted;

use crate::board::encoding::text_of;
use crate::orders::{Error, Result};

/// The largest service file or secret, bytes. An order holds much less, and the parser needs much more memory than the text.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Decodes the bytes of a file, and drops a byte order mark. Messages call the file `shown`.
///
/// # Errors
/// The encoding is unknown. The message has the line, and says how to convert the file.
pub fn decode(shown: &str, bytes: &[u8]) -> Result<String> {
    text_of(bytes).map_err(|line| {
        let message = format!(
            "{shown}:{line}: a letter there is not in UTF-8, so the file was probably saved as Latin-1 \
             (also called ANSI or Windows-1252). Save it as UTF-8 in your editor, or convert it: `iconv \
             -f WINDOWS-1252 -t UTF-8 {0} -o {0}.new`",
            quoted(Path::new(shown))
        );
        Error::Encoding(message)
    })
}

/// The name of a file in messages, and its text. The path `-` stands for standard input.
pub(in crate::orders) fn read_text(path: &Path) -> Result<(String, String)> {
    let (shown, bytes) = if path.as_os_str() == "-" {
        (Path::new("standard input"), read_limited(io::stdin()))
    } else {
        (path, File::open(path).and_then(read_limited))
    };
    let bytes = bytes.map_err(|error| Error::file("read", shown, error))?;
    let shown = shown.display().to_string();
    let text = decode(&shown, &bytes)?;
    Ok((shown, text))
}

fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if from.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        let text = format!("it has more than {} KiB: is it the right file?", FILE_BYTES_MAX >> 10);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_editors_write_is_read_or_explained() {
        let text = "about = \"Küche 🌱\"\n";
        let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
            mark.into_iter().chain(text.encode_utf16().flat_map(bytes)).collect::<Vec<u8>>()
        };
        let marked = format!("\u{feff}{text}").into_bytes();
        let little = utf16([0xff, 0xfe], u16::to_le_bytes);
        let big = utf16([0xfe, 0xff], u16::to_be_bytes);
        for bytes in [text.as_bytes().to_vec(), marked, little, big] {
            assert_eq!(decode("a.toml", &bytes).unwrap(), text);
        }
        let failure = decode("my file.toml", b"name = \"a\"\nabout = \"K\xfcche\"\n").unwrap_err();
        assert!(failure.to_string().starts_with("my file.toml:2: "), "{failure:?}");
        assert!(
            failure.to_string().contains("Latin-1")
                && failure.to_string().contains("'my file.toml'")
        );
        assert_eq!(failure.code(), "encoding");
    }
}
