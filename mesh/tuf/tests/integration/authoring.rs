//! Tests drafts that several signers sign one after another.

use hedgerow_tuf::author::{AuthorError, Repository};
use hedgerow_tuf::{Target, Versions};

use crate::forge::*;

/// One signer opens the stored repository and signs. Returns the roles that still need signatures.
fn sign_as(repository: &mut Repository, seeds: &[&[u8]], now: u64) -> Vec<String> {
    *repository = Repository::open(&repository.files(), &repository.drafts()).unwrap();
    repository.sign(&keys(&seeds.concat()), now).unwrap().into_iter().map(|it| it.role).collect()
}

#[test]
fn a_new_root_needs_two_old_keys_and_two_new_keys_on_any_days() {
    let (mut repository, mut board) = start();
    rotate(&mut repository, "root", SPARE);
    for (day, seed) in (0..).zip([ROOT[0], ROOT[0], SPARE[1], SPARE[2]]) {
        assert_eq!(sign_as(&mut repository, &[&[seed]], NOW + day * DAY)[0], "root");
    }
    assert_eq!(sign_as(&mut repository, &[&ROOT[2..]], NOW), ["timestamp"]);
    assert_eq!(board.absorb(&repository.files()), Ok(false));
    assert!(sign_as(&mut repository, &[TIMESTAMP], NOW).is_empty());
    board.absorb(&repository.files()).unwrap();
    assert_eq!(board.versions(), Versions { root: 2, timestamp: 2, snapshot: 1 });
}

#[test]
fn a_waiting_draft_holds_up_no_other_channel_and_a_change_voids_its_signatures() {
    let (mut repository, mut board) = start();
    repository.add(WEB, target("2")).unwrap();
    repository.add("canary/web", target("3")).unwrap();
    assert_eq!(
        sign_as(&mut repository, &[&STABLE[..1], CANARY, SNAPSHOT, TIMESTAMP], NOW),
        ["stable"]
    );
    board.absorb(&repository.files()).unwrap();
    assert_eq!(board.targets(), [("canary/web", &target("3")), (WEB, &target("1"))].into());

    repository.add(WEB, target("evil")).unwrap();
    assert!(repository.changes().concat().contains(target("evil").sha256().unwrap()));
    assert_eq!(sign_as(&mut repository, &[&STABLE[1..], SNAPSHOT, TIMESTAMP], NOW), ["stable"]);
}

#[test]
fn regular_signing_keeps_all_roles_fresh_for_years() {
    let (mut repository, mut board) = start();
    for now in (1..12).map(|step| NOW + step * 300 * DAY) {
        board.absorb(&release(&mut repository, "1", now)).unwrap();
        assert_eq!(board.stale_since(now + 89 * DAY), None);
    }
}

#[test]
fn a_signature_from_the_future_is_noticed_and_a_rotation_fixes_it() {
    let (mut repository, mut board) = start();
    board.absorb(&release(&mut repository, "2", NOW + 3650 * DAY)).unwrap();
    assert!(matches!(repository.sign(&keys(TIMESTAMP), NOW), Err(AuthorError::Clock { .. })));
    rotate(&mut repository, "timestamp", SPARE);
    board.absorb(&release(&mut repository, "3", NOW)).unwrap();
    assert_eq!(board.target(WEB, NOW), Ok(Some(&target("3"))));
}

#[test]
fn the_author_refuses_what_no_board_would_take() {
    let (mut repository, _) = start();
    for path in
        ["web", "stable/../x", "stable/", "/stable/x", "beta/x", "targets/x", "stable/a/b/c/d"]
    {
        assert!(repository.add(path, target("1")).is_err(), "{path}");
    }
    assert!(repository.add(WEB, Target { custom: 0.5.into(), ..target("1") }).is_err());
    assert!(repository.set_keys("root", &[], 0).is_err());
    assert!(repository.drafts().is_empty());
    repository.add(WEB, Target { custom: "x".repeat(1 << 19).into(), ..target("1") }).unwrap();
    assert!(repository.sign(&keys(&[]), NOW).is_err());
}
