//! Entries for the fuzz targets. They may change in any release.

use std::path::Path;

use crate::key::MasterKey;
use crate::{Repository, Target};

/// A repository whose key is stored nowhere, which saves the run of Argon2. Also returns the folder of a pack set.
pub fn repository(folder: &Path, pack_set: &str) -> (Repository, String) {
    let key = MasterKey::random();
    let pack_set = key.pack_set_folder(pack_set);
    (Repository::new(Target::folder(folder), key, false), pack_set)
}

/// The name of a blob.
pub fn blob_id(repository: &Repository, content: &[u8]) -> [u8; 16] {
    repository.blob_id_of(content)
}

/// Encrypts a piece of a file.
pub fn seal(
    repository: &Repository,
    (file, offset): (&str, u32),
    label: &[u8],
    bytes: &mut Vec<u8>,
) {
    repository.key().of_file(file).seal(offset, label, bytes);
}
