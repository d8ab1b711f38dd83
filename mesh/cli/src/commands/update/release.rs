//! `update add`, `remove`, `revoke` and `resume`: the changes to the releases in a repository.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use hedgerow::orders::{ComposeFiles, Millis, ReleasedProject, ServiceFile};
use hedgerow_tuf::Target;
use hedgerow_updates::federation::{CANARIES_KEY, Canary};
use hedgerow_updates::steps::pack_below;
use hedgerow_updates::{Hooks, Index, Kind, Release, Rollout};
use tempfile::TempPath;

use super::plan::Plan;
use super::repository::{Draft, Location};
use super::store::fault;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::rollout::found;

/// How many versions of one package a repository lists, in addition to revoked versions and removals.
const VERSIONS_LISTED: usize = 6;
const SERVICE_FILE: &str = "service.toml";

/// The options of `update add`.
#[derive(clap::Args, Debug)]
pub(crate) struct Add {
    /// A service file, a compose file, or a folder with a service.toml or a compose.yaml. With --to: any file or folder.
    source: PathBuf,
    /// Install it at this path. A relative path begins in `files` in the data folder.
    #[arg(long, value_name = "PATH")]
    to: Option<String>,
    /// It is a version of the program `hedgerow`.
    #[arg(long, conflicts_with = "to")]
    program: bool,
    /// The name of the package [default: the last part of --to].
    #[arg(long, requires = "to")]
    name: Option<String>,
    /// The version [default: the next number].
    #[arg(long, value_name = "N")]
    number: Option<u64>,
    /// Only for boards with the label channel=NAME.
    #[arg(long, default_value = "all", value_name = "NAME")]
    channel: String,
    /// Only for boards with this processor, such as aarch64 [default: any, or that of the program].
    #[arg(long)]
    arch: Option<String>,
    /// In a federation: this cluster must commit the release before another one gets it. May be repeated.
    #[arg(long = "canary", value_name = "CLUSTER")]
    pub(super) canaries: Vec<String>,
    /// A shell command that checks the new version before the switch.
    #[arg(long, value_name = "COMMAND")]
    preflight: Option<String>,
    /// A shell command that runs after the switch, and after a switch back.
    #[arg(long, value_name = "COMMAND")]
    activate: Option<String>,
    /// A shell command that succeeds if the new version works.
    #[arg(long, value_name = "COMMAND")]
    health: Option<String>,
    /// The time for each command, and for becoming healthy [default: 1m; 10m for a service].
    #[arg(long, value_name = "TIME")]
    deadline: Option<Millis>,
    #[command(flatten)]
    plan: Plan,
    #[command(flatten)]
    location: Location,
}

pub(super) fn add(context: &Context, add: &Add, canaries: &[Canary]) -> Outcome {
    let mut draft = add.location.edit()?;
    let source = add.source.canonicalize().map_err(fault("read", &add.source))?;
    // Every board gets every file of a release. By default, the keys are beside the repository.
    let mut secrets = [&add.location.repo, &context.home].into_iter().chain(&add.location.keys);
    if let Some(inner) =
        secrets.find(|it| it.canonicalize().is_ok_and(|it| it.starts_with(&source)))
    {
        return Err(invalid_release(format!(
            "{} contains {}: put the release into a folder of its own",
            source.display(),
            inner.display()
        )));
    }
    let mut release = add.describe(context, &source)?;
    let mut older = releases(draft.targets());
    refuse_conflicts(&release, &older)?;
    older.retain(|it| {
        it.name == release.name
            && (it.arch == release.arch || it.arch.is_empty() || release.arch.is_empty())
    });
    release.version =
        add.number.unwrap_or(older.last().map_or(1, |it| it.version.saturating_add(1)));
    release.check().map_err(invalid_release)?;
    older.retain(|it| it.channel == release.channel);
    if older.iter().any(|it| {
        it.version == release.version || it.version > release.version && it.safe.is_none()
    }) {
        return Err(invalid_release(format!(
            "{} has version {} or a higher one already: leave --number out",
            release.name, release.version
        )));
    }
    let archive = temp_content(&add.location)?;
    let content: &Path = match release.kind {
        Kind::File | Kind::Program => &source,
        _ => {
            let is_service = matches!(release.kind, Kind::Everywhere | Kind::Service);
            let top = Path::new(&release.path).parent().filter(|_| is_service);
            File::create(&archive)
                .and_then(|to| {
                    pack_below(&source, top.unwrap_or(Path::new("")), BufWriter::new(to))
                })
                .map_err(fault("pack", &source))?;
            &archive
        }
    };
    let index = File::open(content).and_then(Index::of).map_err(fault("read", content))?;
    (release.content, release.bytes) = (index.id(), index.len_bytes());
    draft.add(&release.target(), content, custom(&release, canaries))?;
    // Removals stay listed: a board that was offline for long needs the removal to accept a later version of another
    // kind.
    for old in older
        .iter()
        .rev()
        .filter(|it| it.safe.is_none() && !it.is_removal() && it.arch == release.arch)
        .skip(VERSIONS_LISTED - 1)
    {
        draft.remove(&old.target())?;
    }
    finish(draft, context, &format!("Added {}", release.target()))
}

fn custom(release: &Release, canaries: &[Canary]) -> serde_json::Value {
    let mut custom = release.custom();
    if !canaries.is_empty() {
        custom[CANARIES_KEY] = serde_json::json!(canaries);
    }
    custom
}

/// Rejects a release that conflicts with an existing package, as the boards would. Only the same channel is checked,
/// because other channels may reach other boards.
fn refuse_conflicts(new: &Release, all: &[Release]) -> Outcome {
    let may_conflict = |it: &&Release| {
        it.channel == new.channel
            && it.arch == new.arch
            && !it.is_revoked_in(all)
            && !it.is_removed_in(all)
    };
    for old in all.iter().filter(may_conflict) {
        let has_moved = matches!(new.kind, Kind::File | Kind::Folder) && old.path != new.path;
        if old.overlaps(new) {
            return Err(invalid_release(format!(
                "{} belongs to the package {}: choose another --to",
                old.path, old.name
            )));
        } else if old.name == new.name && (old.kind != new.kind || has_moved) {
            return Err(invalid_release(format!(
                "{} has another kind or path ({}): give this package another name",
                old.target(),
                old.path
            )));
        }
    }
    Ok(())
}

/// Adds the version that takes a package off the boards of a channel.
pub(super) fn remove(context: &Context, location: &Location, name: &str, channel: &str) -> Outcome {
    let mut draft = location.edit()?;
    let all = releases(draft.targets());
    let own = || all.iter().filter(|it| it.name == name);
    let present = || own().filter(|it| !it.is_removed_in(&all));
    let is_covered = |it: &&Release| it.channel == channel || channel == "all";
    let mut covered =
        found(present().filter(is_covered), &format!("{name} in the channel {channel}"))?;
    let last = covered.pop().unwrap_or_default();
    let is_service = |it: &Release| it.kind == Kind::Service;
    for other in present().filter(|it| it.channel != last.channel) {
        if is_service(&last) && is_service(other) && !is_covered(&other) {
            return Err(invalid_release(format!(
                "the mesh has one service {name}, and the channel {} has it too: leave --channel out to remove it",
                other.channel
            )));
        } else if is_service(&last) != is_service(other) && channel == "all" {
            return Err(invalid_release(format!(
                "{} and {} differ in their kind: remove one of them first, with --channel",
                other.target(),
                last.target()
            )));
        }
    }
    if last.kind == Kind::Program {
        return Err(invalid_release(
            "the program cannot be removed: `update revoke` goes back to an earlier version"
                .to_owned(),
        ));
    }
    let mut release = Release {
        channel: channel.to_owned(),
        name: last.name,
        version: own().map(|it| it.version).max().unwrap_or(0).saturating_add(1),
        kind: last.kind,
        deadline_ms: last.deadline_ms,
        rollout: Rollout { at_once: (last.kind == Kind::Service).into(), ..Rollout::default() },
        ..Release::default()
    };
    // Each TUF target needs a file, so a removal gets a placeholder.
    let content = temp_content(location)?;
    let index = fs::write(&content, release.target()).and_then(|()| File::open(&content));
    let index = index.and_then(Index::of).map_err(fault("write", &content))?;
    (release.content, release.bytes) = (index.id(), index.len_bytes());
    draft.add(&release.target(), &content, release.custom())?;
    finish(draft, context, &format!("Added {}, which removes {name}", release.target()))
}

fn finish(draft: Draft, context: &Context, change: &str) -> Outcome {
    draft.finish(context)?;
    let push =
        if context.federation().is_some() { "update push --all-clusters" } else { "update push" };
    context.note(&format!("{change}. `{}` sends it to the boards.", context.command(push)));
    Ok(())
}

/// Boards return from the revoked version to the version `safe`. With 0, the boards that have the version keep it.
pub(super) fn revoke(
    context: &Context,
    location: &Location,
    name: &str,
    version: u64,
    safe: u64,
) -> Outcome {
    let mut draft = location.edit()?;
    let all = releases(draft.targets());
    for release in found(
        all.iter().filter(|it| it.name == name && it.version == version),
        &format!("{name} {version}"),
    )? {
        let is_safe =
            |it: &&Release| it.version == safe && safe != version && !it.is_revoked_in(&all);
        let is_alike = |it: &&Release| {
            // A removal is for every processor, and in `all` for every channel.
            let is_covered = release.is_removal() && release.channel == "all";
            it.name == name
                && (it.arch == release.arch || release.is_removal())
                && (it.channel == release.channel || it.channel == "all" || is_covered)
        };
        if safe != 0 && !all.iter().any(|it| is_alike(&it) && is_safe(&it)) {
            return Err(invalid_release(format!(
                "{} has no version {safe} to go to: add a good one, or withdraw the package with --to 0",
                release.target()
            )));
        }
        draft.set_custom(&release.target(), Release { safe: Some(safe), ..release }.custom())?;
    }
    if all.iter().any(|it| {
        (&*it.name, it.version, it.kind) == (name, version, Kind::Service) && it.is_removal()
    }) {
        context.note(&format!(
            "warning: if {name} was removed already, it starts without its data. `{}` lists what was set aside.",
            context.command("prune --dry-run")
        ));
    }
    let effect = match safe {
        0 => "no further board installs it, or an earlier version".to_owned(),
        _ => format!("boards go to version {safe}"),
    };
    finish(draft, context, &format!("Revoked {name} {version}: {effect}"))
}

/// Starts a new rollout attempt (`round`) for the newest releases of a package.
pub(super) fn resume(context: &Context, location: &Location, name: &str, channel: &str) -> Outcome {
    let mut draft = location.edit()?;
    let listed = releases(draft.targets());
    let mut all = listed.clone();
    all.retain(|it| it.name == name && it.channel == channel && !it.is_revoked_in(&listed));
    let newest = all
        .iter()
        .filter(|it| !all.iter().any(|other| other.arch == it.arch && other.version > it.version));
    for release in found(newest, &format!("{name} in the channel {channel}"))? {
        draft.set_custom(
            &release.target(),
            Release { round: release.round.saturating_add(1), ..release }.custom(),
        )?;
    }
    finish(draft, context, &format!("Began a new round of {name}"))
}

impl Add {
    fn describe(&self, context: &Context, source: &Path) -> Outcome<Release> {
        let text = |given: &Option<String>| given.clone().unwrap_or_default();
        let mut release = match &self.to {
            Some(to) if to.trim_end_matches('/').is_empty() => {
                return Err(invalid_release("--to needs a path, such as /srv/site".to_owned()));
            }
            Some(to) => {
                let (path, found) = (
                    to.trim_end_matches('/').to_owned(),
                    source.metadata().map_err(fault("read", source))?,
                );
                Release {
                    name: self.name.clone().unwrap_or_else(|| {
                        path.rsplit('/').next().unwrap_or_default().to_lowercase()
                    }),
                    kind: if found.is_dir() { Kind::Folder } else { Kind::File },
                    executable: found.is_file() && found.permissions().mode() & 0o100 != 0,
                    path,
                    ..Release::default()
                }
            }
            None if self.program => Release {
                name: Release::PROGRAM.to_owned(),
                kind: Kind::Program,
                executable: true,
                ..Release::default()
            },
            None => service(context, source)?,
        };
        release.arch = match &self.arch {
            None if self.program => arch_of(source).map_err(fault("read", source))?.to_owned(),
            // Debian and Docker use other names for the architectures.
            given => match given.as_deref().unwrap_or_default() {
                "amd64" => "x86_64",
                "arm64" => "aarch64",
                "armhf" | "armv7" => "arm",
                "i386" => "x86",
                other => other,
            }
            .to_owned(),
        };
        // A service may have to fetch its images.
        let minutes = if matches!(release.kind, Kind::Everywhere | Kind::Service) { 10 } else { 1 };
        Ok(Release {
            channel: self.channel.clone(),
            hooks: Hooks {
                preflight: text(&self.preflight),
                activate: text(&self.activate),
                health: text(&self.health),
            },
            deadline_ms: self.deadline.map_or(minutes * 60_000, |time| time.0),
            rollout: self.plan.rollout(release.kind),
            ..release
        })
    }
}

fn service(context: &Context, source: &Path) -> Outcome<Release> {
    let file = if source.is_dir() { source.join(SERVICE_FILE) } else { source.to_owned() };
    let ending = file.extension().and_then(|it| it.to_str()).filter(|_| file.is_file());
    let (spec, is_everywhere, path) = match ending {
        Some("toml") => {
            let ServiceFile { spec, is_everywhere, .. } = ServiceFile::read(&file)?;
            (
                spec,
                is_everywhere,
                file.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            )
        }
        _ if matches!(ending.map(str::to_lowercase).as_deref(), Some("yaml" | "yml"))
            || ComposeFiles::at(source, &|_| None).is_ok() && source.is_dir() =>
        {
            let ReleasedProject { spec, is_everywhere, file, warnings, .. } =
                ReleasedProject::read(source)?;
            warnings.iter().for_each(|warning| context.note(&format!("warning: {warning}")));
            // A project has the name of its folder.
            let path = format!("{}/{file}", spec.name);
            (spec, is_everywhere, path)
        }
        _ => {
            return Err(invalid_release(format!(
                "{} is not a service file, a compose file, or a folder with {SERVICE_FILE} or compose.yaml: give --to PATH for other files, or --program",
                source.display()
            )));
        }
    };
    for container in spec.containers().iter().flat_map(|all| &all.containers) {
        let image = &container.image.name;
        let is_inside = image.starts_with("./")
            && source.join(image).canonicalize().is_ok_and(|it| it.starts_with(source));
        if !is_inside && !image.contains("@sha256:") {
            return Err(invalid_release(format!(
                "the signature would not cover the image {image}: name it with @sha256:…, or add a folder with its archive, and name that as ./ARCHIVE"
            )));
        }
    }
    let mut release =
        Release { name: spec.name.to_string(), kind: Kind::Service, path, ..Release::default() };
    if is_everywhere {
        release.kind = Kind::Everywhere;
        release.labels = spec.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        release.classes =
            spec.classes.iter().map(|class| format!("{class:?}").to_lowercase()).collect();
    }
    Ok(release)
}

/// The architecture in the header of an ELF file, with the name that boards use for it.
fn arch_of(program: &Path) -> io::Result<&'static str> {
    let mut head = Vec::new();
    File::open(program)?.take(20).read_to_end(&mut head)?;
    match head.strip_prefix(b"\x7fELF").and_then(|rest| rest.get(14..)) {
        Some([0x03, 0]) => Ok("x86"),
        Some([0x28, 0]) => Ok("arm"),
        Some([0x3e, 0]) => Ok("x86_64"),
        Some([0xb7, 0]) => Ok("aarch64"),
        Some([0xf3, 0]) => Ok("riscv64"),
        _ => Err(io::Error::other(
            "it is not a program for a known processor; give the program itself, or --arch",
        )),
    }
}

/// The releases among these targets, by version.
fn releases<'a>(targets: impl IntoIterator<Item = (&'a str, &'a Target)>) -> Vec<Release> {
    let mut all: Vec<Release> = targets
        .into_iter()
        .filter_map(|(path, it)| Release::of_target(path, it.length, &it.custom).ok())
        .collect();
    all.sort_by_key(|it| it.version);
    all
}

fn invalid_release(message: String) -> Failure {
    Failure::new(Exit::Config, "release", message)
}

/// The temporary file in which the content of a new target is built.
fn temp_content(location: &Location) -> Outcome<TempPath> {
    let path = location.repo.join("adding.tar");
    TempPath::try_from_path(&path).map_err(fault("write", &path))
}
