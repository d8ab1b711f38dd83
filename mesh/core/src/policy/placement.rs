//! Placement: which board runs a service, and which one stands by. Pure functions.
//!
//! A board must be up, run services, have the wanted class and labels, have a durable disk if the service has state, and
//! have room. Memory moves only between boards that can keep it and have the same kind of processor.
//!
//! Of the boards that fit, the least used one is chosen. A hash decides between equal boards, so
//! services spread evenly and every board would choose alike. The master's board comes last among equal ones.
//! As a standby it comes after all others: if one board is both and dies, nobody can renew the active's
//! lease. A standby with a direct path to the active comes before a relayed one.
//! A metered board is chosen only if no other one fits.

use std::collections::BTreeSet;

use super::paths::{is_metered, is_relayed};
use crate::base::id::NodeId;
use crate::service::order::Instance;
use crate::service::spec::ServiceSpec;
use crate::state::members::{Member, Members};
use crate::state::table::{Row, Table};
use crate::trust::record::{Board, Class, Fidelity};

/// Why no board fits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NoRoom {
    /// How many boards failed at which condition: `2 full, 1 drained`.
    pub reasons: String,
}

/// The best board to run `instance`.
///
/// # Errors
/// No board fits, and why.
pub fn choose_active(
    instance: &Instance,
    spec: &ServiceSpec,
    members: &Members,
    table: &Table,
    master: &NodeId,
    silent: &BTreeSet<NodeId>,
) -> Result<NodeId, NoRoom> {
    let full = |node: &NodeId, member: &Member| {
        used(node, table) >= usize::from(member.record.board.class.index())
    };
    let needs = Needs::of(spec, None);
    let is_alone = |node: &NodeId| {
        let beside = Needs { beside: members.get(node).map(|it| &it.record.board), ..needs };
        needs.memory && members.up().all(|(other, it)| other == node || beside.unfit(it).is_some())
    };
    let rank = |node: &NodeId| {
        (
            is_alone(node),
            is_metered(members, node),
            used(node, table),
            node == master,
            tie(instance, node),
        )
    };
    choose(needs, (members, silent), table, full, |_| false, rank)
}

/// The best board to stand by for `row`. It is not the row's active, its present standby or the board that is
/// being filled.
///
/// A board may stand by for more services than it could run at once. But if any *one* other board dies, it
/// must be able to run everything that it then has to run (n + k of Das, section III.A, with k = 1).
///
/// # Errors
/// No board fits, and why.
pub fn choose_standby(
    row: &Row,
    spec: &ServiceSpec,
    members: &Members,
    table: &Table,
    master: &NodeId,
    silent: &BTreeSet<NodeId>,
) -> Result<NodeId, NoRoom> {
    let instance = row.instance();
    let holds =
        |other: &Row, node: &NodeId| other.standby == Some(*node) || other.fill == Some(*node);
    let full = |node: &NodeId, member: &Member| {
        let others = table.rows.iter().filter(|other| other.instance() != instance);
        let promoted = others.filter(|other| other.active == row.active && holds(other, node));
        let room = usize::from(member.record.board.class.index());
        used(node, table) + promoted.count() >= room
    };
    let rank = |node: &NodeId| {
        let standing_by = table.rows.iter().filter(|other| holds(other, node)).count();
        (
            is_metered(members, node),
            node == master,
            is_relayed(members, [&row.active, node]),
            used(node, table) + standing_by,
            tie(&instance, node),
        )
    };
    let taken = |node: &NodeId| *node == row.active || holds(row, node);
    let needs = Needs::of(spec, members.get(&row.active).map(|active| &active.record.board));
    choose(needs, (members, silent), table, full, taken, rank)
}

/// Whether the present boards of `row` can keep the memory of a service, if `spec` wants that.
///
/// # Errors
/// The board that cannot, and why.
pub fn keeps_memory(row: &Row, spec: &ServiceSpec, members: &Members) -> Result<(), NoRoom> {
    let needs = Needs::of(spec, members.get(&row.active).map(|active| &active.record.board));
    let boards = [Some(row.active), row.standby, row.fill].into_iter().flatten();
    for member in boards.filter_map(|node| members.get(&node)) {
        if let Some(why) = needs.loses_memory(&member.record.board) {
            return Err(NoRoom {
                reasons: format!("it is on {}, a board {why}", member.record.name),
            });
        }
    }
    Ok(())
}

fn choose<R: Ord>(
    needs: Needs<'_>,
    (members, silent): (&Members, &BTreeSet<NodeId>),
    table: &Table,
    full: impl Fn(&NodeId, &Member) -> bool,
    taken: impl Fn(&NodeId) -> bool,
    rank: impl Fn(&NodeId) -> R,
) -> Result<NodeId, NoRoom> {
    let mut refused: std::collections::BTreeMap<&'static str, usize> = Default::default();
    let best = members
        .up()
        .filter(|(node, _)| !taken(node))
        .filter(|(node, member)| {
            match needs
                .unfit(member)
                .or(table.is_drained(node).then_some("drained"))
                .or(table.is_leaving(node).then_some("leaving"))
                .or(silent.contains(node).then_some("silent"))
                .or(full(node, member).then_some(full_as(member.record.board.class)))
            {
                None => true,
                Some(why) => {
                    *refused.entry(why).or_default() += 1;
                    false
                }
            }
        })
        .min_by_key(|(node, _)| rank(node));
    best.map(|(node, _)| *node).ok_or_else(|| NoRoom {
        reasons: match refused.is_empty() {
            true => "no other board is up".to_owned(),
            false => refused
                .iter()
                .map(|(why, count)| format!("{count} {why}"))
                .collect::<Vec<_>>()
                .join(", "),
        },
    })
}

/// The needs of a service.
#[derive(Clone, Copy)]
struct Needs<'a> {
    spec: &'a ServiceSpec,
    /// Whether its memory is kept.
    memory: bool,
    /// The board of the active, if a standby is chosen.
    beside: Option<&'a Board>,
}

impl<'a> Needs<'a> {
    fn of(spec: &'a ServiceSpec, beside: Option<&'a Board>) -> Self {
        Self { spec, memory: spec.containers().is_some_and(|all| all.memory), beside }
    }

    /// Why a board cannot run the service. `None` if it can.
    fn unfit(self, member: &Member) -> Option<&'static str> {
        let (spec, board) = (self.spec, &member.record.board);
        let labelled = |wanted| member.record.labels.iter().any(|label| label == wanted);
        if !board.runs_services() {
            return Some("built without services");
        }
        if !spec.classes.is_empty() && !spec.classes.contains(&board.class) {
            return Some("of another class");
        }
        if !spec.labels.iter().all(labelled) {
            return Some("without the labels");
        }
        if spec.state.is_some() && !board.durable {
            return Some("with a data folder that a reboot empties (tmpfs)");
        }
        self.loses_memory(board)
    }

    fn loses_memory(self, board: &Board) -> Option<&'static str> {
        if self.memory && board.runtimes.iter().all(|(_, keeps)| *keeps != Fidelity::Memory) {
            return Some(
                "unable to keep memory (install CRIU 4.1 or newer, and restart the agent as root)",
            );
        }
        let differs =
            |active: &Board| active.arch != board.arch || active.page_bytes != board.page_bytes;
        if self.memory && self.beside.is_some_and(differs) {
            return Some("with another kind of processor or page size than the active");
        }
        None
    }
}

/// Why a board of this class has no room.
fn full_as(class: Class) -> &'static str {
    match class {
        Class::Low => "full (class low runs 1 service)",
        Class::Med => "full (class med runs 2 services)",
        Class::Hi => "full (class hi runs 4 services)",
    }
}

/// How many instances a board runs.
fn used(node: &NodeId, table: &Table) -> usize {
    table.rows.iter().filter(|row| row.active == *node && !row.retiring).count()
}

fn tie(instance: &Instance, node: &NodeId) -> [u8; 8] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(instance.service.as_bytes());
    hasher.update(&instance.ordinal.to_le_bytes());
    hasher.update(&node.0);
    let mut tie = [0; 8];
    tie.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    tie
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bounded::{List, Text};
    use crate::parts::call_context::samples::Surroundings;
    use crate::service::containers::{Container, Containers};
    use crate::service::order::samples::spec;
    use crate::state::table::samples::row;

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
}
