//! The direct link: a TCP connection from the file server to the inbox of the standby, on which a commit passes no agent.
//!
//! ```text
//! file server                          standby
//!   position, records ──▶              the records may be none, or partly known
//!                     ◀── position     how far the log is synced, whenever that has advanced
//! ```
//!
//! The agents connect the socket and give both ends a fresh key. The link is only a shortcut. Whatever it does not carry, or
//! does not confirm in time, goes through the agents. See `docs/design/fsync.md`.

pub mod noise;

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Mutex;
use std::time::Duration;

use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Position, RECENT_BYTES_MAX};

pub use self::noise::Key;
use self::noise::{Receiver, Role, Sender};
use crate::lock;

/// A receipt that takes longer ends the link. The agent then measures the wait.
const RECEIPT_TIMEOUT: Duration = Duration::from_millis(100);
const POSITION_BYTES: usize = 24;
const _: () = assert!(POSITION_BYTES + RECENT_BYTES_MAX <= noise::CONTENT_BYTES_MAX);

/// The standby's end of a link.
pub struct StandbyEnd {
    sender: Sender,
    receiver: Receiver,
    confirmed: Option<Position>,
}

impl StandbyEnd {
    /// Blocks until the file server has proved that it has the key.
    pub fn accept(socket: TcpStream, key: &Key) -> io::Result<Self> {
        let (sender, receiver) = noise::handshake(socket, key, Role::Responder, None)?;
        Ok(Self { sender, receiver, confirmed: None })
    }

    /// Waits for the next records, and returns them with their position.
    pub fn receive(&mut self) -> io::Result<(Position, &[u8])> {
        split_position(self.receiver.receive()?)
    }

    /// Whether further records are here already, so that they can share a sync.
    pub fn has_more(&self) -> bool {
        self.receiver.has_message()
    }

    /// Confirms that the log is durable up to a position.
    pub fn confirm(&mut self, synced: Position) -> io::Result<()> {
        // Nobody would read a receipt that says nothing new.
        let is_new = self.confirmed.replace(synced) != Some(synced);
        if is_new { self.sender.send(&[&encode(synced)]) } else { Ok(()) }
    }
}

/// The half of the file server's end that sends.
pub(crate) struct Requests(Sender);

/// The half of the file server's end that receives.
pub(crate) struct Receipts {
    /// One fsync reads at a time, also for those that wait behind it.
    receiver: Mutex<Receiver>,
    synced: Mutex<Option<Position>>,
}

/// Blocks until the standby has proved that it has the key.
pub(crate) fn connect(socket: TcpStream, key: &Key) -> io::Result<(Requests, Receipts)> {
    let (sender, receiver) = noise::handshake(socket, key, Role::Initiator, Some(RECEIPT_TIMEOUT))?;
    Ok((Requests(sender), Receipts { receiver: Mutex::new(receiver), synced: Mutex::default() }))
}

impl Requests {
    /// Asks for a sync of these records, and of all before them. It never blocks. After an error, the link is closed.
    pub(crate) fn send(&mut self, at: Position, records: &[u8]) -> io::Result<()> {
        self.0.send(&[&encode(at), records])
    }
}

impl Receipts {
    /// The newest receipt.
    pub(crate) fn synced(&self) -> Option<Position> {
        *lock(&self.synced)
    }

    /// Waits until the standby has synced the log up to `end`. After an error, the link is closed.
    pub(crate) fn wait_for(&self, end: Position) -> io::Result<()> {
        let mut receiver = lock(&self.receiver);
        while self.synced() < Some(end) {
            let receipt = receiver.receive().and_then(split_position).map(|(synced, _)| synced);
            match receipt {
                Ok(synced) if synced.state == end.state => *lock(&self.synced) = Some(synced),
                // Only the agent knows whether another state continues this log.
                other => {
                    receiver.close();
                    return Err(other.err().unwrap_or(ErrorKind::InvalidData.into()));
                }
            }
        }
        Ok(())
    }
}

/// Epoch, number and offset, each little-endian.
fn encode(position: Position) -> [u8; POSITION_BYTES] {
    let numbers = [position.state.epoch, position.state.seq, position.offset].map(u64::to_le_bytes);
    *numbers.as_flattened().first_chunk().expect("three numbers have that length")
}

fn split_position(message: &[u8]) -> io::Result<(Position, &[u8])> {
    let numbers = message.as_chunks().0.first_chunk().ok_or(ErrorKind::InvalidData)?;
    let [epoch, seq, offset] = numbers.map(u64::from_le_bytes);
    Ok((Position { state: CkptId { epoch, seq }, offset }, &message[POSITION_BYTES..]))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, TcpListener};
    use std::thread;

    use super::*;

    fn at(seq: u64, offset: u64) -> Position {
        Position { state: CkptId { epoch: 1, seq }, offset }
    }

    fn sockets() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
    }

    /// Both ends, and the agent's handle of the socket.
    fn link() -> (Requests, Receipts, StandbyEnd, TcpStream) {
        let ((active, standby), key) = (sockets(), Key::random());
        let standby = thread::spawn(move || StandbyEnd::accept(standby, &key).unwrap());
        let (requests, receipts) = connect(active.try_clone().unwrap(), &key).unwrap();
        (requests, receipts, standby.join().unwrap(), active)
    }

    #[test]
    fn records_arrive_and_only_a_receipt_that_covers_them_ends_the_wait() {
        let (mut requests, receipts, mut standby, _) = link();
        let records = vec![7; RECENT_BYTES_MAX];
        requests.send(at(1, 5), &records).unwrap();
        assert_eq!(standby.receive().unwrap(), (at(1, 5), &records[..]));

        standby.confirm(at(1, 100)).unwrap();
        receipts.wait_for(at(1, 100)).unwrap();
        standby.confirm(at(1, 199)).unwrap();
        receipts.wait_for(at(1, 200)).unwrap_err();
        requests.send(at(1, 200), &[]).expect_err("a late receipt closes the link");
    }

    #[test]
    fn a_receipt_for_another_state_answers_nothing() {
        let (_requests, receipts, mut standby, _) = link();
        standby.confirm(at(2, 0)).unwrap();
        receipts.wait_for(at(1, 100)).unwrap_err();
        assert_eq!(receipts.synced(), None);
    }

    #[test]
    fn nothing_leaves_after_the_agent_has_closed_the_link() {
        let (mut requests, _receipts, _standby, socket) = link();
        socket.shutdown(Shutdown::Both).unwrap();
        requests.send(at(1, 0), &[]).unwrap_err();
    }

    #[test]
    fn a_peer_without_the_key_gets_no_link() {
        let (active, standby) = sockets();
        let standby = thread::spawn(move || StandbyEnd::accept(standby, &Key::random()).is_ok());
        assert!(connect(active, &Key::random()).is_err());
        assert!(!standby.join().unwrap());
    }

    #[test]
    fn records_are_encrypted_and_cannot_be_changed() {
        let ((active, mut near), (mut far, standby), key) = (sockets(), sockets(), Key::random());
        let standby = thread::spawn(move || StandbyEnd::accept(standby, &key).unwrap());
        let active = thread::spawn(move || connect(active, &key).unwrap());
        let take = |from: &mut TcpStream| {
            let mut length = [0; 2];
            from.read_exact(&mut length).unwrap();
            let mut message = vec![0; u16::from_be_bytes(length).into()];
            from.read_exact(&mut message).unwrap();
            [&length[..], &message].concat()
        };
        far.write_all(&take(&mut near)).unwrap();
        near.write_all(&take(&mut far)).unwrap();
        let ((mut requests, _receipts), mut standby) =
            (active.join().unwrap(), standby.join().unwrap());

        requests.send(at(1, 0), b"secret").unwrap();
        let mut message = take(&mut near);
        assert!(!message.windows(6).any(|it| it == b"secret"));
        message[2 + POSITION_BYTES] ^= 1;
        far.write_all(&message).unwrap();
        standby.receive().unwrap_err();
    }
}
