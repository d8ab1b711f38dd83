//! Files with lines such as `NAME=value`: `.env`, and those of `env_file`.

use std::collections::BTreeMap;
use std::path::Path;

use crate::error::{ComposeError, Place};
use crate::file::read_text;
use crate::mounts::Paths;
use crate::variables::{Expansion, Variables};
use crate::warnings::Warnings;
use crate::yaml::Node;

const FORM: &str = "this line must have the form `NAME=value`";

type Found = BTreeMap<String, String>;

/// The variables in all files of the `env_file` of a service.
pub(crate) fn of_service(
    service: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Found, ComposeError> {
    let own = service.get("environment").map_or(Ok(Vec::new()), |node| node.pairs(&['=']))?;
    let own: Found = own.into_iter().filter_map(|(_, name, value)| Some((name, value?))).collect();
    let get = |name: &str| paths.variables.get(name).or_else(|| own.get(name).cloned());
    let outer = Variables::new(&get, paths.variables.budget);
    let mut found = Found::new();
    for item in service.get("env_file").map_or(&[][..], Node::items) {
        let node = item.get("path").unwrap_or(item);
        let path = paths.absolute(&node.at, node.text()?)?;
        if !paths.disk().has_text(&path) {
            if item.get("required").map_or(Ok(true), Node::flag)? {
                return Err(node.error(paths.disk().lacks(&path, ": create it")));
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

/// The text with `\n` at the ends of its lines.
fn lines_of(path: &Path, outer: &Variables<'_>) -> Result<String, ComposeError> {
    let text = read_text(path, true, outer.budget)?;
    Ok(text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n"))
}

/// `format: raw`: all that follows the `=` is the value.
fn add_raw(path: &Path, outer: &Variables<'_>, found: &mut Found) -> Result<(), ComposeError> {
    for (text, line) in lines_of(path, outer)?.lines().map(str::trim_start).zip(1..) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let at = Place { line, column: 1, ..Place::whole(path) };
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, outer.get(text)),
        };
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(at.error(FORM));
        }
        outer.budget.spend_at(value.as_ref().map_or(0, String::len), &at)?;
        found.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(())
}

/// Adds the variables of the file to `found`. Their values can contain `outer` ones, and those that are found so far.
pub(crate) fn add(
    path: &Path,
    outer: &Variables<'_>,
    found: &mut Found,
    warnings: &mut Warnings,
) -> Result<(), ComposeError> {
    let text = lines_of(path, outer)?;
    let mut rest = text.trim_start();
    let (mut line, mut counted) = (1, 0);
    while !rest.is_empty() {
        let begins = text.len() - rest.len();
        line += text[counted..begins].matches('\n').count();
        counted = begins;
        let at = Place { line, column: 1, ..Place::whole(path) };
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
        let part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '[' | ']');
        if name.is_empty() || !name.chars().all(part) {
            return Err(at.error(FORM));
        }
        let value = match after.strip_prefix(['=', ':']) {
            // A name alone inherits the value that the variable has outside.
            None => {
                rest = after;
                outer.get(name)
            }
            Some(after) => {
                let problem = |problem| at.error(format!("`{name}`: {problem}"));
                let is_quoted = after.trim_start_matches(is_space).starts_with(['"', '\'']);
                let (raw, after) = value(after).map_err(problem)?;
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

/// The value with which the text begins, with its variables, and what follows it.
fn value(text: &str) -> Result<(String, &str), String> {
    let text = text.trim_start_matches(is_space);
    let Some(quote @ ('"' | '\'')) = text.chars().next() else {
        let line = text.lines().next().unwrap_or_default();
        // Without a space before it, `#` is part of the value: passwords contain it.
        let end = line.find(" #").unwrap_or(line.len());
        return Ok((line[..end].trim().to_owned(), after_line(text)));
    };
    // In quotes, the value can have several lines.
    let mut value = String::new();
    let mut chars = text.char_indices().skip(1);
    while let Some((place, c)) = chars.next() {
        match c {
            _ if c == quote => {
                let (line, _) =
                    text[place + 1..].split_once('\n').unwrap_or((&text[place + 1..], ""));
                return match line.trim().chars().next() {
                    None | Some('#') => Ok((value, after_line(&text[place..]))),
                    _ => Err(format!("the line continues after the closing {quote}")),
                };
            }
            // Variables are replaced between `"` only.
            '$' if quote == '\'' => value.push_str("$$"),
            '\\' if quote == '"' => match chars.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, 'r')) => value.push('\r'),
                Some((_, 't')) => value.push('\t'),
                Some((_, 'a')) => value.push('\x07'),
                Some((_, 'b')) => value.push('\x08'),
                Some((_, 'v')) => value.push('\x0b'),
                Some((_, 'f')) => value.push('\x0c'),
                Some((place, '0')) => {
                    let digits = text.get(place + 1..place + 4).filter(|it| !it.starts_with('+'));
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
            '\\' if text[place + 1..].starts_with(['\'', '\\']) => match chars.next() {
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
