//! Expands the variables of the caller and of the `.env` file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::budget::Budget;
use crate::env_file;
use crate::error::ComposeError;
use crate::warnings::Warnings;
use crate::yaml::{Node, Value};

/// The deepest nesting of defaults, as in `${A:-${B:-c}}`.
const DEPTH_MAX: usize = 32;
pub(crate) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The variables that a compose file can use.
pub(crate) struct Variables<'a> {
    /// The variables of the caller. They override those of the file.
    caller: &'a dyn Fn(&str) -> Option<String>,
    file: BTreeMap<String, String>,
    /// The value of `COMPOSE_PROJECT_NAME`, as soon as the name is decided.
    pub(crate) project_name: Option<String>,
    pub(crate) budget: &'a Budget,
}

/// Reads the files of `--env-file`, each one once, so that it may be a pipe. Returns the variables that `caller` lacks,
/// and the warnings. Among the files, the last one wins.
///
/// # Errors
/// A file cannot be read, or is invalid.
#[doc(hidden)]
pub fn read_env_files(
    paths: &[PathBuf],
    caller: &dyn Fn(&str) -> Option<String>,
) -> Result<(BTreeMap<String, String>, Vec<String>), ComposeError> {
    let (budget, mut warnings) = (Budget::default(), Warnings::default());
    let mut variables = Variables::new(caller, &budget);
    variables.add_files(paths, &mut warnings)?;
    variables.file.retain(|name, _| caller(name).is_none());
    Ok((variables.file, warnings.0))
}

impl<'a> Variables<'a> {
    pub(crate) fn new(caller: &'a dyn Fn(&str) -> Option<String>, budget: &'a Budget) -> Self {
        Self { caller, file: BTreeMap::new(), project_name: None, budget }
    }

    /// Adds the file `.env` of this folder, if there is one.
    pub(crate) fn add_folder(
        &mut self,
        folder: &Path,
        warnings: &mut Warnings,
    ) -> Result<(), ComposeError> {
        let disk = &self.budget.disk;
        let exists = |path: &PathBuf| disk.has_text(path) && disk.is_file(path) != Some(false);
        let path = Some(folder.join(".env")).filter(exists);
        self.add_files(path.as_slice(), warnings)
    }

    /// Adds the variables that have no value yet. Among these files, the last one wins.
    pub(crate) fn add_files(
        &mut self,
        paths: &[PathBuf],
        warnings: &mut Warnings,
    ) -> Result<(), ComposeError> {
        let mut found = BTreeMap::new();
        for path in paths {
            env_file::add(path, self, &mut found, warnings)?;
        }
        found.append(&mut self.file);
        self.file = found;
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        let project = self.project_name.as_ref().filter(|_| name == PROJECT_NAME).cloned();
        project.or_else(|| (self.caller)(name)).or_else(|| self.file.get(name).cloned())
    }

    /// Expands the variables in all values of the tree. Keys stay unchanged.
    pub(crate) fn expand(
        &self,
        node: &mut Node,
        warnings: &mut Warnings,
    ) -> Result<(), ComposeError> {
        match &mut node.value {
            Value::Empty => {}
            Value::Text(text) => {
                let get = |name: &str| self.get(name);
                let mut expansion = Expansion::new(&get, self.budget);
                *text = expansion.text(text).map_err(|problem| node.at.error(problem))?;
                warnings.unset(&node.at, &expansion.unset);
            }
            Value::List(list) => {
                list.iter_mut().try_for_each(|item| self.expand(item, warnings))?;
            }
            Value::Map(map) => {
                map.iter_mut().try_for_each(|(_, value)| self.expand(value, warnings))?;
            }
        }
        Ok(())
    }
}

/// Expands the variables in a text. An error never contains a value, because the value may be a password.
pub(crate) struct Expansion<'a> {
    get: &'a dyn Fn(&str) -> Option<String>,
    budget: &'a Budget,
    depth: usize,
    /// The variables that have no value and no default.
    pub(crate) unset: Vec<String>,
}

impl<'a> Expansion<'a> {
    pub(crate) fn new(get: &'a dyn Fn(&str) -> Option<String>, budget: &'a Budget) -> Self {
        Self { get, budget, depth: 0, unset: Vec::new() }
    }

    /// Replaces `$NAME`, `${NAME}` and the forms with `-`, `?` and `+`. `$$` is a dollar sign.
    pub(crate) fn text(&mut self, text: &str) -> Result<String, String> {
        if self.depth > DEPTH_MAX {
            return Err(format!("more than {DEPTH_MAX} variables are nested here"));
        }
        let mut output = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            output.push_str(before);
            if let Some(after) = after.strip_prefix('$') {
                output.push('$');
                rest = after;
            } else if let Some(after) = after.strip_prefix('{') {
                let end = closing(after).ok_or("`${` has no `}`: write `$$` for a dollar sign")?;
                self.depth += 1;
                output.push_str(&self.braces(&after[..end])?);
                self.depth -= 1;
                rest = &after[end + 1..];
            } else {
                let (name, after) = after.split_at(name_length(after));
                match name {
                    "" => output.push('$'),
                    name => output.push_str(&self.value(name)?),
                }
                rest = after;
            }
        }
        Ok(output + rest)
    }

    /// Expands `${inner}`.
    fn braces(&mut self, inner: &str) -> Result<String, String> {
        let (name, rest) = inner.split_at(name_length(inner));
        let unknown = || {
            format!(
                "`${{{name}…}}` cannot be read: write `${{NAME}}`, or with a default `${{NAME:-default}}`"
            )
        };
        if name.is_empty() {
            return Err(unknown());
        }
        if rest.is_empty() {
            return self.value(name);
        }
        // With a colon, an empty variable counts as unset.
        let (found, rest) = match rest.strip_prefix(':') {
            Some(rest) => (self.find(name)?.filter(|value| !value.is_empty()), rest),
            None => (self.find(name)?, rest),
        };
        let mut rest = rest.chars();
        match (rest.next(), found) {
            (Some('-' | '?'), Some(value)) => Ok(value),
            (Some('-'), None) | (Some('+'), Some(_)) => self.text(rest.as_str()),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) => {
                let why = self.text(rest.as_str())?;
                let why = if why.is_empty() { "the file needs it" } else { &why };
                Err(format!(
                    "the variable `{name}` has no value ({why}): set it in the file `.env`"
                ))
            }
            _ => Err(unknown()),
        }
    }

    fn value(&mut self, name: &str) -> Result<String, String> {
        let found = self.find(name)?;
        // Every shell sets `HOME`, so no author expects an empty value.
        if found.is_none() && name == "HOME" && self.budget.disk.is_pasted() {
            return Err(
                "a pasted file has no `HOME`: write the path, or set `HOME` in `.env`".into()
            );
        }
        Ok(found.unwrap_or_else(|| {
            self.unset.push(name.to_owned());
            String::new()
        }))
    }

    fn find(&self, name: &str) -> Result<Option<String>, String> {
        let found = (self.get)(name);
        let bytes = size_of::<String>() + found.as_ref().map_or(0, String::len);
        self.budget.spend(bytes).map_err(|error| error.to_string())?;
        Ok(found)
    }
}

/// The index of the `}` that closes a `${`. A default can contain pairs of braces. If the braces are unbalanced, the
/// last `}` is used.
fn closing(text: &str) -> Option<usize> {
    let mut depth = 0;
    for (index, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => return Some(index),
            '}' => depth -= 1,
            _ => {}
        }
    }
    text.rfind('}')
}

/// The length of the variable's name with which the text begins.
fn name_length(text: &str) -> usize {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    match text.starts_with(|c: char| c.is_ascii_digit()) {
        true => 0,
        false => text.find(|c| !is_name_char(c)).unwrap_or(text.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, String> {
        let get = |name: &str| match name {
            "A" => Some("1".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        Expansion::new(&get, &Budget::default()).text(text)
    }

    #[test]
    fn variables_are_replaced_as_in_a_shell() {
        for (text, result) in [
            ("$A-${A}", "1-1"),
            ("$$A ${EMPTY}.", "$A ."),
            ("${NONE:-x}${EMPTY:-y}${EMPTY-z}", "xy"),
            ("${NONE:-${A}}/${NONE-${ALSO:-b}}", "1/b"),
            ("${A:+yes}${NONE:+no}${EMPTY+set}", "yesset"),
            ("${A:?needed}", "1"),
            (r#"${A:-{"a":1}} ${NONE:-{"a":1}}"#, r#"1 {"a":1}"#),
            ("${NONE:-{a}", "{a"),
            ("costs 5$ or $5", "costs 5$ or $5"),
        ] {
            assert_eq!(expanded(text).as_deref(), Ok(result), "{text}");
        }
        assert!(expanded("${NONE:?give the password}").unwrap_err().contains("give the password"));
        assert!(expanded("${A/x/y}").unwrap_err().contains("${A…}"));
        assert!(expanded("${A").unwrap_err().contains("no `}`"));
    }
}
