//! Wrong clocks and damaged storage.

use hedgerow_tuf::{Error, Trusted};

use crate::forge::*;

#[test]
fn a_clock_in_the_past_installs_and_cannot_undo_an_expiry_that_signed_time_proves() {
    for clock in [0, NOW - 10 * DAY] {
        let (mut repository, mut board) = start();
        assert_eq!((board.now(clock), board.target(WEB, clock)), (NOW, Ok(Some(&target("1")))));
        let later = NOW + 3 * 365 * DAY;
        repository.sign(&keys(&[SNAPSHOT, TIMESTAMP].concat()), later).unwrap();
        let mut files = repository.files();
        board.absorb(&files).unwrap();
        forge(&mut files, "timestamp", TIMESTAMP, |it| it["custom"]["time"] = NOW.into());
        board.absorb(&files).unwrap();
        let board = Trusted::restore(&stored(&board), [&board.floors(), &[]]).unwrap();
        assert!(
            matches!(board.target(WEB, clock), Err(Error::Expired { role, .. }) if role == "stable")
        );
    }
}

#[test]
fn a_clock_ten_years_ahead_installs_nothing_relays_all_and_leaves_no_trace() {
    let (repository, board) = start();
    assert!(matches!(board.target(WEB, NOW + 3650 * DAY), Err(Error::Expired { .. })));
    assert_eq!(stored(&board), repository.files());
    assert_eq!(board.target(WEB, NOW), Ok(Some(&target("1"))));
}

#[test]
fn one_copy_of_the_floors_stops_a_rollback_whichever_document_is_damaged() {
    let (mut repository, mut board) = start();
    let (outdated, first) = (board.floors(), repository.files());
    rotate(&mut repository, "timestamp", SPARE);
    let [second, third] = ["2", "3"].map(|content| release(&mut repository, content, NOW));
    board.absorb(&third).unwrap();
    let good = board.floors();
    let flipped = String::from_utf8_lossy(&good).replace(r#""timestamp":3"#, r#""timestamp":7"#);
    for floors in [[&good[..], flipped.as_bytes()], [&good[..70], &good], [&outdated, &good]] {
        for name in third.keys() {
            let mut files = third.clone();
            files.get_mut(name).unwrap().truncate(99);
            let mut board = Trusted::restore(&files, floors).unwrap();
            assert!(board.absorb(&first).is_err() && board.absorb(&second).is_err(), "{name}");
            board.absorb(&third).unwrap();
            assert_eq!(board.target(WEB, NOW), Ok(Some(&target("3"))));
        }
    }
    assert_eq!(Trusted::restore(&third, [&[], &[]]).unwrap().floors(), good);
}

#[test]
fn retired_keys_stay_retired_when_the_newest_root_is_lost() {
    let (mut repository, mut board) = start();
    let mut files = repository.files();
    rotate(&mut repository, "root", SPARE);
    board.absorb(&release(&mut repository, "2", NOW)).unwrap();
    let board = Trusted::restore(&files, [&board.floors(), &[]]).unwrap();
    assert_eq!(
        refusal(&board, &files),
        Error::Rollback { role: "root".into(), offered: 1, floor: 2 }
    );
    forge(&mut files, "root", ROOT, |_| {});
    assert!(matches!(refusal(&board, &files), Error::Mismatch { .. }));
}

#[test]
fn a_root_that_arrives_alone_withdraws_the_targets_of_a_retired_key() {
    let (mut repository, mut board) = start();
    let mut neighbour = board.clone();
    rotate(&mut repository, "targets", SPARE);
    let mut files = release(&mut repository, "2", NOW);
    neighbour.absorb(&files).unwrap();
    files.remove("timestamp.json");
    board.absorb(&files).unwrap();
    assert!(board.targets().is_empty() && board.target(WEB, NOW).is_err());
    board.absorb(&neighbour.files_since(board.versions())).unwrap();
    assert_eq!(stored(&board), stored(&neighbour));
}
