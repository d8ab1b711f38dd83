//! Finds the boards for a fault that names roles.

use super::World;
use crate::faults::{Extended, Role};
use crate::queue::BoardIndex;
use crate::scenario::validate;

impl World {
    /// Writes the boards into the schedule. So the fault ends on the same boards, whoever has the roles then.
    pub(super) fn resolve_roles(&mut self, number: u32) -> Result<(), String> {
        let fault = self.plan.schedule[number as usize].fault.extended();
        let Some(Extended::ByRole(fault)) = fault else { return Ok(()) };
        let boards: Result<Vec<_>, _> = fault.roles.iter().map(|it| self.holder_of(it)).collect();
        let timed = &mut self.plan.schedule[number as usize];
        let resolved = boards.and_then(|boards| {
            timed.fault = fault.with_boards(&boards);
            validate::of_fault(timed)
        });
        resolved.map_err(|why| format!("the fault `{}` cannot begin: {why}", timed.fault.name()))
    }

    fn holder_of(&self, role: &str) -> Result<BoardIndex, String> {
        let row = |name| self.newest_row(&self.plan.instance(name));
        let node = match Role::parse(role, &self.plan.services)? {
            Role::Master => self.masters().first().map(|it| it.id),
            Role::Active(name) => row(name).map(|it| it.active),
            Role::Standby(name) => row(name).and_then(|it| it.standby),
        };
        let board = node.and_then(|it| self.directory.get(&it).copied());
        board.ok_or_else(|| format!("no board is the {role} at this time"))
    }
}
