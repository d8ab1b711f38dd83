//! The commands and flags of Docker Compose that scripts use beside the everyday ones.

use std::fs;

use hedgerow_testkit::{finish_within, write_file};
use serde_json::Value;

use super::{COMMAND_TIMEOUT, IMAGE, Project};
use crate::harness::containers::Home;
use crate::harness::docker::Docker;
use crate::harness::loopback::BUSYBOX;
use crate::harness::program::assert_contains;

#[test]
fn an_env_file_replaces_dot_env_and_its_values_stay_with_the_revision() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let file = format!(
        "services: {{db: {{image: '{IMAGE}', command: sleep 1000, stop_signal: SIGKILL, volumes: ['./data:/data'], \
         environment: {{WORDS: '${{ONE}} ${{TWO:-unset}} ${{THREE:-unset}}'}}}}}}"
    );
    fs::write(shop.folder.join("compose.yaml"), file).unwrap();
    fs::write(shop.folder.join(".env"), "ONE=dot\nTWO=dot\n").unwrap();
    shop.ok("compose up -d");
    shop.ok("compose exec -T db sh -c 'echo second >>/data/rows'");

    // The second project from this file is no rename of the first one.
    let piped = shop.shell(
        "printf 'COMPOSE_PROJECT_NAME=stage\\nONE=file\\nTHREE=file\\n' | THREE=shell $0 compose --env-file /dev/stdin up -d",
    );
    assert_eq!(piped.code, Some(0), "{piped:?}");
    assert_eq!(shop.ok("compose -p stage exec -T db sh -c 'echo $WORDS'"), "file unset shell\n");
    assert_eq!(shop.ok("compose exec -T db sh -c 'echo $WORDS'"), "dot dot unset\n");

    shop.ok("show stage --to ../back");
    let config = shop.shell("cd ../back/stage && $0 compose config");
    assert_contains(&config.out, &["name: stage", "file unset shell"]);
    assert_contains(
        &shop.hedgerow("compose --env-file missing config").err,
        &["missing", "cannot read"],
    );
}

#[test]
fn containers_are_created_listed_and_removed() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let version = shop.shell("cd / && $0 compose version --short");
    assert_eq!(version.out.trim(), env!("CARGO_PKG_VERSION"));

    shop.ok("compose create");
    assert_eq!((shop.home.service(0)["state"].as_str(), &*shop.running()), (Some("stopped"), ""));
    assert_contains(&shop.ok("compose create"), &["exists already"]);
    shop.hedgerow("-o json compose --profile tools create").failure(1, "conflict");
    let images: Value = serde_json::from_str(&shop.ok("compose images --format json db")).unwrap();
    assert_eq!([&images[0]["Repository"], &images[0]["Tag"]], ["127.0.0.1:5000/mosquitto", "2"]);
    assert_eq!(shop.ok("compose images -q").trim(), images[0]["ID"]);

    shop.ok("compose start");
    shop.ok("compose exec -T db sh -c 'touch /tmp/mark; echo second >>/data/rows'");
    shop.hedgerow("-o json compose down -v web").failure(2, "usage");
    let down = shop.hedgerow("compose down -t 1 web");
    assert!(down.code == Some(0) && down.err.contains("`stop_grace_period`"), "{down:?}");
    assert_contains(&shop.ok("compose rm -f"), &["No container was removed"]);
    assert_eq!(shop.running(), "db");

    shop.ok("compose start");
    shop.ok("compose down db");
    assert_eq!(shop.running(), "", "web depends on db");

    shop.ok("compose start");
    shop.ok("compose exec -T db touch /tmp/mark");
    shop.ok("compose rm -sf");
    shop.ok("compose up -d");
    assert_eq!(shop.ok("compose exec -T db sh -c 'ls /tmp; cat /data/rows'"), "first\nsecond\n");
}

#[test]
fn a_built_image_replaces_that_of_the_registry_at_the_next_order() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let Some(docker) = Docker::start(&shop.home.lan, 0) else { return };
    let dockerfile =
        "FROM scratch\nCOPY busybox /bin/sh\nCOPY busybox /bin/sleep\nARG WORD\nENV WORD=$WORD\n";
    write_file(&shop.folder.join("app/Dockerfile"), dockerfile);
    fs::copy(BUSYBOX, shop.folder.join("app/busybox")).unwrap();
    let file = format!(
        "services: {{web: {{image: '{IMAGE}', build: app, command: sleep 1000, stop_signal: SIGKILL}}}}"
    );
    fs::write(shop.folder.join("compose.yaml"), file).unwrap();
    let compose = |line: &str| {
        let (mut command, board) = (shop.home.lan.enter(0), &shop.home.boards[0]);
        command.args(["sh", "-c", &format!("exec \"$0\" compose {line}")]).arg(&board.program);
        docker.set_env(command.env("HEDGEROW_HOME", &board.home).current_dir(&shop.folder));
        finish_within(command, "", COMMAND_TIMEOUT)
    };
    let ok = |line: &str| {
        let outcome = compose(line);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.out
    };
    let word = || ok("exec -T web sh -c 'echo $WORD'");

    ok("up -d");
    assert_contains(&ok("build --build-arg WORD=one"), &["Built for the next", IMAGE]);
    assert_eq!(word(), "\n", "a build restarts nothing");
    compose("-o json run --rm web sh -c :").failure(1, "conflict");
    for _ in 0..2 {
        ok("up -d");
        assert_eq!(word(), "one\n");
    }

    ok("stop");
    ok("build --build-arg WORD=two web");
    assert_eq!(ok("run --rm -T web sh -c 'echo $WORD'"), "two\n");
}

#[test]
fn a_command_that_waits_names_the_container_that_is_not_healthy() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let container = format!("image: '{IMAGE}', command: sleep 1000, stop_signal: SIGKILL");
    let write = |flag: &str| {
        let file = format!(
            "services:\n  db: {{{container}, volumes: ['../flags:/flags:ro'], \
             healthcheck: {{test: [CMD, ls, /flags/{flag}], interval: 1s, retries: 200}}}}\n  \
             web: {{{container}, depends_on: {{db: {{condition: service_healthy}}}}}}"
        );
        fs::write(shop.folder.join("compose.yaml"), file).unwrap();
    };

    write_file(&shop.home.dir.path().join("flags/other"), "");

    // The container becomes healthy only when the command has named it: at the first start, and during a trial.
    for (flag, options) in [("first", "--local ../flags"), ("second", "--update move")] {
        write(flag);
        let outcome = shop.shell(&format!(
            ": >said; $0 compose up -d {options} 2>said & \
             until grep -q 'db has not passed its health check yet' said; do kill -0 $! || break; sleep 0.2; done; \
             touch ../flags/{flag}; wait $!; code=$?; cat said; exit $code"
        ));
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        assert_contains(&outcome.out, &["Waiting for shop: db has not passed"]);
    }
}
