//! What the diagnostic archive of `hedgerow bundle` contains, and what it must not contain.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;

use flate2::read::GzDecoder;
use hedgerow_testkit::{Board, temp_dir, until};

use crate::harness::program::{HEDGEROW, file, mode};

/// Each secret has the word `planted`.
const SERVICE: &str = r#"name = "web"
command = ["sh", "-c", "echo hello from web; echo x$DB; echo $NOTIFY $SMTP; echo TICKET; sleep 600"]
env = { SMTP = "planted-mail", NOTIFY = "https://example.org/planted-hook", ADMIN_PASSWORD = "planted-word" }
[secrets]
DB = "planted-secret"
"#;
const SETTINGS: &str = r#"preset = "wan"
# was: planted-comment
[registries]
https_proxy = "http://me:planted-proxy@127.0.0.1:9"
[[alert]]
url = "http://127.0.0.1:9/planted-url"
header = "Authorization: Bearer planted-token"
after = "1h"
[[alert]]
command = ["true", "planted-argument"]
after = "1h"
"#;

/// Creates a bundle, and returns the content of each file in it by name.
fn bundle(from: &Board, flags: &[&str]) -> BTreeMap<String, String> {
    let dir = temp_dir();
    let path = dir.path().join("bundle.tar.gz");
    let args = [&["bundle", path.to_str().unwrap()], flags].concat();
    from.json(&args);
    assert_eq!(mode(&path), 0o600);
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(path).unwrap()));
    let parts = archive.entries().unwrap().map(Result::unwrap).map(|mut entry| {
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        (entry.path().unwrap().to_str().unwrap().replace("hedgerow-bundle/", ""), text)
    });
    parts.collect()
}

#[test]
fn a_bundle_has_no_secret_and_is_also_made_while_the_board_is_down() {
    let mut board = Board::founder(HEDGEROW);
    let (client, ticket) = (board.client(), board.ticket());
    fs::write(board.home.join("hedgerow.toml"), SETTINGS).unwrap();
    board.json(&["run", &file(&board, &SERVICE.replace("TICKET", &ticket))]);
    until("it has written its secrets", || board.text(&["logs", "web"]).out.contains("hedge1"));
    let keys = ["identity.key", "root.key", "operator.key"]
        .map(|name| fs::read(board.home.join(name)).unwrap());
    let keys = keys.map(|key| String::from_utf8_lossy(&key).trim().to_owned());
    let is_clean = |parts: &BTreeMap<String, String>| {
        for (name, text) in parts {
            for secret in keys.iter().map(String::as_str).chain(["planted", &ticket[6..]]) {
                assert!(!text.contains(secret), "{name} has {secret}: {text}");
            }
        }
    };

    for from in [&board, &client] {
        let parts = bundle(from, &["--logs"]);
        is_clean(&parts);
        for part in
            ["program", "status", "nodes", "details", "events", "updates", "alerts", "doctor"]
        {
            assert!(parts.contains_key(&format!("{part}.json")), "{}", parts["README.txt"]);
        }
        assert!(parts["services/web/revisions.txt"].contains("ADMIN_PASSWORD"));
        assert!(parts["services/web/log.txt"].contains("hello from web"));
    }

    board.json(&["stop", "web"]);
    until("the order is on the disk", || {
        fs::read_to_string(board.home.join(".hedgerow-events"))
            .unwrap()
            .contains("web was deployed")
    });
    for key in ["root.key", "operator.key"] {
        fs::remove_file(board.home.join(key)).unwrap();
    }
    let parts = bundle(&board, &["--logs"]);
    is_clean(&parts);
    assert!(parts["services/web/log.txt"].contains("hello from web"));

    board.crash();
    let parts = bundle(&board, &[]);
    is_clean(&parts);
    assert!(parts["README.txt"].contains("MISSING status.json: no hedgerow runs"), "{parts:?}");
    assert!(
        parts["events.json"].contains("web was deployed") && parts["hedgerow.toml"].contains("wan")
    );
    assert!(!parts.contains_key("services/web/log.txt"));
}
