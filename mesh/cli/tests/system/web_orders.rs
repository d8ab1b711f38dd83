//! Orders as JSON, over TCP.

mod caller;
mod files;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use hedgerow_testkit::{Board, finish, process_ids, until};
use serde_json::{Value, json};

use self::caller::Caller;
use crate::harness::boards::shut_down;
use crate::harness::containers::Home;
use crate::harness::program::HEDGEROW;

const NONE: Value = Value::Null;
const NOTES: &str = "/v1/services/notes";

/// The first board of a mesh, with the API, and with an environment variable that no submitted file may read.
fn founder() -> Board {
    let mut board = Board::initialized(HEDGEROW);
    let mut up = board.up_command("founder");
    up.args(["--api", "127.0.0.1:0"]).env("OF_THE_SERVER", "nettle");
    board.up_as(up);
    until("a master is elected", || board.status().unwrap()["master"].is_object());
    board
}

/// A service that prints only one line, because the log does not keep the order between standard output and standard
/// error.
fn notes(greeting: &str) -> String {
    format!(
        r#"name = "notes"
command = ["sh", "-c", "echo \"{greeting} <b>$(cat state/word 2>/dev/null)</b>\"; exec sleep 600"]
state = "state"
replicate = {{ every = "1h" }}
secrets = {{ WORD = "tulip" }}
"#
    )
}

/// Removes the service `each`, and waits until its shims have ended. A service that runs everywhere needs no lease, so
/// it would outlive the boards of the test.
fn remove_each(boards: &[Board]) {
    boards[0].json(&["rm", "each"]);
    for board in boards {
        let live = fs::read_link(board.home.join("run/live")).unwrap_or(board.home.clone());
        let is_shim = |id: u32| {
            let line = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
            line.split('\0').map(Path::new).any(|word| {
                word.ends_with("each.1000")
                    && (word.starts_with(&live) || word.starts_with(&board.home))
            })
        };
        until("the shims of `each` have ended", || !process_ids().any(is_shim));
    }
}

fn service(file: &str) -> Value {
    json!({"kind": "service", "file": file})
}

fn has_logged(api: &Caller, name: &str, text: &str) {
    until(text, || {
        let (_, lines) = api.ask(&format!("GET /v1/services/{name}/logs"), NONE);
        lines.as_array().into_iter().flatten().any(|it| it["text"] == text)
    });
}

#[test]
fn a_run_after_a_removal_can_ask_about_the_data_and_continue_with_it() {
    let founder = founder();
    let api = Caller::of(&founder, "operate");
    let with = |data: &str| json!({"kind": "service", "file": notes("hello"), "data": data});
    api.ok("POST /v1/services", with("ask"));
    fs::write(founder.home.join("services/notes/state/word"), "kept").unwrap();
    founder.json(&["rm", "notes"]);
    assert!(api.refused("POST /v1/services", with("ask"), 409).contains("founder has data"));
    api.ok("POST /v1/services", with("resume"));
    has_logged(&api, "notes", "hello <b>kept</b>");
}

#[test]
fn the_api_covers_the_lifecycle_of_a_service() {
    let founder = founder();
    let (api, reader) = (Caller::of(&founder, "operate"), Caller::of(&founder, "read"));
    let post = |end: &str, body| api.ok(&format!("POST {NOTES}/{end}"), body);
    let state = || api.get("/v1/instances")[0].clone();

    let events: Vec<_> = api.events("POST /v1/services", service(&notes("hello"))).collect();
    assert!(events.iter().any(|(name, it)| name == "progress" && it["kind"] == "step"));
    let (name, done) = events.last().unwrap();
    assert_eq!((&**name, &done["instance"]["active"]), ("done", &json!("founder")), "{done}");
    has_logged(&reader, "notes", "hello <b></b>");

    let mut edit = post("source", NONE);
    assert_eq!(edit["file"], notes("hello"));
    edit["file"] = notes("moin").replace("tulip", "aster").into();
    api.ok(&format!("PUT {NOTES}"), edit.clone());
    assert!(api.refused(&format!("PUT {NOTES}"), edit, 409).contains("from revision 1 to 2"));
    has_logged(&reader, "notes", "moin <b></b>");
    let seen = ["revisions", "revisions/1", "revisions/2", "diff", "diff?from=2&to=1"]
        .map(|end| reader.get(&format!("{NOTES}/{end}")));
    assert_eq!((&seen[0][1]["number"], &seen[0][1]["is_present"]), (&json!(2), &json!(true)));
    assert!(seen[3]["diff"].as_str().unwrap().contains("+env.WORD = <hidden>"), "{}", seen[3]);
    let all = json!(seen).to_string();
    assert!(!all.contains("tulip") && !all.contains("aster"), "{all}");
    reader.refused(&format!("POST {NOTES}/source"), NONE, 403);
    let hidden = service(seen[2]["files"][0]["text"].as_str().unwrap());
    assert!(api.refused(&format!("PUT {NOTES}"), hidden, 422).contains("line 5"));
    assert_eq!(post("rollback", json!({"with_data": true}))["revision"], 1);

    let (ticket, mut guest) = (api.ok("POST /v1/tickets", NONE), Board::new(HEDGEROW));
    guest.join(ticket["ticket"].as_str().unwrap());
    guest.up("guest");
    until("it is protected", || state()["ready"] == true);
    api.ok("POST /v1/revocations", json!({"ticket": ticket["id"]}));
    let tickets = reader.get("/v1/tickets");
    assert!(!tickets.to_string().contains(ticket["ticket"].as_str().unwrap()));
    assert_eq!(tickets.as_array().unwrap().last().unwrap()["state"], "revoked");

    let mut log = reader.events(&format!("GET {NOTES}/logs?follow=true&tail=1"), NONE);
    assert_eq!(log.next().unwrap().1["text"], "hello <b></b>");
    let word = |board: &Board| board.home.join("services/notes/state/word");
    fs::write(word(&founder), "first").unwrap();
    let moved = post("move", json!({"to": "guest"}));
    assert_eq!(moved["to"], "guest");
    assert!(moved["done"].as_str().unwrap().ends_with("to its files."), "{moved}");
    assert!(log.any(|(name, it)| name == "line" && it["text"] == "hello <b>first</b>"));

    let states = api.get("/v1/states/notes");
    let of_guest = states["states"].as_array().unwrap().iter().filter(|it| it["board"] == "guest");
    let number = |it: &&str| it.split('.').map(|n| n.parse::<u64>().unwrap()).collect::<Vec<_>>();
    let newest = of_guest.map(|it| it["state"].as_str().unwrap()).max_by_key(number).unwrap();
    fs::write(word(&guest), "second").unwrap();
    post("restore", json!({"state": newest}));
    until("it is restored", || fs::read_to_string(word(&guest)).is_ok_and(|it| it == "first"));
    until("it runs", || state()["state"] == "running");

    post("stop", NONE);
    assert!(log.any(|(name, it)| name == "note" && it["text"] == "notes is stopped."));
    assert!(log.next().is_none());
    post("start", NONE);
    post("restart", NONE);
    api.ok("POST /v1/boards/guest/drain", NONE);
    until("it has left", || state()["active"] == "founder" && state()["state"] == "running");
    api.ok("POST /v1/boards/guest/undrain", NONE);
    api.ok(&format!("DELETE {NOTES}"), NONE);
    assert_eq!(state(), NONE);
    let left = |dry_run| api.ok("POST /v1/prune", json!({"dry_run": dry_run}))["items"].clone();
    until("its data is set aside", || left(true) != json!([]));
    assert_ne!(left(false), json!([]));
}

#[test]
fn a_pasted_file_gets_nothing_from_the_computer_of_the_api() {
    let founder = founder();
    let api = Caller::of(&founder, "operate");
    let path = founder.home.join("private.yaml");
    fs::write(&path, "services: {a: {image: 127.0.0.1:1/nettle}}").unwrap();
    let (path, app) = (path.display(), "services:\n  app:\n    image: 127.0.0.1:1/app\n");
    let compose = |file: &str| json!({"kind": "compose", "name": "shop", "file": file});
    let process = "name = \"shop\"\ncommand = [\"sleep\", \"600\"]\n";
    for body in [
        compose(&format!("{app}    env_file: {path}")),
        compose(&format!("{app}    label_file: {path}")),
        compose(&format!("{app}    env_file: ../../../../../..{path}")),
        compose(&format!("{app}    extends: {{file: {path}, service: a}}")),
        compose(&format!("{app}include: [{path}]")),
        compose(&format!("{app}    secrets: [a]\nsecrets: {{a: {{file: {path}}}}}")),
        compose(&format!("{app}    configs: [a]\nconfigs: {{a: {{file: ./a}}}}")),
        compose(&format!("{app}    volumes: ['./html:/html:ro']")),
        compose(&format!("{app}    volumes: ['../data:/data']")),
        compose(&format!("{app}    volumes: ['${{PWD}}/../media:/m:ro']")),
        compose(&format!("{app}    build: {}", founder.home.display())),
        compose(&format!("services: {{app: {{image: {path}}}}}")),
        service(&format!("name = \"shop\"\nimage = \"{path}\"")),
        service(&format!("{process}secrets = {{ A = {{ file = \"{path}\" }} }}")),
        service(&format!("{process}secrets = {{ A = {{ env = \"OF_THE_SERVER\" }} }}")),
    ] {
        let (status, answer) = api.ask("POST /v1/services", body.clone());
        let text = answer["message"].as_str().unwrap_or_default();
        assert!(status >= 400 && text.contains("on the command line"), "{body}: {answer}");
    }
    let refused = |body, status| api.refused("POST /v1/services", body, status);
    let text = refused(compose(&format!("{app}    user: ${{OF_THE_SERVER:?is not set}}")), 422);
    assert!(text.starts_with("compose.yaml:4:") && text.contains("is not set"), "{text}");
    assert!(refused(service(&format!("{process}stat = 1")), 422).starts_with("service.toml:3:"));
    assert!(refused(json!({"kind": "compose", "file": app}), 400).contains("needs a name"));
    assert!(refused(compose(&format!("name: other\n{app}")), 400).contains("same name"));
    for (keys, text) in [
        ("volumes: ['${HOME}/music:/music:ro']", "has no `HOME`"),
        ("environment: ['HOST_DIR=${PWD}']", "is in no folder"),
        ("volumes: ['/srv/media:/media']", "`--local=/srv/media`"),
    ] {
        let message = refused(compose(&format!("{app}    {keys}")), 422);
        assert!(message.contains(text), "{message}");
    }
    let mut imports = service(process);
    imports["options"] = json!([format!("--import=a={path}")]);
    assert!(refused(imports, 400).contains("--import"));
    assert_eq!(api.get("/v1/instances"), json!([]));

    api.refused("POST /v1/services/..%2Fstatus/stop", NONE, 400);
    api.refused("GET /v1/services/shop/logs?container=..%2Fa", NONE, 400);
    api.refused("POST /v1/revocations", json!({"ticket": " "}), 400);
    api.refused("POST /v1/prune", json!({}), 422);
    api.refused("POST /v1/tickets", json!([null, null]), 422);
    api.refused("POST /v1/recover", json!({"force": false}), 400);
    api.refused("POST /v1/boards/a%3Fb/drain", NONE, 404);
    api.refused("POST /v1/services/shop/stop", NONE, 404);
    api.refused("GET /v1/services/shop/logs?follow=true", NONE, 404);
    api.refused("PUT /v1/services/shop", service(process), 404);
    let (name, error) = api.events("POST /v1/services/shop/rollback", NONE).last().unwrap();
    assert_eq!((&*name, &error["code"]), ("error", &json!("not-found")));
}

#[test]
fn a_board_starts_although_the_api_of_its_settings_cannot() {
    let (mut board, taken) = (Board::new(HEDGEROW), TcpListener::bind("127.0.0.1:0").unwrap());
    board.json(&["init", "home"]);
    let (taken, absent) = (taken.local_addr().unwrap().to_string(), "203.0.113.77:0");
    for (address, text) in [(&*taken, "starts without the API"), (absent, "the API listens")] {
        fs::write(board.home.join("hedgerow.toml"), format!("api = \"{address}\"")).unwrap();
        board.up("founder");
        assert!(board.log().contains(text), "{}", board.log());
        shut_down(&mut board);
    }
}

#[test]
fn a_client_edits_a_service_and_its_secrets_and_options_stay() {
    let founder = Board::founder(HEDGEROW);
    until("a master is elected", || founder.status().unwrap()["master"].is_object());
    let text = |greeting: &str| {
        format!(
            r#"name = "greeter"
command = ["sh", "-c", "echo {greeting} $A $B; exec sleep 600"]
secrets = {{ A = {{ file = "word.txt" }}, B = {{ env = "OF_THE_SHELL" }} }}
"#
        )
    };
    let file = founder.home.join("greeter.toml");
    fs::write(&file, text("hello")).unwrap();
    fs::write(founder.home.join("word.txt"), "poppy\n").unwrap();
    let mut run = founder.command(&["-o", "json", "run", file.to_str().unwrap(), "--spare", "0"]);
    run.env("OF_THE_SHELL", "aster");
    finish(run, "").json();

    let client = founder.client();
    let api = Caller::dashboard(&client, &|| Command::new("env"));
    api.ok("PUT /v1/services/greeter", service(&text("moin")));
    has_logged(&api, "greeter", "moin poppy aster");
    assert_eq!(api.get("/v1/services/greeter/revisions/2")["options"], json!(["--spare=0"]));
    assert!(api.refused("POST /v1/tickets", NONE, 409).contains("root.key"));
}

#[test]
fn orders_continue_without_their_callers_and_count_towards_the_limit() {
    let founder = founder();
    let api = Caller::of(&founder, "operate");
    let end = founder.home.join("end");
    let wait = format!("until [ -e {} ]; do sleep 0.1; done", end.display());
    let file = format!("name = \"notes\"\ncommand = [\"sh\", \"-c\", \"trap '' TERM; {wait}\"]");
    api.ok("POST /v1/services", service(&file));
    let ticket = api.ok("POST /v1/tickets", NONE);
    // All orders start at once, because the service is killed 5 s after the first one.
    for mut events in [(); 8].map(|()| api.events(&format!("POST {NOTES}/stop"), NONE)) {
        assert_eq!(events.next().unwrap().0, "progress");
    }
    assert!(api.refused("POST /v1/tickets", NONE, 503).contains("8 orders"));
    api.ok("POST /v1/revocations", json!({"ticket": ticket["id"]}));
    api.refused("POST /v1/services/other/stop", NONE, 404);
    api.refused("DELETE /v1/services/other", NONE, 404);
    fs::write(end, "").unwrap();
    until("orders are taken again", || api.ask("POST /v1/tickets", NONE).0 == 200);
    assert_eq!(api.get("/v1/instances")[0]["state"], "stopped");
}

#[test]
fn an_edit_keeps_the_other_files_of_a_compose_project() {
    let Some(home) = Home::new("sd", "") else { return };
    let enter = || home.lan.enter(0);
    let api = Caller::dashboard(&home.boards[0], &enter);
    let text = |greeting: &str| {
        format!(
            "name: shop\nservices:\n  app:\n    image: 127.0.0.1:5000/mosquitto:2\n    stop_grace_period: 0s\n    \
             env_file: app.env\n    volumes: ['./conf:/conf:ro', './word.txt:/word.txt:ro', './data:/data']\n    \
             command: [sh, -c, 'echo {greeting} ${{A}} $$B $$C $$(cat /conf/d /word.txt); sleep 600']\n"
        )
    };
    fs::create_dir(home.dir.path().join("conf")).unwrap();
    let other = "services: {app: {environment: {C: c}}}";
    let files = [(".env", "A=a"), ("app.env", "B=b"), ("compose.override.yaml", other)];
    for (name, text) in files.into_iter().chain([("conf/d", "d"), ("word.txt", "e")]) {
        fs::write(home.dir.path().join(name), text).unwrap();
    }
    home.try_run("compose.yaml", &text("hello"), &[]).json();
    fs::write(home.dir.path().join("conf/d"), "changed").unwrap();

    let mut edit = api.ok("POST /v1/services/shop/source", NONE);
    assert_eq!(edit["env"], "A=a");
    edit["dry_run"] = true.into();
    assert_eq!(api.ok("PUT /v1/services/shop", edit)["preview"]["change"], "unchanged");
    api.ok("PUT /v1/services/shop", json!({"kind": "compose", "file": text("moin")}));
    has_logged(&api, "shop", "moin a b c de");

    let file = "services:\n  app:\n    image: 127.0.0.1:5000/mosquitto:2\n    volumes: ['./data:/data']\n    \
                command: [sh, -c, 'echo ${A}; sleep 600']";
    let new = json!({"name": "new", "kind": "compose", "file": file, "env": "A=pasted"});
    api.ok("POST /v1/services", new);
    has_logged(&api, "new", "pasted");
}

#[test]
fn an_edit_changes_no_path_import_or_password_unasked() {
    let Some(home) = Home::new("sd", "") else { return };
    let enter = || home.lan.enter(0);
    let api = Caller::dashboard(&home.boards[0], &enter);
    let (top, shop) = (home.dir.path().display(), home.dir.path().join("shop"));
    for folder in ["shop/media", "shared", "first"] {
        fs::create_dir_all(home.dir.path().join(folder)).unwrap();
        fs::write(home.dir.path().join(folder).join("word"), folder).unwrap();
    }
    fs::write(shop.join("app.env"), "B=b").unwrap();
    let app = "services:\n  app:\n    image: 127.0.0.1:5000/mosquitto:2\n    stop_grace_period: 0s\n    \
               command: [sleep, '600']\n";
    let file = format!(
        "{app}    env_file: {top}/shop/app.env\n    environment: ['A=${{HOME}} ${{PWD}}']\n    \
         volumes: ['./media:/media', '../shared:/shared', 'data:/data']\nvolumes: {{data: }}"
    );
    let options = [
        format!("--local={top}/shop/media"),
        format!("--state={top}/shared"),
        format!("--import=data={top}/first"),
    ];
    home.try_run("shop/compose.yaml", &file, &options.each_ref().map(String::as_str)).json();
    let mut edit = api.ok("POST /v1/services/shop/source", NONE);
    edit["dry_run"] = true.into();
    let preview = &api.ok("PUT /v1/services/shop", edit)["preview"];
    assert_eq!(preview["change"], "unchanged", "{preview}");

    let file = format!("{app}    volumes: ['./media:/media', '/srv/films:/films']");
    let options = ["--local", "/srv/films"];
    let new = json!({"name": "shop", "kind": "compose", "file": file, "options": options});
    assert!(api.refused("POST /v1/services", new, 422).contains("/shop/media of its board"));

    fs::write(home.dir.path().join(".env"), "PASSWORD=tulip").unwrap();
    let file = format!(
        "name: each\n{app}    environment: [PASSWORD, HOME]\nx-hedgerow: {{everywhere: true}}"
    );
    home.try_run("compose.yaml", &file, &[]).json();
    let mut edit = api.ok("POST /v1/services/each/source", NONE);
    assert!(api.refused("PUT /v1/services/each", edit.clone(), 400).contains("not kept `.env`"));
    (edit["env"], edit["dry_run"]) = ("PASSWORD=tulip".into(), true.into());
    assert_eq!(api.ok("PUT /v1/services/each", edit)["preview"]["change"], "unchanged");
    remove_each(&home.boards);
}

#[test]
fn a_read_token_sees_no_value_of_the_environment() {
    let founder = founder();
    let (api, reader) = (Caller::of(&founder, "operate"), Caller::of(&founder, "read"));
    let file = |value| service(&format!("{}env = {{ SMTP = \"{value}\" }}", notes("$SMTP")));
    api.ok("POST /v1/services", file("aster-1"));
    has_logged(&api, "notes", "aster-1 <b></b>");
    let follow = format!("GET {NOTES}/logs?follow=true");
    let texts = reader.events(&follow, NONE).map(|(_, it)| it["text"].clone());
    let mut greetings = texts.filter(|it| it.to_string().contains("<b>"));
    assert_eq!(greetings.next().unwrap(), "<hidden> <b></b>");
    api.ok(&format!("PUT {NOTES}"), file("aster-2"));
    assert_eq!(greetings.next().unwrap(), "<hidden> <b></b>");
    has_logged(&api, "notes", "aster-2 <b></b>");
    for end in ["revisions/1", "revisions/2", "diff", "logs"] {
        let [all, seen] = [&api, &reader].map(|it| it.get(&format!("{NOTES}/{end}")).to_string());
        assert!(all.contains("aster-") && !seen.contains("aster-"), "{all}\n{seen}");
    }

    let one_word = "name = 'cache'\ncommand = ['serve --word aster-3']";
    let (_, refusal) = api.ask("POST /v1/services", service(one_word));
    let seen = format!("{refusal} {}", reader.get("/v1/instances"));
    assert!(seen.contains("cannot run serve") && !seen.contains("aster-"), "{seen}");

    // Without an operator's key, the server takes the values from its board.
    let each = "name = 'each'\ncommand = ['sh', '-c', 'echo $SMTP; exec sleep 600']\n\
                env = { SMTP = 'aster-4' }\neverywhere = true";
    api.ok("POST /v1/services", service(each));
    let keys = ["root.key", "operator.key"].map(|name| founder.home.join(name));
    for key in &keys {
        fs::rename(key, key.with_extension("away")).unwrap();
    }
    let seen = reader.get(&format!("{NOTES}/logs")).to_string();
    assert!(seen.contains("<hidden> <b>") && !seen.contains("aster-"), "{seen}");
    has_logged(&reader, "each", "<hidden>");

    // After a removal, no board knows the values.
    for key in &keys {
        fs::rename(key.with_extension("away"), key).unwrap();
    }
    founder.json(&["rm", "notes"]);
    until("the log is refused", || {
        reader.ask(&format!("GET {NOTES}/logs"), NONE).1.to_string().contains("cannot be hidden")
    });
    remove_each(std::slice::from_ref(&founder));
}
