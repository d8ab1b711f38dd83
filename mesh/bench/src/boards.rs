//! Hedgerow, with its default settings.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use hedgerow::Mesh;
use hedgerow::mesh::{Heard, Topic};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::calls::{Link, count};
use crate::topics::{Counts, Nodes};

const NAME: &str = "bench";

pub struct Boards {
    all: Vec<Mesh>,
    topic: Topic<String>,
    _folder: TempDir,
}

pub struct Pair(Boards);

impl Nodes for Boards {
    /// `publish` waits by itself.
    const AHEAD_MAX: usize = usize::MAX;

    async fn start(nodes: usize) -> Result<Self> {
        let (folder, mut all) = (TempDir::new()?, Vec::<Mesh>::new());
        for name in (0..nodes).map(|it| format!("board-{it}")) {
            let board = Mesh::builder()
                .name(&name)
                .data_dir(folder.path().join(&name))
                .listen("/ip4/127.0.0.1/udp/0/quic-v1");
            let board = match all.first() {
                None => board.found(NAME),
                Some(founder) => board.ticket(founder.invite(None)?),
            };
            all.push(board.start().await?);
        }
        for board in &all {
            board.until(|members| members.up() == nodes).await?;
        }
        Ok(Self { topic: all[0].topic(NAME)?, all, _folder: folder })
    }

    async fn subscribe(&mut self) -> Result<Counts> {
        let mut counts = Vec::new();
        for board in &self.all[1..] {
            let mut messages = board.topic::<String>(NAME)?.subscribe();
            let count = Arc::<AtomicUsize>::default();
            counts.push(count.clone());
            tokio::spawn(async move {
                while let Some(heard) = messages.next().await {
                    count.fetch_add(matches!(heard, Heard::Message(..)).into(), Relaxed);
                }
            });
        }
        Ok(Counts(counts))
    }

    async fn publish(&self, message: String) -> Result<()> {
        Ok(self.topic.publish(&message).await?)
    }

    fn kill_last(&mut self, count: usize) {
        // Dropping a board is a crash.
        self.all.truncate(self.all.len() - count);
    }
}

impl Link for Pair {
    async fn start() -> Result<Self> {
        let boards = Boards::start(2).await?;
        let requests = boards.all[1].serve::<String, String>(NAME)?;
        tokio::spawn(
            requests.for_each(|(text, responder)| async move { drop(responder.send(&text)) }),
        );
        tokio::spawn(boards.all[1].accept(NAME)?.for_each(|it| async { drop(count(it).await) }));
        Ok(Self(boards))
    }

    async fn call(&self, request: &str) -> Result<String> {
        Ok(self.0.all[0].call(self.0.all[1].id(), NAME, request, Duration::from_secs(10)).await?)
    }

    async fn open(&self) -> Result<impl AsyncRead + AsyncWrite + Unpin> {
        Ok(self.0.all[0].open(self.0.all[1].id(), NAME).await?)
    }
}
