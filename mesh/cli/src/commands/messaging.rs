//! `topic`, `queue`, `map` and `leader`: the commands for messages and shared values.
//!
//! Each result is one line. With `-o json`, that is the answer or the event of the API.

pub(crate) mod leader;
pub(crate) mod map;
pub(crate) mod queue;
pub(crate) mod topic;

use std::fmt::Write as _;
use std::io::{self, Read as _};

use hedgerow::control::schema::messaging::{Accepted, BODY_BYTES_MAX, Json};
use hedgerow_core::words::plain::clean;
use hyper::http::request;
use serde::Serialize;

use crate::base::context::{Context, print};
use crate::base::exit::{Exit, Failure, Outcome};

/// The bytes of a value on the command line. `-` means standard input.
fn read_value(argument: String) -> Outcome<Vec<u8>> {
    if argument != "-" {
        return Ok(argument.into_bytes());
    }

    let mut bytes = Vec::new();
    let read = io::stdin().take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    if bytes.len() > BODY_BYTES_MAX {
        let message = format!("standard input has more than {BODY_BYTES_MAX} bytes");
        return Err(Failure::new(Exit::Failed, "too-large", message));
    }
    Ok(bytes)
}

/// Sends a request whose answer has no content. Only JSON output shows that answer.
async fn submit(context: &Context, head: request::Builder, body: Vec<u8>) -> Outcome {
    let accepted: Accepted = context.client().call(head, body).await?;
    if context.json { print_json(&accepted) } else { Ok(()) }
}

/// Prints `value` as JSON, or the text that `to_text` makes of it.
fn show<T: Serialize>(context: &Context, value: &T, to_text: impl FnOnce(&T) -> String) -> Outcome {
    if context.json { print_json(value) } else { print(&to_text(value)) }
}

fn print_json(value: &impl Serialize) -> Outcome {
    let json = serde_json::to_string(value)
        .map_err(|error| Failure::failed(format!("cannot print as JSON: {error}")))?;
    print(&printable(&json))
}

/// The content of a message or a key, for people.
fn content(value: Option<&Json>, base64: Option<&str>) -> String {
    match value {
        Some(value) => printable(value.get()),
        None => format!("base64:{}", base64.unwrap_or_default()),
    }
}

/// The same JSON value in one line, with escapes for the characters that [`print`] would remove.
fn printable(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            // These can only stand between two tokens, and the next ones only in a text.
            '\n' | '\r' | '\t' => line.push(' '),
            ' '..='~' => line.push(character),
            _ if clean(character.encode_utf8(&mut [0; 4])).is_empty() => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(line, "\\u{unit:04x}").expect("a string takes any text");
                }
            }
            _ => line.push(character),
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::base::text::for_terminal;

    #[test]
    fn a_printed_value_is_safe_for_a_terminal_and_still_the_same_value() {
        let json = "{\n\t\"a\u{9b}\": \"é\u{200d}\u{7f}\\n\"\r\n}";
        let line = printable(json);

        assert_eq!(for_terminal(&line), line);
        assert!(!line.contains('\n'), "{line}");
        let parsed = |text: &str| serde_json::from_str::<Value>(text).unwrap();
        assert_eq!(parsed(&line), parsed(json));
    }
}
