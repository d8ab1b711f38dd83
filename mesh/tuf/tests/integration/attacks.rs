//! The attacks that the TUF specification names. Slow retrieval needs a transport, so the tests of the client and of
//! the boards cover that attack.

use hedgerow_tuf::author::Signer as _;
use hedgerow_tuf::{DOCUMENT_BYTES_MAX, Error, ROOTS_MAX};
use serde_json::json;

use crate::forge::*;

fn rollback_of(role: &str, offered: u64) -> Error {
    Error::Rollback { role: role.into(), offered, floor: 2 }
}

fn unsigned(role: &str, valid: u64, threshold: u64) -> Error {
    Error::Unsigned { role: role.into(), valid, threshold }
}

#[test]
fn rollback_fails_even_with_both_online_keys() {
    let (mut repository, mut board) = start();
    let (old, new) = (repository.files(), release(&mut repository, "2", NOW));
    board.absorb(&new).unwrap();
    assert_eq!(refusal(&board, &old), rollback_of("timestamp", 1));

    let mut files = old;
    forge(&mut files, "timestamp", TIMESTAMP, |it| it["version"] = 3.into());
    assert_eq!(refusal(&board, &files), rollback_of("snapshot", 1));
    files.insert("2.snapshot.json".into(), new["2.snapshot.json"].clone());
    pin(&mut files);
    assert_eq!(refusal(&board, &files), rollback_of("stable", 1));
    files.remove("1.stable.json");
    pin(&mut files);
    assert_eq!(refusal(&board, &files), rollback_of("stable", 0));
}

#[test]
fn freeze_ends_with_the_expiry_of_any_role() {
    let roles = ["root", "targets", "stable", "snapshot", "timestamp"];
    for (role, seeds) in roles.into_iter().zip([ROOT, TARGETS, STABLE, SNAPSHOT, TIMESTAMP]) {
        let ((repository, mut board), since) = (start(), NOW + DAY);
        let mut files = repository.files();
        forge(&mut files, role, seeds, |it| it["expires"] = hedgerow_tuf::date(since).into());
        pin(&mut files);
        board.absorb(&files).unwrap();
        assert_eq!(board.target(WEB, since - 1), Ok(Some(&target("1"))));
        assert_eq!(board.target(WEB, since), Err(Error::Expired { role: role.into(), since }));
        assert_eq!([board.stale_since(since - 1), board.stale_since(since)], [None, Some(since)]);
    }
}

#[test]
fn mix_and_match_fails() {
    let (mut repository, board) = start();
    let (old, other) = (repository.files(), release(&mut repository.clone(), "x", NOW));
    let mut files = release(&mut repository, "2", NOW);
    let mismatch = |role: &str| Error::Mismatch { role: role.into(), expected: 2 };
    for role in ["stable", "snapshot"] {
        let (mut files, name) = (files.clone(), format!("2.{role}.json"));
        files.insert(name.clone(), other[&name].clone());
        assert_eq!(refusal(&board, &files), mismatch(role));
        files.remove(&name);
        assert_eq!(refusal(&board, &files), Error::Missing { role: role.into() });
    }
    pin(&mut files);
    files.insert("2.stable.json".into(), old["1.stable.json"].clone());
    assert_eq!(refusal(&board, &files), mismatch("stable"));
}

#[test]
fn endless_data_meets_a_limit() {
    let (mut repository, mut board) = start();
    let mut files = release(&mut repository, "2", NOW);
    pin(&mut files);
    let padded = |files: &hedgerow_tuf::Files, name, bytes| {
        let mut files = files.clone();
        files.get_mut(name).unwrap().extend(vec![b' '; bytes]);
        assert!(matches!(refusal(&board, &files), Error::Limit { .. }), "{name}");
    };
    padded(&files, "timestamp.json", 16 << 10);
    padded(&files, "2.stable.json", DOCUMENT_BYTES_MAX);
    let mut root = signed(&files["1.root.json"]);
    for version in 2..ROOTS_MAX + 3 {
        root["version"] = version.into();
        files.insert(format!("{version}.root.json"), seal(&root, &ROOT[1..]));
    }
    padded(&files, "2.root.json", 32 << 10);
    assert!(matches!(board.absorb(&files), Err(Error::Limit { limit: ROOTS_MAX, .. })));
    assert_eq!(board.absorb(&files), Ok(true), "the next run continues");
    assert!(target("1").verify(std::io::repeat(b'1')).is_err());
}

#[test]
fn a_wrong_target_fails() {
    assert_eq!(target("1").verify(&b"1"[..]), Ok(()));
    for wrong in ["", "2", "11"] {
        assert!(target("1").verify(wrong.as_bytes()).is_err());
    }
    for hashes in [
        json!({}),
        json!({ "md5": "00" }),
        json!({ "sha256": target("1").sha256(), "sha512": "00" }),
    ] {
        let invalid =
            hedgerow_tuf::Target { hashes: serde_json::from_value(hashes).unwrap(), ..target("1") };
        assert!(invalid.verify(&b"1"[..]).is_err());
    }
}

#[test]
fn stolen_keys_below_the_threshold_sign_nothing() {
    let (mut repository, board) = start();
    let mut files = repository.files();
    let stolen = [&STABLE[..1], CANARY, SNAPSHOT, TIMESTAMP].concat();
    forge(&mut files, "stable", &stolen, |it| it["targets"][WEB] = json!(target("evil")));
    pin(&mut files);
    assert_eq!(refusal(&board, &files), unsigned("stable", 1, 2));
    for (role, name) in [("snapshot", "2.snapshot.json"), ("timestamp", "timestamp.json")] {
        files.insert(name.into(), seal(&signed(&files[name]), CANARY));
        assert_eq!(refusal(&board, &files), unsigned(role, 0, 1));
    }

    rotate(&mut repository, "root", SPARE);
    let root = signed(&release(&mut repository, "2", NOW)["2.root.json"]);
    for seeds in [[&ROOT[..1], SPARE], [ROOT, &SPARE[..1]]] {
        let files = [("2.root.json".into(), seal(&root, &seeds.concat()))].into();
        assert_eq!(refusal(&board, &files), unsigned("root", 1, 2));
    }
}

#[test]
fn a_rotation_undoes_a_fast_forward_of_version_and_time() {
    let (mut repository, mut board) = start();
    let mut files = repository.files();
    forge(&mut files, "timestamp", TIMESTAMP, |it| {
        (it["version"], it["custom"]["time"]) = (u64::MAX.into(), u64::MAX.into());
    });
    board.absorb(&files).unwrap();
    assert!(board.target(WEB, NOW).is_err());
    refusal(&board, &release(&mut repository, "2", NOW));

    rotate(&mut repository, "timestamp", SPARE);
    board.absorb(&release(&mut repository, "3", NOW)).unwrap();
    assert_eq!(board.target(WEB, NOW), Ok(Some(&target("3"))));
    assert_eq!(refusal(&board, &files), unsigned("timestamp", 0, 2));
}

#[test]
fn a_replay_changes_nothing_even_after_a_root_that_adds_a_key() {
    let (mut repository, mut board) = start();
    let (mut old, new) = (repository.files(), release(&mut repository, "2", NOW));
    assert_eq!([board.absorb(&new), board.absorb(&new)], [Ok(true), Ok(false)]);
    let replayed = [("2.root.json".into(), old["1.root.json"].clone())].into();
    assert_eq!(refusal(&board, &replayed), Error::Mismatch { role: "root".into(), expected: 2 });

    let both = [keys(TIMESTAMP)[0].public(), keys(SPARE)[0].public()];
    repository.set_keys("timestamp", &both, 1).unwrap();
    old.extend(release(&mut repository, "3", NOW).remove_entry("2.root.json"));
    assert_eq!(board.absorb(&old), Err(rollback_of("timestamp", 1)));
    assert_eq!((board.versions().root, board.target(WEB, NOW)), (2, Ok(Some(&target("2")))));
}

#[test]
fn an_equivocation_keeps_the_first_timestamp_and_reports_both() {
    let (mut repository, mut board) = start();
    let (mut one, other) =
        (release(&mut repository.clone(), "2", NOW), release(&mut repository, "x", NOW));
    board.absorb(&one).unwrap();
    let [first, second] = [&one, &other].map(|files| files["timestamp.json"].clone());
    assert_eq!(refusal(&board, &other), Error::Equivocation { version: 2, first, second });
    one.get_mut("timestamp.json").unwrap().push(b' ');
    assert_eq!(board.absorb(&one), Ok(false), "a peer without a key cannot raise the alarm");
}
