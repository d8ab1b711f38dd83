//! Entries for the fuzz targets. They may change in any release.

use std::io::{self, Read as _};
use std::path::Path;

use crate::ImageError;
use crate::entries::Entries;
use crate::free_space::FreeSpace;
use crate::unpack::Unpacker;

/// Of each entry: the name, the link, the values of the attributes, and the content.
pub fn entries(archive: &[u8]) -> io::Result<Vec<[Vec<u8>; 4]>> {
    let (mut entries, mut all) = (Entries::new(archive).with_sparse_files(), Vec::new());
    while let Some(entry) = entries.next()? {
        let mut content = Vec::new();
        entries.read_to_end(&mut content)?;
        let values = entry.xattrs.into_iter().flat_map(|it| it.1).collect();
        all.push([entry.name, entry.link, values, content]);
    }
    Ok(all)
}

/// Applies layers to a folder, with limits for entries and bytes.
pub fn unpack(layers: &[Vec<u8>], into: &Path, max: (u64, u64)) -> Result<(), ImageError> {
    let mut unpacker = Unpacker::new(into, FreeSpace::of(into, 0)?)?.with_limits(max);
    layers.iter().try_for_each(|it| unpacker.layer("a layer", &it[..]))
}
