//! Floating addresses: a client knows one address, which belongs to the service and moves with it.

use std::fs;

use hedgerow_testkit::{Board, Lan, skip, until};
use rustix::process::Signal;

use crate::harness::floating::{
    ADDRESSES, GET, OTHER, PUT, STORE, active, boards, has_ip, owners, ps_row, responds, run,
};
use crate::harness::program::HEDGEROW;

#[test]
fn a_phone_finds_the_service_at_its_address_after_its_board_was_killed() {
    let Some((lan, boards)) = boards("sd") else { return };
    run(&boards[0], STORE);
    until("it is protected", || ps_row(&boards[0])["ready"] == true);
    // From now on the phone knows the hardware address of the board.
    until("both addresses lead to it", || ADDRESSES.iter().all(|it| responds(&lan, it, PUT)));
    let first = active(&boards[0]);
    for address in ADDRESSES {
        assert_eq!(owners(&lan, address), [first]);
    }
    let nodes = boards[0].nodes().to_string();
    assert!(!nodes.contains("::50/"), "boards do not announce it as their own: {nodes}");

    // Without a lease the board withdraws the addresses. The standby alone cannot take over, so it grants a new one.
    let standby = ps_row(&boards[0])["standby"].clone();
    let mut others = [1, 2].map(|it| &boards[(first + it) % 3]);
    others.sort_by_key(|it| it.status().unwrap()["name"] != standby);
    others.iter().for_each(|it| it.signal(Signal::STOP));
    until("no board has them", || ADDRESSES.iter().all(|it| owners(&lan, it).is_empty()));
    others[0].signal(Signal::CONT);
    until("they are back", || ADDRESSES.iter().all(|it| responds(&lan, it, GET)));
    others[1].signal(Signal::CONT);
    until("it is protected again", || boards.iter().all(|it| ps_row(it)["ready"] == true));

    lan.kill_all(first);
    until("another board has it", || {
        let owners = owners(&lan, "192.0.2.50");
        assert!(owners.len() < 2, "boards {owners:?} have it at the same time");
        owners.iter().any(|owner| *owner != first)
    });
    for address in ADDRESSES {
        until("the next board answers", || responds(&lan, address, GET));
    }
}

#[test]
fn an_address_that_cannot_be_had_is_reported_and_every_board_answers_on_the_port() {
    let Some((lan, boards)) = boards("sd") else { return };
    // Another machine, such as a printer, has the address already.
    lan.ip(OTHER, "addr add 192.0.2.50/24 dev cable");
    run(&boards[0], STORE);
    let why = |board: usize| ps_row(&boards[board])["why"].as_str().unwrap_or_default().to_owned();
    let message =
        "192.0.2.50 does not lead to the service: another machine on the LAN has this address";
    until("every board says so", || (0..3).all(|board| why(board).contains(message)));
    assert!(boards[1].text(&["why", "store"]).prose().contains(message));
    assert!(owners(&lan, "192.0.2.50").is_empty());
    until("the other address is there", || owners(&lan, "fd00::50") == [active(&boards[0])]);
    until("they answer", || responds(&lan, "192.0.2.1", PUT) && responds(&lan, "192.0.2.2", GET));

    lan.ip(OTHER, "addr del 192.0.2.50/24 dev cable");
    until("the service gets it", || responds(&lan, "192.0.2.50", GET));
    until("that is told, too", || (0..3).all(|board| !why(board).contains("192.0.2.50")));

    // A new machine is given the same address.
    lan.ip(OTHER, "addr add 192.0.2.50/24 dev cable");
    until("that is noticed", || why(0).contains(message));
    lan.ip(OTHER, "addr del 192.0.2.50/24 dev cable");
    boards[0].json(&["stop", "store"]);
    until("a stopped service has no address", || {
        ADDRESSES.iter().all(|address| owners(&lan, address).is_empty())
    });
}

#[test]
fn a_service_cannot_have_the_address_of_its_board_or_of_another_service() {
    let Some((lan, boards)) = boards("sd") else { return };
    let own =
        STORE.replace("\"192.0.2.50/24\", \"fd00::50/64\"", "\"192.0.2.1/24\", \"192.0.2.2/24\"");
    run(&boards[0], &own);
    let why = || ps_row(&boards[2])["why"].as_str().unwrap_or_default().to_owned();
    let active = active(&boards[0]);
    until("the board says that it is its own", || match active {
        2 => why().contains("another machine on the LAN has this address"),
        _ => why().contains("its board has this address already"),
    });
    for host in 0..2 {
        assert_eq!(owners(&lan, &format!("192.0.2.{}", host + 1)), [host]);
    }
    let file = boards[0].home.join("other.toml");
    let other = "name = \"other\"\ncommand = [\"sleep\", \"9\"]\naddress = \"192.0.2.2\"\n";
    fs::write(&file, other).unwrap();
    let refused =
        boards[0].try_json(&["run", &file.display().to_string()]).failure(1, "address-taken");
    assert!(refused.contains("`store` has the address 192.0.2.2"), "{refused}");
}

#[test]
fn a_port_of_two_services_is_shown_only_at_their_addresses() {
    let Some((lan, boards)) = boards("sd") else { return };
    let ps = || boards[0].text(&["ps", "store"]).prose();
    run(&boards[0], STORE);
    until("every board answers", || responds(&lan, "192.0.2.1", PUT));
    assert!(ps().contains("every board: 28404"), "{}", ps());

    let file = boards[0].home.join("other.toml");
    let other = "name = 'other'\ncommand = ['sleep', '600']\naddress = '192.0.2.51/24'\n\
                 port = [{ name = 'http', publish = 28404 }]";
    fs::write(&file, other).unwrap();
    let ran = boards[0].text(&["run", &file.display().to_string()]).out;
    assert!(ran.contains("192.0.2.51:28404") && !ran.contains("every board"), "{ran}");
    until("the board does not answer", || !responds(&lan, "192.0.2.1", GET));
    until("the address answers", || responds(&lan, "192.0.2.50", GET));
    let ps = ps();
    assert!(ps.contains("only at 192.0.2.50:28404") && !ps.contains("every board"), "{ps}");
}

#[test]
fn a_board_that_may_not_set_addresses_says_so_and_runs_the_service() {
    let Some(lan) = Lan::new(1) else { return };
    if !lan.output(0, "command -v setpriv").status.success() {
        return skip("setpriv is not installed");
    }
    let mut board = Board::initialized(HEDGEROW);
    let weak = ["setpriv", "--bounding-set", "-net_admin"];
    lan.up_through(&mut board, 0, "alone", &weak, &["--preset", "sd"]);
    run(&board, STORE);
    until("it says so", || {
        let service = ps_row(&board);
        let why = service["why"].as_str().unwrap_or_default();
        service["state"] == "running" && why.contains("give it the capability CAP_NET_ADMIN")
    });
    assert!(!has_ip(&lan, 0, "192.0.2.50"));
}
