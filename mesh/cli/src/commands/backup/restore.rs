//! `restore --from`: brings services back from a backup. Without `--from`, `restore` takes a state that a board keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use hedgerow::orders::{Board as _, Progress};
use hedgerow_backup::Repository;
use hedgerow_sys::clock::unix_now;
use serde::Serialize;

use super::unfinished::{Asked, Unfinished};
use super::{files, open};
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text;
use crate::commands::prune;
use crate::operations::backup::contents::{self, Description};
use crate::operations::backup::plan::{Chosen, Plan, time_of};
use crate::operations::backup::restore::{service, skip_jobs, skip_untrusted};
use crate::operations::backup::{counted, extract};
use crate::operations::states::changes::{self, Changes};
use crate::operations::states::{self, At, Restore};

const RETRY: &str = "\nRepeat the command to retry only these services. But look at `ps` first: a service that only could not start \
                     keeps trying, and a repeat sets aside what it has written since.";

/// The arguments of `restore`.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("has_files").args(["from", "path"]).multiple(true))]
pub(crate) struct RestoreArgs {
    /// The service. With --from, any number of services [default: all].
    #[arg(value_name = "SERVICE", required_unless_present = "from")]
    names: Vec<ShortName>,
    /// A time, such as "14:00", "2026-12-23 14:00" or "2h ago": the data of that second. Or a snapshot,
    /// EPOCH.NUMBER, as `states NAME` lists them. With --from, a time or a backup [default: the newest backup].
    #[arg(long, value_name = "TIME|SNAPSHOT|BACKUP", required_unless_present = "from")]
    at: Option<String>,
    /// Take the services from the backups in this folder or on this server, with their files and secrets.
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Only this file or folder: a path in a container, or VOLUME/PATH. Its other files stay. The service stops meanwhile only if it has that file open.
    #[arg(long, requires = "names", conflicts_with = "trust")]
    path: Option<String>,
    /// Write the files and keys of the backup into this new folder. Needs no mesh. With --path, only that path.
    #[arg(long, value_name = "FOLDER", requires = "has_files")]
    to: Option<PathBuf>,
    /// Replace existing services without confirmation. Their files are set aside.
    #[arg(long, short)]
    yes: bool,
    /// Only list the files that would change.
    #[arg(long, conflicts_with_all = ["path", "to"])]
    dry_run: bool,
    /// Also restore the named services if a revoked operator has deployed them, or if no operator has signed their settings.
    #[arg(long, requires = "from", requires = "names", conflicts_with = "to")]
    trust: bool,
    /// Read the passphrase of the backups from the first line of this file.
    #[arg(long, env = "HEDGEROW_PASSPHRASE_FILE", value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// `hedgerow restore --from`.
#[derive(Default, Serialize)]
struct Done {
    /// `restored`.
    done: &'static str,
    /// The services that were restored.
    services: Vec<Chosen>,
    /// The error for each service that was not restored.
    failed: BTreeMap<String, String>,
    /// The `services` that an earlier run has restored, and that this run has not touched.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<String>,
    /// The services whose files were set aside.
    #[serde(skip)]
    replaced: Vec<String>,
}

/// `hedgerow restore --from --dry-run`.
#[derive(Serialize)]
struct Preview {
    /// One entry for each instance with data.
    changes: Vec<Changes>,
}

/// Runs either kind of `restore`.
///
/// # Errors
/// The backup or the state is not there or damaged, the user does not agree, or a service does not start.
pub(crate) async fn restore(context: &Context, args: RestoreArgs) -> Outcome {
    let usage = |message: String| Failure::new(Exit::Usage, "usage", message);
    if let Some(path) = &args.path {
        let [name] = &args.names[..] else {
            return Err(usage("--path needs one service".to_owned()));
        };
        let repository =
            args.from.as_ref().map(|dir| open(context, dir, args.passphrase_file.as_deref()));
        let from = (repository.transpose()?, args.at.as_deref());
        return files::restore(context, (name, path), from, args.to.as_deref()).await;
    }
    let Some(dir) = &args.from else {
        let ([name], Some(at)) = (&args.names[..], &args.at) else {
            return Err(usage("name one service, or a folder with backups with --from".to_owned()));
        };
        return from_history(context, name, at.parse().map_err(usage)?, &args).await;
    };
    let progress = progress::printer(context.clone());
    // An invalid time is rejected before the passphrase prompt.
    time_of(args.at.as_deref())?;
    let repository = open(context, dir, args.passphrase_file.as_deref())?;
    let _held = repository.hold();
    let names: Vec<_> = args.names.iter().map(ToString::to_string).collect();
    let mesh = context.client().status().await.map(|it| it.mesh.to_string());
    let mut plan = Plan::new(&repository, mesh.as_deref().ok(), &names, args.at.as_deref())?;
    if names.is_empty() && args.to.is_none() {
        skip_jobs(context, &repository, &mut plan);
    }
    plan.warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
    if args.dry_run {
        return show_preview(context, &repository, plan, args.trust).await;
    }
    let mut done =
        Done { done: "restored", failed: plan.lacking.drain(..).collect(), ..Done::default() };
    let place = match &args.to {
        Some(to) => {
            extract::check_target(to)?;
            // Each read is verified, and a failure leaves no files. So a second download is only needed to name the damage.
            if let Err(failure) = extract::write(&repository, &plan, to, &progress) {
                plan.verify(&repository, &progress)?;
                return Err(failure);
            }
            done.services = plan.services;
            format!(
                "{} into {}",
                if plan.keys.is_some() { " and the keys" } else { "" },
                to.display()
            )
        }
        None => {
            let unfinished =
                Unfinished::load(&context.home, args.asked(mesh?, dir), &plan.newest, unix_now())?;
            into_mesh(context, &repository, (plan, unfinished), &args, &mut done).await?;
            String::new()
        }
    };
    let way_back = match &done.replaced[..] {
        [] => None,
        replaced => Some(states::way_back(context, replaced).await),
    };
    context.show(&done, |done| done.to_text(&place, way_back.as_deref()))?;
    let lines = failure_lines(&done.failed);
    let advice = if args.to.is_none() { RETRY } else { "" };
    let message = format!("these services were not restored:{lines}{advice}");
    if done.failed.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Incomplete, "incomplete", message))
    }
}

async fn show_preview(
    context: &Context,
    repository: &Repository,
    mut plan: Plan,
    trusts: bool,
) -> Outcome {
    let warn = |text: String| progress::printer(context.clone())(Progress::Warning(&text));
    let revocations: Vec<String> = context.client().get("/v1/revocations").await?;
    let untrusted = skip_untrusted(context, repository, &mut plan, (&revocations, trusts));
    for (name, why) in plan.lacking.drain(..).chain(untrusted) {
        warn(format!("{name} would not be restored: {why}"));
    }

    let mut changes = Vec::new();
    for chosen in &plan.services {
        match changes_of(context, repository, chosen).await {
            Ok(found) => changes.extend(found),
            Err(failure) if plan.services.len() == 1 => return Err(failure),
            Err(Failure { message, .. }) => {
                warn(format!("the changes of {} are unknown: {message}", chosen.name))
            }
        }
    }
    context.show(&Preview { changes }, |Preview { changes }| match &changes[..] {
        [] => "There are no files to compare.\n".to_owned(),
        all => Vec::from_iter(all.iter().map(Changes::to_text)).join("\n"),
    })
}

/// What a restore would change in each instance of a service.
async fn changes_of(
    context: &Context,
    repository: &Repository,
    chosen: &Chosen,
) -> Outcome<Vec<Changes>> {
    let mut all = Vec::new();
    for (ordinal, item) in contents::states(&chosen.copy) {
        let suffix = if ordinal == 0 { String::new() } else { format!(".{ordinal}") };
        let Ok(name) = format!("{}{suffix}", chosen.name).parse::<ShortName>() else { continue };
        let mut saved = contents::SavedState::open(repository, &chosen.copy, item)?;
        all.push(changes::to_saved(context, &name, &mut saved, chosen.at).await?);
    }
    Ok(all)
}

/// A service whose present data cannot be read needs its restore most, so a failure is only noted.
fn print_before_question(context: &Context, changes: Outcome<Vec<Changes>>) {
    match changes {
        Ok(all) => all.iter().for_each(|it| eprintln!("{}", it.to_text().trim_end())),
        Err(failure) => context.note(&format!("The changes are unknown: {}.", failure.message)),
    }
}

fn is_person(context: &Context) -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal() && !context.json
}

/// Only a person is asked, so scripts need no `--yes`.
async fn from_history(context: &Context, name: &ShortName, at: At, args: &RestoreArgs) -> Outcome {
    let restore = Restore::prepare(context, name, at).await?;
    if args.dry_run {
        return context.show(&restore.changes(context).await?, |changes| changes.to_text());
    }

    if is_person(context) && !args.yes {
        print_before_question(context, restore.changes(context).await.map(|it| vec![it]));
        if !prune::confirm(context, "Restore?", "nothing was changed")? {
            return Err(Failure::new(Exit::Failed, "not-confirmed", "nothing was changed"));
        }
    }
    context.show_result(&restore.run(context).await?)
}

async fn into_mesh(
    context: &Context,
    repository: &Repository,
    (mut plan, mut unfinished): (Plan, Unfinished),
    args: &RestoreArgs,
    done: &mut Done,
) -> Outcome {
    let orders = context.orders();
    orders.operator().await?;
    let existing: BTreeSet<String> = orders.services().await?.into_iter().collect();
    unfinished.done.retain(|name| existing.contains(name));
    done.services.extend(plan.services.extract_if(.., |it| unfinished.done.contains(&it.name)));
    done.skipped = done.services.iter().map(|it| it.name.clone()).collect();
    if !done.skipped.is_empty() {
        progress::printer(context.clone())(Progress::Warning(&format!(
            "skipping {}, which an earlier run of this command has restored. To restore one again, name only that service.",
            done.skipped.join(", ")
        )));
    }
    let revocations: Vec<String> = context.client().get("/v1/revocations").await?;
    done.failed.extend(skip_untrusted(context, repository, &mut plan, (&revocations, args.trust)));
    let replaced = names(plan.services.iter().filter(|it| existing.contains(&it.name)));
    if !replaced.is_empty() && !args.yes {
        for chosen in plan.services.iter().filter(|it| existing.contains(&it.name)) {
            if is_person(context) {
                print_before_question(context, changes_of(context, repository, chosen).await);
            }
        }
        let no_terminal = format!("nothing was changed. To replace {replaced}, add --yes");
        context.note(&format!(
            "The mesh has {replaced} already. The present files will be set aside."
        ));
        if !prune::confirm(context, "Replace with the backup?", &no_terminal)? {
            return Err(Failure::new(Exit::Failed, "not-confirmed", "nothing was changed"));
        }
    }
    plan.keys = None;
    plan.verify(repository, &progress::printer(context.clone()))?;
    let mut ordered = Vec::new();
    for chosen in plan.services {
        for (_, item) in contents::states(&chosen.copy) {
            contents::SavedState::open(repository, &chosen.copy, item)?;
        }
        let Description { present, others, .. } = Description::read(repository, &chosen.copy)?;
        ordered.push((others.first().unwrap_or(&present).at, chosen));
    }
    // Services are restored oldest first, because a service may depend on an older one.
    ordered.sort_by_key(|(first_run, _)| *first_run);
    for (_, chosen) in ordered {
        if !existing.contains(&chosen.name) {
            unfinished.new.insert(chosen.name.clone());
        }
        unfinished.store();
        let is_new = unfinished.new.contains(&chosen.name);
        match service(context, &orders, repository, (&chosen, is_new), &revocations).await {
            Ok(()) => {
                context.note(&format!("{} is restored.", chosen.name));
                unfinished.done.insert(chosen.name.clone());
                unfinished.store();
                let has_state = contents::states(&chosen.copy).next().is_some();
                let is_replaced = has_state && existing.contains(&chosen.name);
                done.replaced.extend(is_replaced.then(|| chosen.name.clone()));
                done.services.push(chosen);
            }
            Err(failure) => drop(done.failed.insert(chosen.name, failure.message)),
        }
    }
    if done.failed.is_empty() {
        unfinished.finish();
    }
    Ok(())
}

/// One line for each cause, with all services that share it.
fn failure_lines(failed: &BTreeMap<String, String>) -> String {
    let mut causes = BTreeMap::<&str, Vec<&str>>::new();
    for (name, why) in failed {
        causes.entry(why).or_default().push(name);
    }
    let lines = causes.iter().map(|(why, names)| format!("\n  {}: {why}", names.join(", ")));
    BTreeSet::from_iter(lines).into_iter().collect()
}

fn names<'a>(services: impl Iterator<Item = &'a Chosen>) -> String {
    services.map(|it| &*it.name).collect::<Vec<_>>().join(", ")
}

impl RestoreArgs {
    fn asked(&self, mesh: String, dir: &Path) -> Asked {
        let from = fs::canonicalize(dir).as_deref().unwrap_or(dir).display().to_string();
        let names = self.names.iter().map(ToString::to_string).collect();
        Asked { mesh, from, names, at: self.at.clone() }
    }
}

impl Done {
    fn to_text(&self, place: &str, way_back: Option<&str>) -> String {
        let of = self.services.iter().max_by_key(|it| it.at);
        let of = of.map(|it| format!(" from the backup {} of {}", it.backup, states::local(it.at)));
        let count = counted(self.services.len() - self.skipped.len(), "service");
        let mut text = format!("Restored {count}{place}{}.", of.unwrap_or_default());
        if !self.skipped.is_empty() {
            text += &format!(" Skipped {}.", self.skipped.join(", "));
        }
        if let Some(way_back) = way_back {
            text += &format!(" {way_back}");
        }
        text::wrap(&text, 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_with_the_same_error_share_a_line() {
        let failed = [("blog", "no master"), ("db", "damaged"), ("wiki", "no master")];
        let failed = failed.map(|(name, why)| (name.to_owned(), why.to_owned())).into();
        assert_eq!(failure_lines(&failed), "\n  blog, wiki: no master\n  db: damaged");
    }
}
