//! The commands for the stored revisions of a service: `show`, `history`, `diff`, `rollback` and `pull`.

mod diff;
mod folder;
mod schedule;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) use self::diff::{DiffArgs, diff};
use crate::base::context::Context;
use crate::base::exit::{Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text::{self, Table};
use crate::commands::service::show_started;
use crate::operations::revisions::{Hide, Listed, Shown, changes, choose, pulled, roll_back};
use crate::operations::service::show_stuck;
use crate::operations::states::local;
use crate::operations::target;

#[derive(clap::Args, Debug)]
pub(crate) struct ShowArgs {
    /// The service [default: the project of the current folder].
    #[arg(value_name = "SERVICE")]
    name: Option<ShortName>,
    /// The number of the revision, as `history` lists it [default: the present one].
    revision: Option<u32>,
    /// Also print the secrets.
    #[arg(long)]
    secrets: bool,
    /// Print the settings that the boards run, after all variables and options.
    #[arg(long, conflicts_with = "to")]
    settings: bool,
    /// Write the files, with their secrets, into a new folder in DIR that is named like the service. `run` takes them from there.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct HistoryArgs {
    /// The service [default: the project of the current folder].
    #[arg(value_name = "SERVICE")]
    name: Option<ShortName>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RollbackArgs {
    /// The service [default: the project of the current folder].
    #[arg(value_name = "SERVICE")]
    name: Option<ShortName>,
    /// The number of the revision, as `history` lists it [default: the one that ran before].
    revision: Option<u32>,
    /// Continue although that revision drops a volume with data. The data is kept until `prune`.
    #[arg(long)]
    set_aside: bool,
    /// Also return to the data that the revision had when it was replaced. The newer data is set aside.
    #[arg(long)]
    with_data: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct PullArgs {
    /// The services [default: the project of the current folder].
    #[arg(value_name = "SERVICE")]
    names: Vec<ShortName>,
    /// Only name the newer images. Outside of a project, the default is all services.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    schedule: schedule::ScheduleArgs,
}

/// Prints a revision, or writes its files.
///
/// # Errors
/// There is no such service or revision, no board of the service answers, or this folder has no operator's key.
pub(crate) async fn show(context: &Context, args: ShowArgs) -> Outcome {
    let (name, number) = service_and_revision(context, args.name, args.revision).await?;
    let all = context.orders().revisions(&name).await?;
    let revision = choose(context, &all, number)?;
    if let Some(folder) = &args.to {
        return folder::write(context, revision, folder).await;
    }
    context.show(&Shown::of(revision, Hide::unless(args.secrets)), |shown| {
        shown.to_text(args.settings)
    })
}

/// Lists the revisions of a service.
///
/// # Errors
/// As for [`show`].
pub(crate) async fn history(context: &Context, HistoryArgs { name }: HistoryArgs) -> Outcome {
    let name = name.map_or_else(project, |name| Ok(name.to_string()))?;
    let all = context.orders().revisions(&name).await?;
    context.show(&all.iter().map(Listed::of).collect::<Vec<_>>(), |listed| {
        let mut table = Table::new(&["REVISION", "ORDERED", "OPERATOR", "WHAT"]);
        for (it, revision) in listed.iter().zip(&all) {
            let changed = changes(&all, revision);
            let revoked = it.revoked.then(|| "its operator is revoked".to_owned());
            let failed = revision.is_unapplied(&all).then(|| "not applied".to_owned());
            let what = [Some(it.cause.clone()), failed, changed, revoked].into_iter().flatten();
            table.row(vec![
                format!("{}{}", it.revision, if it.present { " present" } else { "" }),
                it.at.map_or("-".to_owned(), |at| local(at).chars().take(16).collect()),
                if it.operator.is_empty() {
                    "-".to_owned()
                } else {
                    it.operator.chars().take(8).collect()
                },
                what.filter(|it| !it.is_empty()).collect::<Vec<_>>().join("; "),
            ]);
        }
        table.render()
    })
}

/// Orders an earlier revision again.
///
/// # Errors
/// As for [`show`], and as for `run`.
pub(crate) async fn rollback(context: &Context, args: RollbackArgs) -> Outcome {
    let (name, number) = service_and_revision(context, args.name, args.revision).await?;
    let done = roll_back(context, &name, number, (args.with_data, args.set_aside)).await;
    let (_, started, sentence) = show_stuck(context, done)?;
    context.note(&sentence);
    show_started(context, started).await
}

/// Gives services the newest images for their tags. A failure of one service does not stop the others.
///
/// # Errors
/// The error of the last service that has failed.
pub(crate) async fn pull(context: &Context, args: PullArgs) -> Outcome {
    let PullArgs { names, check, schedule } = args;
    let mut names: Vec<String> = names.iter().map(ToString::to_string).collect();
    if schedule.as_job {
        return schedule::run(context, names).await;
    }
    if schedule.schedule.is_some() {
        if names.is_empty() {
            names.extend(target::project()?.map(|it| it.name));
        }
        return schedule::order(context, &schedule, names).await;
    }
    if names.is_empty() {
        names = match project() {
            Err(_) if check && target::project()?.is_none() => context.orders().services().await?,
            project => vec![project?],
        };
    }
    let (mut all, mut failure) = (BTreeMap::new(), None::<Failure>);
    for name in names {
        let images = match check {
            true => context.orders().newer_images(&name).await,
            false => context.orders().pull(&name).await.map(|it| it.images),
        };
        match images {
            Ok(images) => drop(all.insert(name, images)),
            Err(error) => {
                failure.replace(error.into()).iter().for_each(|it| context.note(&it.message))
            }
        }
    }
    let sentence = |name: &str, images: &BTreeMap<String, String>| match check {
        true if images.is_empty() => format!("{name}: `pull` would change nothing."),
        true => {
            let (images, pull) = (
                Vec::from_iter(images.keys().cloned()).join(", "),
                context.command(&format!("pull {name}")),
            );
            format!("{name}: there is a newer {images}. `{pull}` tries it.")
        }
        false => pulled(name, images),
    };
    if !all.is_empty() || failure.is_none() {
        context.show(&all, |all| {
            let lines = all.iter().map(|(name, images)| text::wrap(&sentence(name, images), 2));
            lines.collect::<Vec<_>>().join("\n")
        })?;
    }
    failure.map_or(Ok(()), Err)
}

/// The service of the compose file in the current folder.
fn project() -> Outcome<String> {
    Ok(target::or_project(Vec::new())?.remove(0).instance)
}

/// The service and the revision. A number alone is a revision of the project, unless a service has that name.
async fn service_and_revision(
    context: &Context,
    name: Option<ShortName>,
    revision: Option<u32>,
) -> Outcome<(String, Option<u32>)> {
    let Some(name) = name.map(|it| it.to_string()) else { return Ok((project()?, revision)) };
    if let (Ok(number), None) = (name.parse(), revision)
        && !context.orders().services().await?.contains(&name)
    {
        return Ok((project()?, Some(number)));
    }
    Ok((name, revision))
}
