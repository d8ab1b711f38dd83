//! `route`: shows or sets how clients are spread over the instances of a service.

use hedgerow::control::schema::RouteView;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::OrderResult;
use crate::base::text::{Table, wrap};
use crate::operations::service::route::{routes, steer, steering};

#[derive(clap::Args, Debug)]
pub(crate) struct RouteArgs {
    /// The service. Without it, all services are shown.
    service: Option<ShortName>,
    /// `equal`, `cpu` (free CPU), `latency`, `auto` (as its file says), or weights from 0 to 255, such as `web.0=1 web.1=4`.
    #[arg(value_name = "POLICY|INSTANCE=WEIGHT")]
    setting: Vec<String>,
}

/// Prints the table, or sets a policy or weights.
///
/// # Errors
/// There is no such service, the arguments are invalid, or the master refuses.
pub(crate) async fn route(context: &Context, args: RouteArgs) -> Outcome {
    let Some(name) = args.service else {
        return context.show(&routes(context, None).await?, |all| table(all));
    };
    if args.setting.is_empty() {
        let all = routes(context, Some(&name)).await?;
        if all.is_empty() && context.orders().instances_of(&name.to_name()).await?.is_empty() {
            let message =
                format!("no service is called `{name}`: `{}` lists them", context.command("ps"));
            return Err(Failure::new(Exit::NotFound, "not-found", message));
        }
        return context.show(&all, |all| table(all));
    }
    let OrderResult { value, sentence } =
        steer(context, &name, steering(&name, &args.setting)?).await?;
    context.show(&value, |it| format!("{}\n{}", wrap(&sentence, 2), table(&it.routes)))
}

fn table(routes: &[RouteView]) -> String {
    if routes.is_empty() {
        return "There is no port to route.".to_owned();
    }
    let mut table = Table::new(&["INSTANCE", "PORT", "PUBLISHED", "BOARD", "WEIGHT", "SHARE"]);
    for route in routes {
        let number = route.published.map_or("-".to_owned(), |it| it.to_string());
        let published = format!("{number}/{}", route.protocol);
        let mut row = |instance: String, board: &str, weight: Option<u8>, share: String| {
            let weight = weight.map_or_else(|| route.policy.clone(), |it| it.to_string());
            let port = route.port.clone();
            table.row(vec![instance, port, published.clone(), board.to_owned(), weight, share]);
        };
        for it in &route.targets {
            let instance = format!("{}.{}", route.service, it.ordinal);
            row(instance, &it.board, it.weight, format!("{:.0} %", it.share * 100.0));
        }
        if route.targets.is_empty() {
            row(route.service.clone(), "-", None, "-".to_owned());
        }
    }
    table.render()
}
