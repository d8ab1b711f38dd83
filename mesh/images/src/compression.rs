//! Layers and archives come as plain tar, gzip or zstd.

use std::io::{self, BufRead, BufReader, Read};

/// Decompresses the content. The format is detected from the first bytes, because media types are not always right.
pub(crate) fn plain<'a>(content: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut content = BufReader::with_capacity(64 * 1024, content);
    Ok(match content.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(content)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Box::new(zstd::stream::read::Decoder::with_buffer(content)?)
        }
        _ => Box::new(content),
    })
}
