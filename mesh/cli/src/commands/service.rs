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

use hedgerow::orders::{Error, ImageService, Run, Source, Started};
pub(crate) use hedgerow_compose::Options;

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
    (options, choices, data): (Options, Choices, DataArgs),
    recorded_options: Vec<String>,
    dry_run: bool,
    image: ImageArgs,
) -> Outcome {
    let ImageArgs { image, name, volumes, imports, ports, env, command, job, detach: _detach } =
        image;
    let build = files.build;
    let mut run = Run::new(if let Some(image) = image {
        let mut service = ImageService::default();
        (service.image, service.name) = (image, name);
        (service.volumes, service.ports) = (volumes, ports);
        (service.env, service.command) = (env, command);
        job.apply(&mut service);
        Source::Image(service)
    } else {
        files.source()?
    });
    run.options = recorded_options;
    run.placing = choices.placing();
    (run.choices, run.imports, run.compose) = (choices.into(), imports, options);
    run.build = build;
    data.apply(&mut run, !dry_run && question::has_terminal(context));
    for path in run.compose.state.iter_mut().chain(&mut run.compose.local) {
        *path = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
    }
    if dry_run {
        return preview::show(context, &run).await;
    }
    let mut started = context.orders().run(&run).await;
    if let Err(Error::Undecided(paths)) = &started
        && question::ask(context, paths, &mut run.compose)
    {
        started = context.orders().run(&run).await;
    }
    show_last_output(context, started.as_ref().err()).await;
    let started = show_stuck(context, started)?;
    // A service that has a port or an address needs no hint on how to reach it.
    let without_address = match &started {
        Started::Running(it)
            if !context.json && !it.is_everywhere() && addresses::reach(it).is_empty() =>
        {
            Some(it.service().to_owned())
        }
        _ => None,
    };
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
            context.show(&Ran { first: *first, instances }, |ran| match ran.instances.is_empty() {
                true => to_text(&ran.first),
                false => ps::table(&ran.instances),
            })
        }
        other => context.show_result(&started_result(context, &other)),
    }
}
