//! Runs a pasted file, as a new service or instead of the first file of a revision.

use aide::axum::ApiRouter;
use aide::axum::routing::{post_with, put_with};
use hedgerow::control::schema::InstanceView;
use hedgerow::orders::{Pasted, Resume, Revision, Run, Source, Started};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::work::{Order, Ordered};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::OrderResult;
use crate::operations::revisions::choose;
use crate::operations::service::{self, RecordedOptions, preview};
use crate::web::problem::{Body, Path};

/// The kind of a file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "FileKind")]
pub(super) enum Kind {
    Compose,
    Service,
}

/// A service as text. It cannot use files, variables or local images of the computer that serves the API.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Description {
    /// The name of the service. The file must give the same one, or none.
    #[schemars(with = "Option<String>")]
    name: Option<ShortName>,
    kind: Kind,
    /// The text of the file.
    file: String,
    /// The text of `.env`, for a compose file. An edit without it keeps the present one.
    env: Option<String>,
    /// Options of `hedgerow run`, such as `--replicas=3` or `--local=/srv/media`. An edit without them keeps the present ones.
    options: Option<Vec<String>>,
    /// For an edit: the number of the present revision, as `source` gave it. The edit is refused if the service has changed since.
    replaces: Option<u32>,
    /// Only find out what would happen.
    #[serde(default)]
    dry_run: bool,
    /// Continue although a volume with data is dropped. That data is kept until it is pruned.
    #[serde(default)]
    set_aside: bool,
    /// What to do if a removed service of this name has left data: `resume` continues with it, `fresh` begins without it, and
    /// `ask` refuses with the code `data-set-aside`. The default is `fresh` with a warning.
    data: Option<Data>,
    /// Continue with the newest such data up to this epoch.
    resume_epoch: Option<u64>,
}

/// The choice about the data of a removed service.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "DataChoice")]
enum Data {
    Resume,
    Fresh,
    Ask,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Ran {
    /// The name of the service.
    service: String,
    /// Its first instance, if the board knows it.
    instance: Option<InstanceView>,
    /// For a dry run: what `hedgerow run --dry-run --json` prints.
    #[serde(skip_serializing_if = "Option::is_none")]
    preview: Option<serde_json::Value>,
}

pub(super) fn routes() -> ApiRouter<Context> {
    ApiRouter::new()
        .api_route("/v1/services", post_with(create, about("run", "Run a service")))
        .api_route(
            "/v1/services/{service}",
            put_with(
                edit,
                about("edit", "Replace the first file of a service, and keep the others"),
            ),
        )
}

async fn create(order: Order, Body(body): Body<Description>) -> Ordered<Ran> {
    order.give(async |context| run(context, body, None).await).await
}

async fn edit(
    order: Order,
    Path(path): Path<Service>,
    Body(body): Body<Description>,
) -> Ordered<Ran> {
    let name = path.service;
    let edit = async move |context: &Context| {
        if body.name.as_ref().is_some_and(|it| *it != name) {
            let message = format!("an edit cannot rename {name}: leave `name` out");
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
        let all = context.orders().revisions(&name.to_name()).await?;
        let base = choose(context, &all, None)?.clone();
        if let Some(old) = body.replaces.filter(|it| *it != base.number) {
            let message = format!(
                "{name} has changed from revision {old} to {} during this edit: copy your changes, and begin the edit again",
                base.number
            );
            return Err(Failure::new(Exit::Failed, "changed-meanwhile", message));
        }
        run(context, Description { name: Some(name), ..body }, Some(base)).await
    };
    order.give(edit).await
}

async fn run(
    context: &Context,
    body: Description,
    base: Option<Revision>,
) -> Outcome<OrderResult<Ran>> {
    let kept = || base.as_ref().map(|it| RecordedOptions::among(&it.written.options));
    let options = body.options.map(joined).or_else(kept).unwrap_or_default();
    let mut pasted = Pasted::default();
    (pasted.name, pasted.base) = (body.name.map(|it| it.to_string()), base);
    (pasted.is_compose, pasted.file, pasted.env) =
        (body.kind == Kind::Compose, body.file, body.env);
    let mut run = Run::new(Source::Pasted(Box::new(pasted)));
    run.set_aside = body.set_aside;
    run.resume = match (body.data, body.resume_epoch) {
        (None, None) => Resume::Warn,
        (Some(Data::Resume), None) => Resume::Newest,
        (Some(Data::Fresh), None) => Resume::Fresh,
        (Some(Data::Ask), None) => Resume::Ask(|_| None),
        (None | Some(Data::Resume), Some(epoch)) => Resume::UpTo(epoch),
        (Some(_), Some(_)) => {
            return Err(Failure::new(
                Exit::Usage,
                "usage",
                "with `resume_epoch`, leave `data` out",
            ));
        }
    };
    RecordedOptions::apply(options, &mut run)?;
    if !body.dry_run {
        return Ok(ran(context, context.orders().run(&run).await?));
    }
    let mut preview = context.orders().preview(&run).await?;
    if !preview.refused.is_empty() {
        return Err(preview.refused.remove(0).into());
    }
    preview.warnings.iter().for_each(|warning| context.warn(warning));
    let sentence = format!("{} This was a dry run.", preview::head(&preview));
    let (service, preview) = (preview.service.clone(), serde_json::to_value(&preview).ok());
    Ok(OrderResult { value: Ran { service, instance: None, preview }, sentence })
}

/// Turns `--local /srv`, in one word or two, into `--local=/srv`. A revision keeps each option with its value.
fn joined(words: Vec<String>) -> Vec<String> {
    let is_name = |word: &str| word.starts_with("--") && !word.contains('=');
    let mut all: Vec<String> = Vec::new();
    for word in words {
        match (all.last_mut(), word.split_once(' ')) {
            (Some(last), _) if is_name(last) && !word.starts_with("--") => {
                *last = format!("{last}={word}");
            }
            (_, Some((name, value))) if is_name(name) => all.push(format!("{name}={value}")),
            _ => all.push(word),
        }
    }
    all
}

pub(super) fn ran(context: &Context, started: Started) -> OrderResult<Ran> {
    let OrderResult { value, sentence } = service::started_result(context, &started);
    let instance = if let Started::Running(it) = started { Some(*it) } else { None };
    OrderResult { value: Ran { service: value.object, instance, preview: None }, sentence }
}
