//! The memory limit and the link rate of a board in a `WeakMesh`.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use hedgerow_testkit::{Hardware, Lan, TIMEOUT};

use crate::{one_board, small, succeeds};

#[test]
fn a_process_that_exceeds_the_memory_is_killed() {
    let Some(mesh) = one_board(Hardware { memory_bytes: 48 << 20, ..small() }) else { return };
    let allocate = |mib: u32| format!("exec dd if=/dev/zero of=/dev/null count=1 bs={mib}M");
    succeeds(&mesh, &allocate(16));
    assert_eq!(mesh.shell(0, &allocate(96)).code, None);
}

#[test]
fn a_slow_link_delays_both_directions() {
    const BYTES: usize = 260_000;
    let Some(mesh) = one_board(Hardware { link_bits_per_second: 2_000_000, ..small() }) else {
        return;
    };
    mesh.lan.go_to(0);
    let listener = TcpListener::bind((Lan::address(0), 0)).unwrap();
    mesh.lan.go_to(1);
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (server, _) = listener.accept().unwrap();
    for (mut from, mut to) in [(&client, &server), (&server, &client)] {
        from.set_write_timeout(Some(TIMEOUT)).unwrap();
        to.set_read_timeout(Some(TIMEOUT)).unwrap();
        let start = Instant::now();
        thread::scope(|scope| {
            scope.spawn(move || from.write_all(&vec![0; BYTES]).unwrap());
            to.read_exact(&mut vec![0; BYTES]).unwrap();
        });
        assert!(start.elapsed() >= Duration::from_secs(1));
    }
}
