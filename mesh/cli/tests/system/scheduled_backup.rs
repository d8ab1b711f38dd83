//! A job makes backups on a board that has no operator's key.

use std::fs;

use hedgerow_testkit::{Board, temp_dir, until};

use crate::harness::program::HEDGEROW;

const NOTES: &str = r#"
name = "notes"
command = ["sh", "-c", "echo $WORD > state/note; exec sleep 1000"]
state = "state"
secrets = { WORD = "tulip" }
spare = 0
place = { constraints = ["node.hostname == founder"] }
"#;

/// A service that sends the same requests as the backup job, but with a guessed token.
const IMPOSTOR: &str = r#"
name = "impostor"
command = ["sh", "-c", "PROGRAM --home ../.. backup --as-job $PWD/loot notes; HEDGEROW_SERVICE=backup PROGRAM --home ../.. backup --as-job $PWD/loot notes"]
schedule = "once"
state = "state"
spare = 0
env = { READER_TOKEN = "guess", BACKUP_PASSPHRASE = "any" }
place = { constraints = ["node.hostname == barn"] }
"#;

#[test]
fn a_board_without_a_key_makes_backups_and_notices_a_missing_disk() {
    let (founder, temp) = (Board::founder(HEDGEROW), temp_dir());
    let barn = Board::joined(&founder, "barn");
    until("a master is elected", || {
        founder.status().is_some_and(|it| it["master"].is_object() && it["up"] == 2)
    });
    fs::create_dir_all(temp.path()).unwrap();
    let impostor = IMPOSTOR.replace("PROGRAM", founder.program.to_str().unwrap());
    let path = |name: &str| temp.path().join(name).to_str().unwrap().to_owned();
    for (name, text) in
        [("notes.toml", NOTES), ("impostor.toml", &impostor), ("passphrase", "open sesame\n")]
    {
        fs::write(path(name), text).unwrap();
    }
    founder.json(&["run", &path("notes.toml")]);
    let (dir, passphrase) = (path("backups"), format!("--passphrase-file={}", path("passphrase")));
    let message = barn.try_json(&["backup", &dir, &passphrase]).failure(7, "no-operator");
    assert!(
        message.contains("backup --keys") && !temp.path().join("backups").exists(),
        "{message}"
    );
    let message = barn.try_json(&["join", &founder.operator_ticket()]).failure(7, "locked");
    assert!(message.contains("copy operator.key"), "{message}");
    let schedule =
        ["backup", &dir, &passphrase, "--schedule=0 3 * * *", "--board=barn", "--keep-last=2"];
    let job = founder.json(&schedule);
    assert_eq!(
        (&job["active"], &job["job"]["last"]["outcome"]),
        (&"barn".into(), &"succeeded".into())
    );
    assert!(!founder.text(&["show", "backup"]).out.contains("sesame"));

    founder.try_json(&["restore", "--from", &dir, "--at=yesterday"]).failure(2, "usage");
    let misspelt = founder.try_json(&["restore", "--from", &dir, &passphrase, "Notes"]);
    assert!(misspelt.failure(4, "no-such-backup").contains("only notes"));
    founder.json(&["rm", "notes"]);
    founder.json(&["restore", "--from", &dir, &passphrase]);
    assert!(founder.text(&["show", "notes", "--secrets"]).out.contains("tulip"));

    founder.try_json(&["run", &path("impostor.toml")]).failure(1, "job-failed");
    let message = founder.text(&["logs", "impostor"]).prose();
    assert!(
        message.contains("a service may not give commands") && !message.contains("has 1 service"),
        "{message}"
    );
    founder.json(&["rm", "impostor"]);

    fs::write(path("passphrase"), "typo").unwrap();
    founder.try_json(&schedule).failure(1, "job-failed");
    assert!(
        founder.text(&["show", "backup", "--secrets"]).out.contains("sesame"),
        "it works as before"
    );

    fs::write(path("passphrase"), "open sesame").unwrap();
    fs::rename(&dir, path("unmounted")).unwrap();
    founder.try_json(&schedule).failure(1, "job-failed");
    assert!(!temp.path().join("backups").exists());
}

#[test]
fn the_job_of_a_dead_board_is_replaced() {
    let (founder, temp) = (Board::founder(HEDGEROW), temp_dir());
    let mut barn = Board::joined(&founder, "barn");
    until("a master is elected", || founder.status().is_some_and(|it| it["master"].is_object()));
    fs::create_dir_all(temp.path()).unwrap();
    let path = |name: &str| temp.path().join(name).to_str().unwrap().to_owned();
    let pinned = NOTES.replace("notes", "pinned").replace("founder", "barn");
    for (name, text) in [("notes.toml", NOTES), ("pinned.toml", &pinned)] {
        fs::write(path(name), text).unwrap();
        founder.json(&["run", &path(name)]);
    }
    fs::write(path("passphrase"), "open sesame").unwrap();
    let (dir, passphrase) = (path("backups"), format!("--passphrase-file={}", path("passphrase")));
    let schedule = |more: &str| {
        founder.try_json(&["backup", &dir, "notes", &passphrase, "--schedule=0 3 * * *", more])
    };
    schedule("--board=barn").json();

    let dead = barn.id();
    barn.crash();
    until("barn is down", || founder.peer_state(&dead).is_some_and(|it| it == "down"));
    let message = founder.try_json(&["forget", "barn"]).failure(1, "still-needed");
    assert!(message.contains("--schedule") && message.contains("rm pinned --force"), "{message}");
    assert!(!message.contains("recover backup"), "{message}");

    // Neither another service nor the job for the same board is removed.
    schedule("--job=pinned").failure(4, "no-revision");
    schedule("--board=barn").failure(4, "no-revision");
    let job = schedule("--board=founder").json();
    assert_eq!(job["active"], "founder");
    assert_eq!(job["job"]["last"]["outcome"], "succeeded");

    founder.json(&["rm", "pinned", "--force"]);
    let _successor = Board::joined(&founder, "barn");
    let message = founder.text(&["forget", "barn"]).prose();
    assert!(message.starts_with("The new barn stays. The old barn ("), "{message}");
}
