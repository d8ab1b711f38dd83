//! The compose files in `tests/stacks` run with the data that docker has left beside them, and survive the death of their board.

use crate::harness::site::{PHONE, Site, address};

#[test]
fn the_folders_of_home_assistant_are_imported_once_and_survive_their_board() {
    let Some(mut site) = Site::new("sqlite3") else { return };
    site.push_tools("sqlite3");
    site.start("sd");
    site.shell(
        r#"cp -r "$STACKS/home-assistant" . && mkdir old && echo monday > old/newest && cd home-assistant
        mkdir -m 700 config/.storage media && echo token > config/.storage/auth
        sqlite3 config/home-assistant_v2.db "PRAGMA journal_mode=WAL; CREATE TABLE states (state UNIQUE); INSERT INTO states VALUES (1)"
        head -c 100000 /dev/urandom > media/picture && echo summer > media/title
        chown -R 1000 config media"#,
    );
    let run = || {
        site.run("home-assistant/compose.yaml --import backups=old").json();
        address(site.protected().0)
    };
    let page = |board: &str, path: &str, wanted: &str| {
        site.poll(PHONE, &format!("curl -sf -m 5 'http://{board}:8123/{path}'"), wanted)
    };
    assert_eq!(page(&run(), "cgi-bin/record?2", "2"), "1,2\n");

    // The old database must not be imported again. But a read-only volume is updated from its folder beside the compose
    // file.
    site.shell("cd home-assistant && touch config/new && echo winter > media/title");
    let board = run();
    page(&board, "media/title", "winter");
    assert_eq!(page(&board, "cgi-bin/record?3", "3"), "1,2,3\n");

    site.shell("rm -r home-assistant old");
    let board = site.lose_active("home-assistant");
    assert_eq!(page(&board, "cgi-bin/record?4", "4"), "1,2,3,4\n");
    page(&board, ".storage/auth", "token");
    page(&board, "backups/newest", "monday");
}

#[test]
fn the_lists_of_pi_hole_survive_their_board_and_a_second_file_in_their_folder() {
    let Some(mut site) = Site::new("dnsmasq script") else { return };
    site.push_tools("dnsmasq");
    site.start("sd");
    site.shell(
        r#"cp -r "$STACKS/pi-hole" . && cd pi-hole && mkdir etc-pihole && cp compose.yaml other.yaml
        seq -f '192.0.2.99 ads-%g.example' 5000 > etc-pihole/gravity.list"#,
    );
    let founder = &site.boards[0];
    let run = format!("{:?} --home {:?} run pi-hole/compose.yaml", founder.program, founder.home);
    let terminal = site.shell(&format!("TERM=xterm script -qec '{run}' /dev/null"));
    assert!(terminal.contains("tools") && terminal.contains("====]"), "no full bar: {terminal}");
    let blocks = |board: &str| {
        site.poll(
            PHONE,
            &format!("busybox nslookup -type=a ads-5000.example {board}"),
            "192.0.2.99",
        )
    };
    blocks(&address(0));

    let refused = site.run("pi-hole/other.yaml");
    assert!(refused.code != Some(0) && refused.err.contains("would replace"), "{refused:?}");
    blocks(&site.lose_active("pi-hole"));
}
