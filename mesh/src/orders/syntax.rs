//! What all files that people write have in common: their encodings, and errors with a position and a suggestion.
//!
//! The TOML parser reports its errors only as sentences, so this module reads those to improve the wording. No decision of a
//! board depends on that.

mod encoding;
mod typo;

pub use self::encoding::decode;
pub(super) use self::encoding::read_text;
pub use self::typo::nearest;
use self::typo::suggested;

/// A mistake in a file.
#[derive(Debug, thiserror::Error)]
#[error("{line}:{column}: {message}")]
#[non_exhaustive]
pub struct Mistake {
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// What is wrong, and what to write instead.
    pub message: String,
}

impl Mistake {
    /// The error of the parser about `text`, with its key and the word that was meant.
    pub fn of(text: &str, mut error: toml::de::Error) -> Self {
        let at = error.span().map_or(0, |span| span.start);
        let line = text.lines().nth(Self::at(text, at, String::new()).line - 1);
        if let Some(cause) = line.and_then(copied_from_page) {
            return Self::at(text, at, cause.to_owned());
        }
        // Without its input, the error names the key instead of printing the line.
        error.set_input(None);
        let full = error.to_string();
        // The key follows the message, which may name the key already.
        let key = full.strip_prefix(error.message()).unwrap_or_default().trim();
        let names_it = key.strip_prefix("in ").is_some_and(|key| error.message().contains(key));
        let message = if names_it { error.message() } else { full.trim_end() };
        Self::at(text, at, suggested(without_jargon(message.replace('\n', " "))))
    }

    /// A mistake at the byte `at` of `text`.
    #[doc(hidden)]
    pub fn at(text: &str, at: usize, message: String) -> Self {
        let before = text.get(..at.min(text.len())).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        Self { line, column, message }
    }
}

/// Describes what a line has brought along from a web page. A no-break space in quotes or in a comment is valid.
fn copied_from_page(line: &str) -> Option<&'static str> {
    if line.starts_with("```") {
        return Some("this line is from a Markdown page: remove the lines with ```");
    }
    let plain = line.split(['"', '\'', '#']).next().unwrap_or_default();
    (plain.contains('\u{a0}') || line.ends_with('\u{a0}'))
        .then_some("this line contains a special space character: type the spaces again")
}

/// Replaces the jargon of the parser and of Rust's types with advice.
fn without_jargon(message: String) -> String {
    let message = match message.contains("invalid float") {
        true => "text needs quotes, as in \"text\"".to_owned(),
        false => message,
    };
    if let Some(key) = message.strip_prefix("invalid type: map, expected a sequence in `") {
        let key = key.trim_end_matches('`');
        return format!("`{key}` is a list: write each entry below `[[{key}]]`, with two brackets");
    }
    if !message.contains("invalid type: string") {
        return message;
    }
    ["u64", "u32", "u16"].iter().fold(message, |message, number| {
        message.replace(&format!("expected {number}"), "expected a number without quotes")
    })
}
