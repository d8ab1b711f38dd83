//! `diff` for mounted files: what has changed on this computer, and what a volume has that its mounted folder lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::words::plain::clean;

use crate::orders::imports::edits::{self, Asked, LISTED_MAX, ask, compare, compare_live};
use crate::orders::imports::origin;
use crate::orders::listing::{Listing, TEXT_BYTES_MAX, Tree, shown};
use crate::orders::revisions::is_one_file;
use crate::orders::{Hider, MountedChange, Orders, Result, Revision, Session, history};
use crate::remote::edits::{Answer, Change, Entry, Live};
use crate::remote::pipe::{self, Pipe, garbled};
use crate::runtime::inside::{CopyDetails, DataListing};

/// The most files whose lines are fetched, and the most folders that are listed, in one volume.
const READS_MAX: usize = 20;
/// The most bytes of one such answer.
const ANSWER_BYTES_MAX: usize = 2 << 20;

/// A mounted file or folder beside its volume.
struct Pair<'a> {
    session: &'a Session,
    view: &'a InstanceView,
    volume: &'a str,
    tree: Tree,
    listing: &'a Listing,
}

impl Orders {
    /// What the service, `cp` or the dashboard has changed in the volumes of the mounted files. `here` is the revision of a
    /// [preview](Orders::preview), and its files are the old side. Also returns a warning for each path that was not compared.
    ///
    /// # Errors
    /// The board of this command does not answer.
    #[doc(hidden)]
    pub async fn changes_in_volumes(
        &self,
        here: &Revision,
        present: &Revision,
    ) -> Result<(Vec<MountedChange>, Vec<String>)> {
        let (mut changes, mut warnings) = (Vec::new(), Vec::new());
        let Some(view) = self.find(&here.service).await? else { return Ok((changes, warnings)) };
        let (all, hider) = (edits::containers(Some(here)), Hider::of(here));
        for (volume, path) in &here.written.import_paths() {
            let Some((tree, listing)) = Tree::open(path).zip(here.written.listings.get(volume))
            else {
                continue;
            };
            let pair = Pair { session: &self.session, view: &view, volume, tree, listing };
            let changed = match pair.changed(present.listing(volume)).await? {
                Ok(Some(changed)) => changed,
                Ok(None) => continue,
                Err(why) => {
                    warnings
                        .push(format!("{} was not compared with its volume: {why}", shown(path)));
                    continue;
                }
            };

            let (mounted, is_file) =
                (&here.written.imports[volume], is_one_file(&all, volume, path));
            let path_of = |name: &str| if is_file { mounted.clone() } else { mounted.join(name) };
            for (index, name) in changed.iter().enumerate() {
                let texts = if index < READS_MAX { pair.texts(name).await } else { None };
                let lines = texts.map(|texts| texts.map(|text| hider.mounted(name, &text)));
                let lines = lines.filter(|[old, new]| old != new);
                changes.push(MountedChange::new(
                    path_of(name),
                    lines,
                    "is changed or removed in the volume",
                ));
            }
            for name in pair.added().await {
                changes.push(MountedChange::new(path_of(&name), None, "is only in the volume"));
            }
        }
        Ok((changes, warnings))
    }

    /// The mounted files that have changed on this computer since it has run the service. Also empty if that is unknown.
    pub async fn changed_files(&self, service: &str) -> Vec<String> {
        let Some(file) = origin(&self.session, service) else { return Vec::new() };
        let history = history::read(&self.session, service, false).await.unwrap_or_default();
        let (Some(current), Some(folder)) = (history.current(), file.parent()) else {
            return Vec::new();
        };
        let (imports, mut changed) = (&current.written.imports, Vec::new());
        for (volume, path) in imports {
            let path = folder.join(path);
            let (Some(tree), Some(before)) = (Tree::open(&path), current.listing(volume)) else {
                continue;
            };
            let now = tree.list(LISTED_MAX / imports.len());
            let full_path = |name| tree.file.as_ref().map_or(path.join(name), |_| path.clone());
            changed.extend(now.changed_since(&before).map(|name| shown(&full_path(name))));
        }
        changed
    }
}

impl Pair<'_> {
    /// The listed files that the volume has neither as they are here, nor as it has got them. None: there is no volume
    /// yet. The inner error says why the board cannot tell.
    async fn changed(
        &self,
        before: Option<Listing>,
    ) -> Result<std::result::Result<Option<Vec<String>>, String>> {
        let Asked { channel, answer, stored, .. } =
            match ask(self.session, Some(self.view), self.volume).await? {
                Ok(asked) => asked,
                Err(why) => return Ok(Err(why)),
            };
        if !matches!(answer, Answer::Volume { .. }) {
            return Ok(Ok(None));
        }

        let probes = self.probes(before, stored);
        let live = compare_live(Pipe::of_asker(&channel), &probes).await;
        Ok(live.map_err(|error| error.message).map(|live| {
            let changed = probes.iter().zip(live).filter(|(_, live)| *live == Live::Other);
            Some(changed.map(|(probe, _)| probe.new.name.display().to_string()).collect())
        }))
    }

    /// A change for each listed file, with all versions that do not come from the service.
    fn probes(&self, before: Option<Listing>, stored: Option<File>) -> Vec<Change> {
        let probe = |entry: Entry| (entry.name.clone(), Change::new(entry.clone(), vec![entry]));
        let mut probes: BTreeMap<_, _> = self.listing.entries().into_iter().map(probe).collect();
        let stored = stored.and_then(|file| compare::entries(file).ok());
        let stored = stored.into_iter().flatten().map_while(std::result::Result::ok);
        for entry in before.iter().flat_map(Listing::entries).chain(stored) {
            if let Some(probe) = probes.get_mut(&entry.name).filter(|it| it.known.len() < 3) {
                probe.known.push(entry);
            }
        }

        // The volume cannot have a file that was never sent.
        for probe in probes.values_mut().filter(|probe| probe.known.len() == 1) {
            probe.known.push(Entry::missing(&probe.new.name));
        }
        probes.into_values().collect()
    }

    /// The text of a file here, and in the volume.
    async fn texts(&self, name: &str) -> Option<[String; 2]> {
        let here = self.tree.text(name)?;
        let (listing, content) = self.read(name).await.ok()?;
        let is_small = listing.file.is_some() && content.len() <= TEXT_BYTES_MAX;
        let there = String::from_utf8(content).ok().filter(|it| is_small && !it.contains('\0'))?;
        Some([here, there])
    }

    /// The names that only the volume has, in the folders nearest to the top.
    async fn added(&self) -> Vec<String> {
        let Some(top) = self.tree.top().ok().filter(|_| self.tree.file.is_none()) else {
            return Vec::new();
        };
        let (mut waiting, mut added) = (BTreeSet::from([(0, String::new())]), Vec::new());
        for _ in 0..READS_MAX {
            let Some((depth, folder)) = waiting.pop_first() else { break };
            let Ok((listing, _)) = self.read(&folder).await else { continue };
            for entry in listing.entries {
                let name = Path::new(&folder).join(&entry.name).display().to_string();
                match top.status(&name) {
                    Err(_) => added.push(clean(&name)),
                    Ok(here) if here.is_folder() && entry.is_folder => {
                        waiting.insert((depth + 1, name));
                    }
                    Ok(_) => {}
                }
            }
        }
        added.sort();
        added
    }

    /// What is at a path of the volume, and the content if that is a file.
    async fn read(&self, name: &str) -> pipe::Result<(DataListing, Vec<u8>)> {
        let details = CopyDetails {
            data_path: Some(format!("{}/{name}", self.volume).trim_end_matches('/').to_owned()),
            is_stopped: self.view.service_state() == ServiceState::Stopped,
            ..CopyDetails::default()
        };
        let board = *self.view.boards.first().ok_or_else(garbled)?;
        let begun =
            self.session.task_for(board, &self.view.instance, Verb::GetFiles, &details).await;
        let channel = begun.map_err(pipe::failed)??;

        let answer = Pipe::of_asker(&channel).read_to_end(ANSWER_BYTES_MAX).await?;
        let mut line = answer.ok_or_else(garbled)?;
        let content =
            line.split_off(line.iter().position(|it| *it == b'\n').ok_or_else(garbled)? + 1);
        Ok((serde_json::from_slice(&line).map_err(|_| garbled())?, content))
    }
}
