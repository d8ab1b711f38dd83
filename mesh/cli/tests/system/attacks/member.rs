//! A hostile member: it has a valid ticket, and writes any bytes on the stream for updates.

use std::time::{Duration, Instant};

use futures::AsyncWriteExt as _;
use hedgerow::proto::id::Keypair;
use hedgerow::proto::signed::Signed;
use hedgerow::proto::ticket::Ticket;
use hedgerow_testkit::{Board, TIMEOUT};
use hedgerow_updates::message::{self, Head};
use libp2p::core::muxing::SubstreamBox;
use tokio::time::{sleep, timeout};

use crate::harness::raw::{HELLO, Line, encoded, framed, hello};

pub(super) struct Member {
    stream: SubstreamBox,
    _line: Line,
}

pub(super) fn frame(head: Head, body: &[u8]) -> Vec<u8> {
    framed(&message::encode(head, body))
}

impl Member {
    /// Joins with a new key, so no earlier attack counts against this member.
    pub(super) async fn join(board: &Board, ticket: &Ticket) -> Self {
        let nodes = board.nodes();
        let me = nodes.as_array().unwrap().iter().find(|node| node["me"] == true).unwrap();
        let key = Keypair::from_seed(&hedgerow::net::random_seed());
        let mut line = Line::dial(&key, me["addresses"][0].as_str().unwrap()).await.unwrap();
        let mut hello = hello(ticket, &key, &key);
        let mut record = hello.record.peek().unwrap();
        (record.board.wire, record.addresses) = (hello.wire, Default::default());
        hello.record = Signed::seal(&record, &key).unwrap();
        let mut greeting = line.write(HELLO, &framed(&encoded(hello))).await.unwrap();
        greeting.close().await.unwrap();
        timeout(TIMEOUT, line.hear()).await.unwrap().expect("the board answers");
        Self { stream: line.write("/hedgerow/updates/1", &[]).await.unwrap(), _line: line }
    }

    /// Repeats `bytes` until the answer to `update status` contains `sign`.
    pub(super) async fn send_until(
        board: &Board,
        ticket: &Ticket,
        bytes: &[u8],
        sign: &str,
    ) -> Self {
        let (start, mut member) = (Instant::now(), Self::join(board, ticket).await);
        let shows = || board.updates().to_string().contains(sign);
        while !shows() {
            assert!(start.elapsed() < TIMEOUT, "no sign of {sign:?}:\n{}", board.log());
            // This member answers no probe, so the board drops it after some time.
            if !member.write(bytes).await {
                member = Self::join(board, ticket).await;
            }
            sleep(Duration::from_millis(100)).await;
        }
        member
    }

    /// `false`: the board has closed the stream.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> bool {
        let written = async { self.stream.write_all(bytes).await.and(self.stream.flush().await) };
        timeout(TIMEOUT, written).await.expect("the board reads or closes").is_ok()
    }
}
