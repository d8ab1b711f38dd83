//! `build`: the arguments with which docker or podman builds the image of a container.

use std::collections::BTreeMap;

use hedgerow_core::service::containers::Containers;

use crate::error::{ComposeError, Place};
use crate::keys::Keys;
use crate::merge::with_context;
use crate::mounts::{Paths, size_of};
use crate::variables::PROJECT_NAME;
use crate::warnings::Warnings;
use crate::yaml::{Key, Node};

const BUILD: Keys = Keys {
    known: &[
        "additional_contexts",
        "args",
        "cache_from",
        "cache_to",
        "context",
        "dockerfile",
        "dockerfile_inline",
        "extra_hosts",
        "labels",
        "network",
        "no_cache",
        "platforms",
        "pull",
        "secrets",
        "shm_size",
        "ssh",
        "tags",
        "target",
    ],
    no_effect: &[
        ("entitlements", BUILD_FIRST),
        ("isolation", "it is for Windows"),
        ("privileged", BUILD_FIRST),
        ("provenance", "boards do not read it"),
        ("sbom", "boards do not read it"),
        ("ulimits", BUILD_FIRST),
    ],
};
const BUILD_FIRST: &str = "if the build needs it, run `docker compose build` first";

/// An image that docker or podman can build.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Build {
    /// The file position of the `build` key.
    pub at: Place,
    /// The name that the image gets.
    pub image: String,
    /// When the image is built.
    pub when: BuildWhen,
    /// The arguments of `docker build`. All paths are absolute.
    pub arguments: Vec<String>,
    /// The variables in which the arguments expect secrets.
    pub environment: BTreeMap<String, String>,
    /// The Dockerfile, if the build reads it from standard input.
    pub input: Option<String>,
}

/// When an image is built automatically, according to `pull_policy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BuildWhen {
    /// Each time.
    Always,
    /// If docker or podman does not have the image. No registry is asked.
    NotLocal,
    /// If neither docker or podman nor a registry has the image.
    Nowhere,
    /// If no registry has the image.
    NotInRegistry,
}

/// The name of the image of a service.
pub(crate) fn image(name: &Key, service: &Node, paths: &Paths<'_>) -> Result<String, ComposeError> {
    let explicit = service.get("image").map(Node::text).transpose()?.map(str::trim);
    match (explicit, service.get("build")) {
        (None | Some(""), Some(_)) => {
            let project = paths.variables.get(PROJECT_NAME).filter(|it| !it.is_empty());
            let project = project.as_deref().unwrap_or("compose");
            Ok(format!("{project}-{}", name.name.to_ascii_lowercase()))
        }
        (Some(image), _) => Ok(image.to_owned()),
        (None, None) => Err(name.at.error(format!(
            "the service `{}` has no `image`: add one, such as `image: redis:7`",
            name.name
        ))),
    }
}

/// All builds, in the order in which their containers start.
pub(crate) fn read(
    services: &[(Key, Node)],
    all: &Containers,
    file: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Vec<Build>, ComposeError> {
    let mut builds = Vec::new();
    for container in all.in_order() {
        let found = services.iter().find(|(key, _)| key.name == container.name);
        let Some((service, node)) = found.and_then(|(_, it)| Some((it, it.get("build")?))) else {
            continue;
        };
        let (node, image) = (with_context(node.clone()), container.image.name.clone());
        if image.starts_with(['.', '/']) {
            warnings.add(&node.at, format_args!("`build` has no effect: `{image}` is a file"));
            continue;
        }
        BUILD.check(&node, warnings)?;
        // A generated name is never pulled, because anybody could publish an image under that name.
        let is_named = service.get("image").is_some_and(|it| it.text().map(str::trim) != Ok(""));
        let when = match service.get("pull_policy").map_or(Ok(""), Node::text)? {
            "build" => BuildWhen::Always,
            policy if policy == "never" || !is_named => BuildWhen::NotLocal,
            "" | "missing" | "if_not_present" => BuildWhen::Nowhere,
            _ => BuildWhen::NotInRegistry,
        };
        let mut arguments = vec![format!("--tag={image}")];
        arguments.extend(plain_options(&node, paths, warnings)?);
        arguments.extend(sources(&node, all, paths)?);
        let environment = secrets(&node, file, paths, &mut arguments)?;
        let input = node.get("dockerfile_inline").map(Node::text).transpose()?.map(str::to_owned);
        let context = node.get("context");
        let at = context.map_or(&node.at, |it| &it.at);
        let context = resolve_context(at, context.map_or(Ok("."), Node::text)?, paths)?;
        match (node.get("dockerfile"), &input) {
            (Some(both), Some(_)) => {
                return Err(both.error("there is `dockerfile_inline`, too: remove one of them"));
            }
            (Some(name), None) if !is_remote(&context) => {
                let path = std::path::Path::new(&context).join(name.text()?);
                arguments.push(format!("--file={}", path.display()));
            }
            (Some(name), None) => arguments.push(format!("--file={}", name.text()?)),
            (None, Some(_)) => arguments.push("--file=-".to_owned()),
            (None, None) => {}
        }
        arguments.extend(["--".to_owned(), context]);
        builds.push(Build { at: node.at, image, when, arguments, environment, input });
    }
    Ok(builds)
}

/// The options that name no path.
fn plain_options(
    build: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Vec<String>, ComposeError> {
    let mut all = Vec::new();
    let pairs = |key, separators| build.get(key).map_or(Ok(Vec::new()), |it| it.pairs(separators));
    for (at, name, value) in pairs("args", &['='][..])? {
        // A name without a value inherits the caller's variable, if that is set.
        if let Some(value) = value.or_else(|| paths.variables.get(&name)) {
            paths.variables.budget.spend_at(value.len(), &at)?;
            all.push(format!("--build-arg={name}={value}"));
        }
    }
    for (_, name, value) in pairs("labels", &['='])? {
        all.push(format!("--label={name}={}", value.unwrap_or_default()));
    }
    for (_, name, address) in pairs("extra_hosts", &['=', ':'])? {
        all.push(format!("--add-host={name}:{}", address.unwrap_or_default()));
    }
    for (key, option) in [
        ("target", "target"),
        ("network", "network"),
        ("tags", "tag"),
        ("cache_from", "cache-from"),
        ("cache_to", "cache-to"),
    ] {
        let values = build.get(key).map_or(Ok(Vec::new()), Node::texts)?;
        all.extend(values.iter().filter(|it| !it.is_empty()).map(|it| format!("--{option}={it}")));
    }
    for (key, option) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
        all.extend(build.get(key).map_or(Ok(false), Node::flag)?.then(|| option.to_owned()));
    }
    let shm_size = build.get("shm_size").map(size_of).transpose()?;
    all.extend(shm_size.map(|bytes| format!("--shm-size={bytes}")));
    match build.get("platforms").map_or(&[][..], Node::items) {
        [] => {}
        [one] => all.push(format!("--platform={}", one.text()?)),
        [first, ..] => warnings.add(
            &first.at,
            "the image is built for the processor of this computer only: for several, push it to a registry",
        ),
    }
    Ok(all)
}

/// The options for additional build contexts and SSH keys.
fn sources(
    build: &Node,
    containers: &Containers,
    paths: &Paths<'_>,
) -> Result<Vec<String>, ComposeError> {
    let mut all = Vec::new();
    let pairs = |key| build.get(key).map_or(Ok(Vec::new()), |it| it.pairs(&['=']));
    for (at, name, source) in pairs("additional_contexts")? {
        let source = source.unwrap_or_default();
        let source = match source.strip_prefix("service:") {
            Some(other) => match containers.containers.iter().find(|it| it.name == other) {
                Some(other) => format!("docker-image://{}", other.image.name),
                None => return Err(at.error(format!("`{other}` does not run in this file"))),
            },
            None => resolve_context(&at, &source, paths)?,
        };
        all.push(format!("--build-context={name}={source}"));
    }
    for (at, name, key) in pairs("ssh")? {
        all.push(match key {
            Some(key) => format!("--ssh={name}={}", paths.absolute(&at, &key)?.display()),
            None => format!("--ssh={name}"),
        });
    }
    Ok(all)
}

/// Adds an option for each secret, and returns the variables that these options name.
fn secrets(
    build: &Node,
    file: &Node,
    paths: &Paths<'_>,
    arguments: &mut Vec<String>,
) -> Result<BTreeMap<String, String>, ComposeError> {
    let mut environment = BTreeMap::new();
    for item in build.get("secrets").map_or(&[][..], Node::items) {
        let name = item.get("source").unwrap_or(item).text()?;
        let id = item.get("target").map_or(Ok(name), Node::text)?;
        let declared = |key| file.get("secrets")?.get(name)?.get(key);
        let value = match (declared("file"), declared("content"), declared("environment")) {
            (Some(path), ..) => {
                let path = paths.absolute(&path.at, path.text()?)?;
                arguments.push(format!("--secret=id={id},src={}", path.display()));
                continue;
            }
            (_, Some(content), _) => content.text()?.to_owned(),
            (.., Some(variable)) => paths.variables.get(variable.text()?).unwrap_or_default(),
            _ => return Err(item.error(format!("`{name}` needs a `file` below `secrets`"))),
        };
        paths.variables.budget.spend_at(value.len(), &item.at)?;
        let variable = format!("BUILD_SECRET_{}", environment.len());
        arguments.push(format!("--secret=id={id},env={variable}"));
        environment.insert(variable, value);
    }
    Ok(environment)
}

/// Makes a path absolute. A URL stays unchanged.
fn resolve_context(at: &Place, text: &str, paths: &Paths<'_>) -> Result<String, ComposeError> {
    match is_remote(text) {
        true => Ok(text.to_owned()),
        false => Ok(paths.absolute(at, text)?.display().to_string()),
    }
}

fn is_remote(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}
