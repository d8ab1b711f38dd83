//! Fuzzes files in a board's data folder: the metric history, outboxes, memory images and edits.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a finding")]

use std::fs;
use std::path::{Component, Path};

use hedgerow::fuzz;
use hedgerow_containers::fuzz::{pack_pages, unpack_pages};
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::frame;
use rustix::param::page_size;

use crate::bytes::Bytes;
use crate::group::{Parser, scratch, texts};

pub(crate) const PARSERS: &[Parser] = &[
    ("history", history, || vec![BODY.to_vec(), history_record(BODY).repeat(2)]),
    ("outbox", outbox, || texts(&["2 {}", &outbox_line("1 [1]").repeat(2)])),
    ("page-index", page_index, || vec![[b"\x08\0\x04\0\0\0\0\0\0\0", &*index(&[(1, 1)])].concat()]),
    ("pages", pages, || texts(&["\x01\x02\0\x01\x05\x01\x04\0\0\0\0\0\0\0"])),
    ("edits", edits, || {
        texts(&[
            r#"{"new":{"name":"a/%2e.%ff","form":"File","len":1},"known":[{"name":"a"}],"names":0}"#,
        ])
    }),
];

/// Neither a strange record nor damage hides the records before and after it.
fn history(data: &[u8]) {
    let scratch = scratch();
    fuzz::append_to_history(scratch.path(), 1.0).unwrap();
    let file = scratch.path().join(".hedgerow-telemetry/000");
    fs::write(&file, [&fs::read(&file).unwrap(), &history_record(data), data].concat()).unwrap();
    let means = fuzz::append_to_history(scratch.path(), 2.0).unwrap();
    assert!(matches!(means[..], [1.0, .., 2.0]), "{means:?}");
}

fn history_record(body: &[u8]) -> Vec<u8> {
    let hash = |bytes| blake3::hash(bytes).as_bytes()[..8].to_vec();
    [&b"hrt1\0\0\0\0"[..], &(body.len() as u32).to_le_bytes(), &hash(b""), &hash(body), body]
        .concat()
}

/// Damage costs only its lines, and an acknowledged message does not come again.
fn outbox(data: &[u8]) {
    let scratch = scratch();
    let lines = ["1 first", &String::from_utf8_lossy(data), "9 last"].map(outbox_line);
    let [first, strange, last] = lines.each_ref().map(String::as_bytes);
    fs::write(scratch.path().join("1"), [first, strange, data, b"\n", last].concat()).unwrap();
    let drain = || fuzz::drain_outbox(scratch.path().into()).unwrap();
    assert!(
        matches!(&drain()[..], [(1, first), .., (9, last)] if first == "first" && last == "last")
    );
    assert_eq!(drain(), []);
    fs::write(scratch.path().join("sent"), strange).unwrap();
    drain();
}

fn outbox_line(text: &str) -> String {
    format!("{} {text}\n", &blake3::hash(text.as_bytes()).to_hex()[..16])
}

/// Any index and any table of slots give no more pages than the image has.
fn page_index(data: &[u8]) {
    let (scratch, mut bytes) = (scratch(), Bytes(data));
    let files = [(SLOTS, bytes.piece()), (INDEX, bytes.0), (PAGES, &vec![1; PAGE_BYTES_MAX])];
    let [packed, back] = ["packed", "back"].map(|it| scratch.path().join(it));
    let _ = unpack_pages(&folder(&packed, &files), &folder(&back, &[]));
    assert!(fs::read(back.join(PAGES)).unwrap_or_default().len() <= PAGE_BYTES_MAX);
}

/// The pages that CRIU writes come back, whatever table the last checkpoint has left.
fn pages(data: &[u8]) {
    let (scratch, mut bytes, mut end) = (scratch(), Bytes(data), 0);
    let runs = [(); 3].map(|()| {
        let (first, count) = (end + bytes.byte() % 16, bytes.byte() % 6);
        end = first + count;
        (first, count)
    });
    let numbers = runs.iter().flat_map(|(first, count)| *first..first + count);
    let pages = Vec::from_iter(numbers.map(|it| vec![it + 1; page_size()])).concat();
    let [from, packed, back] = ["from", "packed", "back"].map(|it| scratch.path().join(it));
    let packed = folder(&packed, &[(SLOTS, bytes.0), (PAGES, data)]);
    pack_pages(&folder(&from, &[(INDEX, &index(&runs)), (PAGES, &pages)]), &packed).unwrap();
    unpack_pages(&packed, &folder(&back, &[])).unwrap();
    assert!(fs::read(back.join(PAGES)).unwrap() == pages);
}

/// CRIU's index for runs of pages: the number of the first one, and their count.
fn index(runs: &[(u8, u8)]) -> Vec<u8> {
    let mut index = [vec![0; 8], frame::encode(&[8, 1])].concat();
    for (first, count) in runs {
        let address = usize::from(*first) * page_size();
        let [a, b, c, d] = [0, 7, 14, 21].map(|shift| (address >> shift) as u8 | 0x80);
        frame::append(&mut index, &[8, a, b, c, d & 0x7f, 16, *count]);
    }
    index
}

fn folder(path: &Path, files: &[(&str, &[u8])]) -> Folder {
    fs::create_dir(path).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(path.join(name), bytes).unwrap());
    Folder::open(path).unwrap()
}

/// No edit names a path outside its volume, and each path comes back.
fn edits(data: &[u8]) {
    let read = |lines: &[u8]| fuzz::changes(&zstd::bulk::compress(lines, 1).unwrap());
    for (path, change) in read(data).unwrap_or_default() {
        assert!(
            path.file_name().is_some()
                && path.components().all(|it| matches!(it, Component::Normal(_)))
        );
        let line = serde_json::to_vec(&change).unwrap();
        assert!(line.len() >= 64 << 10 || read(&line).unwrap()[0].0 == path);
    }
}

/// One cell of the metric `cpu`.
const BODY: &[u8] = b"\x01\x03cpu\x01\x05\x0a\0\0\x40\x40";
const INDEX: &str = "pagemap-1.img";
const PAGES: &str = "pages-1.img";
const SLOTS: &str = "pages-1.slots";
const PAGE_BYTES_MAX: usize = 64 << 10;
