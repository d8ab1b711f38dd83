//! Fuzzes tar archives: their entries, and what layers do to a folder.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a finding")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hedgerow_images::{ImageError, fuzz};
use tar::{Builder, EntryType, Header};

use crate::bytes::Bytes;
use crate::group::{Parser, scratch, texts};

pub(crate) const PARSERS: &[Parser] = &[
    ("entries", entries, entry_seeds),
    ("written", written, || texts(&["\x03\0a/b\x01\0c\x03\0=\n\0text"])),
    ("layers", layers, layer_seeds),
];

/// Any bytes give no more than they have. A cut archive never gives a shortened file.
fn entries(data: &[u8]) {
    let _ = fuzz::entries(data);
    let mut data = data.to_vec();
    for block in data.as_chunks_mut::<512>().0.iter_mut().filter(|it| it[148] != 0) {
        let mut header = Header::from_byte_slice(block).clone();
        header.set_cksum();
        *block = *header.as_bytes();
    }
    let Ok(all) = fuzz::entries(&data) else { return };
    assert!(all.iter().flatten().map(Vec::len).sum::<usize>() <= data.len());
    if let Ok(first) = fuzz::entries(&data[..data.len() * 2 / 3]) {
        assert!(all.starts_with(&first));
    }
}

/// What the crate `tar` writes comes back, whatever bytes its extended headers have.
fn written(data: &[u8]) {
    let mut bytes = Bytes(data);
    let [name, link, value] = [(); 3].map(|()| bytes.piece());
    let records = [("path", name), ("linkpath", link), ("SCHILY.xattr.user.a", value)];
    match fuzz::entries(&entry(EntryType::Continuous, &records, bytes.0)) {
        Ok(all) => assert_eq!(all, [[name, link, value, bytes.0]]),
        Err(error) => assert!(name.len().max(link.len()) > 4096, "{error}"),
    }
}

/// Layers change nothing outside their folder, and keep to the limit of bytes.
///
/// Even a faulty unpacker must not leave the scratch folder. So the input only chooses among the paths of [`path`].
fn layers(data: &[u8]) {
    let scratch = scratch();
    let outside = scratch.path().join("d/".repeat(DEPTH));
    let (root, canary) = (outside.join("root"), outside.join("a"));
    fs::create_dir_all(&root).unwrap();
    fs::write(&canary, "canary").unwrap();
    let mut layers = vec![Vec::new()];
    for [kind, size, a, b, c, d] in data.as_chunks().0.iter().take(ENTRIES_MAX) {
        let [name, link] = [[*a, *b], [*c, *d]].map(|it| path(it, &outside));
        let records = [
            ("path", name.as_bytes()),
            ("linkpath", link.as_bytes()),
            ("SCHILY.xattr.user.a", b"1"),
        ];
        layers.extend((*kind >= 128).then(Vec::new));
        let kind = KINDS[usize::from(*kind) % KINDS.len()];
        let content = vec![1; if kind.is_file() { usize::from(*size) } else { 0 }];
        layers.last_mut().unwrap().extend(entry(kind, &records, &content));
    }
    let watch = || Vec::from_iter(canary.ancestors().take(DEPTH + 2).map(status));
    let before = watch();
    let unpacked = fuzz::unpack(&layers, &root, (ENTRIES_MAX as u64, BYTES_MAX));
    assert!(!matches!(unpacked, Err(ImageError::NoRoom { .. })), "the temporary folder is full");
    assert!(watch() == before, "a layer has changed something outside its folder");
    assert!(bytes_below(&root) <= BYTES_MAX);
}

/// A start and up to three names. It climbs at most two levels, and an absolute one starts in `outside`.
fn path(choice: [u8; 2], outside: &Path) -> String {
    let choice = usize::from(u16::from_le_bytes(choice));
    let start = [".", "..", "../..", outside.to_str().unwrap()][choice % 4];
    let names = [4, 8, 12].map(|shift| NAMES[(choice >> shift & 15) % NAMES.len()]);
    [start, &names.concat()].concat()
}

fn status(path: &Path) -> Option<impl PartialEq + use<>> {
    let it = fs::symlink_metadata(path).ok()?;
    let names = fs::read_dir(path).map_or(0, Iterator::count);
    Some((it.ino(), it.mode(), it.uid(), it.nlink(), it.len(), it.modified().ok(), names))
}

fn bytes_below(path: &Path) -> u64 {
    match fs::symlink_metadata(path).unwrap() {
        it if it.is_dir() => {
            fs::read_dir(path).unwrap().map(|it| bytes_below(&it.unwrap().path())).sum()
        }
        it if it.is_file() => it.len() / it.nlink(),
        _ => 0,
    }
}

/// One entry with its extended header, and without the end of an archive.
fn entry(kind: EntryType, records: &[(&str, &[u8])], content: &[u8]) -> Vec<u8> {
    let (mut archive, mut header) = (Builder::new(Vec::new()), Header::new_gnu());
    archive.append_pax_extensions(records.iter().copied()).unwrap();
    header.set_entry_type(kind);
    header.set_size(content.len() as u64);
    header.set_mode(0o750);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, "name", content).unwrap();
    archive.get_ref().clone()
}

fn entry_seeds() -> Vec<Vec<u8>> {
    let file = |records| entry(EntryType::Regular, records, b"text");
    vec![
        file(&[("mtime", b"17.25"), ("uid", b"7"), ("gid", b"8"), ("size", b"4")]),
        file(&[
            ("GNU.sparse.major", b"1"),
            ("GNU.sparse.name", b"a"),
            ("GNU.sparse.realsize", b"9"),
        ]),
        [entry(EntryType::GNULongName, &[], b"long\0"), entry(EntryType::Symlink, &[], b"")]
            .concat(),
    ]
}

fn layer_seeds() -> Vec<Vec<u8>> {
    vec![
        // A folder with a file, a hard link to that, and a whiteout in the next layer.
        [
            [1, 0, 0x10, 0, 0, 0],
            [0, 9, 0x10, 1, 0, 0],
            [3, 0, 0x20, 0, 0x10, 1],
            [130, 0, 0x40, 0, 0, 0],
        ]
        .concat(),
        // A link to `..`, and a file behind it.
        [[2, 0, 0x20, 0, 1, 0], [0, 9, 0x20, 1, 0, 0]].concat(),
    ]
}

const KINDS: [EntryType; 5] = [
    EntryType::Regular,
    EntryType::Directory,
    EntryType::Symlink,
    EntryType::Link,
    EntryType::Fifo,
];
const NAMES: [&str; 10] =
    ["", "/a", "/b", "/.", "/.wh.a", "/.wh.b", "/.wh..wh..opq", "/.wh...", "/.wh.", "/"];
const ENTRIES_MAX: usize = 8;
/// Each link can lead two levels above the last one. A name and a whiteout add three.
const DEPTH: usize = 2 * ENTRIES_MAX + 3;
const BYTES_MAX: u64 = 600;
