//! `x-hedgerow`: the keys of a service file in a compose file. This module writes them as TOML and knows the origin of each
//! line, so the parser of service files reads them, and its errors get their place in the compose file.

use std::fmt::Write as _;

use crate::error::{ComposeError, Place};
use crate::keys::edit_distance;
use crate::yaml::{Node, Value};

pub(crate) const KEY: &str = "x-hedgerow";

/// The keys of a service file that the compose file decides, and where to write each.
const ELSEWHERE: [(&str, &str); 15] = [
    ("name", "`name` at the top of the file"),
    ("image", "`image` below a service"),
    ("command", "`command` below a service"),
    ("port", "`ports` below a service"),
    ("ports", "`ports` below a service"),
    ("volumes", "`volumes` below a service"),
    ("state", "`volumes` below a service"),
    ("env", "`environment` below a service"),
    ("environment", "`environment` below a service"),
    ("secrets", "`environment` or `secrets` below a service: the order is encrypted"),
    ("user", "`user` below a service"),
    ("group", "`user: USER:GROUP` below a service"),
    ("networks", "`networks` below a service"),
    ("uses", "`networks` below a service: a container finds all names in its networks"),
    ("bundle", "`image` below a service"),
];
/// The values below these keys are texts, also if they look like numbers.
const TEXTS: [&str; 2] = ["about", "place"];

/// The settings under `x-hedgerow`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    toml: String,
    /// The place of each line.
    places: Vec<Place>,
    at: Place,
    is_everywhere: bool,
}

impl Settings {
    /// The keys as a service file has them.
    pub fn toml(&self) -> &str {
        &self.toml
    }

    /// Whether the service runs on every board.
    pub fn is_everywhere(&self) -> bool {
        self.is_everywhere
    }

    /// An error about a line of [`Self::toml`], from 1 on. Any other number stands for `x-hedgerow` as a whole.
    pub fn error(&self, line: usize, problem: &str) -> ComposeError {
        let at = line.checked_sub(1).and_then(|index| self.places.get(index));
        at.unwrap_or(&self.at).error(problem)
    }

    /// The keys of a service file that are not allowed here.
    pub fn refused_keys() -> impl Iterator<Item = &'static str> {
        ELSEWHERE.iter().map(|(key, _)| *key)
    }

    /// Writes a value, with each of its parts in a line of its own.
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
        self.places.push(at.clone());
    }
}

/// The settings of the file. None: it has none.
pub(crate) fn read(file: &Node) -> Result<Option<Settings>, ComposeError> {
    // Every other key with `x-` is ignored, so a typo would go unnoticed.
    let is_meant = |name: &str| name.len() < 2 * KEY.len() && edit_distance(name, KEY) <= 2;
    if let Some((key, _)) = file.map()?.iter().find(|it| it.0.name != KEY && is_meant(&it.0.name)) {
        return Err(key.at.error(format!("`{}` is unknown: write `{KEY}`", key.name)));
    }
    for (_, service) in file.get("services").map_or(Ok(&[][..]), Node::map)? {
        let keys = service.map().unwrap_or_default().iter();
        if let Some(key) = keys.map(|(key, _)| key).find(|key| is_meant(&key.name)) {
            return Err(key.at.error(format!(
                "`{KEY}` applies to all containers of the file: move it to the top, beside `services`"
            )));
        }
    }
    let Some(node) = file.get(KEY) else { return Ok(None) };
    let mut settings = Settings {
        is_everywhere: is_everywhere(file),
        toml: String::new(),
        places: Vec::new(),
        at: node.at.clone(),
    };
    for (key, value) in node.map()? {
        let name = &*key.name;
        if let Some((_, place)) = ELSEWHERE.iter().find(|(other, _)| *other == name) {
            return Err(key.at.error(format!("`{name}` is not a key of `{KEY}`: write {place}")));
        }
        if let Some(command) = value.get("command").filter(|_| name == "health") {
            let advice = "write `healthcheck` below its service";
            return Err(command.error(format!("a command runs in one container: {advice}")));
        }
        let before = format!("{} = ", quoted(name));
        settings.write((&before, ""), (&key.at, value), TEXTS.contains(&name))?;
    }
    Ok(Some(settings))
}

/// Whether the service runs on every board. The parser of service files reports a wrong value.
pub(crate) fn is_everywhere(file: &Node) -> bool {
    let key = file.get(KEY).and_then(|all| all.get("everywhere"));
    key.is_some_and(|node| node.flag().unwrap_or(false))
}

/// A string of TOML, in one line.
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
