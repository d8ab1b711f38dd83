//! The routes for the files of a service. `tests/browser/daily.mjs` uses them on containers.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use serde_json::{Value, json};

use super::{Caller, NONE, NOTES, founder, notes, service};

fn route(end: &str) -> String {
    format!("POST {NOTES}/files/{end}")
}

#[test]
fn a_text_is_replaced_only_in_the_version_that_was_read() {
    let founder = founder();
    let api = Caller::of(&founder, "operate");
    api.ok("POST /v1/services", service(&notes("hello")));
    let file = founder.home.join("services/notes/state/word");
    fs::write(&file, "first").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    let edit =
        |text, old: &Value| json!({"path": "word", "text": text, "replaces": old["version"]});
    let read = || api.ok(&route("read"), json!({"path": "word"}));

    let first = read();
    let second = api.ok(&route("write"), edit("second", &first));
    assert_eq!(second["version"], read()["version"]);
    assert!(api.refused(&route("write"), edit("lost", &first), 409).contains("has changed"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "second");
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);

    founder.json(&["checkpoint", "notes"]);
    let states = api.get("/v1/states/notes");
    let pinned = states["states"].as_array().unwrap().iter().find(|it| it["pinned"] == true);
    let older = json!({"path": "word", "state": pinned.unwrap()["state"]});
    assert_eq!(api.ok(&route("list"), older.clone())["entries"][0]["bytes"], 6);

    api.ok(&format!("POST {NOTES}/stop"), NONE);
    let mut third = edit("third", &second);
    third["restart"] = true.into();
    api.ok(&route("write"), third);
    assert_eq!(read()["text"], "third");
    api.ok(&route("restore"), older);
    assert_eq!(read()["text"], "second");
    assert_eq!(api.get("/v1/instances")[0]["state"], "stopped");
}

#[test]
fn a_change_that_a_service_makes_at_its_stop_is_not_overwritten() {
    let founder = founder();
    let api = Caller::of(&founder, "operate");
    let script =
        "trap 'echo last > state/word; exit' TERM; echo ready | tee state/word; sleep 600 & wait";
    let file = format!("name = 'notes'\nstate = 'state'\ncommand = ['sh', '-c', \"{script}\"]");
    api.ok("POST /v1/services", service(&file));
    super::has_logged(&api, "notes", "ready");
    let version = api.ok(&route("read"), json!({"path": "word"}))["version"].take();
    let edit = json!({"path": "word", "text": "mine", "replaces": version, "restart": true});
    assert!(api.refused(&route("write"), edit, 409).contains("has changed"));
    assert_eq!(api.get("/v1/instances")[0]["state"], "running");
}

#[test]
fn a_text_can_be_read_at_each_moment_of_a_restart() {
    let founder = founder();
    let api = Caller::of(&founder, "operate");
    api.ok("POST /v1/services", service(&notes("hello")));
    fs::write(founder.home.join("services/notes/state/word"), "first").unwrap();
    std::thread::scope(|scope| {
        let restarts =
            scope.spawn(|| (0..4).for_each(|_| drop(founder.json(&["restart", "notes"]))));
        while !restarts.is_finished() {
            assert_eq!(api.ok(&route("read"), json!({"path": "word"}))["text"], "first");
        }
    });
}

#[test]
fn only_an_operator_gets_files_and_only_those_of_the_service() {
    let founder = founder();
    let (api, reader) = (Caller::of(&founder, "operate"), Caller::of(&founder, "read"));
    api.ok("POST /v1/services", service(&notes("hello")));
    let state = founder.home.join("services/notes/state");
    let large = json!("x".repeat(300_000));
    fs::write(state.join("large"), large.to_string()).unwrap();
    fs::write(state.join("binary"), [0xff, 0]).unwrap();
    fs::write(founder.home.join("outside"), "1").unwrap();
    symlink(founder.home.join("outside"), state.join("link")).unwrap();
    fs::create_dir(state.join("many")).unwrap();
    (0..5001).for_each(|it| fs::write(state.join(format!("many/{it}")), "").unwrap());
    let at = |path| json!({"path": path});

    assert_eq!(api.ok(&route("download"), at("large")), large);
    assert!(api.refused(&route("read"), at("large"), 409).contains("256"));
    assert!(api.refused(&route("read"), at("binary"), 409).contains("UTF-8"));
    api.refused(&route("download"), at("many"), 400);
    let many = api.ok(&route("list"), at("many"));
    assert_eq!((many["entries"].as_array().unwrap().len(), &many["is_cut"]), (5000, &json!(true)));
    for missing in ["link", "absent"] {
        api.refused(&route("download"), at(missing), 404);
    }
    for wrong in ["../../../outside", "/large", "many//0", ".hedgerow-files.json"] {
        api.refused(&route("download"), at(wrong), 422);
    }
    for end in ["list", "read", "download", "write", "restore"] {
        reader.refused(&route(end), at("large"), 403);
    }
    reader.refused(&format!("POST {NOTES}/backups/list"), NONE, 403);
    let no_job = json!({"backup": {"job": "notes", "id": "01234567"}});
    assert!(api.refused(&route("list"), no_job, 404).contains("not a job"));
}
