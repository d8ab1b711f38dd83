//! The board's rules for containers, beside other firewalls and other agents.

mod scene;
mod surroundings;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use self::scene::Scene;
use crate::harness::board::{Board, until};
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
fn between_two_networks(places: usize) -> Option<Scene> {
    let scene = Scene::new(places, "")?;
    scene.join(BOARD, BEHIND, "second", 1);
    scene.on(BEHIND, "ip link del cable; ip route add default via 10.1.0.1");
    scene.on(NEIGHBOUR, "ip route add 10.0.0.0/8 via 192.0.2.1");
    scene.serve(NEIGHBOUR);
    scene.serve(BEHIND);
    Some(scene)
}

fn routes(scene: &Scene) -> bool {
    scene.gets(NEIGHBOUR, AT_BEHIND) == "hello"
}

fn until_out(scene: &Scene, container: &str) {
    until("the container reaches the LAN", || scene.fetches(container, AT_NEIGHBOUR) == "hello");
}

#[test]
fn the_board_forwards_only_for_containers_and_repairs_its_rules() {
    let Some(mut scene) = between_two_networks(4) else { return };
    scene.add(Board::new(), BOARD, true);
    scene.doctor();
    assert!(scene.rules().is_empty() && !scene.forwards(), "a board without containers");

    // The neighbour has no route to containers, so they must come with the board's address.
    scene.run(0, "site", "busybox timeout 10 wget -qO- http://192.0.2.2", &[("web", "")]);
    assert_eq!(scene.inside("web", "cat /www/first"), "hello\n", "its very first connection");
    assert_eq!(scene.fetches("web", AT_BEHIND), "hello");
    assert!(!routes(&scene));

    // A cable whose other end has no filter of its own.
    scene.lay(BOARD, 3, "hedge-rffff");
    scene.on(BOARD, "ip addr add 198.19.0.1 peer 198.19.255.255 dev hedge-rffff");
    scene.on(3, "ip link del cable; ip addr add 198.19.255.255 peer 198.19.0.1 dev hedge-rffff");
    scene.on(3, "ip route add default via 198.19.0.1");
    scene.serve(3);
    assert_eq!([scene.gets(BOARD, "198.19.255.255"), scene.gets(3, AT_BEHIND)], ["hello"; 2]);
    assert_eq!(scene.gets(BEHIND, "198.19.255.255"), "", "another computer");
    assert_eq!(scene.fetches("web", "198.19.255.255"), "", "another service");
    scene.on(BOARD, "ip route add 10.3.0.2 dev hedge-rffff");
    scene.on(3, "ip addr add 10.3.0.2 dev lo; ip route change default via 198.19.0.1 src 10.3.0.2");
    assert_eq!(scene.gets(3, AT_BEHIND), "", "a false address");
    scene.on(BOARD, "ip link del hedge-rffff");

    scene.on(BOARD, "nft flush ruleset");
    until_out(&scene, "web");
    assert!(!routes(&scene), "after a flush");

    scene.boards[0].signal(Signal::KILL);
    scene.boards[0].ends();
    scene.on(BOARD, "nft flush ruleset");
    assert!(routes(&scene), "nothing but the rules keeps the networks apart");
    scene.up(0, BOARD);
    until_out(&scene, "web");
    assert!(!routes(&scene), "after a restart");

    let bridge =
        "ip link add br0 up type bridge; ip addr flush dev second; ip link set second master br0";
    scene.on(BOARD, &format!("{bridge}; ip addr add 10.1.0.1/24 dev br0"));
    until("a bridge is no network card", || routes(&scene));

    scene.leave(0, "site");
    assert!(scene.rules().is_empty() && !scene.forwards(), "{}", scene.rules());
}

#[test]
fn docker_and_firewalld_are_opened_and_another_table_that_drops_is_named() {
    let Some(mut scene) = between_two_networks(3) else { return };
    // This is what firewalld does with the two commands, and it is as slow. Its package would start it on this computer.
    let command = r#"#!/bin/sh
        case "$*" in
          "--zone=trusted --add-interface=hedge-+") sleep 1; nft 'add rule inet firewalld zones iifname "hedge-*" accept';;
          "--zone=trusted --remove-interface=hedge-+") nft flush chain inet firewalld zones;;
          *) exit 2;;
        esac"#;
    fs::write(scene.path("bin/firewall-cmd"), command).unwrap();
    fs::set_permissions(scene.path("bin/firewall-cmd"), fs::Permissions::from_mode(0o755)).unwrap();
    scene.on(
        BOARD,
        "nft 'table inet firewalld { chain zones { }; chain forward { type filter hook forward priority 10
              ct state established,related accept; jump zones; reject; }; }'",
    );
    scene.add(Board::new(), BOARD, true);
    scene.run(0, "site", "busybox timeout 10 wget -qO- http://192.0.2.2", &[("web", "")]);
    assert_eq!(scene.inside("web", "cat /www/first"), "hello\n");

    scene.on(BOARD, DOCKER);
    until_out(&scene, "web");
    let why = |scene: &Scene| scene.boards[0].text(&["why", "site"]).prose();
    assert!(!why(&scene).contains("reach no other computer"), "{}", why(&scene));
    assert_eq!(scene.doctor()[0][0], "ok");

    scene.on(BOARD, "nft 'table inet wall { chain pass { type filter hook forward priority 0; policy drop; }; }'");
    let named = "the chain `pass` of the nftables table `inet wall` drops";
    until("the chain is named", || why(&scene).contains(named));
    assert!(scene.boards[0].log().contains(named));
    let [result, text, fix] = &scene.doctor()[0];
    assert!(result == "weak" && text.contains(named), "{text}");
    scene.on(BOARD, fix);
    assert_eq!(scene.fetches("web", AT_NEIGHBOUR), "hello");
    until("the warning ends", || !why(&scene).contains(named));

    // Only a real connection finds a drop in another hook.
    scene.on(
        BOARD,
        "nft 'add chain inet wall early { type filter hook prerouting priority 0; }
              add rule inet wall early iifname \"hedge-*\" tcp flags syn reject with tcp reset'",
    );
    assert_eq!(scene.doctor()[0][0], "weak");
    scene.on(BOARD, "nft delete table inet wall");

    scene.leave(0, "site");
    assert!(!scene.rules().contains("hedge"), "{}", scene.rules());
    assert!(scene.forwards(), "Docker needs it");
}

#[test]
fn two_agents_share_the_rules_and_a_later_router_works() {
    let Some(mut scene) = between_two_networks(3) else { return };
    scene.on(BOARD, "iptables -P FORWARD ACCEPT; iptables -A FORWARD -i docker0 -j ACCEPT");
    for (board, name) in ["one", "two"].into_iter().enumerate() {
        scene.add(Board::new(), BOARD, true);
        scene.run(board, name, ":", &[(name, "")]);
    }
    assert!(!routes(&scene));
    // Each table that is written has a new handle.
    let before = scene.rules();
    assert_eq!(before.matches("iifname \"hedge-*\" counter").count(), 1, "{before}");
    scene.leave(0, "one");
    assert_eq!(scene.rules(), before, "neither agent has written or removed anything");
    assert_eq!(scene.fetches("two", AT_NEIGHBOUR), "hello");

    scene.on(
        BOARD,
        "for it in cable second; do echo 1 > /proc/sys/net/ipv4/conf/$it/forwarding; done",
    );
    until("two cards that are told to forward do so", || routes(&scene));
    scene.on(
        BOARD,
        "echo 0 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv4/ip_forward",
    );
    until("the guard is gone", || !scene.rules().contains("between_cards"));
    assert!(routes(&scene));
}

#[test]
fn containers_of_release_0_3_go_on_under_the_rules_of_today() {
    let Some(released) = released(RELEASE_0_3) else { return };
    let Some(mut scene) = between_two_networks(3) else { return };
    let mut board = Board::new();
    let today = std::mem::replace(&mut board.program, released);
    scene.add(board, BOARD, true);
    scene.run(0, "site", ":", &[("web", ""), ("db", "")]);
    let (process, hosts) = (scene.process("db"), scene.inside("web", "grep -w db /etc/hosts"));
    let db = hosts.split_whitespace().next().unwrap();
    assert!(routes(&scene) && scene.gets(BEHIND, db) == "from the image");

    scene.boards[0].signal(Signal::KILL);
    scene.boards[0].ends();
    scene.boards[0].program = today;
    scene.up(0, BOARD);
    until("the old rules are gone", || {
        let rules = scene.rules();
        !rules.contains("table ip hedgerow") && !rules.contains("daddr 198.19")
    });
    assert!(!routes(&scene));
    assert_eq!(scene.gets(BEHIND, db), "");
    scene.on(BOARD, "iptables -P FORWARD DROP");
    assert_eq!(scene.fetches("web", db), "from the image");
    assert_eq!(scene.fetches("web", AT_NEIGHBOUR), "hello");
    assert_eq!(scene.process("db"), process, "it is still the container of that release");
}
