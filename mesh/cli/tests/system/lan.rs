//! Boards on a LAN: how they find each other, and which of their addresses they announce.

use hedgerow_testkit::{Board, Lan};

use crate::harness::boards::{shut_down, until_connected};
use crate::harness::program::HEDGEROW;

// mDNS ignores loopback, so this needs a real LAN.
#[test]
fn boards_on_one_lan_find_each_other_although_the_ticket_names_an_old_address() {
    let Some(lan) = Lan::new(2) else { return };
    let mut founder = Board::initialized(HEDGEROW);
    lan.up(&mut founder, 0, "founder", "wan");
    let ticket = founder.ticket();
    // The founder gets another port, so the address in the ticket is wrong.
    shut_down(&mut founder);
    lan.up(&mut founder, 0, "founder", "wan");
    let mut guest = Board::new(HEDGEROW);
    guest.join(&ticket);
    lan.up(&mut guest, 1, "guest", "wan");
    until_connected(&founder, &guest);
}

#[test]
fn a_board_with_many_docker_networks_tells_the_address_that_others_can_reach() {
    let Some(lan) = Lan::new(2) else { return };
    for host in 0..2 {
        lan.ip(host, "route add default via 192.0.2.254 dev cable");
        // Docker's networks have the same addresses on every board.
        for nr in 0..10 {
            lan.ip(host, &format!("link add br-{nr} type bridge"));
            lan.ip(host, &format!("addr add 172.{}.0.1/16 dev br-{nr}", 17 + nr));
            lan.ip(host, &format!("link set br-{nr} up"));
        }
    }
    let mut founder = Board::initialized(HEDGEROW);
    lan.up_with(&mut founder, 0, "founder", &["--no-mdns"]);
    let nodes = founder.nodes();
    let first = nodes[0]["addresses"][0].as_str().unwrap();
    assert!(first.starts_with("/ip4/192.0.2.1/"), "{nodes}");
    let mut guest = Board::invited_by(&founder);
    lan.up_with(&mut guest, 1, "guest", &["--no-mdns"]);
    until_connected(&founder, &guest);
}

#[test]
fn boards_meet_on_a_lan_with_ipv6_only_and_on_one_without_ipv6() {
    let Some(lan) = Lan::new(4) else { return };
    for host in 0..2 {
        lan.ip(host, "addr flush dev cable");
        lan.ip(host, &format!("addr add fd00::{}/64 dev cable nodad", host + 1));
    }
    for host in 2..4 {
        lan.shell(host, "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6");
    }
    for host in [0, 2] {
        let (mut founder, mut guest) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
        founder.json(&["init", "home"]);
        lan.up_with(&mut founder, host, "founder", &["--no-mdns", "--preset", "wan"]);
        guest.join(&founder.ticket());
        lan.up_with(&mut guest, host + 1, "guest", &["--no-mdns", "--preset", "wan"]);
        until_connected(&founder, &guest);
        for board in [&founder, &guest] {
            // A stall comes from the load of this computer, not from its network.
            let is_fault = |line: &str| line.contains("WARN") && !line.contains("stalled");
            assert!(!board.log().lines().any(is_fault), "{}", board.log());
        }
    }
}
