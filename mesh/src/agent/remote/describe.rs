//! Collects the details of instances from their boards. Each member may ask for them, so this needs no operator.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use hedgerow_core::interface::io::{Command, InstanceView, NodeView, Reply};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::service::containers::CONTAINERS_MAX;
use hedgerow_core::trust::remote::Verb;
use tokio::time::{sleep, timeout};

use crate::agent::{AskError, Client, Detail};
use crate::remote::{Asker, Channel, service_task};

/// `ps` waits this long for a board that has died and is not suspected yet. A busy board can need over a second.
const BOARD_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for an answer that the caller cannot do without. The control API gives a request 10 s.
const SLOW_BOARD_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The largest answer of one board.
const ANSWER_BYTES_MAX: usize = 1 << 20;

type Details = BTreeMap<String, Detail>;

impl Client {
    /// The details of all instances, or of those of one service. An instance is missing if its board does not answer in time, or
    /// runs release 0.3.0.
    #[cfg_attr(not(feature = "control"), expect(dead_code, reason = "only the API asks"))]
    pub(crate) async fn details(&self, service: Option<&str>) -> Result<Details, AskError> {
        let nodes = self.boards_to_describe().await?;
        let mut all = self.instances().await?;
        all.retain(|it| service.is_none_or(|name| it.service() == name));
        let boards = nodes.iter().filter(|board| board.board_state() == BoardState::Up);
        let requests = boards.map(|board| timeout(BOARD_TIMEOUT, self.details_of(board, &all)));
        Ok(join_all(requests).await.into_iter().flatten().flatten().flatten().collect())
    }

    /// The details from the first board of a service that has any. It waits for a slow board, but not for one that is down.
    #[cfg_attr(not(feature = "control"), expect(dead_code, reason = "only the API asks"))]
    pub(crate) async fn first_details(&self, service: Option<&str>) -> Result<Details, AskError> {
        let nodes = self.boards_to_describe().await?;
        let mut all = self.instances().await?;
        all.retain(|it| service.is_none_or(|name| it.service() == name));
        let mut requests = FuturesUnordered::new();
        for board in &nodes {
            requests.push(timeout(SLOW_BOARD_TIMEOUT, self.details_unless_down(board, &all)));
        }
        while let Some(answer) = requests.next().await {
            if let Some(details) = answer.ok().flatten().filter(|it| !it.is_empty()) {
                return Ok(details);
            }
        }
        Ok(Details::new())
    }

    async fn boards_to_describe(&self) -> Result<Vec<NodeView>, AskError> {
        let Reply::Nodes(mut nodes) = self.answer(Command::Nodes).await? else {
            return Err(AskError::bug());
        };
        nodes.retain(|it| {
            !matches!(it.board_state(), BoardState::Down | BoardState::Asleep | BoardState::Left)
        });
        Ok(nodes)
    }

    async fn details_unless_down(&self, board: &NodeView, all: &[InstanceView]) -> Option<Details> {
        let is_down = async {
            loop {
                sleep(POLL_INTERVAL).await;
                let nodes = self.boards_to_describe().await.unwrap_or_default();
                if nodes.iter().all(|it| it.node != board.node) {
                    return;
                }
            }
        };
        tokio::select! {
            details = self.details_of(board, all) => details,
            () = is_down => None,
        }
    }

    /// One request is about all instances of a board, because a board serves few streams at a time.
    async fn details_of(&self, board: &NodeView, all: &[InstanceView]) -> Option<Details> {
        let is_hosted = |it: &&InstanceView| match it.is_everywhere() {
            true => board.me,
            false => it.active == board.name,
        };
        let hosted: Vec<&str> = all.iter().filter(is_hosted).map(|it| &*it.instance).collect();
        let task = service_task(hosted.first()?, Verb::Describe, &()).ok()?;
        let channel = Channel::new(self.open_remote(board.node).await.ok()?);
        channel.begin(board.node, Asker::Member, task).await.ok()?;
        let json = channel.output_up_to(ANSWER_BYTES_MAX).await.ok()?;
        let mut details: Details = serde_json::from_slice(&json).ok()?;
        // A board may report only its own instances.
        details
            .retain(|name, it| hosted.contains(&&**name) && it.containers.len() <= CONTAINERS_MAX);
        Some(details)
    }
}
