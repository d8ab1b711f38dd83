//! A project that moves from Docker brings its named volumes.

use std::fs;

use hedgerow_testkit::{Outcome, temp_dir, write_file};

use super::{IMAGE, Project};
use crate::harness::containers::Home;
use crate::harness::program::{assert_contains, write_script};

/// All output, without the line breaks of a narrow screen.
fn words(outcome: &Outcome) -> String {
    Vec::from_iter(outcome.out.split_whitespace().chain(outcome.err.split_whitespace())).join(" ")
}

#[test]
fn a_new_project_adopts_the_volumes_of_docker_after_one_question() {
    // The board packs the files, so it must see the same /var/lib as the commands.
    let lib = temp_dir();
    let (volumes, enter) = (lib.path().join("docker/volumes"), lib.path().join("enter"));
    write_file(&volumes.join("shop_db/_data/rows"), "rows of docker\n");
    write_file(&volumes.join("other_db/_data/rows"), "other rows\n");
    write_file(&volumes.join("pictures/_data/cat"), "cat\n");
    write_file(&volumes.join("shop_media/_data/cat"), "another volume\n");
    let mount = format!("mount --bind {} /var/lib && exec \"$@\"", lib.path().display());
    write_script(&enter, format!("#!/bin/sh\nexec unshare --mount sh -c '{mount}' sh \"$@\"\n"));
    let enter = enter.to_str().unwrap();
    let Some(shop) = Home::with_one_board_through("wan", &[enter]).map(Project::new) else {
        return;
    };
    let write = |keys: &str| {
        let file = format!(
            "services: {{db: {{image: '{IMAGE}', command: sleep 1000, stop_signal: SIGKILL, \
             volumes: ['db:/db', 'media:/media'], {keys}}}}}\nvolumes: {{db: , media: {{name: pictures}}}}"
        );
        fs::write(shop.folder.join("compose.yaml"), file).unwrap();
    };
    let scripted = |line: &str| shop.shell(&format!("{enter} $0 compose {line}"));
    let agreeing =
        |line: &str| shop.shell(&format!("echo y | {enter} script -qec \"{line}\" /dev/null"));
    let data = || shop.ok("compose exec -T db cat /db/rows /media/cat");
    write("");

    let in_use = "mount --bind /var/lib/docker/volumes/shop_db/_data /mnt";
    let refused = agreeing(&format!("{in_use} && $0 compose up -d"));
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_contains(&words(&refused), &["a container still uses", "Nothing was changed"]);

    // Without a terminal, the project begins empty, and the advice brings the data.
    let advice = words(&scripted("up -d"));
    let options = advice.split('`').find(|it| it.starts_with("--fresh")).expect(&advice);
    shop.ok("rm shop");
    assert_eq!(scripted(&format!("up -d {options}")).code, Some(0));
    assert_eq!(data(), "rows of docker\ncat\n");

    // Data that is resumed is newer than that of Docker.
    shop.ok("compose exec -T db sh -c 'echo newer >/db/rows'");
    shop.ok("rm shop");
    let resumed = agreeing("$0 compose up -d");
    assert!(resumed.code == Some(0) && !words(&resumed).contains("Docker"), "{resumed:?}");
    assert_eq!(data(), "newer\ncat\n");

    // So is the wish for empty volumes.
    shop.ok("compose down -v");
    let emptied = agreeing("$0 compose up -d");
    assert!(emptied.code == Some(0) && !words(&emptied).contains("Docker"), "{emptied:?}");
    assert_eq!(shop.ok("compose exec -T db ls /db"), "");
    shop.ok("rm shop");

    // This start fails before the volumes are filled, so the next order must still have the imports.
    write("devices: [/dev/missing]");
    let failed = agreeing("$0 compose -p other up -d");
    assert_eq!((failed.code, words(&failed).matches("[Y/n]").count()), (Some(1), 1), "{failed:?}");
    write("");
    assert_eq!(scripted("-p other up -d").code, Some(0));
    assert_eq!(shop.ok("compose -p other exec -T db cat /db/rows /media/cat"), "other rows\ncat\n");
}

#[test]
fn a_later_up_keeps_the_imports_and_the_options() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let media = shop.home.dir.path().join("media");
    write_file(&media.join("film"), "film\n");
    let file = format!(
        "services: {{db: {{image: '{IMAGE}', command: sleep 1000, stop_signal: SIGKILL, \
         volumes: ['db:/db', '{}:/media']}}}}\nvolumes: {{db: }}",
        media.display()
    );
    fs::write(shop.folder.join("compose.yaml"), file).unwrap();

    shop.ok("compose up -d --import db=data --local ../media --update move");
    shop.ok("compose up -d");
    assert!(!shop.ok("history shop").contains("2 present"), "nothing has changed");
    assert_eq!(shop.ok("compose exec -T db cat /db/rows /media/film"), "first\nfilm\n");
    let diff = shop.ok("diff");
    assert!(!diff.contains("\n---local"), "{diff}");

    shop.ok("compose up -d --update restart");
    let shown = shop.ok("-o json show shop");
    assert_contains(&shown, &["--local=", "--update=restart"]);
    assert!(!shown.contains("--update=move"), "{shown}");
}
