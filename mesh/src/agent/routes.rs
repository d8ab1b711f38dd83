//! The routing table of this board, and the free CPU of boards, from which the load balancers compute weights.

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_network::publish::RouteView;

use super::{AskError, Client};

impl Client {
    /// Each port of each service, and how this board spreads its clients.
    pub(crate) async fn routes(&self) -> Result<Vec<RouteView>, AskError> {
        let Reply::Nodes(boards) = self.ask(Command::Nodes).await? else {
            return Err(AskError::bug());
        };
        let name_of = |node: &NodeId| {
            let board = boards.iter().find(|it| it.node == *node);
            board.map_or_else(|| node.short(), |it| it.name.clone())
        };
        Ok(self.tunnels().routes(name_of))
    }

    /// Gives the load balancers the free CPU of the boards that they ask for, until the node stops.
    #[cfg(feature = "net")]
    pub(super) async fn supply_free_cpu(self) {
        let cpu = self.tunnels().free_cpu();
        let ask = async |board: NodeId| {
            cpu.set(board, self.fresh_telemetry_of(board).await.as_ref().and_then(free_cpu));
        };
        loop {
            tokio::select! {
                boards = cpu.wanted() => futures::future::join_all(boards.into_iter().map(&ask)).await,
                () = self.stopped() => return,
            };
        }
    }
}

/// The free CPU of a board in millicores, and the age of that value.
#[cfg(feature = "net")]
fn free_cpu(board: &crate::telemetry::BoardTelemetry) -> Option<(u32, std::time::Duration)> {
    let value = |metric: &str| board.readings.values.get(metric).filter(|_| board.stale.is_none());
    let free = (1.0 - value("cpu")?).clamp(0.0, 1.0) * value("cores")? * 1000.0;
    Some((free as u32, std::time::Duration::from_millis(board.age_ms?)))
}
