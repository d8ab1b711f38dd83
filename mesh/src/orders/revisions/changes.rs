//! What differs in the mounted files of two revisions.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Containers, Source};

use super::{Hider, Revision};
use crate::orders::specs::texts_of;
use crate::remote::edits::version_of;

/// A mounted file that differs between two revisions.
#[non_exhaustive]
pub struct MountedChange {
    /// Its path, from the folder of the first file. That of the folder if no single file is known to differ.
    pub path: PathBuf,
    /// Its old and its new lines, each as it is and with its secrets hidden. None: the revisions do not have the content.
    pub lines: Option<[Vec<(String, String)>; 2]>,
    /// What to say after the path if there are no lines, such as `differs`.
    pub summary: String,
}

impl MountedChange {
    pub(in crate::orders) fn new(
        path: PathBuf,
        lines: Option<[Vec<(String, String)>; 2]>,
        summary: &str,
    ) -> Self {
        Self { path, lines, summary: summary.to_owned() }
    }
}

impl Revision {
    /// The mounted files that are not as in `old`.
    pub fn mounted_changes(&self, old: &Self) -> Vec<MountedChange> {
        let sides = [old, self];
        let all = sides.map(|it| it.spec.containers().unwrap_or_default());
        let hiders = sides.map(Hider::of);
        let mut imports = old.written.imports.clone();
        imports.extend(self.written.imports.clone());
        let mut changes = Vec::new();
        for (volume, path) in &imports {
            let (count, mut texts) = (changes.len(), all.each_ref().map(|it| texts_of(it, volume)));
            for (texts, side) in texts.iter_mut().zip(sides) {
                texts.extend(
                    side.written.listings.get(volume).into_iter().flat_map(|it| it.texts.clone()),
                );
            }
            let edited = self.written.listings.get(volume).and_then(|it| it.edited.as_ref());
            let listings = [0, 1].map(|at| match all[at].seeds.contains_key(volume) {
                true => sides[at].listing(volume).map(|it| it.files),
                false => Some(Default::default()),
            });
            let is_file = all.iter().any(|it| is_one_file(it, volume, path));
            let listings = listings.map(|it| it.or(edited.map(|_| Default::default())));
            if let [Some(before), Some(after)] = &listings {
                let names =
                    [before, after, &texts[0], &texts[1]].into_iter().flat_map(|it| it.keys());
                let names: BTreeSet<_> =
                    edited.map_or_else(|| names.collect(), |it| it.iter().collect());
                for name in names {
                    let fingerprints = [before.get(name), after.get(name)];
                    let text = texts.each_ref().map(|it| it.get(name));
                    let has_both =
                        (0..2).all(|at| text[at].is_some() || fingerprints[at].is_none());
                    let path = if is_file { path.clone() } else { path.join(name) };
                    let lines = |at: usize| hiders[at].mounted(name, text[at].map_or("", |it| it));
                    let lines = (has_both && text[0] != text[1]).then(|| [0, 1].map(lines));
                    if lines.is_some() || fingerprints[0] != fingerprints[1] || edited.is_some() {
                        // An empty file has no line that could differ.
                        let real = |all: &[(String, String)]| {
                            Vec::from_iter(all.iter().map(|it| it.0.clone()))
                        };
                        let lines = lines.filter(|[old, new]| real(old) != real(new));
                        changes.push(MountedChange::new(path, lines, "differs"));
                    }
                }
            }
            for (name, rights) in
                self.written.listings.get(volume).iter().flat_map(|it| &it.new_rights)
            {
                let path = if is_file { path.clone() } else { path.join(name) };
                changes.push(MountedChange::new(path, None, &format!("gets {rights}")));
            }
            let [was, is] = all.each_ref().map(|it| version_of(it, volume).map(|it| &it.digest));
            if changes.len() == count && was != is {
                changes.push(MountedChange::new(path.clone(), None, "differs"));
            }
        }
        changes
    }
}

impl std::fmt::Debug for MountedChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

/// Whether the volume holds the single file `path`.
pub(in crate::orders) fn is_one_file(all: &Containers, volume: &str, path: &Path) -> bool {
    let file = format!("{volume}/{}", path.file_name().unwrap_or_default().display());
    let mounts = all.containers.iter().flat_map(|container| &container.mounts);
    let mut sources =
        mounts.map(|it| &it.source).filter(|it| it.volume() == Some(volume)).peekable();
    sources.peek().is_some() && sources.all(|it| matches!(it, Source::Volume(it) if *it == file))
}
