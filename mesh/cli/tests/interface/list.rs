//! The committed lists in this folder. A line is `SUBJECT: ENTRY ENTRY +ENTRY`, where `+` marks an entry
//! that no release has yet.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

/// If this variable is set, [`List::check`] writes additions to the file.
const WRITE: &str = "HEDGEROW_WRITE_REFERENCE";

/// Collects the entries of the current program, and compares them with a committed list.
pub(crate) struct List {
    path: PathBuf,
    text: String,
    found: BTreeMap<String, BTreeSet<String>>,
}

impl List {
    pub(crate) fn open(file: &str) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interface").join(file);
        Self { text: fs::read_to_string(&path).unwrap(), path, found: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, subject: &str, entry: &str) {
        self.found.entry(subject.to_owned()).or_default().insert(entry.replace(' ', "%20"));
    }

    /// The released entries, each with its subject.
    pub(crate) fn released(&self) -> BTreeSet<(String, String)> {
        let lines = self.text.lines().map(|line| line.rsplit_once(": ").unwrap());
        let all = lines.flat_map(|(subject, rest)| rest.split(' ').map(move |it| (subject, it)));
        let released = all.filter(|(_, entry)| !entry.starts_with('+'));
        released.map(|(subject, entry)| (subject.to_owned(), entry.to_owned())).collect()
    }

    /// Fails if a released entry is gone, even with [`WRITE`]. Without it, also fails for any other difference.
    #[track_caller]
    pub(crate) fn check(self) {
        let (released, file) = (self.released(), self.path.display());
        let gone: Vec<String> = released
            .iter()
            .filter(|(subject, entry)| {
                !self.found.get(subject).is_some_and(|it| it.contains(entry))
            })
            .map(|(subject, entry)| format!("{subject}: {entry}"))
            .collect();
        assert!(gone.is_empty(), "released entries of {file} are gone:\n{}", gone.join("\n"));

        let mut text = String::new();
        for (subject, entries) in &self.found {
            text.extend([subject, ":"]);
            for entry in entries {
                let is_released = released.contains(&(subject.clone(), entry.clone()));
                text.extend([if is_released { " " } else { " +" }, entry]);
            }
            text.push('\n');
        }
        if env::var_os(WRITE).is_some() {
            return fs::write(&self.path, text).unwrap();
        }
        assert!(
            text == self.text,
            "{file} is stale; run this test with {WRITE}=1:\n{}",
            similar::TextDiff::from_lines(&self.text, &text).unified_diff().context_radius(0)
        );
    }
}
