//! Faults that name roles in place of boards, such as `node = "standby of kv"`.

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::{Extended, Fault};
use crate::queue::BoardIndex;
use crate::scenario::{BOARDS_MAX, nearest};
use crate::service::Service;

/// The keys of a fault that hold a board, or lists of boards.
const BOARD_KEYS: [&str; 6] = ["node", "nodes", "from", "to", "groups", "dead"];

/// A role, with the name of its instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role<'a> {
    Master,
    Active(&'a str),
    Standby(&'a str),
}

impl<'a> Role<'a> {
    pub(crate) fn parse(text: &'a str, services: &'a [Service]) -> Result<Self, String> {
        let only = || match services {
            [only] => Ok(only.name.as_str()),
            [] => Err(format!("`{text}` is a role in a service, and there is no [[service]]")),
            [first, ..] => Err(format!(
                "there are several services: name one, as in \"{text} of {}\"",
                first.name
            )),
        };
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["master"] => Ok(Self::Master),
            ["active"] => only().map(Self::Active),
            ["standby"] => only().map(Self::Standby),
            ["active", "of", name] => Ok(Self::Active(name)),
            ["standby", "of", name] => Ok(Self::Standby(name)),
            _ => {
                let hint = nearest(text, ["master", "active", "standby"]);
                Err(format!(
                    "`{text}` is not a board: give a number, \"master\", \"active\", \"standby\", \
                     \"active of SERVICE\" or \"standby of SERVICE\"{}",
                    hint.map_or_else(String::new, |it| format!("; did you mean `{it}`?"))
                ))
            }
        }
    }
}

/// A fault whose boards are chosen when it begins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ByRole {
    /// Board `BOARDS_MAX + n` stands for `roles[n]`.
    pub(crate) template: Box<Fault>,
    pub(crate) roles: Vec<String>,
}

impl ByRole {
    /// Replaces the roles in the entry of a file by the boards of a template, and returns them.
    pub(crate) fn take_roles(entry: &mut Table) -> Vec<String> {
        let mut roles = Vec::<String>::new();
        for_each_board(entry, &mut |board| {
            let Some(role) = board.as_str() else { return };
            let index = roles.iter().position(|it| it == role).unwrap_or(roles.len());
            roles.extend((index == roles.len()).then(|| role.to_owned()));
            *board = (i64::from(BOARDS_MAX) + index as i64).into();
        });
        roles
    }

    /// The numbers of boards in the entry of a file.
    pub(crate) fn numbers(mut entry: Table) -> Vec<BoardIndex> {
        let mut numbers = Vec::new();
        for_each_board(&mut entry, &mut |board| numbers.extend(board.as_integer()));
        numbers.into_iter().filter_map(|it| it.try_into().ok()).collect()
    }

    /// The entry of a file, with one value in the place of each role.
    pub(crate) fn entry(&self, values: &[impl Clone + Into<Value>]) -> Table {
        let mut entry = self.template.entry();
        for_each_board(&mut entry, &mut |board| {
            let index = board.as_integer().map(|it| it - i64::from(BOARDS_MAX));
            if let Some(value) = index.and_then(|it| values.get(usize::try_from(it).ok()?)) {
                *board = value.clone().into();
            }
        });
        entry
    }

    /// The fault with one board for each role.
    pub(crate) fn with_boards(&self, boards: &[BoardIndex]) -> Fault {
        let entry = self.entry(&Vec::from_iter(boards.iter().map(|it| i64::from(*it))));
        let fault = match self.template.extended() {
            Some(_) => entry.try_into::<Extended>().map(Fault::from),
            None => entry.try_into(),
        };
        fault.expect("only boards differ from the template")
    }
}

impl Fault {
    /// The template, if this fault names roles.
    pub(super) fn template(&self) -> Option<Self> {
        let Extended::ByRole(it) = self.extended()? else { return None };
        Some(*it.template)
    }

    /// The fault as a scenario file has it, without its times.
    pub(crate) fn entry(&self) -> Table {
        let entry = match self.extended() {
            Some(Extended::ByRole(it)) => Ok(it.entry(&it.roles)),
            Some(fault) => Table::try_from(fault),
            None => Table::try_from(self),
        };
        entry.expect("numbers, words and lists of them are TOML")
    }
}

fn for_each_board(entry: &mut Table, visit: &mut impl FnMut(&mut Value)) {
    let boards = entry.iter_mut().filter(|(key, _)| BOARD_KEYS.contains(&key.as_str()));
    let mut rest: Vec<_> = boards.map(|(_, value)| value).collect();
    while let Some(value) = rest.pop() {
        match value {
            Value::Array(values) => rest.extend(values),
            board => visit(board),
        }
    }
}
