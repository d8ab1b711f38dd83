//! `x-hedgerow`: the keys of a service file, inside a compose file. This module converts the keys to TOML for the
//! parser of service files. The source position of each TOML line is kept, so that parse errors point into the compose
//! file.

use std::fmt::Write as _;

use crate::error::{ComposeError, Place};
use crate::keys::edit_distance;
use crate::messaging;
use crate::yaml::{Key, Node, Value};

pub(crate) const KEY: &str = "x-hedgerow";

/// The keys of a service file that have a compose equivalent, each with that equivalent.
const COMPOSE_EQUIVALENTS: [(&str, &str); 16] = [
    ("name", "`name` at the top of the file"),
    ("image", "`image` below a service"),
    ("command", "`command` below a service"),
    ("port", "`ports` below a service"),
    ("ports", "`ports` below a service"),
    ("volumes", "`volumes` below a service"),
    ("state", "`volumes` below a service"),
    ("env", "`environment` below a service"),
    ("environment", "`environment` below a service"),
    ("secrets", "`environment` or `secrets` below a service: the deployment is encrypted"),
    ("user", "`user` below a service"),
    ("group", "`user: USER:GROUP` below a service"),
    ("networks", "`networks` below a service"),
    ("uses", "`networks` below a service: a container finds all names in its networks"),
    (messaging::KEY, "`x-hedgerow` with `messaging` below a service"),
    ("bundle", "`image` below a service"),
];
/// The values below these keys are strings, even if they look like numbers.
const STRING_KEYS: [&str; 2] = ["about", "place"];

/// The settings under `x-hedgerow`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    toml: String,
    /// The position in the compose file for each line of `toml`.
    positions: Vec<Place>,
    at: Place,
    is_everywhere: bool,
}

impl Settings {
    /// The settings in the format of a service file.
    pub fn toml(&self) -> &str {
        &self.toml
    }

    /// Whether the service runs on every board.
    pub fn is_everywhere(&self) -> bool {
        self.is_everywhere
    }

    /// An error for a line of [`Self::toml`], counted from 1. For a line out of range, the error points to
    /// `x-hedgerow`.
    pub fn error(&self, line: usize, problem: &str) -> ComposeError {
        let at = line.checked_sub(1).and_then(|index| self.positions.get(index));
        at.unwrap_or(&self.at).error(problem)
    }

    /// The keys of a service file that are not allowed here.
    pub fn refused_keys() -> impl Iterator<Item = &'static str> {
        COMPOSE_EQUIVALENTS.iter().map(|(key, _)| *key)
    }

    /// Writes a value, with one line for each element.
    fn write(
        &mut self,
        (before, after): (&str, &str),
        (at, node): (&Place, &Node),
        is_text: bool,
    ) -> Result<(), ComposeError> {
        let end = match &node.value {
            Value::Map(map) => {
                self.line(at, &format!("{before}{{"));
                for (key, node) in map {
                    let before = format!("{} = ", quoted(&key.name));
                    self.write((&before, ","), (&key.at, node), is_text)?;
                }
                "}".to_owned()
            }
            Value::List(list) => {
                self.line(at, &format!("{before}["));
                list.iter().try_for_each(|it| self.write(("", ","), (&it.at, it), is_text))?;
                "]".to_owned()
            }
            Value::Empty => return Err(at.error("a value is missing here")),
            Value::Text(text) => match (text.parse::<i64>(), &*text.to_ascii_lowercase()) {
                (Ok(number), _) if !is_text => format!("{before}{number}"),
                (_, "true" | "yes") if !is_text => format!("{before}true"),
                (_, "false" | "no") if !is_text => format!("{before}false"),
                _ => format!("{before}{}", quoted(text)),
            },
        };
        self.line(at, &format!("{end}{after}"));
        Ok(())
    }

    fn line(&mut self, at: &Place, text: &str) {
        self.toml.extend([text, "\n"]);
        self.positions.push(at.clone());
    }
}

/// The settings of the file. None: the file has no `x-hedgerow`.
pub(crate) fn read(file: &Node) -> Result<Option<Settings>, ComposeError> {
    // Every other key with `x-` is ignored, so a typo would go unnoticed.
    let is_similar = |name: &str| name.len() < 2 * KEY.len() && edit_distance(name, KEY) <= 2;
    if let Some((key, _)) = file.map()?.iter().find(|it| it.0.name != KEY && is_similar(&it.0.name))
    {
        return Err(key.at.error(format!("`{}` is unknown: write `{KEY}`", key.name)));
    }
    for (_, service) in file.get("services").map_or(Ok(&[][..]), Node::map)? {
        let mut entries = service.map().unwrap_or_default().iter();
        let is_misplaced = |(key, value): &&(Key, Node)| {
            let has_only_rights =
                matches!(value.map(), Ok([(only, _)]) if only.name == messaging::KEY);
            is_similar(&key.name) && !(key.name == KEY && has_only_rights)
        };
        if let Some((key, _)) = entries.find(is_misplaced) {
            return Err(key.at.error(format!(
                "`{KEY}` applies to all containers of the file: move it to the top, beside `services`. Below a service, it \
                 has only the key `messaging`"
            )));
        }
    }
    let Some(node) = file.get(KEY) else { return Ok(None) };
    let mut settings = Settings {
        is_everywhere: is_everywhere(file),
        toml: String::new(),
        positions: Vec::new(),
        at: node.at.clone(),
    };
    for (key, value) in node.map()? {
        let name = &*key.name;
        if let Some((_, equivalent)) = COMPOSE_EQUIVALENTS.iter().find(|(other, _)| *other == name)
        {
            return Err(key
                .at
                .error(format!("`{name}` is not a key of `{KEY}`: write {equivalent}")));
        }
        if let Some(command) = value.get("command").filter(|_| name == "health") {
            let advice = "write `healthcheck` below its service";
            return Err(command.error(format!("a command runs in one container: {advice}")));
        }
        let before = format!("{} = ", quoted(name));
        settings.write((&before, ""), (&key.at, value), STRING_KEYS.contains(&name))?;
    }
    Ok(Some(settings))
}

/// Whether the service runs on every board. The parser of service files reports a wrong value.
pub(crate) fn is_everywhere(file: &Node) -> bool {
    let key = file.get(KEY).and_then(|all| all.get("everywhere"));
    key.is_some_and(|node| node.flag().unwrap_or(false))
}

/// A single-line TOML string.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            _ if c.is_control() || matches!(c, '"' | '\\') => {
                write!(quoted, "\\u{:04x}", u32::from(c)).expect("a string takes any text");
            }
            c => quoted.push(c),
        }
    }
    quoted + "\""
}
