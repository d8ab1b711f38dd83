//! Chooses and describes the revisions of a service.

pub(crate) mod diff;

use std::collections::BTreeMap;
use std::path::PathBuf;

use hedgerow::orders::{Error, Hider, Revision, Started, Undone};
use hedgerow_core::words::shell::quoted;
use serde::Serialize;

pub(crate) use self::diff::{between, previous};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::states::local;

/// How many characters of a key or a digest are shown.
const SHORT: usize = 12;

/// What the reader of a revision does not see.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hide {
    Nothing,
    /// For an operator, who can also ask for everything.
    Secrets,
    /// For everybody else: the secrets, and all values of the environment.
    Environment,
}

impl Hide {
    /// For a command with the flag `--secrets`.
    pub(crate) fn unless(secrets: bool) -> Self {
        if secrets { Self::Nothing } else { Self::Secrets }
    }

    fn hider(self, revision: &Revision) -> Hider {
        if self == Self::Environment { Hider::strict(revision) } else { Hider::of(revision) }
    }

    /// Takes lines of a revision, each as it is and without its secrets, and hides the rest.
    fn lines(self, revision: &Revision, mut lines: Vec<(String, String)>) -> Vec<(String, String)> {
        if self == Self::Environment {
            let hider = self.hider(revision);
            lines.iter_mut().for_each(|(_, shown)| *shown = hider.line(shown));
        }
        lines
    }
}

/// A line of `history`.
#[derive(Serialize)]
pub(crate) struct Listed {
    service: String,
    pub(crate) revision: u32,
    pub(crate) present: bool,
    pub(crate) at: Option<u64>,
    pub(crate) operator: String,
    pub(crate) revoked: bool,
    pub(crate) cause: String,
    /// The digest of each image.
    pub(crate) images: BTreeMap<String, String>,
}

/// The answer of `show`.
#[derive(Serialize)]
pub(crate) struct Shown {
    #[serde(flatten)]
    pub(crate) listed: Listed,
    pub(crate) options: Vec<String>,
    /// The names of the variables that came from the shell.
    variables: Vec<String>,
    pub(crate) files: Vec<ShownFile>,
    pub(crate) settings: Vec<String>,
}

#[derive(Serialize)]
pub(crate) struct ShownFile {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

/// What a revision has changed, in a few words. None for the first one.
pub(crate) fn changes(all: &[Revision], revision: &Revision) -> Option<String> {
    // A restored revision repeats the revision with the next lower number, and has the same predecessor as that
    // revision.
    let above = Revision::numbered(all, revision.number.saturating_sub(1));
    let before = above
        .filter(|above| above.settings() == revision.settings())
        .or_else(|| Revision::numbered(all, revision.previous?));
    before.map(|before| match diff::summary(before, revision) {
        summary if revision.number.checked_sub(1) == Some(before.number) => summary,
        summary => format!("compared with {}: {summary}", before.number),
    })
}

/// Orders an earlier revision again. Returns its number, the service, and the result for people.
pub(crate) async fn roll_back(
    context: &Context,
    name: &str,
    number: Option<u32>,
    (with_data, set_aside): (bool, bool),
) -> Result<(u32, Started, String), Error> {
    if !with_data {
        let (number, started) = context.orders().rollback(name, number, set_aside).await?;
        let sentence =
            format!("{name} is as in revision {number} again. Its data was not rolled back.");
        return Ok((number, started, sentence));
    }
    let Undone { revision, newer, started, .. } =
        context.orders().rollback_with_data(name, number).await?;
    let list = context.command(&format!("prune --dry-run {name}"));
    let back = match newer {
        Some(newer) => {
            format!(
                "`{}` brings it back",
                context.command(&format!("rollback {name} {newer} --with-data"))
            )
        }
        None => "says how to get it back".to_owned(),
    };
    let sentence = format!(
        "{name} is as in revision {revision} again, with the data that it had then. The newer data is set aside: `{list}` lists it, and {back}."
    );
    Ok((revision, started, sentence))
}

/// The result of `pull`, for people.
pub(crate) fn pulled(name: &str, images: &BTreeMap<String, String>) -> String {
    match &images.iter().map(image).collect::<Vec<_>>()[..] {
        [] => format!("{name} is up to date."),
        new => format!("{name} runs the new {}.", new.join(", ")),
    }
}

/// Why no trial could protect the service from a bad image.
pub(crate) fn without_trial(revision: &Revision) -> Option<&'static str> {
    if revision.spec.containers().is_none() {
        Some("it is a process, and has no image")
    } else if revision.spec.later.job.is_some() {
        Some("a job gets no trial")
    } else {
        revision.is_everywhere.then_some("a service that runs everywhere gets no trial")
    }
}

/// The revision with this number. Without one: the present revision, else the last one.
pub(crate) fn choose<'a>(
    context: &Context,
    all: &'a [Revision],
    number: Option<u32>,
) -> Outcome<&'a Revision> {
    let found = match number {
        Some(number) => Revision::numbered(all, number),
        None => all.iter().find(|it| it.is_present).or(all.last()),
    };
    found.ok_or_else(|| {
        let service = all.first().map_or("", |it| &it.service);
        let advice = context.command(&format!("history {service}"));
        let message =
            format!("{service} has no revision {}: `{advice}` lists them", number.unwrap_or(0));
        Failure::new(Exit::NotFound, "no-revision", message)
    })
}

/// `redis:7 (4f2a9c01d3e7)`.
fn image((name, digest): (&String, &String)) -> String {
    format!(
        "{name} ({})",
        digest.trim_start_matches("sha256:").chars().take(SHORT).collect::<String>()
    )
}

/// Options as a shell reads them.
pub(crate) fn for_shell(options: &[String]) -> String {
    options.iter().map(|it| quoted(it.as_ref())).collect::<Vec<_>>().join(" ")
}

impl Listed {
    pub(crate) fn of(it: &Revision) -> Self {
        let containers = it.spec.containers().unwrap_or_default().containers;
        Self {
            service: it.service.clone(),
            revision: it.number,
            present: it.is_present,
            at: Some(it.at).filter(|at| *at > 0),
            operator: it.operator.clone(),
            revoked: it.is_revoked,
            cause: if it.cause.is_empty() {
                "no files stored".to_owned()
            } else {
                it.cause.clone()
            },
            images: containers.into_iter().map(|it| (it.image.name, it.image.digest)).collect(),
        }
    }
}

/// A revision for a bundle, with its files and with its settings.
pub(crate) fn without_secrets(revision: &Revision) -> String {
    let shown = Shown::of(revision, Hide::Environment);
    format!("{}\n\n{}\n", shown.to_text(false), shown.to_text(true))
}

impl Shown {
    pub(crate) fn of(revision: &Revision, hide: Hide) -> Self {
        let (hider, written, secrets) =
            (hide.hider(revision), &revision.written, hide == Hide::Nothing);
        let pick = |(real, hidden): (String, String)| if secrets { real } else { hidden };
        let file = |it: &hedgerow::orders::WrittenFile| ShownFile {
            path: it.path.clone(),
            text: pick((it.text.clone(), hider.file(it))),
        };
        Self {
            listed: Listed::of(revision),
            options: written.options.iter().map(|it| pick((it.clone(), hider.line(it)))).collect(),
            variables: written.variables.keys().cloned().collect(),
            files: written.files.iter().map(file).collect(),
            settings: hide.lines(revision, revision.settings()).into_iter().map(pick).collect(),
        }
    }

    /// The remarks are comments, so a single file without secrets can be run as it is printed.
    pub(crate) fn to_text(&self, as_settings: bool) -> String {
        let Listed { service, revision, present, at, cause, images, .. } = &self.listed;
        let (which, at) = (if *present { "" } else { ", not the present one" }, at.map(local));
        let at = at.map(|at| format!(", {at}")).unwrap_or_default();
        let mut lines = vec![format!("# {service}, revision {revision}{which} ({cause}{at})")];
        if !self.options.is_empty() {
            lines.push(format!("# options: {}", for_shell(&self.options)));
        }
        if !self.variables.is_empty() {
            lines.push(format!("# variables of the shell: {}", self.variables.join(", ")));
        }
        lines.extend(images.iter().map(|it| format!("# image: {}", image(it))));
        if as_settings || self.files.is_empty() {
            lines.extend(self.settings.iter().cloned());
        } else {
            let file =
                |it: &ShownFile| format!("\n# {}\n{}", it.path.display(), printable(&it.text));
            lines.extend(self.files.iter().map(file));
        }
        lines.join("\n")
    }
}

/// The terminal gets no control characters, and a tab must not vanish.
pub(crate) fn printable(text: &str) -> String {
    text.trim_end().replace('\r', "").replace('\t', "    ")
}

/// The variables of the shell that a compose project has used, as further lines of its `.env`.
pub(crate) fn variable_lines(revision: &Revision) -> String {
    let variables = revision.written.variables.iter();
    variables.map(|(name, value)| format!("\n{name}={}\n", for_env_file(value))).collect()
}

fn for_env_file(value: &str) -> String {
    match value.contains(['\'', '\\']) {
        true => {
            format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "$$"))
        }
        false => format!("'{value}'"),
    }
}
