//! Scales services, and rebalances their instances.

use hedgerow::control::schema::MoveView;
use hedgerow::orders::Pace;
use hedgerow_core::policy::scaling::built_in;
use hedgerow_core::service::scaling::{AUTO, MANUAL};
use hedgerow_core::trust::record::Name;

use super::preview;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::{Done, OrderResult, PlannedMove, Rebalanced, Scaled};

/// Sets the scaling policy of a service.
pub(crate) async fn scale_by(
    context: &Context,
    name: &ShortName,
    policy: &str,
) -> Outcome<OrderResult<Done>> {
    context.orders().scale_by(&name.to_name(), policy).await?;
    let sentence = match policy {
        AUTO => format!("{name} has the policy of its file."),
        MANUAL => format!("{name} keeps its number of instances until you change it."),
        _ if built_in(policy).is_some() => format!("{name} has the policy {policy}."),
        _ => format!(
            "{name} has the policy {policy}. Hedgerow has none of that name, so the count stays unless the program of the master has it."
        ),
    };
    Ok(OrderResult::done("policy-chosen", &name.to_string(), sentence))
}

/// Sets the number of instances of a service.
pub(crate) async fn scale_to(
    context: &Context,
    name: &ShortName,
    count: u64,
) -> Outcome<OrderResult<Scaled>> {
    let instances = context.orders().scale(&name.to_name(), count).await;
    let instances = super::show_stuck(context, instances)?;
    let has = if count == 1 { "1 instance".to_owned() } else { format!("{count} instances") };
    let kept = match instances.iter().any(|it| u64::from(it.ordinal) >= count) {
        true => " The other shards are stopped, and keep their data.",
        false => "",
    };
    let until = match instances.iter().find_map(|it| it.scaling.as_ref()) {
        None => ", until a `run` sets the number of its file".to_owned(),
        Some(scaling) if scaling.policy == MANUAL => String::new(),
        Some(scaling) => format!(", until the policy {} changes that", scaling.policy),
    };
    let sentence = format!("{name} runs with {has}{until}.{kept}");
    let value = Scaled { done: "scaled".to_owned(), object: name.to_string(), count, instances };
    Ok(OrderResult { value, sentence })
}

/// The moves that would spread the services better.
///
/// # Errors
/// No master answers, or there are moves to make and this folder has no operator's key.
pub(crate) async fn plan(context: &Context, dry_run: bool) -> Outcome<Vec<MoveView>> {
    let plan = context.orders().plan_moves().await?;
    if !dry_run && !plan.is_empty() {
        context.orders().operator().await?;
    }
    Ok(plan)
}

/// Tries each move of the plan.
pub(crate) async fn execute(
    context: &Context,
    plan: &[MoveView],
    dry_run: bool,
) -> OrderResult<Rebalanced> {
    let (orders, mut moves) = (context.orders(), Vec::new());
    for (number, planned) in plan.iter().enumerate() {
        let mut step = PlannedMove { planned: planned.clone(), moved: false, error: None };
        if !dry_run {
            let MoveView { instance, to, node, .. } = planned;
            let moved = orders.move_to(Pace::Graceful, &Name::capped(instance), *node).await;
            let may_lack = moved
                .as_ref()
                .is_err_and(|it| matches!(it.code(), "not-carried-out" | "standby-unable"));
            (step.moved, step.error) = (moved.is_ok(), moved.err().map(|it| it.to_string()));
            if let Some(error) = step.error.as_mut().filter(|_| may_lack)
                && let Ok(Some(view)) = orders.find(instance).await
                && let Some(needs) = preview::on_board(context, view.service(), to).await
            {
                *error += &format!(". A possible cause: {needs}");
            }
            let message = step.error.clone().unwrap_or_else(|| format!("{instance} runs on {to}"));
            context.note(&format!("{} of {}: {message}.", number + 1, plan.len()));
        }
        moves.push(step);
    }
    let sentence = match plan.len() {
        0 => "No move would spread the services better.".to_owned(),
        _ if dry_run => {
            format!("Nothing has moved{}.", context.hint(": `{}` does that", "rebalance"))
        }
        all => format!("Moved: {} of {all}.", moves.iter().filter(|it| it.moved).count()),
    };
    OrderResult { value: Rebalanced { dry_run, moves }, sentence }
}

/// # Errors
/// A move has failed.
pub(crate) fn all_moved(context: &Context, done: &Rebalanced) -> Outcome {
    let failed = done.moves.iter().filter(|it| it.error.is_some());
    let failed = failed.map(|it| &*it.planned.instance).collect::<Vec<_>>().join(", ");
    if failed.is_empty() {
        return Ok(());
    }
    let message = format!(
        "these moves have failed: {failed}. `{}` shows where the services are",
        context.command("ps")
    );
    Err(Failure::new(Exit::Failed, "not-carried-out", message))
}
