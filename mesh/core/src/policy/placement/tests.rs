use super::*;
use crate::base::bounded::{List, Text};
use crate::parts::call_context::samples::Surroundings;
use crate::service::containers::{Container, Containers};
use crate::service::order::samples::spec;
use crate::state::table::samples::row;
use crate::trust::record::{Board, Fidelity};

#[test]
fn a_board_that_is_built_without_services_gets_none() {
    let mut around = Surroundings::new();
    let active = around.member(1, |_| ());
    around.member(2, |config| {
        let runtime = (Text::capped(Board::NO_RUNTIME), Fidelity::DiskOnly);
        config.board.runtimes = List::capped([runtime]);
    });
    let (me, row) = (around.me.id(), row("a", active, None));
    let (members, table) = (&around.members, Table::default());
    let standby = choose_standby(&row, &spec(), members, &table, &me, &[me].into());
    assert!(standby.unwrap_err().reasons.contains("1 built without services"));
}

#[test]
fn memory_goes_only_to_boards_that_can_restore_it() {
    let mut around = Surroundings::new();
    let mut board = |number, arch: &str, page_bytes, keeps| {
        around.member(number, |config| {
            (config.board.arch, config.board.page_bytes) = (Text::capped(arch), page_bytes);
            config.board.runtimes = List::capped([(Text::capped("oci"), keeps)]);
        })
    };
    let pair = [1, 2].map(|number| board(number, "aarch64", 4096, Fidelity::Memory));
    board(3, "aarch64", 4096, Fidelity::DiskOnly);
    board(4, "aarch64", 16_384, Fidelity::Memory);
    board(5, "x86_64", 4096, Fidelity::Memory);
    let containers = vec![Container { name: "cache".to_owned(), ..Container::default() }];
    let containers = Containers { containers, memory: true, ..Containers::default() };
    let mut spec = spec();
    spec.later.containers = Text::capped(&containers.to_json().unwrap());
    let (members, table, master) = (&around.members, Table::default(), around.me.id());
    let none = BTreeSet::new();

    for name in ["a", "b", "c", "d", "e", "f"] {
        let row = row(name, pair[0], None);
        let active = choose_active(&row.instance(), &spec, members, &table, &master, &none);
        assert!(pair.contains(&active.unwrap()), "only these two have a partner");
        assert_eq!(choose_standby(&row, &spec, members, &table, &master, &none), Ok(pair[1]));
        let others = choose_standby(&row, &spec, members, &table, &master, &pair.into());
        let reasons = others.unwrap_err().reasons;
        assert!(reasons.contains("1 unable to keep") && reasons.contains("2 with another"));
    }
}
