//! The last filter of a bundle: no part keeps a known secret, a ticket or a URL.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::base::exit::{Failure, Outcome};

const HIDDEN: &str = "<hidden>";
/// A shorter secret is hidden only beside its name. Elsewhere, a match is usually a coincidence.
const SECRET_BYTES_MIN: usize = 6;
/// Only these settings keep their texts, so that a new key with a secret is hidden without a change here.
const HARMLESS: [&str; 16] = [
    "name",
    "listen",
    "announce",
    "relay_limit",
    "remote",
    "preset",
    "class",
    "memory",
    "labels",
    "api",
    "thresholds",
    "format",
    "after",
    "insecure_registries",
    "certs_dir",
    "no_proxy",
];

/// The secrets that were found in the parts of the bundle.
#[derive(Default)]
pub(super) struct Secrets(BTreeSet<String>);

impl Secrets {
    pub(super) fn add<'a>(&mut self, secrets: impl Iterator<Item = &'a str>) {
        self.0.extend(secrets.filter(|it| it.len() >= SECRET_BYTES_MIN).map(str::to_owned));
    }

    /// Records the secrets of `hedgerow.toml`, and returns the file without them and without its comments.
    pub(super) fn of_settings(&mut self, text: &str) -> Outcome<String> {
        let Ok(mut table) = text.trim_start_matches('\u{feff}').parse::<toml::Table>() else {
            // `doctor` may quote the invalid line.
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            let values = lines.map(|line| line.split_once('=').map_or(line, |(_, value)| value));
            self.add(values.flat_map(|it| it.split(['"', '\'', ' ', ',', '[', ']'])));
            return Err(Failure::failed(
                "it is not valid TOML, so its secrets cannot be identified",
            ));
        };
        self.hide_table(&mut table);
        Ok(table.to_string())
    }

    fn hide_table(&mut self, table: &mut toml::Table) {
        let secret = table.iter_mut().filter(|(key, _)| !HARMLESS.contains(&key.as_str()));
        secret.for_each(|(_, value)| self.hide_setting(value));
    }

    fn hide_setting(&mut self, value: &mut toml::Value) {
        match value {
            toml::Value::String(text) => {
                // The token is the last word of a header.
                self.add([&**text].into_iter().chain(text.split_whitespace().last()));
                HIDDEN.clone_into(text);
            }
            toml::Value::Array(items) => items.iter_mut().for_each(|it| self.hide_setting(it)),
            toml::Value::Table(table) => self.hide_table(table),
            _ => {}
        }
    }

    pub(super) fn hide(&self, text: &str) -> String {
        // Any URL may be that of a webhook, and its host may be the secret.
        let text = without_words(&without_words(text, "://", 1), "hedge1", 40);
        let mut known: Vec<&String> = self.0.iter().filter(|it| text.contains(&***it)).collect();
        // One secret may be a part of another.
        known.sort_by_key(|it| usize::MAX - it.len());
        known.into_iter().fold(text, |text, secret| text.replace(secret, HIDDEN))
    }

    /// JSON escapes some characters, so each text in it is searched by itself.
    pub(super) fn hide_in(&self, value: &Value) -> Value {
        match value {
            Value::String(text) => self.hide(text).into(),
            Value::Array(items) => items.iter().map(|it| self.hide_in(it)).collect(),
            Value::Object(all) => {
                all.iter().map(|(key, it)| (key.clone(), self.hide_in(it))).collect()
            }
            other => other.clone(),
        }
    }
}

/// Hides the rest of each word after `mark`, if that rest has at least `bytes_min` bytes.
fn without_words(text: &str, mark: &str, bytes_min: usize) -> String {
    let (mut shown, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(mark) {
        let end = after.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '`'));
        let end = Some(end.unwrap_or(after.len())).filter(|end| *end >= bytes_min);
        shown.extend([before, mark, end.map_or("", |_| HIDDEN)]);
        rest = &after[end.unwrap_or(0)..];
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_keep_only_what_is_known_to_be_harmless() {
        let mut secrets = Secrets::default();
        let file = "name = 'pi-kitchen'\nlater_key = 'hunter22' # was: hunter21\n\
                    [[alert]]\nheader = 'Authorization: Bearer tk_word'\nafter = '5s'";
        let shown = secrets.of_settings(file).unwrap();
        assert!(shown.contains("pi-kitchen") && shown.contains("5s") && !shown.contains("hunter"));
        let line = "tk_word: GET https://a.example/x?y=http://b failed";
        assert_eq!(secrets.hide(line), "<hidden>: GET https://<hidden> failed");
    }

    #[test]
    fn a_broken_file_is_left_out_and_its_values_are_hidden_elsewhere() {
        let mut secrets = Secrets::default();
        assert!(secrets.of_settings("header = \"Bearer tk_word").is_err());
        assert_eq!(secrets.hide("near `tk_word`"), "near `<hidden>`");
    }
}
