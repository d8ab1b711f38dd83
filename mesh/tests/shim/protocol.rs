//! A faulty agent delays neither the shim's deadline nor other agents.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use hedgerow::clock;
use hedgerow::workload::client::{ClientError, Connection};
use hedgerow::workload::handle::{ANSWER_WAIT, Handle};
use hedgerow::workload::process::Runtime;
use hedgerow::workload::wire::{Cause, Reply, Request};

use crate::support::*;

fn raw(handle: &Handle) -> UnixStream {
    let stream = UnixStream::connect(handle.files().socket()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

fn hung_up(stream: &mut UnixStream) -> bool {
    // An error means that the shim closed the connection without reading everything.
    matches!(stream.read(&mut [0; 1]), Ok(0) | Err(_))
}

#[test]
fn an_agent_without_a_greeting_or_with_an_unknown_message_is_disconnected() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");

    let mut no_hello = raw(&handle);
    send_json(&no_hello, r#"{"id":4,"request":{"do":"kill"}}"#);
    assert_eq!(
        receive(&no_hello),
        r#"{"reply":{"id":4,"reply":{"is":"refused","why":"hello_first"}}}"#
    );
    assert!(hung_up(&mut no_hello));

    let mut too_old = raw(&handle);
    send_json(&too_old, r#"{"id":1,"request":{"do":"hello","version":0}}"#);
    assert!(receive(&too_old).contains(r#""why":"version","oldest":1,"newest":1"#));
    assert!(hung_up(&mut too_old));

    let mut oversize = raw(&handle);
    oversize.write_all(&u32::MAX.to_le_bytes()).unwrap();
    assert!(receive(&oversize).contains("malformed"));
    assert!(hung_up(&mut oversize));

    let newer = raw(&handle);
    send_json(&newer, r#"{"id":1,"request":{"do":"hello","version":9}}"#);
    assert_eq!(receive(&newer), r#"{"reply":{"id":1,"reply":{"is":"welcome","version":1}}}"#);
    send_json(&newer, r#"{"id":2,"request":{"do":"levitate"}}"#);
    assert!(
        receive(&newer)
            .starts_with(r#"{"reply":{"id":2,"reply":{"is":"refused","why":"malformed""#)
    );
    send_json(&newer, r#"{"id":3,"request":{"do":"status"}}"#);
    assert!(receive(&newer).contains(r#""phase":"running""#), "the shim still answers this agent");

    assert!(handle.status().is_ok());
}

#[test]
fn the_ninth_agent_is_refused() {
    let board = Board::new();
    let handle = board.start("exec sleep 1000");
    let others: Vec<Connection> =
        (0..7).map(|_| Connection::open(handle.files(), ANSWER_WAIT).unwrap()).collect();
    let ninth = Connection::open(handle.files(), ANSWER_WAIT);
    assert!(matches!(ninth, Err(ClientError::HungUp { .. })), "{ninth:?}");
    drop(others);
}

#[test]
fn an_agent_that_does_not_read_is_dropped_and_delays_nothing() {
    let board = Board::new();
    let until = clock::now_ns() + LEASE;
    let mut handle = board.runtime.start(&board.instance("exec sleep 1000"), until).unwrap();
    let mut non_reader = Connection::open(handle.files(), ANSWER_WAIT).unwrap();
    // Sends requests until the replies fill the socket and the buffer of the shim.
    let dropped = (0..20_000).any(|_| match non_reader.send(Request::Status) {
        Ok(_) => false,
        Err(ClientError::Full { .. }) => {
            sleep_until(clock::now_ns() + MS);
            false
        }
        Err(_) => true,
    });
    assert!(dropped, "the shim never dropped the agent");
    let exit = wait_exit(&mut handle);
    assert_eq!((exit.cause, exit.bound_broken_ns), (Cause::Fenced, None));
    assert!(exit.at_ns < until);
}

#[test]
fn replies_have_the_id_of_their_call() {
    let board = Board::new();
    let mut handle = board.start("exec sleep 1000");
    let connection = handle.connection();
    let first = connection.send(Request::Status).unwrap();
    let second = connection.send(Request::Extend { until: 1 }).unwrap();
    assert_ne!(first, second);
    assert!(matches!(connection.call(Request::Thaw, TIMEOUT).unwrap(), Reply::Ok));
    assert_eq!(connection.version(), 1);
}
