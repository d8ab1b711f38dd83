//! `restore --from`: brings services back from a backup. Without `--from`, `restore` takes a state that a board keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use hedgerow::orders::{Board as _, Progress};
use hedgerow_backup::Repository;
use hedgerow_sys::files::write_durably;
use serde::{Deserialize, Serialize};

use super::open;
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text;
use crate::commands::prune;
use crate::operations::backup::contents::{self, Description};
use crate::operations::backup::plan::{Chosen, Plan, time_of};
use crate::operations::backup::restore::{service, skip_jobs, skip_untrusted};
use crate::operations::backup::{counted, extract};
use crate::operations::states;

/// The file in the data folder that lets an interrupted restore continue.
const UNFINISHED: &str = "restoring.json";

/// The arguments of `restore`.
#[derive(clap::Args, Debug)]
pub(crate) struct RestoreArgs {
    /// The service. With --from, any number of services [default: all].
    #[arg(value_name = "SERVICE", required_unless_present = "from")]
    names: Vec<ShortName>,
    /// A time, such as "14:00", "2026-12-23 14:00" or "2h ago": the newest state from before it. Or a state,
    /// EPOCH.NUMBER, as `states NAME` lists them. With --from, a time or a backup [default: the newest backup].
    #[arg(long, value_name = "TIME|STATE|BACKUP", required_unless_present = "from")]
    at: Option<String>,
    /// Take the services from the backups in this folder, with their files and secrets.
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Write the files and keys of the backup into this new folder. Needs no mesh.
    #[arg(long, value_name = "FOLDER", requires = "from")]
    to: Option<PathBuf>,
    /// Replace existing services without confirmation. Their files are set aside.
    #[arg(long, short, requires = "from")]
    yes: bool,
    /// Also restore the named services if a revoked operator has ordered them, or if no operator has signed their settings.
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
}

/// The progress of a restore. A repeated restore skips the finished services, because they may have written new data.
#[derive(Default, Serialize, Deserialize)]
struct Unfinished {
    asked: RestoreId,
    /// The id of the newest backup that this restore may use. A later backup may contain the half-restored mesh. None:
    /// the restore has not begun.
    backup: Option<String>,
    /// The services that the mesh did not have, and that get their history back.
    new: BTreeSet<String>,
    done: BTreeSet<String>,
}

/// The arguments that identify a restore.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct RestoreId {
    mesh: String,
    from: String,
    names: BTreeSet<String>,
    at: Option<String>,
}

/// Runs either kind of `restore`.
///
/// # Errors
/// The backup or the state is not there or damaged, the user does not agree, or a service does not start.
pub(crate) async fn restore(context: &Context, args: RestoreArgs) -> Outcome {
    let Some(dir) = &args.from else {
        let usage = |message: String| Failure::new(Exit::Usage, "usage", message);
        let ([name], Some(at)) = (&args.names[..], &args.at) else {
            return Err(usage("name one service, or a folder with backups with --from".to_owned()));
        };
        return context
            .show_result(&states::restore(context, name, at.parse().map_err(usage)?).await?);
    };
    let progress = progress::printer(context.clone());
    // An invalid time is rejected before the passphrase prompt.
    time_of(args.at.as_deref())?;
    let repository = open(dir, args.passphrase_file.as_deref())?;
    let _held = repository.hold();
    let names: Vec<_> = args.names.iter().map(ToString::to_string).collect();
    let unfinished = match args.to {
        Some(_) => Unfinished::default(),
        None => Unfinished::of(context, &repository, &args).await?,
    };
    let mut plan = unfinished.plan(context, &repository, &names, args.at.as_deref())?;
    plan.warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
    let mut done =
        Done { done: "restored", failed: plan.lacking.drain(..).collect(), ..Done::default() };
    let place = match &args.to {
        Some(to) => {
            extract::check_target(to)?;
            plan.verify(&repository, &progress)?;
            extract::write(&repository, &plan, to, &progress)?;
            done.services = plan.services;
            format!(
                "{} into {}",
                if plan.keys.is_some() { " and the keys" } else { "" },
                to.display()
            )
        }
        None => {
            if names.is_empty() {
                skip_jobs(context, &repository, &mut plan);
            }
            into_mesh(context, &repository, (plan, unfinished), &args, &mut done).await?;
            String::new()
        }
    };
    context.show(&done, |done| {
        let of = done.services.iter().max_by_key(|it| it.at);
        let of = of.map(|it| format!(" from the backup {} of {}", it.backup, states::local(it.at)));
        text::wrap(
            &format!(
                "Restored {}{place}{}.",
                counted(done.services.len(), "service"),
                of.unwrap_or_default()
            ),
            2,
        )
    })?;
    let lines: String =
        done.failed.iter().map(|(name, why)| format!("\n  {name}: {why}")).collect();
    let advice =
        if args.to.is_none() { "\nRepeat the command to retry only these services." } else { "" };
    let message = format!("these services were not restored:{lines}{advice}");
    if done.failed.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(Exit::Incomplete, "incomplete", message))
    }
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
    unfinished.backup = Some(plan.newest.clone());
    unfinished.done.retain(|name| existing.contains(name));
    done.services.extend(plan.services.extract_if(.., |it| unfinished.done.contains(&it.name)));
    if !done.services.is_empty() {
        context.note(&format!(
            "An earlier run of this command has restored {}.",
            names(done.services.iter())
        ));
    }
    let revocations: Vec<String> = context.client().get("/v1/revocations").await?;
    done.failed.extend(skip_untrusted(context, repository, &mut plan, (&revocations, args.trust)));
    let replaced = names(plan.services.iter().filter(|it| existing.contains(&it.name)));
    if !replaced.is_empty() && !args.yes {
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
            contents::state(repository, item)?;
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
        unfinished.store(context);
        let is_new = unfinished.new.contains(&chosen.name);
        match service(context, &orders, repository, (&chosen, is_new), &revocations).await {
            Ok(()) => {
                context.note(&format!("{} is restored.", chosen.name));
                unfinished.done.insert(chosen.name.clone());
                unfinished.store(context);
                done.services.push(chosen);
            }
            Err(failure) => drop(done.failed.insert(chosen.name, failure.message)),
        }
    }
    if done.failed.is_empty() {
        // The file does not exist if there was nothing to do.
        let _ = fs::remove_file(context.home.join(UNFINISHED));
    }
    Ok(())
}

fn names<'a>(services: impl Iterator<Item = &'a Chosen>) -> String {
    services.map(|it| &*it.name).collect::<Vec<_>>().join(", ")
}

impl Unfinished {
    /// Loads the progress of an earlier run of the same command, or starts with no progress.
    async fn of(context: &Context, repository: &Repository, args: &RestoreArgs) -> Outcome<Self> {
        let from = fs::canonicalize(repository.path());
        let asked = RestoreId {
            mesh: context.client().status().await?.mesh.to_string(),
            from: from.as_deref().unwrap_or(repository.path()).display().to_string(),
            names: args.names.iter().map(ToString::to_string).collect(),
            at: args.at.clone(),
        };
        let stored = fs::read(context.home.join(UNFINISHED)).unwrap_or_default();
        let stored = serde_json::from_slice::<Self>(&stored).ok();
        Ok(stored.filter(|it| it.asked == asked).unwrap_or(Self { asked, ..Self::default() }))
    }

    fn plan(
        &self,
        context: &Context,
        repository: &Repository,
        names: &[String],
        at: Option<&str>,
    ) -> Outcome<Plan> {
        let Some(id) = &self.backup else { return Plan::new(repository, names, at) };
        let note = format!(
            "This command continues its unfinished restore from the backup {id:.8}. To begin again, name a backup with --at."
        );
        let plan = Plan::new(repository, names, Some(id));
        let plan =
            plan.map_err(|it| Failure { message: format!("{}\n{note}", it.message), ..it })?;
        context.note(&note);
        Ok(plan)
    }

    fn store(&self, context: &Context) {
        let json = serde_json::to_vec(self).expect("all keys are texts");
        // An error is ignored: without the file, a repeated restore asks before it replaces these services.
        let _ = write_durably(&context.home.join(UNFINISHED), &json);
    }
}
