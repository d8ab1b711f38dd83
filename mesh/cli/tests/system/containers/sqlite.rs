//! No command changes half of a database.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hedgerow_testkit::{finish, has_programs, until};

use super::shells::Shells;

const APP: [(&str, &str, &str); 1] = [("app", "'./config:/config'", "")];

/// A service with a database in WAL mode, which begins with one row.
struct Shop {
    shells: Shells,
    /// The database beside the compose file.
    original: PathBuf,
}

impl Shop {
    fn new() -> Option<Self> {
        has_programs(&["sqlite3"]).then_some(())?;
        let shells = Shells::with_programs(1, "", "sqlite3")?;
        let shop = Self { original: shells.folder("shop/config").join("app.db"), shells };
        shop.edit("pragma journal_mode = wal; create table t(v); insert into t values (1)");
        shop.shells.try_run("shop", &APP, &[]).json();
        Some(shop)
    }

    fn edit(&self, sql: &str) {
        let mut sqlite = Command::new("sqlite3");
        sqlite.arg(&self.original).arg(sql);
        assert_eq!(finish(sqlite, "").code, Some(0));
    }

    /// Leaves the commits in the WAL.
    fn query(&self, sql: &str) -> String {
        let line = format!("sqlite3 /config/app.db '.dbconfig no_ckpt_on_close on' '{sql}'");
        Vec::from_iter(self.shells.inside("app", &line).lines().skip(1)).join(" ")
    }

    fn insert(&self, count: u32) {
        let sql = format!("insert into t select randomblob(900) from generate_series(1, {count})");
        assert_eq!(self.query(&sql), "");
    }

    fn rows(&self) -> String {
        self.query("select count(*) from t; pragma integrity_check")
    }
}

#[test]
fn a_database_is_restored_and_copied_with_its_wal_while_its_container_is_stopped() {
    let Some(shop) = Shop::new() else { return };
    let board = &shop.shells.boards[0];
    let hold_open = || shop.shells.inside("app", "exec 7>> /config/app.db; run=old");
    let has_restarted = || shop.shells.inside("app", "echo $run") == "\n";
    shop.insert(20);
    board.json(&["checkpoint", "shop"]);
    until("it has a state", || board.states("shop")["states"][0].is_object());
    let state = board.states("shop")["states"][0]["state"].as_str().unwrap().to_owned();
    let restore =
        |path| board.try_json(&["restore", "shop", "--at", &state, "--path", path, "--yes"]);
    shop.query("pragma wal_checkpoint(truncate)");
    shop.insert(300);

    // Another file needs no stop.
    hold_open();
    fs::write(shop.shells.path("note"), "text").unwrap();
    for _ in 0..2 {
        assert_eq!(
            board.text(&["cp", shop.shells.path("note").to_str().unwrap(), "shop:/config"]).code,
            Some(0)
        );
    }
    restore("/config/app.db-wal").failure(2, "usage");
    assert!(!has_restarted());

    restore("/config/app.db").json();
    assert!(has_restarted());
    assert_eq!(shop.rows(), "21 ok");

    hold_open();
    let copied = board.text(&["cp", shop.original.to_str().unwrap(), "shop:/config"]);
    assert!(copied.code == Some(0) && has_restarted(), "{copied:?}");
    assert_eq!(shop.rows(), "1 ok");

    // The destination lies above the volume, and the removed database has left its WAL.
    let copy = || board.text(&["cp", shop.original.parent().unwrap().to_str().unwrap(), "shop:/"]);
    shop.insert(300);
    hold_open();
    assert_eq!(copy().code, Some(1));
    shop.shells.inside("app", "exec 7>&-; busybox rm /config/app.db");
    assert_eq!(copy().code, Some(0));
    assert_eq!(shop.rows(), "1 ok");
}

#[test]
fn an_edit_conflicts_with_commits_that_are_only_in_the_wal() {
    let Some(shop) = Shop::new() else { return };
    let run = |options: &[&str]| shop.shells.try_run("shop", &APP, options);
    assert_eq!(shop.rows(), "1 ok");
    shop.edit("update t set v = 2");
    run(&[]).json();
    assert_eq!(shop.query("select v from t"), "2");

    shop.insert(300);
    shop.edit("insert into t values (randomblob(9000))");

    assert!(run(&[]).failure(1, "leaves-data").contains("app.db-wal"));
    assert_eq!(shop.rows(), "301 ok");

    run(&["--set-aside"]).json();
    assert_eq!(shop.rows(), "2 ok");

    // Neither does a removal take the file away from under its WAL.
    shop.insert(5);
    fs::rename(&shop.original, shop.original.with_file_name("other.db")).unwrap();
    run(&[]).json();
    assert_eq!(shop.rows(), "7 ok");
}

#[test]
fn a_wal_leaves_a_service_with_its_database_and_enters_none_without_it() {
    let Some(shop) = Shop::new() else { return };
    let board = &shop.shells.boards[0];
    let original = shop.original.to_str().unwrap();
    let fetch = || board.text(&["cp", "shop:/config/app.db", original]);
    shop.insert(20);
    assert!(fetch().err.contains("warning: the service runs"));

    shop.shells.stop("shop");
    assert_eq!(fetch().code, Some(0));
    let wal = format!("{original}-wal");
    let refused = board.text(&["cp", &wal, "shop:/config"]);
    assert!(refused.code == Some(1) && refused.err.contains("corrupt"), "{refused:?}");

    shop.edit("insert into t values (2)");
    shop.shells.try_run("shop", &APP, &[]).json();
    assert_eq!(shop.rows(), "22 ok");
}
