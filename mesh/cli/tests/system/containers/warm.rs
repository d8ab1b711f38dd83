//! A standby keeps the parts of an image in its cache that the service uses.

use std::fs::File;
use std::path::Path;

use hedgerow_sys::page_cache::cached_pages;
use hedgerow_testkit::{files_below, until};
use rustix::fs::{Advice, fadvise};

use crate::harness::boards::shut_down;
use crate::harness::containers::Home;

const COMPOSE: &str = "
name: warm
services: { main: { image: '127.0.0.1:5000/mosquitto:2', command: [sleep, '999'], volumes: ['data:/data'] } }
volumes: { data: }
x-hedgerow: { drill: 'off' }
";

fn count_cached(path: &Path) -> usize {
    let file = File::open(path).unwrap();
    let length = file.metadata().unwrap().len().try_into().unwrap();
    cached_pages(&file, length).unwrap().into_iter().filter(|is_cached| *is_cached).count()
}

#[test]
fn a_standby_with_a_cold_cache_reads_the_program_that_runs_and_no_other() {
    let Some(mut home) = Home::new("wan", "mosquitto") else { return };
    home.run("compose.yaml", COMPOSE, &[]);
    let (active, standby) = (home.active(), home.board_of(0, "standby"));
    let find = |board: usize, name: &str| {
        let images = home.boards[board].home.join("images");
        let mut all = files_below(&images).into_iter().map(|path| images.join(path));
        all.find(|path| path.ends_with(name) && path.is_file() && !path.is_symlink()).unwrap()
    };
    let [used, unused] = ["busybox", "mosquitto"].map(|name| find(standby, name));
    let unused_on_active = find(active, "mosquitto");

    shut_down(&mut home.boards[standby]);
    for path in [&used, &unused, &unused_on_active] {
        let file = File::open(path).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        assert_eq!(count_cached(path), 0);
    }

    home.lan.up(&mut home.boards[standby], standby, &format!("pi-{standby}"), "wan");
    until("the program is cached", || count_cached(&used) > 0);
    assert_eq!(count_cached(&unused), 0);
}
