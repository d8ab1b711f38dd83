//! `compose pull`, `build` and `images`.

use hedgerow_compose::{Options, ResolvedService};
use serde::Serialize;

use super::project::{Project, Set};
use super::show::list;
use crate::base::context::print;
use crate::base::exit::Outcome;
use crate::base::output::OrderResult;
use crate::base::text::Table;

/// How much of a digest the table shows, as Docker does.
const ID_LENGTH: usize = 12;

#[derive(clap::Args, Debug)]
pub(super) struct PullArgs {
    /// Only the images of these containers.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    /// Print no result.
    #[arg(short, long)]
    quiet: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct BuildArgs {
    /// Only the images of these containers.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    /// A variable of the build. May be repeated.
    #[arg(long = "build-arg", value_name = "NAME=VALUE")]
    build_args: Vec<String>,
    /// Use no results of earlier builds.
    #[arg(long)]
    no_cache: bool,
    /// Download the newest base images.
    #[arg(long)]
    pull: bool,
    /// Print no result.
    #[arg(short, long)]
    quiet: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct ListArgs {
    /// Only the images of these containers.
    #[arg(value_name = "CONTAINER")]
    names: Vec<String>,
    /// Print only their digests.
    #[arg(short, long)]
    quiet: bool,
    /// With `json`, print one array, as Docker does.
    #[arg(long, value_parser = ["table", "json"])]
    format: Option<String>,
}

/// The image of a container, with Docker's names for its fields.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    container_name: String,
    repository: String,
    tag: String,
    #[serde(rename = "ID")]
    id: String,
}

/// Runs `compose pull`: downloads images for the next `up`, and reports which are new. Nothing restarts.
///
/// It covers the named containers, or all enabled ones if none is named, unless their `pull_policy` forbids a download.
pub(super) async fn pull(project: &Project<'_>, args: PullArgs) -> Outcome {
    let (context, name, names) = (project.context, project.name(), project.known(&args.names)?);
    let ordered_revision = match project.live().await? {
        Some(_) => Some(project.revision().await?),
        None => None,
    };
    let is_wanted = |service: &&ResolvedService| {
        // An image with `build` may exist in no registry. Only an ordered revision records where it came from, and
        // `download` uses that to skip local images. Without such a revision, the image is left out.
        (names.contains(&service.name) || names.is_empty() && service.is_enabled)
            && (!service.has_build || ordered_revision.is_some())
            && !matches!(service.pull_policy.as_deref(), Some("never" | "build"))
    };
    let tags = project.file.services.iter().filter(is_wanted).filter_map(|it| it.image.clone());
    let sentence = match &context.orders().download(name, &tags.collect()).await?[..] {
        // --quiet suppresses only the result. The download has already happened.
        _ if args.quiet => return Ok(()),
        [] => format!("{name} is up to date."),
        new => {
            let up = context.command("compose up -d");
            format!("Downloaded for the next `{up}`: {}.", new.join(", "))
        }
    };
    context.show_result(&OrderResult::done("pulled", name, sentence))
}

/// Runs `compose build`: builds images for the next `up`, and reports which are new. Nothing restarts.
pub(super) async fn build(project: &Project<'_>, args: BuildArgs) -> Outcome {
    let (context, name, names) = (project.context, project.name(), project.enabled(&args.names)?);
    // With this option, no mounted folder is measured.
    let mut file = project.parse(&Options { state: Vec::new(), local: vec!["/".into()] })?;
    file.containers.containers.retain(|it| names.is_empty() || names.contains(&it.name));
    let mut wanted: Set = file.containers.containers.into_iter().map(|it| it.image.name).collect();
    // Several containers may have one image.
    file.builds.retain(|build| wanted.remove(&build.image));

    let mut options = Vec::from_iter(args.build_args.iter().map(|it| format!("--build-arg={it}")));
    options.extend(args.no_cache.then(|| "--no-cache".to_owned()));
    options.extend(args.pull.then(|| "--pull".to_owned()));
    let mut new = Vec::new();
    for build in &mut file.builds {
        // The later one of two values wins, and only the context follows the `--`.
        let end = build.arguments.iter().rposition(|it| it == "--").unwrap_or(0);
        build.arguments.splice(end..end, options.iter().cloned());
        if context.orders().build(name, build).await? {
            new.push(build.image.clone());
        }
    }

    let sentence = match &new[..] {
        _ if args.quiet => return Ok(()),
        [] if file.builds.is_empty() => "None of these containers has `build`.".to_owned(),
        [] => format!("{name} is up to date."),
        new => {
            format!(
                "Built for the next `{}`: {}.",
                context.command("compose up -d"),
                new.join(", ")
            )
        }
    };
    context.show_result(&OrderResult::done("built", name, sentence))
}

/// Runs `compose images`: lists the images of the present revision.
pub(super) async fn images(project: &Project<'_>, args: ListArgs) -> Outcome {
    let names = project.known(&args.names)?;
    let mut all = match project.context.orders().find(project.name()).await? {
        Some(_) => project.revision().await?.spec.containers().unwrap_or_default().containers,
        None => Vec::new(),
    };
    all.retain(|it| names.is_empty() || names.contains(&it.name));
    if args.quiet {
        return list(project, all.into_iter().map(|it| it.image.digest).collect());
    }

    let rows = Vec::from_iter(all.iter().map(|it| {
        let (repository, tag) = split_tag(&it.image.name);
        Row {
            container_name: project.container(&it.name).to_string(),
            repository: repository.to_owned(),
            tag: tag.to_owned(),
            id: it.image.digest.clone(),
        }
    }));
    if args.format.as_deref() == Some("json") {
        return print(&serde_json::json!(rows).to_string());
    }
    project.context.show(&rows, |rows| {
        let mut table = Table::new(&["CONTAINER", "REPOSITORY", "TAG", "IMAGE ID"]);
        for Row { container_name, repository, tag, id } in rows {
            let short: String = id.trim_start_matches("sha256:").chars().take(ID_LENGTH).collect();
            table.row([container_name, repository, tag, &short].map(String::clone).into());
        }
        table.render()
    })
}

/// The repository and the tag in the name of an image. A file has no tag, and a name with a digest needs none.
fn split_tag(image: &str) -> (&str, &str) {
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    match name.rsplit_once(':') {
        // A colon before a slash belongs to the port of a registry.
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ if name != image || name.starts_with(['.', '/']) => (name, "<none>"),
        _ => (name, "latest"),
    }
}
