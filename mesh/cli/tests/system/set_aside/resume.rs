//! `run` after `rm` continues with the data, and `show --to` gives the present files.

use std::fs;

use hedgerow_testkit::{Board, has_programs, until};

use super::{Site, content};
use crate::harness::program::{HEDGEROW, at_terminal};

#[test]
fn each_shard_continues_with_its_data_if_the_operator_wants_that() {
    if !has_programs(&["script"]) {
        return;
    }
    let board = Board::founder(HEDGEROW);
    board.until_master();
    let laptop = board.client();
    let file = laptop.home.join("notes.toml").display().to_string();
    // The next start appends this word to a file that is named like its shard.
    let next = |word: &str| {
        let command =
            format!("['sh', '-c', 'printf {word} >> state/$(basename $PWD); exec sleep 600']");
        fs::write(
            &file,
            format!("name = 'notes'\nstate = 'state'\nshards = 2\ncommand = {command}"),
        )
        .unwrap();
    };
    let expect_and_remove = |text: &str| {
        for shard in ["notes", "notes.1"] {
            let path = board.home.join(format!("services/{shard}/state/{shard}"));
            until(&format!("{shard} has {text}"), || content(&path) == text);
        }
        assert!(laptop.text(&["rm", "notes"]).prose().contains("--resume"));
    };
    next("a");
    laptop.try_json(&["run", &file, "--resume=9"]).failure(4, "no-such-state");
    laptop.json(&["run", &file, "--resume"]);
    expect_and_remove("a");

    next("b");
    let uploads = board.home.join(".hedgerow-uploads");
    fs::write(&uploads, "not a folder").unwrap();
    laptop.try_json(&["run", &file, "--resume"]).failure(1, "failed");
    assert!(board.ps()[0].is_null(), "nothing starts without the data");
    fs::remove_file(uploads).unwrap();
    assert!(at_terminal(&laptop, &file, "\n").out.contains("[Y/n]"));
    expect_and_remove("ab");

    next("c");
    let warning = laptop.try_json(&["run", &file]).err;
    expect_and_remove("c");
    next("d");
    at_terminal(&laptop, &file, "what\nn\n");
    expect_and_remove("d");
    assert_eq!(laptop.try_json(&["run", &file, "--fresh"]).err, "");
    expect_and_remove("d");

    let advised = warning.split('`').find(|it| it.contains("--resume=")).expect(&warning);
    laptop.json(&advised.split(' ').skip_while(|word| *word != "run").collect::<Vec<_>>());
    expect_and_remove("abd");
}

#[test]
fn a_stack_continues_with_its_newest_data_and_shows_its_present_files() {
    let Some(site) = Site::new() else { return };
    let (operator, folder) = (&site.boards[0], site.dir.path());
    let write = |path: &str, text: &str| {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
    };
    let run = |mounts: &str, option: &str| {
        let shop = format!(
            "image: ./image, command: [sleep, '600'], stop_signal: KILL, volumes: [{mounts}]"
        );
        write("compose.yaml", &format!("name: shop\nservices:\n  shop: {{ {shop} }}"));
        operator.try_json(&["run", &site.file(), option])
    };
    let inside = |script: &str| {
        let outcome = operator.text(&["exec", "shop", "--", "sh", "-c", script]);
        assert_eq!(outcome.code, Some(0), "{script}: {outcome:?}");
        outcome.out
    };
    site.lan.shell(
        0,
        &format!("umoci config --image {}/image:x --config.volume /db", folder.display()),
    );
    run("", "--fresh").json();
    until("the volume of the image has the write log", || site.service()["fsync"] == "protected");

    let mounts = "./data:/data, ./pages:/pages:ro";
    write("data/rows", "first day\0");
    write("data/a.conf", "one ");
    write("pages/logo", "logo\0");
    run(mounts, "--fresh").json();
    site.settle();
    site.order(&["failover", "shop"]);
    site.settle();
    inside("echo month > /data/rows; echo table > /db/table");
    operator.json(&["down", "shop"]);
    assert!(run("./other:/data", "--resume").failure(1, "leaves-data").contains("`data`"));
    for text in ["two ", "three "] {
        write("data/a.conf", text);
        run(mounts, "--resume").json();
        assert_eq!(
            inside("cat /data/a.conf /data/rows /db/table"),
            format!("{text}month\ntable\n")
        );
    }

    let copy = folder.join("copy");
    operator.json(&["show", "shop", "--to", copy.to_str().unwrap()]);
    assert_eq!(content(&copy.join("shop/data/rows")), "month\n");
    inside("echo year > /data/rows");
    let again = operator.try_json(&["run", copy.join("shop").to_str().unwrap()]);
    assert!(again.code == Some(0) && !again.err.contains(" cp "), "{again:?}");
    assert_eq!(inside("cat /data/rows /pages/logo"), "year\nlogo\0");
}
