//! Fuzzes backups: packs and their hints, records, and the addresses of targets.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a finding")]

use std::fs;
use std::path::Path;

use hedgerow_backup::{Backup, Repository, Target, fuzz};

use crate::bytes::Bytes;
use crate::group::{Parser, scratch, texts};

pub(crate) const PARSERS: &[Parser] = &[
    ("packs", packs, || {
        texts(&[
            "\0\0\x01\x09\0",
            "\x01\0\x02\x40\0\x10\0\x01",
            "\x02\0\0\0\0\x05\0\x40",
            "\x03\x01\x03\0\x01\x01\0\x01",
        ])
    }),
    ("record", record, || texts(&[RECORD])),
    ("target", target, || {
        texts(&[
            "pi@nas:a/b",
            "sftp://pi@[::1]:22/~/a",
            "s3://b/a",
            "s3:https://host.invalid/b/a",
            "./a:b",
        ])
    }),
];

/// One of two packs is damaged, before or after its encryption. No read gives wrong bytes, and no hint hides an intact blob.
fn packs(data: &[u8]) {
    let (scratch, mut bytes) = (scratch(), Bytes(data));
    let (repository, folder) = fuzz::repository(scratch.path(), "set");
    let (stage, cut, hinted, expected) =
        (bytes.below(4), bytes.byte(), bytes.byte(), bytes.short());
    let damage = |at: usize, piece: &mut Vec<u8>| {
        if at == stage {
            for [low, high, mask] in bytes.0.as_chunks().0 {
                let at = usize::from(u16::from_le_bytes([*low, *high])) % piece.len();
                piece[at] ^= mask;
            }
            piece.truncate(piece.len().saturating_sub(cut.into()));
        }
    };
    let blobs = ["first", "second", "shared", "last"].map(|it| it.repeat(9).into_bytes());
    let names = ["a", "b", "c"].map(|it| it.repeat(32));
    write_pack(&repository, &format!("data/{folder}/{}", names[0]), &blobs[..3], &damage);
    write_pack(&repository, &format!("data/{folder}/{}", names[1]), &blobs[2..], &|_, _| {});
    let mut lazy = repository.lazy_pack_set("set").unwrap();
    let hint = (0..3).filter(|bit| hinted >> bit & 1 == 1).map(|bit| names[bit].clone());
    lazy.hint(&Vec::from_iter(hint), expected.into());
    let mut eager = repository.pack_set("set").unwrap();
    for (index, blob) in blobs.iter().enumerate() {
        let read = [&mut lazy, &mut eager].map(|it| it.chunk(blake3::hash(blob).as_bytes()).ok());
        assert_eq!(read[0], read[1]);
        let may_be_lost = stage != 0 && index < 2;
        assert!(read[0].as_ref().map_or(may_be_lost, |it| it == blob));
    }
}

/// `damage` gets the plain index as stage 1, each plain blob as stage 2, and the file as stage 3.
fn write_pack(
    repository: &Repository,
    file: &str,
    blobs: &[Vec<u8>],
    damage: &dyn Fn(usize, &mut Vec<u8>),
) {
    let (mut pack, mut index) = (Vec::new(), Vec::new());
    let mut append = |stage, label: &[u8], mut piece: Vec<u8>| {
        damage(stage, &mut piece);
        fuzz::seal(repository, (file, pack.len() as u32), label, &mut piece);
        pack.extend(&piece);
        (piece.len() as u32).to_le_bytes()
    };
    for (blob, form) in blobs.iter().zip([0, 1, 1]) {
        let stored = if form == 0 { blob.clone() } else { zstd::bulk::compress(blob, 1).unwrap() };
        let id = fuzz::blob_id(repository, blob);
        index.extend(id.into_iter().chain(append(2, &id, [vec![form], stored].concat())));
    }
    let length = append(1, b"index", index);
    pack.extend(length);
    damage(3, &mut pack);
    write(repository, file, &pack);
}

/// Each record is listed, either as a backup or as a fault.
fn record(data: &[u8]) {
    let (scratch, id) = (scratch(), "a".repeat(32));
    let (repository, _) = fuzz::repository(scratch.path(), "");
    let (file, mut bytes) = (format!("backups/{id}"), zstd::bulk::compress(data, 1).unwrap());
    fuzz::seal(&repository, (&file, 0), &[], &mut bytes);
    write(&repository, &file, &bytes);
    let listing = repository.list().unwrap();
    assert_eq!(listing.backups.len() + listing.faults.len(), 1);
    for mut backup in listing.backups {
        assert_eq!(std::mem::take(&mut backup.id), id);
        assert_eq!(
            serde_json::from_slice::<Backup>(&serde_json::to_vec(&backup).unwrap()).unwrap(),
            backup
        );
    }
}

/// The address that a target shows names that target. No error shows a password. Parsing sends nothing.
fn target(data: &[u8]) {
    let parse = |typed: &Path| Target::parse_with(typed, &|_| None);
    let text = String::from_utf8_lossy(data);
    if let Ok(target) = parse(Path::new(&*text)) {
        let again = parse(target.path()).unwrap();
        assert_eq!((again.path(), again.is_folder()), (target.path(), target.is_folder()));
    }
    let password = blake3::hash(data).to_string();
    let refused = parse(format!("sftp://pi:{text}{password}@nas/a").as_ref()).unwrap_err();
    assert!(!refused.to_string().contains(&password));
}

fn write(repository: &Repository, file: &str, bytes: &[u8]) {
    let path = repository.path().join(file);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

const RECORD: &str = r#"{"number":1,"time":2,"mesh":"m","is_whole_mesh":true,"services":[{"name":"a","has_images":false,
"items":[{"name":"state 0","shelf":"s","bytes":1,"chunk_bytes":2,"content":[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0]}]}]}"#;
