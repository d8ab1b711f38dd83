//! Writes the inline files (texts) of an order into their volumes. A program may change such a file, so the file is
//! replaced only when the operator changes its text.
//!
//! Texts are the secrets and configs that have no file, and the small mounted folders of shards and of release 0.4.0.

#![warn(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::VOLUMES;
use hedgerow_sys::beneath::{Access, Folder};

use super::error::TextError;
use super::volumes::state_folder;

/// The history file, which records the texts of the earlier orders.
pub const NOTES: &str = ".hedgerow-files.json";
/// The volumes that had other files when they got their first texts. An order can change a text there, but never remove it.
const WITH_DATA: &str = ".hedgerow-data.json";
/// Enough for the texts of many orders.
const HISTORY_BYTES_MAX: u64 = 4 << 20;

type Texts = BTreeMap<String, String>;

/// Writes the texts. They are durable before the history says so. Call this only while no container runs.
pub(super) fn write(service: &Path, texts: &Texts) -> Result<(), TextError> {
    let failed = |name: &str, source| TextError { path: service.join(VOLUMES).join(name), source };
    let volumes = state_folder(service).map_err(|source| failed("", source))?;
    let recorded = volumes.read(NOTES, HISTORY_BYTES_MAX).unwrap_or_default();
    let recorded: Texts = serde_json::from_slice(&recorded).unwrap_or_default();
    if recorded == *texts {
        return Ok(());
    }
    let with_data =
        record_volumes_with_data(&volumes, &recorded, texts).map_err(|it| failed(WITH_DATA, it))?;
    for (name, text) in texts.iter().filter(|(name, text)| recorded.get(*name) != Some(*text)) {
        let written = write_one(&volumes, name, text, has_volume_of(&recorded, name));
        written.map_err(|source| failed(name, source))?;
    }
    let mut history = texts.clone();
    for (name, text) in recorded.into_iter().filter(|(name, _)| !texts.contains_key(name)) {
        if !has_volume_of(texts, &name) || with_data.contains(volume_of(&name)) {
            // The order contains only a part of that volume, or none of it. So the file stays.
            history.insert(name, text);
        } else if volumes.read(&name, text.len() as u64).is_ok_and(|it| it == text.as_bytes()) {
            let removed =
                volumes.remove_file(&name).and_then(|()| sync_folders_above(&volumes, &name));
            removed.map_err(|source| failed(&name, source))?;
        }
    }
    let history = serde_json::json!(history).to_string();
    volumes.replace(NOTES, history.as_bytes(), 0o600).map_err(|source| failed(NOTES, source))
}

fn record_volumes_with_data(
    volumes: &Folder,
    recorded: &Texts,
    texts: &Texts,
) -> io::Result<BTreeSet<String>> {
    let known = volumes.read(WITH_DATA, HISTORY_BYTES_MAX).unwrap_or_default();
    let mut all: BTreeSet<String> = serde_json::from_slice(&known).unwrap_or_default();
    let count = all.len();
    let first = texts.keys().filter(|name| !has_volume_of(recorded, name));
    let first: BTreeSet<&str> = first.map(|name| volume_of(name)).collect();
    let found = first.into_iter().filter(|volume| has_other_files(volumes, volume, texts));
    all.extend(found.map(str::to_owned));
    if all.len() > count {
        volumes.replace(WITH_DATA, serde_json::json!(all).to_string().as_bytes(), 0o600)?;
    }
    Ok(all)
}

/// Whether the volume has a file that is not in `texts`. Stops at the first such file.
fn has_other_files(volumes: &Folder, volume: &str, texts: &Texts) -> bool {
    let mut waiting = vec![PathBuf::from(volume)];
    while let Some(path) = waiting.pop() {
        let Ok(found) = volumes.status(&path) else { continue };
        if found.is_folder() {
            let names = volumes.folder(&path).and_then(|it| it.list()).into_iter();
            waiting.extend(names.flatten().flatten().map(|name| path.join(name)));
        } else if found.is_file() && path.to_str().is_none_or(|it| !texts.contains_key(it)) {
            return true;
        }
    }
    false
}

/// Writes one text. An existing file is overwritten only if `replaces` is set.
fn write_one(volumes: &Folder, name: &str, text: &str, replaces: bool) -> io::Result<()> {
    match volumes.status(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => create(volumes, name, text),
        Err(error) => Err(error),
        Ok(_) if !replaces => Ok(()),
        // The file keeps its owner and its mode.
        Ok(found) if found.is_file() => {
            let mut file = volumes.pin(name)?.open(Access::Write)?;
            file.set_len(0)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        }
        // A link, a pipe or a device holds no data. A folder stays.
        Ok(_) => volumes.remove_file(name).and_then(|()| create(volumes, name, text)),
    }
}

fn create(volumes: &Folder, name: &str, text: &str) -> io::Result<()> {
    volumes.make_folders(name.rsplit_once('/').map_or("", |(above, _)| above), 0o755)?;
    let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
    // An existing file may count as data, so a power cut must not leave a part of a text.
    volumes.replace(name, text.as_bytes(), mode)?;
    sync_folders_above(volumes, name)
}

fn sync_folders_above(volumes: &Folder, name: &str) -> io::Result<()> {
    Path::new(name).ancestors().skip(1).try_for_each(|above| volumes.folder(above)?.sync())
}

fn has_volume_of(texts: &Texts, name: &str) -> bool {
    texts.keys().any(|other| volume_of(other) == volume_of(name))
}

fn volume_of(name: &str) -> &str {
    name.split_once('/').map_or(name, |(volume, _)| volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_text_replaces_the_file_of_a_program() {
        let scratch = hedgerow_testkit::temp_dir();
        let service = scratch.path().join("service");
        let all = Folder::open(scratch.path()).unwrap();
        let volumes = all.make_folders(Path::new("service").join(VOLUMES), 0o755).unwrap();
        let after = |texts: &[(&str, &str)]| {
            write(&service, &texts.iter().map(|&(a, b)| (a.into(), b.into())).collect()).unwrap();
            volumes.read_to_string("config/a", 100).unwrap_or_default()
        };
        create(&volumes, "config/a", "live").unwrap();
        assert_eq!(after(&[("config/a", "stale")]), "live", "the folder came as an archive");
        assert_eq!(after(&[]), "live");
        assert_eq!(after(&[("config/a", "stale")]), "live");
        assert_eq!(after(&[("config/b", "")]), "live", "the program has changed it");
        assert_eq!(after(&[("config/a", "edited")]), "edited");
        assert_eq!(after(&[("config/b", "")]), "");

        create(&volumes, "home/database", "rows").unwrap();
        after(&[("home/main.yaml", "1"), ("home/secrets.yaml", "2")]);
        after(&[]);
        after(&[("home/main.yaml", "3")]);
        let text = |name| volumes.read_to_string(name, 100).unwrap();
        assert_eq!([text("home/main.yaml"), text("home/secrets.yaml")], ["3", "2"]);
    }
}
