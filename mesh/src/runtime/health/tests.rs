//! The task with services that answer well, badly, late and not at all.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::trust::record::Name;
use rustix::event::{EventfdFlags, eventfd};

use super::*;

/// More time than any check here needs on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

fn health(check: Check) -> Health {
    Health { check, every_ms: 100, timeout_ms: 20_000, fail_after: 2, grace_ms: 0 }
}

fn http(port: u16) -> Check {
    Check::Http { port: LocalPort::Number(port), path: Text::capped("/healthz?deep=1") }
}

/// The next verdict about a service.
fn verdict(checks: &Checks) -> Verdict {
    checks.verdicts.recv_timeout(TIMEOUT).expect("a verdict")
}

fn start(health: &Health, is_frozen: &Arc<AtomicBool>) -> Checks {
    let wake = Arc::new(eventfd(0, EventfdFlags::NONBLOCK).unwrap());
    let ports = List::capped([(Name::capped("web"), 1)]);
    Checks::start(&Handle::current(), health, Target::on_board(ports), is_frozen.clone(), wake)
        .expect("a check")
}

/// A service that gives these answers, one for each connection, and ends.
fn answers(all: &'static [&'static str]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for answer in all {
            let (mut client, _) = listener.accept().unwrap();
            let (mut request, mut bytes) = (Vec::new(), [0; 512]);
            while !request.ends_with(b"\r\n\r\n") {
                let count = client.read(&mut bytes).unwrap();
                assert!(count > 0, "the request is whole");
                request.extend_from_slice(&bytes[..count]);
            }
            assert!(request.starts_with(b"GET /healthz?deep=1 HTTP/1.1\r\n"), "{request:?}");
            client.write_all(answer.as_bytes()).unwrap();
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_works_until_it_has_failed_several_times_in_a_row() {
    let (healthy, unhealthy) =
        ("HTTP/1.1 204 No Content\r\n\r\n", "HTTP/1.1 503 Overloaded\r\n\r\n");
    let port = answers(Box::leak(Box::new([
        unhealthy, healthy, unhealthy, healthy, unhealthy, unhealthy,
    ])));
    let checks = start(&health(http(port)), &Arc::default());
    assert_eq!(verdict(&checks), Verdict::Works);
    let Verdict::Fails(why) = verdict(&checks) else { panic!("it works") };
    assert_eq!(why, format!("http://127.0.0.1:{port}/healthz?deep=1: the answer has status 503"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_failure_is_reported() {
    let failure_of = |port| async move {
        match verdict(&start(&health(http(port)), &Arc::default())) {
            Verdict::Fails(why) => why,
            Verdict::Works => panic!("it works"),
        }
    };
    assert!(
        failure_of(answers(&["", ""])).await.ends_with(": the connection ended without an answer")
    );
    let other = failure_of(answers(&["SSH-2.0-x\r\n", "SSH-2.0-x\r\n"])).await;
    assert!(other.ends_with(": the answer is not HTTP: SSH-2.0-x"), "{other}");
    // It listens, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent.local_addr().unwrap().port();
    let impatient = Health { timeout_ms: 200, ..health(http(port)) };
    let late = verdict(&start(&impatient, &Arc::default()));
    assert_eq!(late, Verdict::Fails(format!("port {port} did not answer within 200ms")));
    drop(silent);
    let closed = failure_of(port).await;
    assert!(closed.starts_with(&format!("port {port} does not accept connections")), "{closed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_accepts_connections_is_enough_for_tcp() {
    let listener = TcpListener::bind("[::1]:0").unwrap();
    let port = LocalPort::Number(listener.local_addr().unwrap().port());
    let checks = start(&health(Check::Tcp(port)), &Arc::default());
    assert_eq!(verdict(&checks), Verdict::Works);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_of_a_service_that_is_frozen_does_not_run() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let frozen = Arc::new(AtomicBool::new(true));
    let checks = start(&Health { timeout_ms: 200, fail_after: 1, ..health(http(port)) }, &frozen);
    let (_client, _) = listener.accept().unwrap();
    // If frozen time counted, the verdict would come after 0.2 s.
    let early = checks.verdicts.recv_timeout(Duration::from_secs(1));
    assert!(early.is_err(), "{early:?}");
    frozen.store(false, Ordering::Release);
    assert!(matches!(verdict(&checks), Verdict::Fails(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_do_not_count_while_a_service_starts() {
    let port = answers(&["x\n", "x\n", "x\n", "x\n", "HTTP/1.0 200 OK\r\n\r\n"]);
    let tolerant = Health { grace_ms: u32::MAX, ..health(http(port)) };
    let checks = start(&tolerant, &Arc::default());
    assert_eq!(verdict(&checks), Verdict::Works);
    // After the first good answer, failures count.
    assert!(matches!(verdict(&checks), Verdict::Fails(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_line_is_enough_even_if_the_rest_is_not_http() {
    for answer in [
        &["HTTP/1.1 200 OK\n"],
        &["HTTP/1.1 200 OK"],
        &["HTTP/2 200\r\n\r\n"],
        &["HTTP/1.1 200 OK\r\nall is well\r\n"],
        &["HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nok"],
    ] {
        let port = answers(answer);
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let result = http::get(stream, port, "/healthz?deep=1").await;
        assert!(result.is_ok(), "{answer:?}: {result:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_line_is_enough_even_if_the_connection_stays_open() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let task = tokio::spawn(http::get(stream, 80, "/"));
    let mut client = listener.accept().unwrap().0;
    client.read_exact(&mut [0; 3]).unwrap();
    client.write_all(b"HTTP/1.1 200 OK\n").unwrap();
    tokio::time::timeout(TIMEOUT, task).await.unwrap().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_has_these_bytes() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let task = tokio::spawn(http::get(stream, 80, "/a%20b?q={\"x\"}<[|^\\]>`"));
    let expected = "GET /a%20b?q={%22x%22}%3C[|^\\]%3E%60 HTTP/1.1\r\nHost: 127.0.0.1:80\r\n\
                    User-Agent: hedgerow\r\nAccept: */*\r\nConnection: close\r\n\r\n";
    let (mut client, mut request) = (listener.accept().unwrap().0, vec![0; expected.len()]);
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.read_exact(&mut request).unwrap();
    assert_eq!(String::from_utf8_lossy(&request), expected);
    drop(client);
    assert!(matches!(task.await.unwrap(), Err(HttpError::NoAnswer)));
}
