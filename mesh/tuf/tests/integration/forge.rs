//! A valid repository, and helpers that forge documents with stolen keys.

use data_encoding::HEXLOWER;
use hedgerow_tuf::author::{Key, Repository, Signer as _};
use hedgerow_tuf::{Error, Files, Target, Trusted, Versions, canonical, file_name};
use serde_json::{Value, json};

pub(crate) const NOW: u64 = 1_800_000_000;
pub(crate) const DAY: u64 = 86_400;
pub(crate) const WEB: &str = "stable/web";

// The seeds of the keys of each role.
pub(crate) const ROOT: &[u8] = &[1, 2, 3];
pub(crate) const TARGETS: &[u8] = &[4];
pub(crate) const SNAPSHOT: &[u8] = &[5];
pub(crate) const TIMESTAMP: &[u8] = &[6];
pub(crate) const CANARY: &[u8] = &[7];
pub(crate) const STABLE: &[u8] = &[8, 9];
pub(crate) const SPARE: &[u8] = &[10, 11, 12];

pub(crate) fn keys(seeds: &[u8]) -> Vec<Key> {
    seeds.iter().map(|seed| Key::from_seed([*seed; 32])).collect()
}

pub(crate) fn target(content: &str) -> Target {
    Target::of(content.as_bytes(), json!({ "hook": "true" })).unwrap()
}

/// A repository whose target [`WEB`] is "1", and a board that has it. `root` and `stable` need two signatures.
pub(crate) fn start() -> (Repository, Trusted) {
    let mut repository = Repository::default();
    let roles = ["root", "targets", "snapshot", "timestamp", "canary", "stable"];
    for (role, seeds) in roles.into_iter().zip([ROOT, TARGETS, SNAPSHOT, TIMESTAMP, CANARY, STABLE])
    {
        rotate(&mut repository, role, seeds);
    }
    let files = release(&mut repository, "1", NOW);
    let mut board = Trusted::new(&files["1.root.json"]).unwrap();
    assert_eq!(board.absorb(&files), Ok(true));
    (repository, board)
}

pub(crate) fn rotate(repository: &mut Repository, role: &str, seeds: &[u8]) {
    let public: Vec<_> = keys(seeds).iter().map(Key::public).collect();
    repository.set_keys(role, &public, seeds.len().min(2) as u64).unwrap();
}

pub(crate) fn release(repository: &mut Repository, content: &str, now: u64) -> Files {
    repository.add(WEB, target(content)).unwrap();
    assert_eq!(repository.sign(&keys(&Vec::from_iter(1..=12)), now).unwrap(), []);
    repository.files()
}

pub(crate) fn stored(board: &Trusted) -> Files {
    board.files_since(Versions::default())
}

/// Checks that the board refuses the files and stays as it was.
#[track_caller]
pub(crate) fn refusal(board: &Trusted, files: &Files) -> Error {
    let mut after = board.clone();
    let error = after.absorb(files).unwrap_err();
    assert!(stored(&after) == stored(board) && after.floors() == board.floors(), "{error}");
    error
}

pub(crate) fn signed(raw: &[u8]) -> Value {
    serde_json::from_slice::<Value>(raw).unwrap()["signed"].take()
}

pub(crate) fn seal(signed: &Value, seeds: &[u8]) -> Vec<u8> {
    let message = canonical(signed);
    let sign = |key: &Key| json!({ "keyid": key.public().id(), "sig": HEXLOWER.encode(&key.sign(&message).unwrap()) });
    let signatures: Value = keys(seeds).iter().map(sign).collect();
    json!({ "signed": signed, "signatures": signatures }).to_string().into()
}

/// Adds the next version of `role`, changed and signed by `seeds`.
pub(crate) fn forge(files: &mut Files, role: &str, seeds: &[u8], change: impl FnOnce(&mut Value)) {
    let of_role = files.iter().filter(|(name, _)| name.ends_with(&file_name(role, None)));
    let mut next =
        of_role.map(|(_, raw)| signed(raw)).max_by_key(|it| it["version"].as_u64()).unwrap();
    next["version"] = (next["version"].as_u64().unwrap() + 1).into();
    change(&mut next);
    let version = next["version"].as_u64().filter(|_| role != "timestamp");
    files.insert(file_name(role, version), seal(&next, seeds));
}

/// Adds a snapshot and a timestamp that pin the newest files, without hashes.
pub(crate) fn pin(files: &mut Files) {
    let names = files.keys().filter_map(|name| name.split_once('.'));
    let roles = names.filter_map(|(version, file)| Some((file, version.parse::<u64>().ok()?)));
    let meta: Value = roles
        .filter(|(file, _)| !["root.json", "snapshot.json"].contains(file))
        .map(|(file, version)| (file, json!({ "version": version })))
        .collect();
    let mut version = Value::Null;
    forge(files, "snapshot", SNAPSHOT, |it| (it["meta"], version) = (meta, it["version"].clone()));
    forge(files, "timestamp", TIMESTAMP, |it| {
        it["meta"]["snapshot.json"] = json!({ "version": version })
    });
}
