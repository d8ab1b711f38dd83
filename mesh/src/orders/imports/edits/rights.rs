//! Finds the owners and modes that the user has changed.
//!
//! The service may have set others in the volume, so only a change in the folder is an edit, and no mere difference.

use std::fs::File;
use std::io;
use std::path::Path;

use hedgerow_sys::beneath::Status;

use crate::remote::edits::{Lines, NewRights, Rights};

/// The number of changes that are kept for messages.
const NAMED_MAX: usize = 20;

/// Tells a `chown` or a `chmod` from the owners and modes that each checkout has of its own.
#[derive(Clone, Copy)]
pub(super) struct Judge {
    /// Whether the listing has the rights of this very folder.
    pub(super) is_same_checkout: bool,
    /// Those of the folder of the compose file. They show the user and the umask of the checkout.
    pub(super) project: Option<Rights>,
    /// The time of the present revision, unix seconds.
    pub(super) since: i64,
}

/// The changes of rights in one folder.
pub(super) struct Changed {
    lines: Lines<File>,
    /// The first ones.
    pub(super) named: Vec<NewRights>,
    pub(super) count: usize,
}

impl Judge {
    /// The change from `old`, which is None if no listing has recorded it.
    pub(super) fn change(
        &self,
        name: &Path,
        old: Option<Rights>,
        found: &Status,
    ) -> Option<NewRights> {
        let new = Rights::of(found);
        let bits = if found.is_folder() { 0o777 } else { 0o666 };
        let has_unusual_owner = self.project.is_some_and(|usual| usual.owner != new.owner);
        let has_unusual_mode =
            self.project.is_some_and(|usual| (usual.mode ^ new.mode) & bits != 0);

        // A new content changes the same time, and an editor that renames changes that of the folder, too.
        let has_only_new_status = found.changed.0 > self.since && found.modified.0 <= self.since;

        let is_edit = |differs: Option<bool>, is_unusual: bool| match differs {
            Some(differs) => differs && (self.is_same_checkout || is_unusual),
            None => is_unusual && has_only_new_status,
        };
        let has_owner = is_edit(old.map(|old| old.owner != new.owner), has_unusual_owner);
        let has_mode =
            !found.is_link() && is_edit(old.map(|old| old.mode != new.mode), has_unusual_mode);
        (has_owner || has_mode).then(|| NewRights {
            name: name.to_owned(),
            owner: has_owner.then_some(new.owner),
            mode: has_mode.then_some(new.mode),
        })
    }
}

impl Changed {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { lines: Lines::new(tempfile::tempfile()?)?, named: Vec::new(), count: 0 })
    }

    pub(super) fn push(&mut self, rights: NewRights) -> io::Result<()> {
        self.lines.push(&rights)?;
        self.count += 1;
        self.named.extend((self.count <= NAMED_MAX).then_some(rights));
        Ok(())
    }

    /// The part of the archive.
    pub(super) fn finish(self) -> io::Result<File> {
        self.lines.finish()
    }
}

/// Such as `the owner 472:0 and the mode 755`.
pub(super) fn describe(rights: &NewRights) -> String {
    let owner = rights.owner.map(|(user, group)| format!("the owner {user}:{group}"));
    let mode = rights.mode.map(|mode| format!("the mode {mode:o}"));
    Vec::from_iter(owner.into_iter().chain(mode)).join(" and ")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::UNIX_EPOCH;

    use hedgerow_sys::beneath::Folder;

    use super::*;

    #[test]
    fn without_recorded_rights_a_new_content_is_no_change_of_them() {
        let top = hedgerow_testkit::temp_dir();
        let (folder, name) = (Folder::open_root(top.path()).unwrap(), Path::new("app.ini"));
        let file = File::create(top.path().join(name)).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o600)).unwrap();
        let project = Some(Rights::of(&folder.status(name).unwrap()));
        let judge = Judge { is_same_checkout: true, project, since: 1000 };

        file.set_permissions(fs::Permissions::from_mode(0o644)).unwrap();
        assert!(judge.change(name, None, &folder.status(name).unwrap()).is_none());

        file.set_modified(UNIX_EPOCH).unwrap();
        let change = judge.change(name, None, &folder.status(name).unwrap());
        assert_eq!(change.unwrap().mode, Some(0o644));
    }
}
