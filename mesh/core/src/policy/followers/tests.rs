use super::*;
use crate::base::bounded::{List, Text};
use crate::parts::call_context::samples::{TestBoard, at};
use crate::policy::placement::Placer;
use crate::service::order::Action;
use crate::service::order::samples::{order, spec};
use crate::service::spec::THIRD_COPY;
use crate::state::directory::Announcement;

use crate::state::table::samples::row;
use crate::wire::gossip::Liveness;

/// A service with three copies that runs at home, on the first two of its boards.
struct Mesh {
    board: TestBoard,
    boards: Vec<NodeId>,
    table: Table,
}

impl Mesh {
    fn new(sites: &[&str]) -> Self {
        let mut board = TestBoard::new();
        let add = |(number, site): (u8, &&str)| {
            let labels = List::capped([(Text::capped("site"), Text::capped(site))]);
            board.member(number, |config| config.labels = labels)
        };
        let boards: Vec<NodeId> = (1..).zip(sites).map(add).collect();

        let mut spec = spec();
        spec.state = Some(Text::capped("state"));
        spec.later.extensions.set(THIRD_COPY, Some(Vec::new())).unwrap();
        spec.later.placement.constraints =
            List::capped(["node.labels.site == home".parse().unwrap()]);
        let spec = board.specs.put(order(1, Action::Run(spec.into()))).unwrap();
        let rows = vec![Row { spec, ..row("kv", boards[0], Some(boards[1])) }];
        Self { board, boards, table: Table { rows, ..Table::default() } }
    }

    /// Changes the row at this second. Returns the number of the follower afterwards.
    fn change(&mut self, second: u64, edit: impl FnOnce(&mut Row, &[NodeId])) -> Option<usize> {
        let before = self.table.clone();
        edit(&mut self.table.rows[0], &self.boards);
        if let Some(changed) =
            self.board.ctx(second * 1000).followers().changed(&self.table, &before)
        {
            self.table.extensions = changed;
        }
        let follower = self.table.follower(&self.table.rows[0])?;
        self.boards.iter().position(|board| *board == follower)
    }

    fn follower_at(&mut self, second: u64) -> Option<usize> {
        self.change(second, |_, _| ())
    }

    fn set(&mut self, board: usize, standing: Liveness, second: u64) {
        self.board.members.set_standing(&self.boards[board], standing, at(second * 1000));
    }

    fn next_standby(&mut self) -> Option<usize> {
        let TestBoard { members, specs, directory, .. } = &mut self.board;
        self.table.version.number += 1;
        directory.put(Announcement { master: self.boards[0], table: self.table.clone() });
        let row = &self.table.rows[0];
        let placer = Placer::of(members, specs, directory).unwrap();
        let chosen =
            placer.standby((row, specs.get(&row.spec).unwrap()), &Default::default()).ok()?;
        self.boards.iter().position(|board| *board == chosen)
    }
}

#[test]
fn the_follower_is_at_another_site_and_the_next_standby_is_not() {
    let mut mesh = Mesh::new(&["home", "home", "home", "office", "home"]);
    assert_eq!(mesh.follower_at(0), Some(3));
    assert!(matches!(mesh.next_standby(), Some(2 | 4)));
}

#[test]
fn a_follower_at_home_is_the_next_standby_and_leaves_its_place_to_the_former_one() {
    let mut mesh = Mesh::new(&["home"; 8]);
    let usual = mesh.next_standby().unwrap();
    mesh.set(usual, Liveness::Down, 0);
    let follower = mesh.follower_at(0).unwrap();
    mesh.set(usual, Liveness::Up, 0);
    assert_eq!(mesh.next_standby(), Some(follower));

    assert_eq!(mesh.change(1, |row, boards| row.fill = Some(boards[follower])), None);
    assert_eq!(mesh.change(2, |row, _| row.fill = None), Some(follower), "the fill was aborted");
    mesh.set(1, Liveness::Down, 3);
    assert_eq!(mesh.change(4, |row, boards| row.standby = Some(boards[follower])), Some(1));
}

#[test]
fn a_follower_that_is_down_is_replaced_after_ten_minutes_and_gets_its_place_back() {
    let mut mesh = Mesh::new(&["home", "home", "home", "office"]);
    mesh.follower_at(0);
    mesh.set(3, Liveness::Down, 100);
    assert_eq!([699, 700].map(|second| mesh.follower_at(second)), [Some(3), Some(2)]);
    mesh.set(3, Liveness::Up, 1000);
    assert_eq!([1044, 1045].map(|second| mesh.follower_at(second)), [Some(2), Some(3)]);
}

#[test]
fn no_follower_is_named_before_the_standby_or_on_two_boards_and_none_stays_after_a_removal() {
    assert_eq!(Mesh::new(&["home"; 2]).follower_at(0), None);

    let mut mesh = Mesh::new(&["home"; 3]);
    assert_eq!(mesh.change(0, |row, _| row.standby = None), None);
    assert_eq!(mesh.change(1, |row, boards| row.standby = Some(boards[1])), Some(2));
    mesh.change(2, |row, _| row.removing = true);
    assert!(mesh.table.extensions.is_empty());
}

#[test]
fn instances_beyond_the_limit_take_no_follower_from_others() {
    let mut mesh = Mesh::new(&["home"; 3]);
    mesh.follower_at(0);
    let last = mesh.table.rows[0].clone();
    let earlier = (0..2 * FOLLOWERS_MAX)
        .map(|n| Row { service: Text::capped(&format!("a{n:03}")), ..last.clone() });
    mesh.table.rows.splice(..0, earlier);
    mesh.follower_at(1);

    let followed = mesh.table.rows.iter().filter(|row| mesh.table.follower(row).is_some());
    assert_eq!(followed.count(), FOLLOWERS_MAX);
    assert!(mesh.table.follower(&last).is_some());
}
