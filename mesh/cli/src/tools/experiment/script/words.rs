//! The words after a verb: first the positional arguments, then `key=value` in any order.

use std::time::Duration;

use hedgerow::orders::Millis;

use super::FORMS;
use crate::base::names::ShortName;

pub(super) struct Words<'a> {
    verb: &'a str,
    /// The text that is not read yet, apart from the words whose indexes are in `taken`.
    rest: &'a str,
    taken: Vec<usize>,
}

impl<'a> Words<'a> {
    /// The verb, and the words after it. None: the line is empty.
    pub(super) fn of(line: &'a str) -> Option<(&'a str, Self)> {
        let (verb, rest) = split(line)?;
        Some((verb, Self { verb, rest, taken: Vec::new() }))
    }

    /// The next word. `what` names the word in the error message.
    pub(super) fn next(&mut self, what: &str) -> Result<&'a str, String> {
        let (word, rest) = split(self.rest).ok_or_else(|| self.lacks(what))?;
        self.rest = rest;
        Ok(word)
    }

    pub(super) fn name(&mut self, what: &str) -> Result<ShortName, String> {
        self.next(what)?.parse()
    }

    /// All words up to the first option. Commas between them are allowed.
    pub(super) fn names(&mut self) -> Vec<String> {
        let mut names = Vec::new();
        while let Some((word, rest)) = split(self.rest).filter(|it| !it.0.contains('=')) {
            names.extend(word.split(',').filter(|it| !it.is_empty()).map(str::to_owned));
            self.rest = rest;
        }
        names
    }

    /// The rest of the line, as it is.
    pub(super) fn rest(&mut self, what: &str) -> Result<&'a str, String> {
        let rest = std::mem::take(&mut self.rest);
        if rest.is_empty() { Err(self.lacks(what)) } else { Ok(rest) }
    }

    pub(super) fn option(&mut self, key: &str) -> Option<&'a str> {
        let value = |word: &'a str| word.strip_prefix(key)?.strip_prefix('=');
        let mut words = self.rest.split_whitespace().enumerate();
        let (index, value) = words.find_map(|(index, word)| Some((index, value(word)?)))?;
        self.taken.push(index);
        Some(value)
    }

    pub(super) fn needed(&mut self, key: &str) -> Result<&'a str, String> {
        self.option(key).ok_or_else(|| self.lacks(&format!("`{key}=`")))
    }

    /// Checks that no word is left.
    pub(super) fn end(self) -> Result<(), String> {
        let mut words = self.rest.split_whitespace().enumerate();
        match words.find(|(index, _)| !self.taken.contains(index)) {
            Some((_, word)) => Err(format!("`{word}` does not belong here: {}", self.advice())),
            None => Ok(()),
        }
    }

    pub(super) fn lacks(&self, what: &str) -> String {
        format!("{what} is missing: {}", self.advice())
    }

    fn advice(&self) -> String {
        let forms = FORMS.iter().filter(|it| it.split(' ').next() == Some(self.verb));
        format!("write {}", Vec::from_iter(forms.map(|it| format!("`{it}`"))).join(" or "))
    }
}

fn split(text: &str) -> Option<(&str, &str)> {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (!word.is_empty()).then(|| (word, rest.trim_start()))
}

pub(super) fn time(word: &str) -> Result<Duration, String> {
    let Millis(ms) = word.parse::<Millis>().map_err(|error| error.to_string())?;
    Ok(Duration::from_millis(ms.into()))
}

pub(super) fn number(word: &str, unit: &str, max: f64) -> Result<f64, String> {
    let number = word.parse().ok().filter(|it| (0.0..=max).contains(it));
    number.ok_or_else(|| format!("`{word}` is not a number of {unit} from 0 to {max}"))
}
