//! Compares two states of a service by their lists of files, to show what a restore would change.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};

use hedgerow::orders::{Error, StateReader};
use hedgerow_core::state::table::CheckpointId;
use hedgerow_replication::manifest::{Entry, Kind};
use hedgerow_volume::parts::{Part, Source};
use indicatif::HumanBytes;
use serde::Serialize;

use super::at::{self, At};
use super::by_time::Target;
use super::export::from_mesh;
use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text::{Table, wrap};
use crate::operations::board_lookup;

/// Their names are in memory, so a larger state is not compared.
const FILES_MAX: usize = 300_000;
/// The free space is not checked for a smaller copy, because that visits each file of the board.
const CHECKED_BYTES_MIN: u64 = 8 << 20;
/// So many files of each kind of change are named in a text.
const SHOWN_MAX: usize = 10;

/// `hedgerow restore --dry-run`.
#[derive(Default, Serialize)]
pub(crate) struct Changes {
    /// The service.
    object: String,
    /// The time of the data that it would get, in unix seconds.
    at: Option<u64>,
    /// The time of the stored state that stands for the present files. None: the present files were compared.
    compared_at: Option<u64>,
    /// Whether the states have too many files for a comparison. The lists are then empty.
    is_too_large: bool,
    /// The files that would come back.
    added: Vec<File>,
    /// The files that would get their older content, mode or owner.
    changed: Vec<File>,
    /// The files that would go.
    removed: Vec<File>,
    /// Whether the board lacks the space for a copy of the files that would change or go.
    lacks_space: bool,
    /// The present size of those files.
    #[serde(skip)]
    replaced_bytes: u64,
}

#[derive(Serialize)]
struct File {
    path: String,
    /// Its size after the restore, or the present size of a file that would go.
    bytes: u64,
}

/// All entries but folders, each with its size and a hash of its content, mode and owner.
type Files = BTreeMap<Vec<u8>, (u64, u64)>;

/// What changes on the way from the state `present` to `target`. None: from the present files.
pub(super) async fn between(
    context: &Context,
    name: &ShortName,
    present: Option<CheckpointId>,
    target: &Target,
) -> Outcome<Changes> {
    let wanted = files_of(from_mesh(context, name, Some(At::State(target.id))).await?).await?;
    let changes = to_files(context, name, present, wanted).await?;
    Ok(Changes { at: target.at, ..changes })
}

/// What changes on the way from the present files to a state from a backup of the time `at`.
pub(crate) async fn to_saved(
    context: &Context,
    name: &ShortName,
    saved: &mut dyn Source,
    at: u64,
) -> Outcome<Changes> {
    let mut wanted = Files::new();
    while wanted.len() <= FILES_MAX {
        let part = saved.next_part().map_err(|error| {
            Failure::failed(format!("the backup of {name} cannot be read: {error}"))
        })?;
        add_part(&mut wanted, &part);
        if part.is_last {
            break;
        }
    }

    let wanted = Some(wanted).filter(|files| files.len() <= FILES_MAX);
    let changes = match context.orders().find(&name.to_string()).await? {
        Some(_) => to_files(context, name, None, wanted).await?,
        None => Changes { object: name.to_string(), ..compare(Some(Files::new()), wanted) },
    };
    Ok(Changes { at: Some(at), ..changes })
}

async fn to_files(
    context: &Context,
    name: &ShortName,
    present: Option<CheckpointId>,
    wanted: Option<Files>,
) -> Outcome<Changes> {
    let reader = from_mesh(context, name, present.map(At::State)).await?;
    let compared_at = reader.at().filter(|_| present.is_some() || reader.doubt().is_some());

    let changes = compare(files_of(reader).await?, wanted);
    let lacks_space = changes.replaced_bytes >= CHECKED_BYTES_MIN
        && free_bytes(context, name).await.is_some_and(|free| free < changes.replaced_bytes);
    Ok(Changes { object: name.to_string(), compared_at, lacks_space, ..changes })
}

/// The free space on the disk on which an instance runs. None: its board does not tell.
async fn free_bytes(context: &Context, name: &ShortName) -> Option<u64> {
    let view = context.orders().find(&name.to_string()).await.ok()??;
    let board = board_lookup::board(context, &view.active).await.ok()?;
    let usage = context.orders().usage(&board).await.ok()?;

    let disk = &usage.instances.iter().find(|it| it.instance == view.instance)?.disk;
    let further = usage.further_disks.iter().find(|it| Some(&it.path) == disk.as_ref());
    Some(further.map_or(usage.free_bytes, |it| it.free_bytes))
}

/// None: there are too many.
async fn files_of(mut reader: StateReader) -> Outcome<Option<Files>> {
    let mut files = Files::new();
    while files.len() <= FILES_MAX {
        let part = reader.part();
        add_part(&mut files, part);
        if part.is_last || !reader.advance().await.map_err(Error::Refused)? {
            return Ok(Some(files));
        }
    }
    Ok(None)
}

fn add_part(files: &mut Files, part: &Part) {
    for piece in part.pieces().filter(|it| it.entry.kind != Kind::Folder) {
        let Entry { path, meta, kind } = piece.entry;
        let (bytes, sum) = files.entry(path.as_bytes().to_vec()).or_default();

        // The sum does not depend on where the parts divide a file.
        let mut add = |hash: u64| *sum = sum.wrapping_add(hash);
        if piece.begins {
            add(hash_of((meta.mode, meta.uid, meta.gid)));
        }
        if let Kind::File(body) = kind {
            *bytes = body.size;
            body.chunks(part.manifest.chunk_bytes).for_each(|it| add(hash_of((it.index, it.id.0))));
        } else {
            add(hash_of(format!("{kind:?}")));
        }
    }
}

fn hash_of(value: impl std::hash::Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// None stands for too many files.
fn compare(present: Option<Files>, wanted: Option<Files>) -> Changes {
    let Some((mut present, wanted)) = present.zip(wanted) else {
        return Changes { is_too_large: true, ..Changes::default() };
    };

    let file =
        |path: &[u8], bytes| File { path: String::from_utf8_lossy(path).into_owned(), bytes };
    let mut changes = Changes::default();
    for (path, version) in wanted {
        match present.remove(&path) {
            None => changes.added.push(file(&path, version.0)),
            Some(other) if other != version => {
                changes.replaced_bytes += other.0;
                changes.changed.push(file(&path, version.0));
            }
            Some(_) => {}
        }
    }
    changes.removed.extend(present.iter().map(|(path, (bytes, _))| file(path, *bytes)));
    changes.replaced_bytes += present.values().map(|(bytes, _)| bytes).sum::<u64>();
    changes
}

impl Changes {
    pub(crate) fn to_text(&self) -> String {
        let of = self
            .at
            .map_or("that snapshot".to_owned(), |it| format!("its data of {}", at::local(it)));
        let mut summary = format!("{} would go back to {of}.", self.object);
        let kinds =
            [("comes back", &self.added), ("changes", &self.changed), ("goes", &self.removed)];
        if self.is_too_large {
            summary += " It has too many files for a comparison.";
        } else if kinds.iter().all(|(_, files)| files.is_empty()) {
            summary += " No file differs.";
        }
        if let Some(unix) = self.compared_at {
            summary += &format!(" Changes after {} are not compared, and go too.", at::local(unix));
        }
        if self.lacks_space {
            summary += " Its board has no space for a copy of the present files. They stay only as a snapshot, which a full disk \
                        can remove: `export` them first if you may need them.";
        }

        let mut table = Table::new(&["FILE", "SIZE", "EFFECT"]);
        for (effect, files) in kinds {
            for File { path, bytes } in files.iter().take(SHOWN_MAX) {
                let path = path.escape_debug().to_string();
                table.row(vec![path, HumanBytes(*bytes).to_string(), effect.to_owned()]);
            }
            if let Some(more @ [_, ..]) = files.get(SHOWN_MAX..) {
                let bytes = HumanBytes(more.iter().map(|it| it.bytes).sum()).to_string();
                table.row(vec![format!("and {} more", more.len()), bytes, effect.to_owned()]);
            }
        }
        match kinds.iter().any(|(_, files)| !files.is_empty()) {
            true => format!("{}\n{}", wrap(&summary, 2).trim_end(), table.render()),
            false => wrap(&summary, 2),
        }
    }
}
