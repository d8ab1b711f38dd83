//! The mutants in `netsim/mutants.toml`, and how all of them get into one build.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

/// The file with the mutants, seen from the workspace.
pub const FILE: &str = "netsim/mutants.toml";
/// The folders with the code that the mutants change.
const MUTATED_FOLDERS: [&str; 3] = ["mesh/core/src", "replication/volume/src", "replication/src"];
/// The environment variable that names the rule that a program is to break.
pub(super) const SWITCH: &str = "NETSIM_BREAKS";

/// The check that detects a mutant: `scenario NAME`, `campaign A..B`, `campaign A..B chaos`, or `unit-tests`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(try_from = "String")]
pub enum Check {
    /// The unit tests of the core: for mutants that another mechanism masks in every known schedule.
    UnitTests,
    /// A run of netsim with these arguments.
    Netsim(Vec<String>),
}

impl TryFrom<String> for Check {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        let words: Vec<&str> = text.split(' ').collect();
        let arguments = match words[..] {
            ["unit-tests"] => return Ok(Self::UnitTests),
            ["scenario", name] => vec!["run", name],
            ["campaign", seeds] => vec!["campaign", "--seeds", seeds],
            ["campaign", seeds, kind] => vec!["campaign", "--seeds", seeds, "--schedule", kind],
            _ => {
                bail!("`{text}` is none of `scenario NAME`, `campaign A..B [chaos]`, `unit-tests`")
            }
        };
        Ok(Self::Netsim(arguments.into_iter().map(str::to_owned).collect()))
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnitTests => f.write_str("unit-tests"),
            Self::Netsim(arguments) => f.write_str(&arguments.join(" ")),
        }
    }
}

/// One way to break a rule.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Mutant {
    /// A description of the bug that the mutant adds.
    pub breaks: String,
    /// The check that must detect the mutant.
    pub noticed_by: Check,
    edits: Vec<Edit>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    after: Option<String>,
    find: String,
    put: String,
}

/// The mutants of the workspace at `root`, by the rule that each breaks.
///
/// # Errors
/// The file cannot be read, or is wrong.
pub fn read(root: &Path) -> Result<BTreeMap<String, Mutant>> {
    let file = root.join(FILE);
    let text =
        fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    toml::from_str(&text).with_context(|| format!("{} is wrong", file.display()))
}

/// The files of the workspace at `root` that the mutants change, with a switch for each mutant in them. All
/// mutants are in one build: a program breaks the rule that `SWITCH` names in its environment.
///
/// # Errors
/// A file cannot be read, or a text to replace does not occur exactly once.
pub fn switched(root: &Path, mutants: &BTreeMap<String, Mutant>) -> Result<Vec<(PathBuf, String)>> {
    let mut sources = Vec::new();
    for folder in MUTATED_FOLDERS {
        read_sources(&root.join(folder), &mut sources)?;
    }
    for (rule, mutant) in mutants {
        for edit in &mutant.edits {
            let (source, place) = find(&sources, edit).with_context(|| {
                format!("{FILE}: the mutant `{rule}` does not fit the code any more")
            })?;
            sources[source].changes.push((place, rule, &edit.put));
        }
    }
    sources.retain(|source| !source.changes.is_empty());
    sources.into_iter().map(Source::changed).collect()
}

struct Source<'m> {
    path: PathBuf,
    text: String,
    /// The text without white space, and where each of its bytes is in `text`.
    dense: String,
    offsets: Vec<usize>,
    /// For each change: the byte range, the name of the mutant, and the replacement.
    changes: Vec<(Range<usize>, &'m str, &'m str)>,
}

impl Source<'_> {
    fn new(path: PathBuf) -> Result<Self> {
        let text =
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let visible = || text.char_indices().filter(|(_, c)| !c.is_whitespace());
        let offsets = visible().flat_map(|(at, c)| at..at + c.len_utf8()).collect();
        let dense = visible().map(|(_, c)| c).collect();
        Ok(Self { path, text, dense, offsets, changes: Vec::new() })
    }

    fn changed(mut self) -> Result<(PathBuf, String)> {
        self.changes.sort_by_key(|(place, ..)| place.start);
        let mut changed = String::with_capacity(self.text.len() * 2);
        let mut at = 0;
        for (place, rule, put) in &self.changes {
            ensure!(at <= place.start, "{FILE}: `{rule}` and another mutant change the same text");
            changed.push_str(&self.text[at..place.start]);
            changed.push_str(&switch(rule, put, &self.text[place.clone()]));
            at = place.end;
        }
        changed.push_str(&self.text[at..]);
        Ok((self.path, changed))
    }
}

/// Code that evaluates `put` if the mutant `rule` is switched on, and `found` otherwise.
fn switch(rule: &str, put: &str, found: &str) -> String {
    let on = format!(
        "{{ static ON: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| \
         std::env::var({SWITCH:?}).is_ok_and(|rule| rule == {rule:?})); *ON }}"
    );
    let either = format!("if {on} {{ {put} }} else {{ {found} }}");
    if found.ends_with(';') { either } else { format!("({either})") }
}

/// The index of the source that an edit changes, and the byte range in it.
fn find(sources: &[Source<'_>], edit: &Edit) -> Result<(usize, Range<usize>)> {
    let dense = |text: &str| text.split_whitespace().collect::<String>();
    let anchor = dense(edit.after.as_ref().unwrap_or(&edit.find));
    ensure!(!anchor.is_empty() && !edit.find.is_empty(), "an empty text to look for");
    let mut offsets = sources
        .iter()
        .enumerate()
        .flat_map(|(source, it)| it.dense.match_indices(&anchor).map(move |(at, _)| (source, at)));
    let (source, at) = offsets.next().with_context(|| format!("nothing is `{anchor}`"))?;
    if let Some((other, _)) = offsets.next() {
        let [one, other] = [source, other].map(|source| sources[source].path.display());
        bail!("`{anchor}` stands in {one}, and again in {other}");
    }
    let Source { dense: text, offsets, .. } = &sources[source];
    let wanted = dense(&edit.find);
    let behind = if edit.after.is_some() { at + anchor.len() } else { at };
    let start = text[behind..].find(&wanted).with_context(|| format!("nothing is `{wanted}`"))?;
    let (start, end) = (behind + start, behind + start + wanted.len());
    Ok((source, offsets[start]..offsets[end - 1] + 1))
}

fn read_sources(folder: &Path, sources: &mut Vec<Source<'_>>) -> Result<()> {
    let listed =
        fs::read_dir(folder).with_context(|| format!("cannot list {}", folder.display()))?;
    for entry in listed {
        let path = entry?.path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            read_sources(&path, sources)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push(Source::new(path)?);
        }
    }
    Ok(())
}
