//! Computes the differences between two revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use hedgerow::orders::{MountedChange, Revision};
use similar::{ChangeTag, TextDiff};

use super::Hide;
use crate::base::exit::{Exit, Failure, Outcome};

/// The unchanged lines of a file that are shown around a change.
const CONTEXT_LINES: usize = 3;
/// The time limit of the diff algorithm. After this time, the result may not be minimal.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
/// The name under which the settings are compared.
const SETTINGS: &str = "settings";
/// The maximum number of changes that `history` names for one revision.
const NAMED_MAX: usize = 3;
/// The maximum number of mounted files that are named without their content.
const FILES_MAX: usize = 20;
/// `pull` sets this for its own order. If a user sets it, a file or an option shows that.
const SET_BY_PULL: &str = "update_by_move";

/// Each line as it is, and with its secrets hidden.
type Lines = Vec<(String, String)>;

/// The revision that `new` has replaced.
///
/// # Errors
/// The mesh has no earlier revision.
pub(crate) fn previous<'a>(all: &'a [Revision], new: &Revision) -> Outcome<&'a Revision> {
    new.previous.and_then(|number| Revision::numbered(all, number)).ok_or_else(|| {
        let message =
            format!("the mesh knows no revision of {} before revision {}", new.service, new.number);
        Failure::new(Exit::NotFound, "no-revision", message)
    })
}

/// The difference in the unified format. `to` is the number of `new`, if it has one.
pub(crate) fn between((old, new): (&Revision, &Revision), to: Option<u32>, hide: Hide) -> String {
    let sides = [
        format!("revision {}", old.number),
        to.map_or("here".to_owned(), |it| format!("revision {it}")),
    ];
    let (before, after) = (texts(old, hide), texts(new, hide));
    let mut text = String::new();
    for name in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let lines = [&before, &after].map(|all| all.get(name).map_or(&[][..], Vec::as_slice));
        text += &of_file((name, &sides), lines, CONTEXT_LINES, hide);
    }
    text += &of_mounted(new.mounted_changes(old), [old, new], &sides, hide);
    let [was, is] = [old, new].map(|it| hide.lines(it, settings(it)));
    text + &of_file((SETTINGS, &sides), [&was, &is], 0, hide)
}

/// The `changes` from the mounted files of `here` to their volumes, in the same format.
pub(crate) fn in_volumes(changes: Vec<MountedChange>, here: &Revision, hide: Hide) -> String {
    of_mounted(changes, [here, here], &["here".to_owned(), "volume".to_owned()], hide)
}

fn of_mounted(
    changes: Vec<MountedChange>,
    [old, new]: [&Revision; 2],
    sides: &[String; 2],
    hide: Hide,
) -> String {
    let (mut text, mut others) = (String::new(), Vec::new());
    for change in changes {
        let name = Path::new(".").join(&change.path).display().to_string();
        let Some([was, is]) = change.lines else {
            others.push(format!("{name} {}\n", change.summary));
            continue;
        };
        // Unchanged lines could only show further secrets.
        text += &of_file((&name, sides), [&hide.lines(old, was), &hide.lines(new, is)], 0, hide);
    }

    text.extend(others.iter().take(FILES_MAX).map(String::as_str));
    if others.len() > FILES_MAX {
        text += &format!("{} more files differ\n", others.len() - FILES_MAX);
    }
    text
}

fn of_file(
    (name, sides): (&str, &[String; 2]),
    [old, new]: [&[(String, String)]; 2],
    around: usize,
    hide: Hide,
) -> String {
    let hunks = unified(old, new, around, hide == Hide::Nothing);
    let head = format!("--- {name} ({})\n+++ {name} ({})\n", sides[0], sides[1]);
    if hunks.is_empty() { hunks } else { head + &hunks }
}

/// The settings that no other part of a difference shows.
fn settings(revision: &Revision) -> Lines {
    let mut lines = revision.settings();
    lines.retain(|(line, _)| {
        let name = line.split(" = ").next().unwrap_or_default();
        let is_mounted = |volume| revision.written.imports.contains_key(volume);
        name != SET_BY_PULL && !seeded_volume(name).is_some_and(is_mounted)
    });
    lines
}

/// Names the settings that differ, or else the files.
pub(super) fn summary(old: &Revision, new: &Revision) -> String {
    let [before, after] = [old, new]
        .map(|it| it.settings().into_iter().map(|(line, _)| line).collect::<BTreeSet<_>>());
    let name = |line: &String| {
        let name = line.split(" = ").next().unwrap_or_default();
        if let Some(volume) = seeded_volume(name) {
            return match [new, old].iter().find_map(|it| it.written.imports.get(volume)) {
                Some(path) => format!("content of {}", path.display()),
                None => format!("import into {volume}"),
            };
        }
        let name = name.trim_start_matches("containers.");
        let parts = name.trim_end_matches(".digest").trim_end_matches(".name").split('.');
        parts.take_while(|part| part.parse::<u32>().is_err()).collect::<Vec<_>>().join(".")
    };
    let mut names: BTreeSet<String> = before.symmetric_difference(&after).map(name).collect();
    names.remove(SET_BY_PULL);
    let mut named: Vec<String> = names.iter().take(NAMED_MAX).cloned().collect();
    named.extend((names.len() > NAMED_MAX).then(|| format!("{} more", names.len() - NAMED_MAX)));
    if named.is_empty() { "the same settings".to_owned() } else { named.join(", ") }
}

/// The volume whose first content a setting describes: `seeds.VOLUME.bytes`, `seeds.VOLUME/edits.bytes` or `files.VOLUME/PATH`.
fn seeded_volume(setting: &str) -> Option<&str> {
    match setting.split_once('.')? {
        ("seeds", rest) => rest.rsplit_once('.')?.0.split('/').next(),
        ("files", rest) => rest.split('/').next(),
        _ => None,
    }
}

fn texts(revision: &Revision, hide: Hide) -> BTreeMap<String, Lines> {
    let (hider, written) = (hide.hider(revision), &revision.written);
    let files = written.files.iter().map(|file| {
        let hidden = hider.file(file);
        let lines = file
            .text
            .lines()
            .zip(hidden.lines())
            .map(|(real, hidden)| (real.to_owned(), hidden.to_owned()));
        (format!("./{}", file.path.display()), lines.collect())
    });
    let options = written.options.iter().map(|it| (it.clone(), hider.line(it))).collect();
    files.chain([("options".to_owned(), options)]).collect()
}

/// Compares the real lines, so a changed secret appears as a change although both of its values are hidden.
fn unified(
    old: &[(String, String)],
    new: &[(String, String)],
    around: usize,
    secrets: bool,
) -> String {
    let [before, after] =
        [old, new].map(|all| all.iter().map(|(real, _)| &**real).collect::<Vec<_>>());
    let diff = TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_slices(&before, &after);
    let mut text = String::new();
    for hunk in diff.unified_diff().context_radius(around).iter_hunks() {
        text.extend((around > 0).then(|| format!("{}\n", hunk.header())));
        for change in hunk.iter_changes() {
            let sides =
                [change.old_index().map(|at| &old[at]), change.new_index().map(|at| &new[at])];
            // A line that both sides have may be a secret on only one of them.
            let line = sides.into_iter().flatten().max_by_key(|(real, hidden)| real != hidden);
            let Some((real, hidden)) = line else { continue };
            let sign = match change.tag() {
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
                ChangeTag::Equal => ' ',
            };
            text.push_str(&format!("{sign}{}\n", if secrets { real } else { hidden }));
        }
    }
    text
}
