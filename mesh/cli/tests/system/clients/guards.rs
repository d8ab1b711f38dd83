//! What a board refuses to a client, and what a client refuses to a board.

use std::fs;
use std::path::Path;

use hedgerow::client::{ConnectOptions, Gateway, Profile};
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::trust::remote::{Request, SignedRequest, Task};
use hedgerow_network::swarm::client::{Dialled, dial};
use hedgerow_testkit::{Board, get};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::harness::program::{FailsWith as _, HEDGEROW};

/// More than the number of unauthenticated connections that a board keeps open.
const STRANGERS: usize = 40;

/// A connection, and the random number that the board has sent on it.
async fn connect(profile: &Profile) -> (Dialled, Vec<u8>) {
    let board = &profile.boards[0];
    let mut dialled = dial(board.node, &[board.addresses[0].to_string()]).await.unwrap();
    let random = dialled.line.receive(32).await.unwrap();
    (dialled, random)
}

/// Whether the board accepts an authentication request that is signed over these values.
async fn is_accepted(
    profile: &Profile,
    conn: &mut Dialled,
    (target, key, random, task): (NodeId, NodeId, &[u8], Task),
) -> bool {
    let operator = profile.operator().unwrap();
    let challenge = blake3::derive_key("hedgerow/client-challenge/1", &[&key.0, random].concat());
    let request = Signed::seal(&Request { target, challenge, task }, &operator.key).unwrap();
    let (operator, credential) = (operator.key.public(), operator.credential);
    let signed = codec::encode(&SignedRequest { operator, credential, request }).unwrap();
    conn.line.send(&signed).await.unwrap();
    let reply = conn.line.receive(1 << 16).await.unwrap();
    let names_the_board = reply.windows(7).any(|part| part == b"founder");
    assert_eq!(reply[0] == 1, names_the_board, "only a welcome tells about boards");
    names_the_board
}

async fn post(home: &Path, path: &str, length: usize, body: &str) -> String {
    let gateway = Gateway::new(home.to_owned(), ConnectOptions::default());
    let mut stream = gateway.open().await.unwrap();
    let request = format!("POST {path} HTTP/1.0\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn a_login_is_valid_on_one_connection_and_strangers_do_not_evict_a_client() {
    let founder = Board::founder(HEDGEROW);
    let client = founder.client();
    let profile = Profile::read(&client.home).unwrap();
    let board = profile.boards[0].node;
    let (other, earlier) = connect(&profile).await;
    for wrong in 0..4 {
        let (mut conn, random) = connect(&profile).await;
        let parts = match wrong {
            0 => (other.key, conn.key, &*random, Task::Control),
            1 => (board, other.key, &*random, Task::Control),
            2 => (board, conn.key, &*earlier, Task::Control),
            _ => (board, conn.key, &*random, Task::Status),
        };
        assert!(!is_accepted(&profile, &mut conn, parts).await, "part {wrong} is wrong");
    }
    let (mut conn, random) = connect(&profile).await;
    let parts = (board, conn.key, &*random, Task::Control);
    assert!(is_accepted(&profile, &mut conn, parts).await);
    let session = conn.line.into_session();
    let mut keepalives = session.accept().await.unwrap();

    let mut strangers = Vec::new();
    for _ in 0..STRANGERS {
        strangers.push(connect(&profile).await.0);
    }
    assert!(strangers[0].line.receive(0).await.is_err(), "the oldest stranger was evicted");
    keepalives.read_u8().await.unwrap();
    let (mut stream, mut answer) = (session.open().await.unwrap(), String::new());
    stream.write_all(b"GET /v1/version HTTP/1.0\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains("wire_max"), "{answer}");
}

#[tokio::test]
async fn a_client_names_no_path_and_takes_no_board_of_another_mesh() {
    let founder = Board::founder(HEDGEROW);
    let client = founder.client();
    let own = founder.home.display().to_string();
    let import = r#"{"import": {"files": {}, "contents": {}}}"#;
    for (path, body) in [
        ("/v1/image", &*own),
        ("/v1/files", &own),
        ("/v1/updates", import),
        ("/v1/data", "\"list\""),
        ("/v1/leave?force=true", ""),
    ] {
        let answer = post(&client.home, path, body.len(), body).await;
        assert!(answer.contains("not-for-clients"), "{path}: {answer}");
    }
    let answer = post(&client.home, "/v1/upload/image", 33 << 30, "").await;
    assert!(answer.contains("too-large"), "{answer}");
    let answer = post(&client.home, "/v1/upload/image", 4, "junk").await;
    assert!(answer.contains("\"image\"") && !answer.contains("/proc/"), "{answer}");
    assert!(get(&founder.home, "/v1/version").is_some());

    // The board accepts the client, but the board's credential is not from the root key that the client expects.
    let list = client.home.join("client.json");
    let mut known: Value = serde_json::from_slice(&fs::read(&list).unwrap()).unwrap();
    known["root"] = founder.id();
    fs::write(&list, known.to_string()).unwrap();
    client.try_json(&["ps"]).fails_with(3, "no-gateway", "not a board of this mesh");
}

#[test]
fn an_upload_does_not_fill_the_disk_of_the_gateway() {
    let Some(disk) = hedgerow_testkit::SmallDisk::tmpfs(32 * 1024) else { return };
    let mut founder = disk.board(HEDGEROW);
    founder.json(&["init", "home"]);
    founder.up("founder");
    let client = founder.client();
    let image = client.home.with_file_name("image.tar");
    fs::File::create(&image).unwrap().set_len(8 << 20).unwrap();
    let refused =
        client.try_json(&["run", "--image", image.to_str().unwrap()]).failure(1, "no-room");
    assert!(refused.contains("choose another board"), "{refused}");
}
