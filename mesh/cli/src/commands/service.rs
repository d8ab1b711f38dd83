//! The commands for services. This file has `run`.
//!
//! Each change is an order, which [`hedgerow::orders`] sends. This module prints the results. Requests go only to the
//! local daemon, so they also work on an isolated board.

pub(crate) mod data;
mod files;
pub(crate) mod image;
mod job;
pub(crate) mod lifecycle;
pub(crate) mod placement;
mod preview;
pub(crate) mod ps;
pub(crate) mod question;
pub(crate) mod requirements;
pub(crate) mod route;

use hedgerow::orders::{Error, Resume, Run, Source, Started};

use self::data::DataArgs;
pub(crate) use self::files::FileArgs;
use self::image::ImageArgs;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::output::Ran;
use crate::base::text;
use crate::operations::service::choices::Choices;
use crate::operations::service::logs::show_last_output;
use crate::operations::service::{addresses, head, show_stuck, started_result, to_text};
use crate::operations::target;

/// Runs the service of a file or an image, and prints its board. `recorded_options` are stored with the revision.
///
/// # Errors
/// The file is wrong, this folder has no operator's key, the master refuses, or the service does not run in
/// time.
pub(crate) async fn run(
    context: &Context,
    files: FileArgs,
    (choices, data): (Choices, DataArgs),
    recorded_options: Vec<String>,
    dry_run: bool,
    image: ImageArgs,
) -> Outcome {
    let build = files.build;
    let source = image.into_service().map(Source::Image);

    let mut run = Run::new(source.map_or_else(|| files.source(), Ok)?);
    run.options = recorded_options;
    run.build = build;
    run.placing = choices.placing();
    run.choices = choices.into();
    let can_ask = !dry_run && question::has_terminal(context);
    if can_ask {
        run.resume = Resume::Ask(question::resume);
    }
    data.apply(&mut run, can_ask);

    if dry_run {
        return preview::show(context, &run).await;
    }

    // `Undecided` comes before any order, so the run can begin again with the answers.
    let mut started = context.orders().run(&run).await;
    if let Err(Error::Undecided(paths)) = &started
        && question::ask(context, paths, &mut run.compose)
    {
        started = context.orders().run(&run).await;
    }
    show_last_output(context, started.as_ref().err()).await;
    let started = show_stuck(context, started)?;

    // A service that has a port or an address needs no hint on how to reach it.
    let first = if let Started::Running(first) = &started { Some(first) } else { None };
    let needs_hint =
        first.filter(|it| !context.json && !it.is_everywhere() && addresses::reach(it).is_empty());
    let without_address = needs_hint.map(|first| first.service().to_owned());
    show_started(context, started).await?;
    if let Some(service) = without_address
        && let Some(spec) = target::ordered(context, &service).await
        && let Some(hint) = requirements::host_network(&spec)
    {
        context.note(&hint);
    }
    Ok(())
}

/// Prints where a service runs after an order.
///
/// # Errors
/// The board does not answer.
pub(crate) async fn show_started(context: &Context, started: Started) -> Outcome {
    match started {
        Started::Running(instance) if instance.is_everywhere() => context.show(&instance, |it| {
            [vec![text::wrap(&head(it), 2)], addresses::reach(it)].concat().join("\n  ")
        }),
        Started::Running(first) => {
            let all = context.orders().instances_of(&first.instance).await?;
            let instances = if all.len() > 1 { all } else { Vec::new() };
            context.show(&Ran { first: *first, instances }, |ran| {
                if ran.instances.is_empty() {
                    to_text(&ran.first)
                } else {
                    ps::table(&ran.instances)
                }
            })
        }
        other => context.show_result(&started_result(context, &other)),
    }
}
