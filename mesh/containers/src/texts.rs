//! Writes the small texts of an order into their volumes. A program may change such a file, so only a text that the operator has
//! changed replaces it.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use hedgerow_core::service::containers::VOLUMES;
use hedgerow_sys::files::write_durably;

/// The texts of the earlier orders.
pub const NOTES: &str = ".hedgerow-files.json";

type Texts = BTreeMap<String, String>;

pub(super) fn write(service: &Path, texts: &Texts) -> io::Result<()> {
    let volumes = service.join(VOLUMES);
    let notes = volumes.join(NOTES);
    let noted = fs::read(&notes).ok().and_then(|text| serde_json::from_slice(&text).ok());
    let noted: Texts = noted.unwrap_or_default();
    if noted == *texts {
        return Ok(());
    }
    // A program in a container may have put links there, which lead to files of the board.
    let is_behind_link =
        |path: &Path| path.ancestors().take_while(|step| *step != volumes).any(Path::is_symlink);
    for (name, text) in texts.iter().filter(|(name, text)| noted.get(*name) != Some(*text)) {
        let path = volumes.join(name);
        if is_behind_link(&path) {
            return Err(io::Error::other(format!("{name} is, or is behind, a symbolic link")));
        }
        if !path.exists() {
            create(&path, text)?;
        } else if has_volume_of(&noted, name) {
            fs::write(&path, text)?;
        }
    }
    let mut new_notes = texts.clone();
    for (name, text) in noted.into_iter().filter(|(name, _)| !texts.contains_key(name)) {
        let path = volumes.join(&name);
        if !has_volume_of(texts, &name) {
            // Its folder has grown too large for an order.
            new_notes.insert(name, text);
        } else if !is_behind_link(&path) && holds(&path, &text) {
            fs::remove_file(path)?;
        }
    }
    write_durably(&notes, &serde_json::to_vec(&new_notes)?)
}

fn create(path: &Path, text: &str) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, text)?;
    let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

fn has_volume_of(texts: &Texts, name: &str) -> bool {
    texts.keys().any(|other| other.split('/').next() == name.split('/').next())
}

fn holds(path: &Path, text: &str) -> bool {
    path.metadata().is_ok_and(|it| it.is_file() && it.len() == text.len() as u64)
        && fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_text_replaces_the_file_of_a_program() {
        let scratch = tempfile::tempdir().unwrap();
        let service = scratch.path().join("service");
        let file = service.join(VOLUMES).join("config/a");
        let after = |texts: &[(&str, &str)]| {
            write(&service, &texts.iter().map(|&(a, b)| (a.into(), b.into())).collect()).unwrap();
            fs::read_to_string(&file).unwrap_or_default()
        };
        create(&file, "live").unwrap();
        assert_eq!(after(&[("config/a", "stale")]), "live", "the folder came as an archive");
        assert_eq!(after(&[]), "live");
        assert_eq!(after(&[("config/a", "stale")]), "live");
        assert_eq!(after(&[("config/b", "")]), "live", "the program has changed it");
        assert_eq!(after(&[("config/a", "edited")]), "edited");
        assert_eq!(after(&[("config/b", "")]), "");
    }
}
