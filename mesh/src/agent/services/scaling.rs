//! The driver's side of scaling. As master, it gives telemetry to the policies, and their proposals to the node.
//!
//! On all other boards, and in a mesh without the key `scale`, it only waits for a new placement table.

mod metrics;
mod policies;
#[cfg(feature = "containers")]
mod retire;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::interface::scaling::Provision;
use hedgerow_core::node::Node;
use hedgerow_core::policy::paths::is_metered;
use hedgerow_core::policy::scaling::{INTERVAL, View};
use hedgerow_core::service::scaling::PolicyName;
use hedgerow_core::state::scales::Why;
use hedgerow_core::trust::record::Name;
use hedgerow_sys::clock::now_ns;
use hedgerow_sys::tasks::spawn;
use tokio::time::{MissedTickBehavior, interval};

use self::metrics::Histories;
pub(crate) use self::policies::Policies;
use self::policies::Runner;
use crate::agent::{AskError, Client};

/// Works until the node stops.
pub(super) fn start(client: &Client, policies: Policies) {
    spawn(provision(client.clone(), policies));
    #[cfg(feature = "containers")]
    spawn(retire::serve(client.clone()));
}

async fn provision(client: Client, policies: Policies) -> Option<()> {
    let (mut moves, mut ticks) = (client.moves(), interval(INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut runners, mut histories) = (BTreeMap::new(), Histories::default());
    loop {
        ticks.tick().await;
        moves.mark_unchanged();
        match client.query(|_, node| boards_to_ask(node)).await.ok()? {
            None => moves.changed().await.ok()?,
            Some(boards) if boards.is_empty() => {}
            Some(boards) => {
                let views = views(&client, &boards).await.ok()?;
                runners.retain(|name, it: &mut Runner| views.contains_key(name) || it.is_busy());
                for name in views.keys() {
                    runners.entry(name.clone()).or_insert_with(|| Runner::new(name, &policies));
                }
                ask_all(&client, &mut runners, &mut histories, views).await;
            }
        }
    }
}

/// None: there is nothing to do until the next table.
fn boards_to_ask(node: &Node) -> Option<BTreeSet<NodeId>> {
    let newest = node.directory().newest()?;
    if newest.master != node.id() || newest.table.scales.is_empty() {
        return None;
    }
    let views = node.scaling_views(Time(now_ns()));
    let services = views.values().flat_map(|view| &view.services);
    let actives = services.flat_map(|it| &it.instances).filter_map(|it| it.board);
    let others = node.boards_up().filter(|it| !views.is_empty() && !is_metered(node.members(), it));
    Some(actives.chain(others).collect())
}

async fn views(
    client: &Client,
    boards: &BTreeSet<NodeId>,
) -> Result<BTreeMap<PolicyName, View>, AskError> {
    let telemetry = client.telemetry_among(|board| boards.contains(board)).await?;
    let mut views = client.query(|_, node| node.scaling_views(Time(now_ns()))).await?;
    views.values_mut().for_each(|view| metrics::measure(view, &telemetry));
    let services = views.values().flat_map(|view| &view.services);
    client
        .record_demand(services.filter_map(|it| Some((it.name.clone(), it.demand_millicores()?))));
    Ok(views)
}

async fn ask_all(
    client: &Client,
    runners: &mut BTreeMap<PolicyName, Runner>,
    histories: &mut Histories,
    mut views: BTreeMap<PolicyName, View>,
) {
    let wants_history = |name: &PolicyName| runners.get(name).is_some_and(Runner::wants_history);
    let wanting = views.iter_mut().filter(|(name, _)| wants_history(name));
    histories.fill(client, wanting.flat_map(|(_, view)| &mut view.services));
    let asked = runners.iter_mut().filter_map(|(name, runner)| {
        views.remove(name).map(|view| ask(client, name, runner, view))
    });
    join_all(asked).await;
}

async fn ask(client: &Client, name: &PolicyName, runner: &mut Runner, view: View) {
    let services: Vec<Name> = view.services.iter().map(|it| Name::capped(&it.name)).collect();
    let provision: Vec<Provision> = match runner.ask(view).await {
        Ok(proposals) => {
            proposals.into_iter().map(|it| Provision::Propose(name.clone(), it)).collect()
        }
        Err(why) => services
            .into_iter()
            .map(|it| Provision::PolicyFails(it, Why::capped(&why.to_string())))
            .collect(),
    };
    for provision in provision {
        if let Ok(Reply::Error(error)) = client.ask(Command::Provision(provision)).await {
            tracing::debug!(policy = %name, "a proposal was not followed: {error}");
        }
    }
}
