//! Commands that stand in one line.

use crate::error::{ComposeError, Place};
use crate::warnings::Warnings;

/// The words of a command line.
pub(crate) fn read(
    line: &str,
    at: &Place,
    warnings: &mut Warnings,
) -> Result<Vec<String>, ComposeError> {
    let (words, operator) = split(line).map_err(|problem| at.error(problem))?;
    if let Some(operator) = operator {
        let text = "as with Docker, because no shell reads it: write `sh -c \"…\"`";
        warnings.add(at, format_args!("the command ends before the `{operator}`, {text}"));
    }
    Ok(words)
}

/// Splits a line as Docker does, which is nearly as a shell does. It replaces nothing, and stops at an operator of the shell,
/// which it also returns.
fn split(line: &str) -> Result<(Vec<String>, Option<char>), String> {
    let mut words = Vec::new();
    // None: between two words. `''` is a word, too.
    let mut word: Option<String> = None;
    let mut quote = None;
    // The end of a substitution, which stays one word with all its quotes.
    let mut until = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            ('\\', None | Some('"')) => match chars.next() {
                None => {}
                Some('n') => word.get_or_insert_default().push('\n'),
                Some('t') => word.get_or_insert_default().push('\t'),
                Some(c) => word.get_or_insert_default().push(c),
            },
            ('"' | '\'', None) if until != Some(')') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ' | '\t' | '\r' | '\n', None) if until.is_none() => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) if until.is_none() => {
                // The number of `2>` belongs to the operator.
                let is_number = |it: &String| it.starts_with(|c: char| c.is_ascii_digit());
                words.extend(word.filter(|it| c != '>' || !is_number(it)));
                return Ok((words, Some(c)));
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
            Ok((words, None))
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
            assert_eq!(split(line).unwrap().0, expected, "{line}");
        }
        assert!(split("sh -c 'echo").unwrap_err().contains('\''));
    }
}
