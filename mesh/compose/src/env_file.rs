//! Files with lines such as `NAME=value`: `.env`, and those of `env_file`.

use std::collections::BTreeMap;
use std::path::Path;

use crate::error::{ComposeError, Place};
use crate::file::read_text;
use crate::variables::{Expansion, Variables};
use crate::warnings::Warnings;

/// Reads the variables of the file. Their values can contain others of the file, and `outer` ones.
pub(crate) fn read(
    path: &Path,
    outer: &Variables<'_>,
    warnings: &mut Warnings,
) -> Result<BTreeMap<String, String>, ComposeError> {
    let text = read_text(path, outer.budget)?.replace("\r\n", "\n");
    let mut found = BTreeMap::new();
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
        let (name, after) = rest.split_at(rest.find(['=', '\n']).unwrap_or(rest.len()));
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        let part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        if name.is_empty() || !name.chars().all(part) {
            return Err(at.error("this line must have the form `NAME=value`"));
        }
        let value = match after.strip_prefix('=') {
            // A name alone takes over the value that the variable has outside.
            None => {
                rest = after;
                outer.get(name)
            }
            Some(after) => {
                let problem = |problem| at.error(format!("`{name}`: {problem}"));
                let (raw, after) = value(after).map_err(problem)?;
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
    Ok(found)
}

/// The value with which the text begins, with its variables, and what follows it.
fn value(text: &str) -> Result<(String, &str), String> {
    let text = text.trim_start_matches([' ', '\t']);
    let Some(quote @ ('"' | '\'')) = text.chars().next() else {
        let line = text.lines().next().unwrap_or_default();
        // Without a space before it, `#` is part of the value: passwords contain it.
        let comment = |(place, _): &(usize, &str)| {
            line[..*place].is_empty() || line[..*place].ends_with([' ', '\t'])
        };
        let end = line.match_indices('#').find(comment).map_or(line.len(), |(place, _)| place);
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
                    _ => Err(format!("the line goes on after the closing {quote}")),
                };
            }
            // Variables are replaced between `"` only.
            '$' if quote == '\'' => value.push_str("$$"),
            '\\' if quote == '"' => match chars.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, 'r')) => value.push('\r'),
                Some((_, 't')) => value.push('\t'),
                Some((_, '$')) => value.push_str("$$"),
                Some((_, c @ ('"' | '\\'))) => value.push(c),
                Some((_, c)) => value.extend(['\\', c]),
                None => {}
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
            ("# only a comment", ""),
            ("'it costs 5$' # comment", "it costs 5$$"),
            (r#""two\nlines \$A ${A}""#, "two\nlines $$A ${A}"),
            ("\"over\ntwo lines\"", "over\ntwo lines"),
            ("it's", "it's"),
        ] {
            assert_eq!(value(text).map(|(value, _)| value).as_deref(), Ok(expected), "{text}");
        }
        assert!(value("'open").unwrap_err().contains("closing '"));
        assert!(value("'a' b").unwrap_err().contains("goes on"));
    }
}
