//! A compose file is changed and run again, from a board that does not run the service.

use std::fs;

use hedgerow_testkit::{Outcome, until};

use super::{Site, content, listed, set_aside};
use crate::harness::program::{FailsWith as _, assert_contains};

const ALL: &str = "./app/data:/data, ./app:/etc/app:ro, ./conf:/conf, ./pages:/pages:ro, db:/db";

/// Runs a container that appends a line to `/data/log` at each start. The container then reads that log through the
/// mount of the parent folder, into `/data/seen`.
fn run(site: &Site, name: &str, mounts: &str, options: &[&str]) -> Outcome {
    let text = format!(
        "name: {name}
services:
  shop:
    image: ./image
    stop_grace_period: 5s
    volumes: [{mounts}]
    command:
      - sh
      - -c
      - |
        trap exit TERM
        echo start >> /data/log; cat /bin/version > /beside; cat /etc/app/data/log > /data/seen
        [ -d /db ] && echo row > /db/table
        while :; do sleep 0.1; done
volumes: {{ db: }}"
    );
    fs::write(site.file(), text).unwrap();
    site.boards[0].try_json(&[&["run", &site.file(), "--keep", "disk"], options].concat())
}

#[test]
fn run_keeps_or_refuses_what_a_changed_compose_file_would_leave_behind() {
    let Some(site) = Site::new() else { return };
    let operator = &site.boards[0];
    let write = |path: &str, text: &str| {
        let path = site.dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
    };
    write("app/data/log", "first day\n\0");
    write("conf/a.conf", "ordered\n");
    write("pages/logo", "old\0");
    run(&site, "shop", &ALL.replace("./app:/etc/app:ro, ", ""), &[]).json();
    site.settle();
    if site.active().home == operator.home {
        site.order(&["failover", "shop"]);
        site.settle();
    }
    let volumes = site.active().home.join("services/shop/volumes");
    run(&site, "shop", ALL, &[]).json();
    until("it sees its data in both places", || {
        content(&volumes.join("app-data/seen")).starts_with("first day\n\0start\nstart\n")
    });
    assert_eq!(set_aside(operator, None), "", "a move and imported files leave nothing");

    let fewer = ALL.replace(", db:/db", "");
    fs::write(volumes.join("db/kept"), "kept").unwrap();
    run(&site, "shop", &fewer, &["--set-aside"]).json();
    assert!(!volumes.join("db").exists());
    run(&site, "shop", ALL, &[]).json();
    assert_eq!(content(&volumes.join("db/kept")), "kept", "a rollback finds its volume");

    site.stop("shop");
    fs::write(volumes.join("conf/a.conf"), "edited\n").unwrap();
    fs::write(volumes.join("pages/added"), "added\n").unwrap();
    write("pages/logo", "newer\0");
    let before = site.service();
    let message = run(&site, "shop", &fewer, &[]).failure(1, "leaves-data");
    assert_contains(&message, &["`db`", "`pages`", "--set-aside"]);
    write("conf/a.conf", "changed\n");
    run(&site, "shop", &fewer, &[]).fails_with(1, "leaves-data", "conf/a.conf");
    let message = run(&site, "store", ALL, &[]).failure(1, "leaves-data");
    assert!(message.contains("name: shop") && message.contains("`app-data`"), "{message}");
    let now = site.service();
    assert_eq!((&now["spec"], &now["state"]), (&before["spec"], &before["state"]));

    site.make_image("2");
    run(&site, "shop", &fewer, &["--set-aside"]).json();
    assert_eq!(content(&volumes.join("conf")), "changed\n");
    assert_eq!(content(&volumes.join("pages")), "newer\0");
    assert_eq!(set_aside(operator, Some("text")), "edited\n");
    assert!(set_aside(operator, Some("layer")).contains("1\n"));
    let dropped = set_aside(operator, Some("volume"));
    assert!(dropped.contains("row\n") && dropped.contains("added\n"), "{dropped}");

    run(&site, "store", &fewer, &["--set-aside"]).json();
    assert_eq!(site.service()["instance"], "store");
    until("its active and its standby list the former service", || {
        listed(operator).iter().any(|it| it["about"].to_string().contains("a copy of the removed"))
            && set_aside(operator, Some("removed")).contains("changed\n")
    });
    site.settle();
    assert!(listed(operator).iter().any(|it| it["reason"] == "images"));
    let pruned = operator.text(&["prune", "--yes"]);
    assert!(pruned.code == Some(0) && !pruned.out.contains("To get files back"), "{pruned:?}");
    assert_eq!(listed(operator), Vec::<serde_json::Value>::new());
    site.order(&["failover", "store"]);
    site.settle();
}

#[test]
fn a_rollback_finds_the_volume_of_its_image_and_its_read_only_files() {
    let Some(site) = Site::new() else { return };
    let (operator, dir) = (&site.boards[0], site.dir.path());
    let images = "mkdir pages; cp -r image old; umoci config --image old:x --config.volume /db";
    site.lan.shell(0, &format!("set -e; cd {}; {images}", dir.display()));
    let run = |image: &str, logo: &str, more: &str| {
        let text = format!(
            "name: shop
services:
  shop:
    image: ./{image}
    command: [sleep, '900']
    stop_signal: SIGKILL
    volumes: ['./pages:/pages:ro'{more}]
volumes: {{ shop_named: }}"
        );
        fs::write(site.file(), text)
            .and_then(|()| fs::write(dir.join("pages/logo"), logo))
            .unwrap();
        // A trial would refuse the image that lacks the volume.
        operator.json(&["run", &site.file(), "--set-aside", "--update", "restart"]);
    };
    let sh = |line: &str| operator.text(&["exec", "shop", "sh", "-c", line]).out;
    run("old", "old logo\0", ", 'shop_named:/other'");
    sh("echo row > /db/table; echo named > /other/file");
    run("image", "new logo\0", "");
    assert_eq!(set_aside(operator, Some("volume")), "named\nold logo\0");
    operator.json(&["rollback", "shop"]);
    assert_eq!(sh("cat /db/table /pages/logo"), "row\nold logo\0");
    assert_eq!(set_aside(operator, Some("volume")), "new logo\0");

    run("image", "new logo\0", "");
    site.settle();
    site.order(&["failover", "shop"]);
    site.settle();
    operator.json(&["rollback", "shop"]);
    assert_eq!(sh("cat /db/table"), "row\n", "the volume has moved with the service");
}
