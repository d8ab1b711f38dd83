//! Serves a stream on which an active sends its log: records go to the inbox, and receipts come back.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::service::order::Instance;
use hedgerow_network::swarm::BulkStream;
use tokio::sync::watch;

use super::direct;
use super::inbox::Session;
use super::messages::{BATCH_BYTES_MAX, Hello, Records};
use crate::messages::{Incoming, Outgoing, SILENCE_TIMEOUT, WireError, halves};

/// Serves the stream until it breaks, or until its session is closed. `open` gives a session if the peer may send this log.
pub async fn receive<F: Future<Output = Option<Arc<Session>>>>(
    stream: BulkStream,
    open: impl FnOnce(Instance, Epoch) -> F,
) -> Result<(), WireError> {
    let (mut incoming, mut outgoing) = halves(stream);
    let Some(Hello { instance, epoch }) = incoming.receive(SILENCE_TIMEOUT).await? else {
        return Ok(());
    };
    let Some(session) = open(instance, epoch).await else {
        outgoing.close().await;
        return Ok(());
    };

    let _guard = CloseOnDrop(&session);
    let link_request = watch::Sender::default();
    tokio::select! {
        ended = send_receipts(&mut outgoing, &session) => ended,
        Err(error) = read_records(&mut incoming, &session, &link_request) => Err(error),
        never = offer_links(&session, link_request.subscribe()) => match never {},
    }
}

/// Closes a session with its stream.
struct CloseOnDrop<'a>(&'a Session);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Sends the newest receipt after each change, until the session is closed.
async fn send_receipts(outgoing: &mut Outgoing, session: &Session) -> Result<(), WireError> {
    let mut receipts = session.receipt.subscribe();
    loop {
        let receipt = *receipts.borrow_and_update();
        if session.is_closed() {
            return Ok(());
        }

        outgoing.send(&receipt).await?;
        // This cannot fail: the session owns the sender.
        let _ = receipts.changed().await;
    }
}

/// Listens for one direct link after each request.
async fn offer_links(
    session: &Session,
    mut request: watch::Receiver<Option<IpAddr>>,
) -> Infallible {
    loop {
        // This cannot fail: the caller owns the sender.
        let _ = request.changed().await;
        let Some(ip) = *request.borrow_and_update() else { continue };
        if let Err(error) = direct::offer(session, ip).await {
            tracing::debug!(%ip, %error, "the log gets no direct link");
        }
    }
}

/// Gives each batch of records to the thread of the session.
async fn read_records(
    incoming: &mut Incoming,
    session: &Session,
    link_request: &watch::Sender<Option<IpAddr>>,
) -> Result<Infallible, WireError> {
    let gone = || io::Error::from(io::ErrorKind::UnexpectedEof);
    incoming.bytes = 0;
    loop {
        let records: Records = incoming.receive(Duration::MAX).await?.ok_or_else(gone)?;
        if records.wants_link.is_some() {
            link_request.send_replace(records.wants_link);
        }

        let length = records.bytes as usize;
        if length > BATCH_BYTES_MAX {
            let what = format!("{length} bytes of a log, at most {BATCH_BYTES_MAX} allowed");
            return Err(WireError::Garbled(what));
        }

        let (mut bytes, mut filled) = (vec![0; length], 0);
        while filled < length {
            filled += incoming.read_some(&mut bytes[filled..]).await?;
            session.on_read(incoming.bytes);
        }

        if !session.post(records, bytes) {
            return Err(WireError::Garbled("more of a log than there is credit for".to_owned()));
        }
    }
}
