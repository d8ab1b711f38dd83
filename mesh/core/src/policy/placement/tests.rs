use super::*;
use crate::base::bounded::{List, Text};
use crate::interface::health::HealthFault;
use crate::parts::call_context::samples::TestBoard;
use crate::policy::rebalance::{self, Why};
use crate::service::containers::{Container, Containers};
use crate::service::order::Action;
use crate::service::order::samples::{order, spec};
use crate::service::placement::{Constraint, Placement};
use crate::state::table::samples::row;
use crate::trust::record::{Board, Fidelity};

#[test]
fn a_board_that_is_built_without_services_gets_none() {
    let mut test_board = TestBoard::new();
    let active = test_board.member(1, |_| ());
    test_board.member(2, |config| {
        let runtime = (Text::capped(Board::NO_RUNTIME), Fidelity::DiskOnly);
        config.board.runtimes = List::capped([runtime]);
    });
    let (me, row) = (test_board.me.id(), row("a", active, None));
    let (members, table) = (&test_board.members, Table::default());
    let standby = choose_standby(&row, &spec(), members, &table, &me, &[me].into());
    assert!(standby.unwrap_err().reasons.contains("1 built without services"));
}

#[test]
fn a_board_that_takes_no_log_stands_by_only_if_no_fsync_waits_for_it() {
    let mut test_board = TestBoard::new();
    let active = test_board.member(1, |_| ());
    let older = test_board.member(2, |config| config.board.wire.1 = WIRE_LOG - 1);
    let (me, row) = (test_board.me.id(), row("a", active, None));
    for (fsync, standby) in [(Fsync::Standby, None), (Fsync::Local, Some(older))] {
        let mut spec = spec();
        spec.later.log = Some(fsync);
        let chosen =
            choose_standby(&row, &spec, &test_board.members, &Table::default(), &me, &[me].into());
        assert_eq!(chosen.ok(), standby);
    }
}

#[test]
fn memory_goes_only_to_boards_that_can_restore_it() {
    let mut test_board = TestBoard::new();
    let mut board = |number, arch: &str, page_bytes, keeps| {
        test_board.member(number, |config| {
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
    let (members, table, master) = (&test_board.members, Table::default(), test_board.me.id());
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

/// Boards with 256 MiB for the system and 1,024 MiB for services, and the services that are placed on them.
struct Site {
    test_board: TestBoard,
    boards: Vec<NodeId>,
    rows: Vec<Row>,
}

impl Site {
    fn new(classes: &[Class]) -> Self {
        let mut test_board = TestBoard::new();
        let board = |(number, class): (u8, &Class)| {
            test_board.member(number, |config| {
                (config.board.class, config.board.memory_bytes) = (*class, 1280 << 20)
            })
        };
        let boards = (1..).zip(classes).map(board).collect();
        test_board.set_table(1, Vec::new());
        Self { test_board, boards, rows: Vec::new() }
    }

    fn placer(&self) -> Placer<'_> {
        let TestBoard { members, specs, directory, .. } = &self.test_board;
        let mut placer = Placer::of(members, specs, directory).unwrap();
        self.rows.iter().for_each(|row| placer.put(row.clone()));
        placer
    }

    /// Places a service, apart from these boards.
    fn run(
        &mut self,
        without: &[NodeId],
        configure: impl FnOnce(&mut Placement),
    ) -> Result<Row, NoCapacity> {
        let mut spec =
            ServiceSpec { name: Text::capped(&format!("s{}", self.rows.len())), ..spec() };
        configure(&mut spec.later.placement);
        let signed = order(self.rows.len() as u64, Action::Run(Box::new(spec.clone())));
        let mut row = Row {
            spec: self.test_board.specs.put(signed).unwrap(),
            ..row(&spec.name, self.boards[0], None)
        };
        let (mut placer, without) = (self.placer(), without.iter().copied().collect());
        placer.keep_spare_for(&spec);
        row.active = placer.active((&row.instance(), &spec), &without, Spare::Kept)?;
        row.standby = placer.standby((&row, &spec), &without).ok();
        self.rows.push(row.clone());
        Ok(row)
    }
}

#[test]
fn actives_cannot_take_the_memory_that_is_kept_for_takeovers() {
    let place_until_full = |spare| {
        let mut site = Site::new(&[Class::Med; 3]);
        let configure =
            |it: &mut Placement| (it.reserve_bytes, it.spare) = (160 << 20, Some(spare));
        let refusal = (0..20).find_map(|_| site.run(&[], configure).err()).unwrap();
        (site.rows.iter().filter(|row| row.standby.is_some()).count(), refusal.reasons)
    };
    let (protected, reasons) = place_until_full(1);
    assert_eq!(protected, 12, "each board runs four, and would take two over");
    assert!(
        reasons.starts_with("3 full (it needs 160 MiB, and n1 has 64 MiB free beside 320 MiB"),
        "{reasons}"
    );
    assert_eq!(place_until_full(2).0, 9);
}

#[test]
fn heavy_services_go_to_strong_boards_and_follow_the_index() {
    let mut site = Site::new(&[Class::Low, Class::Hi, Class::Med]);
    let placed: Vec<Row> =
        core::iter::from_fn(|| site.run(&[], |it| it.is_heavy = true).ok()).collect();
    let [low, hi, med] = site.boards[..] else { unreachable!() };
    let boards: Vec<_> = placed.iter().map(|row| (row.active, row.standby)).collect();
    assert_eq!(boards, [(hi, Some(med)), (hi, Some(med)), (hi, Some(low)), (hi, None)]);
    assert!(site.run(&[], |_| ()).is_ok(), "a light service needs no slot");
}

#[test]
fn a_service_follows_the_one_that_it_should_be_near() {
    let mut site = Site::new(&[Class::Med; 3]);
    let first = site.run(&[], |_| ()).unwrap();
    assert_eq!(site.run(&[], |it| it.near = Text::capped("s0")).unwrap().active, first.active);
    assert_ne!(site.run(&[], |_| ()).unwrap().active, first.active);
}

#[test]
fn constraints_are_those_of_docker_swarm() {
    let mut site = Site::new(&[Class::Med; 3]);
    let only = |text: &str| List::capped([text.parse::<Constraint>().unwrap()]);
    let row = site.run(&[], |it| it.constraints = only("node.hostname==N2")).unwrap();
    assert_eq!((row.active, row.standby), (site.boards[1], None));
    assert!(site.run(&[], |it| it.constraints = only("node.labels.disk != ssd")).is_ok());
    let refusal =
        site.run(&[], |it| it.constraints = only(" node.labels.disk == ssd")).unwrap_err();
    assert_eq!(refusal.reasons, "3 without `node.labels.disk == ssd`");
    for wrong in [
        "",
        "node.hostname",
        "node.hostname ==",
        "node.labels. == a",
        "disk == ssd",
        "node.id === a",
    ] {
        assert!(wrong.parse::<Constraint>().is_err(), "{wrong}");
    }
}

#[test]
fn an_empty_board_is_no_reason_for_a_repair_but_for_a_rebalance() {
    let mut site = Site::new(&[Class::Med; 3]);
    let late = site.boards[2];
    (0..9).for_each(|_| drop(site.run(&[late], |_| ()).unwrap()));
    let nobody = |_: &Row| Some(BTreeSet::new());
    assert_eq!(rebalance::repair(site.placer(), &nobody), None);
    let moves = rebalance::plan(site.placer(), &nobody);
    assert!(moves.len() == 3 && moves.iter().all(|it| it.to == late), "{moves:?}");

    site.rows.push(Row { ordinal: 1, ..site.rows[0].clone() });
    assert_eq!(
        rebalance::repair(site.placer(), &nobody).map(|it| (it.to, it.why)),
        Some((late, Why::Siblings))
    );
}

#[test]
fn a_recovering_board_is_the_last_choice_and_a_faulty_one_is_none() {
    let mut board = TestBoard::new();
    let [active, ..] = [1, 2, 3].map(|number| board.add_member(number));
    let choose = |board: &TestBoard| {
        let (row, table) = (row("a", active, None), Table::default());
        choose_standby(&row, &spec(), &board.members, &table, &active, &BTreeSet::new())
    };
    let best = choose(&board).unwrap();
    board.set_sick(best, HealthFault::Full, true);
    let second = choose(&board).unwrap();
    assert_ne!(second, best);
    board.set_sick(second, HealthFault::Full, false);
    assert_eq!(choose(&board), Ok(best));
    board.set_sick(best, HealthFault::Full, false);
    assert_eq!(choose(&board).unwrap_err().reasons, "2 sick");
}

#[test]
fn a_board_of_an_older_release_gets_no_more_instances_than_it_takes_logs() {
    for (wire, most) in [(5, 32), (6, 64)] {
        let mut test_board = TestBoard::new();
        let board = test_board.member(1, |config| {
            config.board.wire.1 = wire;
            config.board.memory_bytes = 16 << 30;
        });
        let capacity = Capacity::of(&test_board.members.get(&board).unwrap().record);
        let fits = |instances| capacity.lacks(Load { instances, ..Load::default() }).is_none();
        assert!(fits(most) && !fits(most + 1));
    }
}
