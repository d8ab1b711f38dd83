//! No command merges two versions of a data folder of PostgreSQL. Plain files stand in for those of the server.

use std::fs;

use hedgerow_testkit::until;

use super::shells::Shells;
use crate::harness::program::FailsWith as _;

const APP: [(&str, &str, &str); 1] = [("app", "'./pg:/pg'", "")];
const FILES: [&str; 5] =
    ["PG_VERSION", "base/1/PG_VERSION", "base/1/100", "global/pg_control", "pg_wal/01"];

#[test]
fn a_database_of_postgres_is_restored_and_copied_as_a_whole_or_not_at_all() {
    let Some(shells) = Shells::new(1, "") else { return };
    let (board, folder) = (&shells.boards[0], shells.folder("shop/pg"));
    let write = |text: &str| {
        for path in FILES.map(|name| folder.join(name)) {
            fs::create_dir_all(path.parent().unwrap())
                .and_then(|()| fs::write(path, text))
                .unwrap();
        }
    };
    let inside = |line: &str| shells.inside("app", &format!("cd /pg; {line}; cd /"));
    let work =
        || inside("printf live | busybox tee base/1/200 pg_wal/02 > global/pg_control; run=old");
    let database = || inside("cat global/* base/1/* pg_wal/*; echo $run");
    let cp =
        |name: &str, to: &str| board.text(&["cp", &format!("{}/{name}", folder.display()), to]);
    write("a");
    shells.try_run("shop", &APP, &[]).json();
    board.json(&["checkpoint", "shop"]);
    until("it has a state", || board.states("shop")["states"][0].is_object());
    let state = board.states("shop")["states"][0]["state"].as_str().unwrap().to_owned();
    let restore =
        |path| board.try_json(&["restore", "shop", "--at", &state, "--path", path, "--yes"]);

    // Settings are no part of the database, and a new data folder has nothing to merge with.
    work();
    fs::write(folder.join("pg_hba.conf"), "trust").unwrap();
    assert_eq!(cp("pg_hba.conf", "shop:/pg").code, Some(0));
    assert_eq!(cp(".", "shop:/pg/spare").code, Some(0));
    assert!(cp("base/1/100", "shop:/pg/base/1").err.contains("PostgreSQL"));
    assert_eq!(database(), "livealiveaaliveold\n");
    restore("/pg/base").fails_with(1, "failed", "PostgreSQL");
    assert_eq!(database(), "livealiveaalive\n");

    // Each of these files has a header and one block, so the archive ends between two entries, before `pg_wal/01`.
    let archive = format!("tar -c -C shop/pg {} | head -c 4096", FILES.join(" "));
    let program = format!("{} --home {}", board.program.display(), board.home.display());
    let refused = shells.on_board(&format!("{archive} | {program} cp - shop:/pg 2>&1 || true"));
    assert_eq!(database(), "livealiveaalive\n", "{refused}");

    inside("mkdir pg_dumps");
    restore("/pg").json();
    assert_eq!(inside("ls -d pg_dumps"), "pg_dumps\n");
    assert_eq!(database(), "aaaa\n");
    assert_eq!(inside("cat pg_hba.conf; ls -A | busybox grep hedgerow"), "trust");
    let listed = board.json(&["prune", "shop", "--dry-run"]);
    let archive =
        listed["items"].as_array().unwrap().iter().find(|it| it["reason"] == "overwritten");
    let archive = archive.unwrap()["path"].as_str().unwrap();
    assert_eq!(shells.on_board(&format!("tar -xOf {archive} --wildcards '*pg_wal/02'")), "live");

    work();
    write("b");
    shells.try_run("shop", &APP, &["--set-aside"]).fails_with(1, "leaves-data", "cp -a");
    inside("busybox chown 70 .");
    assert_eq!(cp(".", "shop:/pg").code, Some(0));
    assert_eq!(database(), "bbbb\n");
    assert_eq!(inside("busybox stat -c %u base base/1/100"), "70\n70\n");
}
