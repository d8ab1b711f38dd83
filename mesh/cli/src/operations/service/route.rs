//! Reads and sets how clients are spread over the instances of a service.

use std::time::{Duration, Instant};

use hedgerow::control::schema::RouteView;
use hedgerow::orders::{Steering, weights_by_hand};
use serde::Serialize;
use tokio::time::sleep;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::OrderResult;

/// The reply of the master may arrive before the updated routes. The command waits this long for the routes.
const TABLE_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `hedgerow route` with a policy or weights.
#[derive(Serialize)]
pub(crate) struct Routed {
    /// `routed`.
    done: &'static str,
    object: String,
    pub(crate) routes: Vec<RouteView>,
}

/// Gives the order, without output.
pub(crate) async fn steer(
    context: &Context,
    name: &ShortName,
    steering: Steering,
) -> Outcome<OrderResult<Routed>> {
    context.orders().route(&name.to_name(), steering.clone()).await?;
    let (begun, mut all) = (Instant::now(), routes(context, Some(name)).await?);
    while !all.iter().all(|it| is_applied(it, &steering)) && begun.elapsed() < TABLE_WAIT {
        sleep(POLL_INTERVAL).await;
        all = routes(context, Some(name)).await?;
    }
    let sentence = match steering {
        Steering::Auto => format!("{name} has the policy of its file."),
        Steering::Policy(policy) => format!("{name} has the policy `{policy}`."),
        _ => format!("{name} has manual weights."),
    };
    Ok(OrderResult {
        value: Routed { done: "routed", object: name.to_string(), routes: all },
        sentence,
    })
}

/// The order for `equal`, `cpu`, `latency` or `auto`.
///
/// # Errors
/// `word` is none of these.
pub(crate) fn policy(word: &str) -> Outcome<Steering> {
    match word.parse() {
        Ok(policy) => Ok(Steering::Policy(policy)),
        Err(_) if word == "auto" => Ok(Steering::Auto),
        Err(_) => Err(usage(format!(
            "`{word}` is not a valid policy: write `equal`, `cpu`, `latency` or `auto`, or give weights"
        ))),
    }
}

/// The order for a policy or for weights.
///
/// # Errors
/// `words` are neither a policy nor valid weights.
pub(crate) fn steering(name: &ShortName, words: &[String]) -> Outcome<Steering> {
    if let [word] = words
        && !word.contains('=')
    {
        return policy(word);
    }
    let mut weights = Vec::new();
    for word in words {
        let pair = word.split_once('=').and_then(|(it, weight)| Some((it, weight.parse().ok()?)));
        weights.push(pair.ok_or_else(|| {
            usage(format!(
                "`{word}` is not a valid weight: write `{name}.0=2`, with a number from 0 to 255"
            ))
        })?);
    }
    Ok(weights_by_hand(&name.to_name(), weights)?)
}

fn usage(message: String) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}

fn is_applied(route: &RouteView, steering: &Steering) -> bool {
    match steering {
        Steering::Policy(policy) => route.policy == policy.to_string(),
        Steering::Weights(named) => route.targets.iter().all(|target| {
            let wanted = named.iter().find(|(ordinal, _)| *ordinal == target.ordinal);
            wanted.is_none_or(|(_, weight)| target.weight == Some(*weight))
        }),
        _ => route.policy != "manual",
    }
}

pub(crate) async fn routes(
    context: &Context,
    service: Option<&ShortName>,
) -> Outcome<Vec<RouteView>> {
    let mut all: Vec<RouteView> = context.client().get("/v1/routes").await?;
    all.retain(|it| service.is_none_or(|name| *name.to_name() == *it.service));
    Ok(all)
}
