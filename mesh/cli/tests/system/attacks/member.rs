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
    _connection: Line,
}

pub(super) fn frame(head: Head, body: &[u8]) -> Vec<u8> {
    framed(&message::encode(head, body))
}

impl Member {
    /// Joins with a new key, so no earlier attack counts against this member.
    pub(super) async fn join(board: &Board, ticket: &Ticket) -> Self {
        let me = board.own_node();
        let key = Keypair::from_seed(&hedgerow::net::random_seed());
        let mut connection = Line::dial(&key, me["addresses"][0].as_str().unwrap()).await.unwrap();
        let mut hello = hello(ticket, &key, &key);
        let mut record = hello.record.peek().unwrap();
        (record.board.wire, record.addresses) = (hello.wire, Default::default());
        hello.record = Signed::seal(&record, &key).unwrap();
        let mut greeting = connection.write(HELLO, &framed(&encoded(hello))).await.unwrap();
        greeting.close().await.unwrap();
        timeout(TIMEOUT, connection.receive()).await.unwrap().expect("the board answers");
        Self {
            stream: connection.write("/hedgerow/updates/1", &[]).await.unwrap(),
            _connection: connection,
        }
    }

    /// Repeats `bytes` until the answer to `update status` contains `wanted`.
    pub(super) async fn send_until(
        board: &Board,
        ticket: &Ticket,
        bytes: &[u8],
        wanted: &str,
    ) -> Self {
        let (start, mut member) = (Instant::now(), Self::join(board, ticket).await);
        let shows = || board.updates().to_string().contains(wanted);
        while !shows() {
            assert!(start.elapsed() < TIMEOUT, "no sign of {wanted:?}:\n{}", board.log());
            // This member answers no liveness probe, so the board disconnects it after some time.
            if !member.write(bytes).await {
                member = Self::join(board, ticket).await;
            }
            sleep(Duration::from_millis(100)).await;
        }
        member
    }

    /// Returns false if the board has closed the stream.
    pub(super) async fn write(&mut self, bytes: &[u8]) -> bool {
        let written = async { self.stream.write_all(bytes).await.and(self.stream.flush().await) };
        timeout(TIMEOUT, written).await.expect("the board reads or closes").is_ok()
    }
}
