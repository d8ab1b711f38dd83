//! Remembers the files that `show --to` and `cp` have written on this computer.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use hedgerow_compose::volume_of_path;
use hedgerow_core::service::containers::{Containers, Source};
use hedgerow_sys::clock::unix_now;

use crate::board::home::ORIGINS;
use crate::orders::imports::{self, edits, origin};
use crate::orders::listing::Tree;
use crate::orders::{Error, Orders, Result, history};
use crate::remote::edits::{
    CHANGES_MAX, Entry, Found, Lines, Walk, describe, merge_listing, write_listing,
};
use crate::remote::states::on_thread;

/// How much of what was fetched is read again for its listing.
const HASHED_BYTES_MAX: u64 = 1 << 30;

impl Orders {
    /// Records that the files at `path` have come from the service. They are no edits, although the import has had others.
    pub(super) async fn note_fetched(&self, service: &str, path: &Path) {
        let Some((tree, kind)) = Tree::open(path).zip(edits::fetched_kind(path)) else { return };
        let listed = on_thread(move || {
            let (top, time) = (tree.top()?, unix_now().to_le_bytes().to_vec());
            write_listing((&top, tree.walk(&top)?), HASHED_BYTES_MAX, time)
        });
        if let Ok(Ok(bytes)) = listed.await {
            self.session.write_record(service, &kind, &bytes);
        }
    }

    /// Records that `cp` has written `source` of a container to `copy`, since the time `began`. If that is the place of
    /// these files in their mounted folder, a later edit of them builds on the version of the service.
    #[doc(hidden)]
    pub async fn note_copied(
        &self,
        (service, container): (&str, Option<&str>),
        (source, copy): (&str, &Path),
        began: SystemTime,
    ) {
        let Ok(history) = history::read(&self.session, service, false).await else { return };
        let all = edits::containers(history.current());
        let Some((root, inside)) = mounted_place(&all, container, source, copy) else { return };
        let Some((tree, kind)) = Tree::open(&root).zip(edits::fetched_kind(&root)) else { return };

        let earlier = File::open(self.session.record_path(service, &kind)).ok();
        let listed = on_thread(move || add_copied(earlier, (&tree, &inside), began));
        if let Ok(Ok(bytes)) = listed.await {
            self.session.write_record(service, &kind, &bytes);
        }
    }

    /// Records that `folder` has a copy of the files of a service, so that its compose file may replace that service.
    ///
    /// # Errors
    /// The folder does not exist, or the data folder cannot be written.
    pub fn note_copy(&self, service: &str, folder: &Path) -> Result<()> {
        if origin(&self.session, service).is_none() {
            return Ok(());
        }
        let real = fs::canonicalize(folder).map_err(|error| Error::file("read", folder, error))?;
        let marker = imports::copy_marker(&self.session, service, &real);
        fs::create_dir_all(self.session.home.join(ORIGINS).join(imports::COPIES))
            .and_then(|()| fs::write(&marker, ""))
            .map_err(|error| Error::file("write", &marker, error))
    }
}

/// The mounted file or folder that has `copy` at the same path as its volume has `source`, and that path.
fn mounted_place(
    all: &Containers,
    container: Option<&str>,
    source: &str,
    copy: &Path,
) -> Option<(PathBuf, PathBuf)> {
    let container =
        all.containers.iter().find(|it| container.is_none_or(|name| it.name == name))?;
    let source = Path::new("/").join(source);
    let mounts = container.mounts.iter().filter(|mount| source.starts_with(&mount.target));
    let mount = mounts.max_by_key(|mount| mount.target.len())?;
    let (Source::Volume(mounted), volume) = (&mount.source, mount.source.volume()?) else {
        return None;
    };
    let in_state = Path::new(mounted).join(source.strip_prefix(&mount.target).ok()?);
    let inside: PathBuf = in_state.components().skip(1).collect();

    // The folder may be new, or in another checkout. So only its name tells that it is mounted.
    let copy = std::path::absolute(copy).ok().filter(|copy| copy.ends_with(&inside))?;
    let has_volume = |root: &&Path| root.ancestors().any(|it| volume_of_path(it, root) == volume);
    let folder = copy.ancestors().nth(inside.components().count());
    let single_file = Some(&*copy).filter(|copy| copy.is_file());
    let root = folder.into_iter().chain(single_file).find(has_volume)?;
    Some((root.components().collect(), inside))
}

/// The record `earlier`, with the files at `inside` that were written since `began`. The others are the user's own.
fn add_copied(
    earlier: Option<File>,
    (tree, inside): (&Tree, &Path),
    began: SystemTime,
) -> io::Result<Vec<u8>> {
    let began = began.duration_since(SystemTime::UNIX_EPOCH).map_err(io::Error::other)?;
    let began = (began.as_secs().cast_signed(), began.subsec_nanos());
    let is_copied =
        |found: &Found| found.status.is_some_and(|it| !it.is_folder() && it.changed >= began);
    let (top, now) = (tree.top()?, unix_now());
    let copied = Walk::only(&top, tree.path_of(inside)).filter(is_copied).take(CHANGES_MAX);
    let with_time = |it: Entry| Entry { name: tree.name_of(&it.name).into(), sent_at: now, ..it };
    let copied: Vec<Entry> = describe(&top, copied, HASHED_BYTES_MAX).map(with_time).collect();

    let mut shown_at = [0; 8];
    let Some(mut earlier) = earlier else {
        let empty = Lines::new(Vec::new())?.finish()?;
        return merge_listing(&empty[..], copied.iter(), shown_at.to_vec());
    };
    earlier.read_exact(&mut shown_at)?;
    merge_listing(earlier, copied.iter(), shown_at.to_vec())
}
