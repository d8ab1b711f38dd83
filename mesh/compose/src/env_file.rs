//! Parses files with lines such as `NAME=value`: `.env`, and the files that `env_file` names.

use std::collections::BTreeMap;
use std::path::Path;

use crate::error::{ComposeError, Place};
use crate::file::{Decoded, read_text};
use crate::mounts::Paths;
use crate::variables::{Expansion, Variables};
use crate::warnings::Warnings;
use crate::yaml::Node;

const SYNTAX_ERROR: &str = "this line must have the form `NAME=value`";
/// A guess at the encoding could silently change a password.
const ENCODING_ERROR: &str = "this variable is not UTF-8 text: save the file as UTF-8";

type Values = BTreeMap<String, String>;

/// The variables in all files of the `env_file` of a service.
pub(crate) fn of_service(
    service: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Values, ComposeError> {
    let own = service.get("environment").map_or(Ok(Vec::new()), |node| node.pairs(&['=']))?;
    let own: Values = own.into_iter().filter_map(|(_, name, value)| Some((name, value?))).collect();
    let get = |name: &str| paths.variables.get(name).or_else(|| own.get(name).cloned());
    let outer = Variables::new(&get, paths.variables.budget);
    let mut found = Values::new();
    for item in service.get("env_file").map_or(&[][..], Node::items) {
        let node = item.get("path").unwrap_or(item);
        let path = paths.absolute(&node.at, node.text()?)?;
        if !paths.disk().has_text(&path) {
            if item.get("required").map_or(Ok(true), Node::flag)? {
                return Err(node.error(paths.disk().missing_message(&path, ": create it")));
            }
            continue;
        }
        match item.get("format").map_or(Ok(""), Node::text)? {
            "" => add(&path, &outer, &mut found, warnings)?,
            "raw" => add_raw(&path, &outer, &mut found)?,
            other => {
                let problem =
                    format!("`{other}` is not a valid `format`: write `raw`, or leave it out");
                return Err(item.error(problem));
            }
        }
    }
    Ok(found)
}

/// The text of the file, with all line endings converted to `\n`.
fn lines_of(path: &Path, outer: &Variables<'_>) -> Result<Decoded, ComposeError> {
    let Decoded { text, is_lossy } = read_text(path, true, outer.budget)?;
    let text = text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n");
    Ok(Decoded { text, is_lossy })
}

/// `format: raw`: all that follows the `=` is the value.
fn add_raw(path: &Path, outer: &Variables<'_>, found: &mut Values) -> Result<(), ComposeError> {
    let file = lines_of(path, outer)?;
    for (text, line) in file.text.lines().map(str::trim_start).zip(1..) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let at = Place { line, column: 1, ..Place::of_file(path) };
        if file.has_lost(text) {
            return Err(at.error(ENCODING_ERROR));
        }
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, outer.get(text)),
        };
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(at.error(SYNTAX_ERROR));
        }
        outer.budget.spend_at(value.as_ref().map_or(0, String::len), &at)?;
        found.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(())
}

/// Adds the variables of the file to `found`. A value can refer to the variables in `outer` and in `found`.
pub(crate) fn add(
    path: &Path,
    outer: &Variables<'_>,
    found: &mut Values,
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    let file = lines_of(path, outer)?;
    let text = &file.text;
    let mut rest = text.trim_start();
    let (mut line, mut counted) = (1, 0);
    while !rest.is_empty() {
        let begins = text.len() - rest.len();
        line += text[counted..begins].matches('\n').count();
        counted = begins;
        let at = Place { line, column: 1, ..Place::of_file(path) };
        if rest.starts_with('#') {
            rest = after_line(rest).trim_start();
            continue;
        }
        let (name, after) = rest.split_at(rest.find(['=', ':', '\n']).unwrap_or(rest.len()));
        let name = name
            .strip_prefix("export")
            .filter(|it| it.starts_with(is_space))
            .unwrap_or(name)
            .trim();
        let is_name_char =
            |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '[' | ']');
        if name.is_empty() || !name.chars().all(is_name_char) {
            return Err(at.error(if file.has_lost(name) { ENCODING_ERROR } else { SYNTAX_ERROR }));
        }
        let value = match after.strip_prefix(['=', ':']) {
            // A name without a value inherits the value from `outer`.
            None => {
                rest = after;
                outer.get(name)
            }
            Some(after) => {
                let problem = |problem| at.error(format!("`{name}`: {problem}"));
                let is_quoted = after.trim_start_matches(is_space).starts_with(['"', '\'']);
                let (raw, after) = value(after).map_err(problem)?;
                if file.has_lost(&raw) {
                    return Err(at.error(ENCODING_ERROR));
                }
                if !is_quoted && raw.starts_with('#') {
                    let text =
                        "has the comment as its value, as with Docker: for an empty value, write";
                    warnings.add(&at, format_args!("`{name}` {text} `{name}=\"\"`"));
                } else if !is_quoted && raw.contains("\t#") {
                    let text = "has the comment in its value, as with Docker: write a space before the `#`";
                    warnings.add(&at, format_args!("`{name}` {text}"));
                }
                rest = after;
                let get = |name: &str| outer.get(name).or_else(|| found.get(name).cloned());
                let mut expansion = Expansion::new(&get, outer.budget);
                let value = expansion.text(&raw).map_err(problem)?;
                warnings.unset(&at, &expansion.unset);
                Some(value)
            }
        };
        outer.budget.spend_at(value.as_ref().map_or(0, String::len), &at)?;
        found.extend(value.map(|value| (name.to_owned(), value)));
        rest = rest.trim_start();
    }
    Ok(())
}

fn is_space(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}

/// Splits the text into the leading value and the rest. Variables are not expanded yet.
fn value(text: &str) -> Result<(String, &str), String> {
    let text = text.trim_start_matches(is_space);
    let Some(quote @ ('"' | '\'')) = text.chars().next() else {
        let line = text.lines().next().unwrap_or_default();
        // A `#` without a space before it is part of the value, as in many passwords.
        let end = line.find(" #").unwrap_or(line.len());
        return Ok((line[..end].trim().to_owned(), after_line(text)));
    };
    // In quotes, the value can have several lines.
    let mut value = String::new();
    let mut chars = text.char_indices().skip(1);
    while let Some((index, c)) = chars.next() {
        match c {
            _ if c == quote => {
                let (line, _) =
                    text[index + 1..].split_once('\n').unwrap_or((&text[index + 1..], ""));
                return match line.trim().chars().next() {
                    None | Some('#') => Ok((value, after_line(&text[index..]))),
                    _ => Err(format!("the line continues after the closing {quote}")),
                };
            }
            // Variables are not expanded in single quotes.
            '$' if quote == '\'' => value.push_str("$$"),
            '\\' if quote == '"' => match chars.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, 'r')) => value.push('\r'),
                Some((_, 't')) => value.push('\t'),
                Some((_, 'a')) => value.push('\x07'),
                Some((_, 'b')) => value.push('\x08'),
                Some((_, 'v')) => value.push('\x0b'),
                Some((_, 'f')) => value.push('\x0c'),
                Some((index, '0')) => {
                    let digits = text.get(index + 1..index + 4).filter(|it| !it.starts_with('+'));
                    match digits.and_then(|it| u8::from_str_radix(it, 8).ok()) {
                        Some(code) => {
                            value.push(code.into());
                            chars.nth(2);
                        }
                        None => value.push_str("\\0"),
                    }
                }
                Some((_, '$')) => value.push_str("$$"),
                Some((_, c @ ('"' | '\\'))) => value.push(c),
                Some((_, c)) => value.extend(['\\', c]),
                None => {}
            },
            '\\' if text[index + 1..].starts_with(['\'', '\\']) => match chars.next() {
                Some((_, '\'')) => value.push('\''),
                _ => value.push_str(r"\\"),
            },
            c => value.push(c),
        }
    }
    Err(format!("the closing {quote} is missing"))
}

fn after_line(text: &str) -> &str {
    text.split_once('\n').map_or("", |(_, after)| after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_docker_reads_them() {
        for (text, expected) in [
            ("plain # comment\nB=1", "plain"),
            (" a#b ", "a#b"),
            (" # no comment", "# no comment"),
            (r"'it\'s \n\\'", r"it's \n\\"),
            (r#""\a\0101\d""#, "\x07A\\d"),
            ("'it costs 5$' # comment", "it costs 5$$"),
            (r#""two\nlines \$A ${A}""#, "two\nlines $$A ${A}"),
            ("\"over\ntwo lines\"", "over\ntwo lines"),
            ("it's", "it's"),
        ] {
            assert_eq!(value(text).map(|(value, _)| value).as_deref(), Ok(expected), "{text}");
        }
        assert!(value("'open").unwrap_err().contains("closing '"));
        assert!(value("'a' b").unwrap_err().contains("continues after"));
    }
}
