//! Which containers `up` and `restart` start again.

use std::fs;

use super::{FRAGILE, Project};
use crate::harness::containers::Home;

#[test]
fn up_names_what_keeps_running_and_restart_brings_an_edited_file() {
    let Some(shop) = Home::with_one_board("wan").map(Project::new) else { return };
    let write = |price: &str, settings: &str| {
        let mount = "depends_on: [db]\n    volumes: ['./site.conf:/site.conf:ro']";
        let file = FRAGILE.replace("depends_on: [db]", mount).replace("5$$", price);
        fs::write(shop.folder.join("compose.yaml"), file).unwrap();
        fs::write(shop.folder.join("site.conf"), settings).unwrap();
    };
    // The start time of the first process, in ticks since the boot.
    let start_of_db = || shop.ok("compose exec -T db busybox cut -d' ' -f22 /proc/1/stat");
    let web = || shop.ok("compose exec -T web sh -c 'echo $PRICE $(cat /site.conf)'");
    write("5", "one");
    shop.ok("compose up -d");
    let first = start_of_db();

    write("5", "two");
    shop.ok("compose restart web");
    assert_eq!((web(), start_of_db()), ("5 two\n".to_owned(), first.clone()));

    // As with Docker, `restart` applies no change of the compose file.
    write("6", "three");
    let warning = shop.hedgerow("compose restart web").err;
    assert!(warning.contains("site.conf"), "{warning}");
    assert_eq!(web(), "5 two\n");

    let notes = shop.hedgerow("compose up -d").err;
    assert!(notes.contains("still running: db."), "{notes}");
    assert_eq!((web(), start_of_db()), ("6 three\n".to_owned(), first.clone()));

    write("7", "three");
    shop.ok("compose up -d --force-recreate");
    assert_ne!(start_of_db(), first);
}
