//! Containers on boards whose networks are less simple than one open LAN.

use hedgerow_testkit::{Board, until};

use super::fixture::Fixture;
use crate::harness::program::HEDGEROW;

/// A firewall that accepts only the port of the mesh and the published port.
const FIREWALL: &str = "nft 'table inet wall { chain input { type filter hook input priority 0; policy drop
    iif lo accept; ct state established,related accept; meta l4proto { tcp, udp } th dport { 4711, 8080 } accept; }; }'";
/// A name server without upstream servers.
const DNSMASQ: &str =
    "dnsmasq -C /dev/null --no-resolv --no-hosts --pid-file= --user=root --group=root";

#[test]
fn each_board_answers_on_both_of_its_cards_through_its_firewall() {
    const PHONE: usize = 3;
    let Some(mut fixture) = Fixture::new(4, "") else { return };
    for host in 0..3 {
        // The other boards have no route to the second card.
        fixture.join(host, PHONE, &format!("second{host}"), host as u8);
        fixture.on(host, FIREWALL);
        fixture.add(Board::new(HEDGEROW), host, host == 0);
    }
    until("all are up", || fixture.boards.iter().all(|it| it.status().unwrap()["up"] == 3));
    fixture.run(0, "site", ":", &[("web", "ports: ['8080:80'],")]);
    for host in 0..3 {
        for address in [format!("192.0.2.{}:8080", host + 1), format!("10.{host}.0.1:8080")] {
            until(&format!("{address} answers"), || {
                fixture.gets(PHONE, &address) == "from the image"
            });
        }
    }
}

#[test]
fn a_late_name_server_a_small_mtu_and_a_taken_port_53_do_not_matter() {
    let (board, router, far, behind) = (0, 1, 2, 3);
    let Some(mut fixture) = Fixture::new(4, "dnsmasq") else { return };
    let names = |at: &str, answer: &str| {
        format!("{DNSMASQ} --bind-interfaces --listen-address={at} --address=/nas.test/{answer}")
    };
    let ask =
        |server: &str| format!("busybox timeout 1 busybox nslookup -type=a nas.test {server} || :");
    fixture.on(board, &names("127.0.0.53", "10.9.9.1"));
    fixture.on(router, &names("192.0.2.2", "10.9.9.2"));
    fixture.add(Board::new(HEDGEROW), board, true);
    let own = format!("echo root:x:0: > /etc/group; {DNSMASQ} --address=/nas.test/10.9.9.3");
    fixture.run(0, "site", &own, &[("web", "ports: ['53:53/udp'],")]);

    until("port 53 answers", || fixture.on(router, &ask("192.0.2.1")).contains("10.9.9.3"));
    until("the stub answers", || fixture.on(board, &ask("127.0.0.53")).contains("10.9.9.1"));

    // The lease of DHCP comes after the container has started.
    fixture
        .on(board, "ip route add default via 192.0.2.2; echo nameserver 192.0.2.2 > resolv.conf");
    until("the container finds names", || fixture.inside("web", &ask("")).contains("10.9.9.2"));

    // A router on the path has a small MTU. The router's ICMP message about the MTU must reach the container.
    fixture.join(router, far, "line", 1);
    fixture.on(
        router,
        "echo 1 > /proc/sys/net/ipv4/ip_forward; ip route add 10.1.0.2 dev line mtu lock 1000",
    );
    fixture.on(far, "ip link del cable; ip route add default via 10.1.0.1");
    fixture.serve(far);
    let long = format!("10.1.0.2 -H X-Long:{}", "x".repeat(4000));
    assert_eq!(fixture.fetches("web", &long), "hello");

    // A network card of the board has a small MTU. Without MSS clamping, the computer behind the card would send
    // segments that are silently dropped.
    fixture.join(board, behind, "narrow", 2);
    fixture.lan.ip(board, "link set narrow mtu 1000");
    fixture.on(
        behind,
        "nft 'table ip mss { chain input { type filter hook input priority 0
              tcp flags syn tcp option maxseg size > 960 drop; }; }'",
    );
    fixture.serve(behind);
    assert_eq!(fixture.fetches("web", "10.2.0.2"), "hello");
}
