//! Splits a one-line command into arguments.

use crate::error::{ComposeError, Place};
use crate::warnings::Warnings;

/// The words of a command line.
pub(crate) fn read(
    line: &str,
    at: &Place,
    warnings: &mut Warnings,
) -> Result<Vec<String>, ComposeError> {
    let Split { words, operator, escape } = split(line).map_err(|problem| at.error(problem))?;
    if let Some(escape) = escape {
        let what = match escape {
            '\n' => "a backslash at the end of a line keeps the line break".to_owned(),
            'n' => "`\\n` becomes a line break".to_owned(),
            't' => "`\\t` becomes a tab".to_owned(),
            other => format!("`\\{other}` loses its backslash"),
        };
        let text = "as with Docker, and unlike in a shell: write the command as a list";
        warnings.add(at, format_args!("{what}, {text}"));
    }
    if let Some(operator) = operator {
        let text = "as with Docker, because no shell reads it: write `sh -c \"…\"`";
        warnings.add(at, format_args!("the command ends before the `{operator}`, {text}"));
    }
    Ok(words)
}

#[derive(Debug)]
struct Split {
    words: Vec<String>,
    /// The operator of the shell at which the words end.
    operator: Option<char>,
    /// The first character after a backslash that a shell reads differently.
    escape: Option<char>,
}

/// Splits a line as Docker does, which is nearly as a shell does. It replaces nothing, and stops at an operator of the shell.
fn split(line: &str) -> Result<Split, String> {
    let (mut words, mut escape) = (Vec::new(), None);
    // None: between two words. `''` is a word, too.
    let mut word: Option<String> = None;
    let mut quote = None;
    // The character that closes the current command substitution. A substitution stays one word, with all its quotes.
    let mut until = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            ('\\', None | Some('"')) => {
                let Some(c) = chars.next() else { break };
                let is_kept_by_shell = quote.is_some() && !matches!(c, '"' | '\\' | '$' | '`');
                if is_kept_by_shell || matches!(c, '\n' | 'n' | 't') {
                    escape.get_or_insert(c);
                }
                word.get_or_insert_default().push(match c {
                    'n' => '\n',
                    't' => '\t',
                    c => c,
                });
            }
            ('"' | '\'', None) if until != Some(')') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ' | '\t' | '\r' | '\n', None) if until.is_none() => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) if until.is_none() => {
                // The number of `2>` belongs to the operator.
                let is_number = |it: &String| it.starts_with(|c: char| c.is_ascii_digit());
                words.extend(word.filter(|it| c != '>' || !is_number(it)));
                return Ok(Split { words, operator: Some(c), escape });
            }
            _ => {
                let word = word.get_or_insert_default();
                until = match (c, until) {
                    _ if quote.is_some() => until,
                    ('`', None) => Some('`'),
                    ('(', None) if word.ends_with('$') => Some(')'),
                    _ => until.filter(|end| *end != c),
                };
                word.push(c);
            }
        }
    }
    match quote.or(until) {
        Some(end) => Err(format!("the closing {end} is missing in this command")),
        None => {
            words.extend(word);
            Ok(Split { words, operator: None, escape })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_is_split_as_docker_splits_it() {
        for (line, expected) in [
            ("redis-server --save 60 1", &["redis-server", "--save", "60", "1"][..]),
            (r#"sh -c "echo \"hi\" \n\d; ls" "#, &["sh", "-c", "echo \"hi\" \nd; ls"]),
            (r"--name='a b\n'c '' d\ e", &[r"--name=a b\nc", "", "d e"]),
            ("a `b c` $(d|'e') #f", &["a", "`b c`", "$(d|'e')", "#f"]),
            ("a && b", &["a"]),
            ("a b|c", &["a", "b"]),
            ("a 2>x b", &["a"]),
            ("", &[]),
        ] {
            assert_eq!(split(line).unwrap().words, expected, "{line}");
        }
        assert!(split("sh -c 'echo").unwrap_err().contains('\''));
    }
}
