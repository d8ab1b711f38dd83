//! The board's firewall rules for containers, together with other firewalls and other agents.

mod fixture;
mod topologies;

use hedgerow_testkit::{Board, until};

use self::fixture::Fixture;
use crate::harness::program::{HEDGEROW, write_script};
use crate::update::{RELEASE_0_3, released};

const BOARD: usize = 0;
const NEIGHBOUR: usize = 1;
/// A computer behind the board's second network card.
const BEHIND: usize = 2;
const AT_NEIGHBOUR: &str = "192.0.2.2";
const AT_BEHIND: &str = "10.1.0.2";
/// What Docker does when it starts.
const DOCKER: &str = "echo 1 > /proc/sys/net/ipv4/ip_forward; iptables -P FORWARD DROP";

/// A board with two network cards. The computers on both sides use it as their router.
fn between_two_networks(hosts: usize) -> Option<Fixture> {
    let fixture = Fixture::new(hosts, "")?;
    fixture.join(BOARD, BEHIND, "second", 1);
    fixture.on(BEHIND, "ip link del cable; ip route add default via 10.1.0.1");
    fixture.on(NEIGHBOUR, "ip route add 10.0.0.0/8 via 192.0.2.1");
    fixture.serve(NEIGHBOUR);
    fixture.serve(BEHIND);
    Some(fixture)
}

fn routes(fixture: &Fixture) -> bool {
    fixture.gets(NEIGHBOUR, AT_BEHIND) == "hello"
}

fn until_online(fixture: &Fixture, container: &str) {
    until("the container reaches the LAN", || fixture.fetches(container, AT_NEIGHBOUR) == "hello");
}

#[test]
fn the_board_forwards_only_for_containers_and_repairs_its_rules() {
    let Some(mut fixture) = between_two_networks(4) else { return };
    fixture.add(Board::new(HEDGEROW), BOARD, true);
    fixture.doctor();
    assert!(fixture.rules().is_empty() && !fixture.forwards(), "a board without containers");

    // The neighbour has no route to containers, so their packets must have the board's address as source.
    fixture.run(0, "site", "busybox timeout 10 wget -qO- http://192.0.2.2", &[("web", "")]);
    assert_eq!(fixture.inside("web", "cat /www/first"), "hello\n", "its very first connection");
    assert_eq!(fixture.fetches("web", AT_BEHIND), "hello");
    assert!(!routes(&fixture));

    // A veth pair with a container's interface name. Its other end has no packet filter of its own.
    fixture.add_veth(BOARD, 3, "hedge-rffff");
    fixture.on(BOARD, "ip addr add 198.19.0.1 peer 198.19.255.255 dev hedge-rffff");
    fixture.on(3, "ip link del cable; ip addr add 198.19.255.255 peer 198.19.0.1 dev hedge-rffff");
    fixture.on(3, "ip route add default via 198.19.0.1");
    fixture.serve(3);
    assert_eq!([fixture.gets(BOARD, "198.19.255.255"), fixture.gets(3, AT_BEHIND)], ["hello"; 2]);
    assert_eq!(fixture.gets(BEHIND, "198.19.255.255"), "", "another computer");
    assert_eq!(fixture.fetches("web", "198.19.255.255"), "", "another service");
    fixture.on(BOARD, "ip route add 10.3.0.2 dev hedge-rffff");
    fixture
        .on(3, "ip addr add 10.3.0.2 dev lo; ip route change default via 198.19.0.1 src 10.3.0.2");
    assert_eq!(fixture.gets(3, AT_BEHIND), "", "a false address");
    fixture.on(BOARD, "ip link del hedge-rffff");

    fixture.on(BOARD, "nft flush ruleset");
    until_online(&fixture, "web");
    assert!(!routes(&fixture), "after a flush");

    fixture.boards[0].crash();
    fixture.on(BOARD, "nft flush ruleset");
    assert!(routes(&fixture), "nothing but the rules keeps the networks apart");
    fixture.up(0, BOARD);
    until_online(&fixture, "web");
    assert!(!routes(&fixture), "after a restart");

    let bridge =
        "ip link add br0 up type bridge; ip addr flush dev second; ip link set second master br0";
    fixture.on(BOARD, &format!("{bridge}; ip addr add 10.1.0.1/24 dev br0"));
    until("a bridge is no network card", || routes(&fixture));

    fixture.leave(0, "site");
    assert!(fixture.rules().is_empty() && !fixture.forwards(), "{}", fixture.rules());
}

#[test]
fn docker_and_firewalld_are_opened_and_another_table_that_drops_is_named() {
    let Some(mut fixture) = between_two_networks(3) else { return };
    // This script does what firewalld does for the two commands, and is as slow. Installing the real package would
    // start firewalld on this computer.
    let command = r#"#!/bin/sh
        case "$*" in
          "--zone=trusted --add-interface=hedge-+") sleep 1; nft 'add rule inet firewalld zones iifname "hedge-*" accept';;
          "--zone=trusted --remove-interface=hedge-+") nft flush chain inet firewalld zones;;
          *) exit 2;;
        esac"#;
    write_script(&fixture.path("bin/firewall-cmd"), command);
    fixture.on(
        BOARD,
        "nft 'table inet firewalld { chain zones { }; chain forward { type filter hook forward priority 10
              ct state established,related accept; jump zones; reject; }; }'",
    );
    fixture.add(Board::new(HEDGEROW), BOARD, true);
    fixture.run(0, "site", "busybox timeout 10 wget -qO- http://192.0.2.2", &[("web", "")]);
    assert_eq!(fixture.inside("web", "cat /www/first"), "hello\n");

    fixture.on(BOARD, DOCKER);
    until_online(&fixture, "web");
    let why = |fixture: &Fixture| fixture.boards[0].text(&["why", "site"]).prose();
    until("no warning is left", || !why(&fixture).contains("reach no other computer"));
    assert_eq!(fixture.doctor()[0][0], "ok");

    fixture.on(BOARD, "nft 'table inet wall { chain pass { type filter hook forward priority 0; policy drop; }; }'");
    let named = "the chain `pass` of the nftables table `inet wall` drops";
    until("the chain is named", || why(&fixture).contains(named));
    assert!(fixture.boards[0].log().contains(named));
    let [result, text, fix] = &fixture.doctor()[0];
    assert!(result == "weak" && text.contains(named), "{text}");
    fixture.on(BOARD, fix);
    assert_eq!(fixture.fetches("web", AT_NEIGHBOUR), "hello");
    until("the warning ends", || !why(&fixture).contains(named));

    // `doctor` can find a drop in another netfilter hook only with a real connection.
    fixture.on(
        BOARD,
        "nft 'add chain inet wall early { type filter hook prerouting priority 0; }
              add rule inet wall early iifname \"hedge-*\" tcp flags syn reject with tcp reset'",
    );
    assert_eq!(fixture.doctor()[0][0], "weak");
    fixture.on(BOARD, "nft delete table inet wall");

    fixture.leave(0, "site");
    assert!(!fixture.rules().contains("hedge"), "{}", fixture.rules());
    assert!(fixture.forwards(), "Docker needs it");
}

#[test]
fn two_agents_share_the_rules_and_a_later_router_works() {
    let Some(mut fixture) = between_two_networks(3) else { return };
    fixture.on(BOARD, "iptables -P FORWARD ACCEPT; iptables -A FORWARD -i docker0 -j ACCEPT");
    for (board, name) in ["one", "two"].into_iter().enumerate() {
        fixture.add(Board::new(HEDGEROW), BOARD, true);
        fixture.run(board, name, ":", &[(name, "")]);
    }
    assert!(!routes(&fixture));
    // A rewritten nftables table gets a new handle, so equal listings show that nothing was written.
    let before = fixture.rules();
    assert_eq!(before.matches("iifname \"hedge-*\" counter").count(), 1, "{before}");
    fixture.leave(0, "one");
    assert_eq!(fixture.rules(), before, "neither agent has written or removed anything");
    assert_eq!(fixture.fetches("two", AT_NEIGHBOUR), "hello");

    fixture.on(
        BOARD,
        "for it in cable second; do echo 1 > /proc/sys/net/ipv4/conf/$it/forwarding; done",
    );
    until("two cards that are told to forward do so", || routes(&fixture));
    fixture.on(
        BOARD,
        "echo 0 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv4/ip_forward",
    );
    until("the guard is gone", || !fixture.rules().contains("between_cards"));
    assert!(routes(&fixture));
}

#[test]
fn containers_of_release_0_3_continue_under_the_rules_of_today() {
    let Some(released) = released(RELEASE_0_3) else { return };
    let Some(mut fixture) = between_two_networks(3) else { return };
    let mut board = Board::new(HEDGEROW);
    let current = std::mem::replace(&mut board.program, released);
    fixture.add(board, BOARD, true);
    fixture.run(0, "site", ":", &[("web", ""), ("db", "")]);
    let (process, hosts) = (fixture.process("db"), fixture.inside("web", "grep -w db /etc/hosts"));
    let db = hosts.split_whitespace().next().unwrap();
    until("db answers", || fixture.gets(BEHIND, db) == "from the image");
    assert!(routes(&fixture));

    fixture.boards[0].crash();
    fixture.boards[0].program = current;
    fixture.up(0, BOARD);
    until("the old rules are gone", || {
        let rules = fixture.rules();
        !rules.contains("table ip hedgerow") && !rules.contains("daddr 198.19")
    });
    assert!(!routes(&fixture));
    assert_eq!(fixture.gets(BEHIND, db), "");
    fixture.on(BOARD, "iptables -P FORWARD DROP");
    assert_eq!(fixture.fetches("web", db), "from the image");
    assert_eq!(fixture.fetches("web", AT_NEIGHBOUR), "hello");
    assert_eq!(fixture.process("db"), process, "it is still the container of that release");
}
