//! `run`, `stop` and `rm` for a service with `everywhere = true`. The order goes to every board, and needs no master.

use std::path::Path;
use std::time::Duration;

use hedgerow::net::write_durably;
use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_updates::{Decree, Kind, Statement, Status};

use super::{containers, file, find, read, see, wait};
use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::folder::fault;
use crate::schema::{Done, Instance};
use crate::text::wrap;
use crate::update::order;

/// After this time, a service that has not appeared does not fit this board.
const APPEAR_WAIT: Duration = Duration::from_secs(2);

/// The specification in a service file, and whether the service runs everywhere.
pub(crate) fn read_file(path: &Path) -> Outcome<(ServiceSpec, bool)> {
    let (shown, text) = read(path)?;
    Ok((file::parse(&shown, &text)?, file::is_everywhere(&text)))
}

/// Writes the specification of a released service to a file.
pub(crate) async fn describe(context: &Context, file: &Path, to: &Path) -> Outcome {
    let spec = containers::with_images(context, read_file(file)?.0, file, &[]).await?;
    refuse_conflicts(context, &spec, true).await?;
    write_durably(to, serde_json::json!(spec).to_string().as_bytes())
        .map_err(|error| fault("write", to, &error))
}

pub(super) async fn run(context: &Context, mut spec: ServiceSpec) -> Outcome {
    if let Some(mut all) = spec.containers() {
        // Every member reads this order. The boards get a private image from each other.
        all.logins.clear();
        spec.later.containers =
            Text::capped(&all.to_json().map_err(|error| Failure::failed(error.to_string()))?);
    }
    refuse_conflicts(context, &spec, true).await?;
    let (name, is_it) = (&*spec.name, |it: &Instance| it.spec == Some(spec.digest()));
    decree(context, name, Some(serde_json::json!(spec))).await?;
    if !wait(context, name, APPEAR_WAIT, is_it).await?.1 {
        return done(
            context,
            "ordered",
            name,
            "will run on every board that fits, and this board does not.",
        );
    }
    let mut looks = 0;
    let settled = wait(context, name, super::IMAGES_WAIT, |it| {
        looks = if it.current { looks + 1 } else { 0 };
        looks >= super::STEADY_LOOKS || it.failing
    });
    match settled.await?.0 {
        Some(it) if it.current => context.show(&it, |it| {
            let head =
                wrap(&format!("{name} runs here, and starts on every other board that fits."), 2);
            [vec![head], see::reach(it)].concat().join("\n  ")
        }),
        other => {
            let message = format!(
                "the order for {name} was accepted, but it does not run here: {}",
                other.unwrap_or_default().why
            );
            Err(Failure::new(Exit::Failed, "not-running", message))
        }
    }
}

/// Stops the service on all boards. False: it is no service that runs everywhere.
pub(super) async fn stop(context: &Context, name: &str, word: &str) -> Outcome<bool> {
    if !find(context, name).await.is_ok_and(|found| found.is_none_or(|it| it.is_everywhere())) {
        return Ok(false);
    }
    let status = status(context).await;
    if !status.decrees.contains_key(name) && newest(&status, name) == 0 {
        return Ok(false);
    }
    decree(context, name, None).await?;
    done(context, word, name, "stops on every board. Its file or a newer release starts it again.")
        .map(|()| true)
}

/// The master keeps names and published ports apart, but it does not know the services that run everywhere.
pub(super) async fn refuse_conflicts(
    context: &Context,
    spec: &ServiceSpec,
    is_everywhere: bool,
) -> Outcome {
    // Without a daemon, the order itself says what is wrong.
    for other in context.client().get::<Vec<Instance>>("/v1/instances").await.unwrap_or_default() {
        let name = &other.instance;
        let shared =
            spec.later.publish.iter().find(|it| {
                other.published.iter().any(|port| port.ends_with(&format!("={}", it.port)))
            });
        let message = match (**name == *spec.name, shared) {
            (true, _) if other.is_everywhere() != is_everywhere => {
                format!("`everywhere` cannot change while {name} exists: remove it first")
            }
            (false, Some(it)) if other.is_everywhere() || is_everywhere => {
                format!("{name} publishes port {} already: choose another one", it.port)
            }
            _ => continue,
        };
        return Err(Failure::new(Exit::Failed, "conflict", message));
    }
    Ok(())
}

async fn decree(context: &Context, name: &str, service: Option<serde_json::Value>) -> Outcome {
    let over = newest(&status(context).await, name);
    order(context, Statement::Decree(name.to_owned(), Decree { over, service })).await
}

/// The newest released version, or 0.
fn newest(status: &Status, name: &str) -> u64 {
    let all = status.releases.iter().map(|it| &it.release);
    all.filter(|it| it.name == name && it.kind == Kind::Everywhere)
        .map(|it| it.version)
        .max()
        .unwrap_or(0)
}

/// An older daemon has none.
async fn status(context: &Context) -> Status {
    context.client().get("/v1/updates").await.unwrap_or_default()
}

fn done(context: &Context, word: &str, name: &str, sentence: &str) -> Outcome {
    context.show(&Done { done: word.to_owned(), object: name.to_owned() }, |_| {
        wrap(&format!("{name} {sentence}"), 2)
    })
}
