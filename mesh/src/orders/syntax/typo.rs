//! Suggestions for misspelt words in files.

use strsim::levenshtein;

/// How many letters an unknown word may differ from the word that is suggested for it.
const TYPOS_MAX: usize = 2;
/// The shortest abbreviation that is understood.
const SHORT_MIN: usize = 3;

/// Adds a suggestion to an error about an unknown word.
pub(super) fn suggested(message: String) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    let (Some(wrong), true) = (quoted.next(), message.contains("unknown ")) else { return message };
    match nearest(wrong, quoted) {
        Some(near) => format!("{message}; did you mean `{near}`?"),
        None => message,
    }
}

/// The known word that was meant, if one is near enough: some letters are wrong, or one word abbreviates the
/// other.
pub fn nearest<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let typos = |known: &str| match abbreviates(wrong, known) || abbreviates(known, wrong) {
        true => levenshtein(wrong, known).min(TYPOS_MAX),
        false => levenshtein(wrong, known),
    };
    let near = known.map(|word| (typos(word), word)).min_by_key(|(typos, _)| *typos)?;
    (near.0 <= TYPOS_MAX).then_some(near.1)
}

/// Whether `short` has only letters of `long`, in the same order and from the first one on: `cmd`, `env`.
fn abbreviates(short: &str, long: &str) -> bool {
    let mut rest = long.chars();
    let same_start = short.chars().next() == long.chars().next();
    short.len() >= SHORT_MIN
        && same_start
        && short.chars().all(|letter| rest.any(|it| it == letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_word_is_suggested_if_one_is_near() {
        let keys = ["name", "command", "state", "port", "replicate", "restart", "env"];
        let near = |wrong| nearest(wrong, keys.into_iter());
        assert_eq!(near("retsart"), Some("restart"));
        assert_eq!(near("ports"), Some("port"));
        assert_eq!(near("cmd"), Some("command"));
        assert_eq!(near("environment"), Some("env"));
        assert_eq!(near("zzzzzz"), None);
    }
}
