//! Lists data that was put aside under a name with `~`, and has no note: by releases up to 0.3.0, or by a damaged store.

use std::io;
use std::path::Path;

use hedgerow_sys::beneath::Folder;

use super::{Aside, Why, path_of, touches_state};
use crate::aside::Origin;

/// The maximum number of such names in one folder. A service can make them, too.
const NAMES_MAX: usize = 64;

impl Origin {
    /// Releases up to 0.3.1 have the origin only in the sentence of a note.
    pub(crate) fn of_old_note(about: &str) -> Option<Self> {
        if let Some((_, state)) = about.split_once(", state ") {
            let (epoch, seq) = state.split_once('.')?;
            let (epoch, copy) = (epoch.parse().ok()?, Some(seq.parse().ok()?));
            return Some(Self { epoch, copy, ..Self::default() });
        }
        let epoch = match about.split_once(", of epoch ") {
            Some((_, rest)) => rest.split(' ').next()?.parse().ok()?,
            None => (about == "the files of a removed service").then_some(0)?,
        };
        Some(Self { epoch, ..Self::default() })
    }
}

impl Aside {
    /// Writes a note for each such name in `holder` that begins with `start`. The data stays where it is.
    pub fn adopt(&self, holder: &Folder, start: &str) -> io::Result<()> {
        let names = holder.list()?.filter_map(|name| name.ok()?.into_string().ok());
        let found = names.filter(|name| name.starts_with(start));
        for (why, name) in found.filter_map(|name| Some((why(&name)?, name))).take(NAMES_MAX) {
            let (status, place) = (holder.status(&name)?, path_of(holder)?);
            let path = place.join(&name);
            if status.is_link()
                || touches_state(&self.home, &path)
                || self.entries().iter().any(|it| Path::eq(&it.path(), &path))
            {
                continue;
            }
            // The ctime is the time of the rename.
            let mut draft = self.draft_at(status.changed.0.try_into().unwrap_or(0), &name, why)?;
            draft.name(&name, Some(holder))?;
            draft.keep();
        }
        Ok(())
    }
}

fn why(name: &str) -> Option<Why> {
    let (_, end) = name.rsplit_once('~')?;
    match end.trim_end_matches(|c: char| c.is_ascii_digit()) {
        "former" => Some(Why::new("removed", "the files of a removed service")),
        "split-" => Some(Why::new("split", "the files that the service had in isolation")),
        "broken" => Some(Why::new("damaged", "a btrfs image that could not be mounted")),
        "broken-" => Some(Why::new("damaged", "a store of copies that could not be read")),
        _ => None,
    }
}
