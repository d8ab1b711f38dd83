//! `scale` and `rebalance`.

use hedgerow::control::schema::MoveView;

use super::ps;
use crate::base::context::{self, Context};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::OrderResult;
use crate::base::text::{Table, wrap};
use crate::operations::service::placement::{all_moved, execute, plan, scale_by, scale_to};

/// Sets the number of instances of a service, its scaling policy, or both. `name` may be `NAME=COUNT`.
///
/// # Errors
/// The count is wrong, the master refuses, or an instance does not run.
pub(crate) async fn scale(
    context: &Context,
    name: &str,
    count: Option<&str>,
    policy: Option<&str>,
) -> Outcome {
    let usage = |why| Failure::new(Exit::Usage, "usage", why);
    if let Some(policy) = policy.filter(|_| count.is_none() && !name.contains('=')) {
        let name = name.parse().map_err(usage)?;
        let OrderResult { value, sentence } = scale_by(context, &name, policy).await?;
        return context.show(&value, |_| wrap(&sentence, 2));
    }
    let (name, count) = name_and_count(name, count).map_err(usage)?;
    if let Some(policy) = policy {
        context.note(&scale_by(context, &name, policy).await?.sentence);
    }
    let OrderResult { value, sentence } = scale_to(context, &name, count).await?;
    context.show(&value, |it| format!("{}\n{}", wrap(&sentence, 2), ps::table(&it.instances)))
}

fn name_and_count(name: &str, count: Option<&str>) -> Result<(ShortName, u64), String> {
    let (name, count) = match (name.split_once('='), count) {
        (Some(both), None) => both,
        (None, Some(count)) => (name, count),
        _ => {
            return Err(
                "write `scale NAME COUNT`, `scale NAME=COUNT` or `scale NAME --policy POLICY`"
                    .to_owned(),
            );
        }
    };
    let wrong = |_| format!("`{count}` is not a number of instances: write for instance 3");
    Ok((name.parse()?, count.parse().map_err(wrong)?))
}

/// Lists the moves that would spread the services better, and executes them one by one.
///
/// # Errors
/// No master answers, this folder has no operator's key, or a move has failed. The other moves are still tried.
pub(crate) async fn rebalance(context: &Context, dry_run: bool) -> Outcome {
    let plan = plan(context, dry_run).await?;
    if !dry_run && !plan.is_empty() && !context.json {
        context::print(&table(&plan))?;
    }
    let OrderResult { value, sentence } = execute(context, &plan, dry_run).await;
    let listed = if dry_run && !plan.is_empty() { table(&plan) } else { String::new() };
    context.show(&value, |_| listed + &wrap(&sentence, 2))?;
    all_moved(context, &value)
}

fn table(plan: &[MoveView]) -> String {
    let mut table = Table::new(&["INSTANCE", "FROM", "TO", "WHY"]);
    for it in plan {
        table.row([&it.instance, &it.from, &it.to, &it.why].map(String::clone).to_vec());
    }
    table.render()
}
