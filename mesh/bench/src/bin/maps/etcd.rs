//! Three members of etcd with their default settings, and a gRPC client that talks to the leader.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::load::Load;

pub struct Etcd {
    members: Vec<Child>,
    client: SendRequest<Bytes>,
    _folder: TempDir,
}

impl Etcd {
    pub async fn start() -> Result<Self> {
        let folder = TempDir::new()?;
        let listeners =
            (0..6).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let addresses = listeners.into_iter().map(|it| Ok(it.local_addr()?.to_string()));
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        let (clients, peers) = addresses.split_at(3);
        let cluster =
            Vec::from_iter((0..3).map(|index| format!("m{index}=http://{}", peers[index])));

        let mut members = Vec::new();
        for (index, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let mut command = Command::new("etcd");
            command.args([
                format!("--name=m{index}"),
                format!("--initial-cluster={}", cluster.join(",")),
            ]);
            command.args(
                ["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://{client}")),
            );
            command.args(
                ["listen", "initial-advertise"].map(|it| format!("--{it}-peer-urls=http://{peer}")),
            );
            command.current_dir(&folder).stderr(Stdio::null()).kill_on_drop(true);
            members.push(command.spawn().context("cannot start `etcd`: install it")?);
        }

        let socket = TcpStream::connect(find_leader(clients).await?).await?;
        socket.set_nodelay(true)?;
        let (client, connection) = h2::client::handshake(socket).await?;
        tokio::spawn(connection);
        Ok(Self { members, client, _folder: folder })
    }

    pub async fn put(&self, load: Load) -> Result<u64> {
        load.run(async |key, value| put(self.client.clone(), &key, &value).await).await
    }

    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().filter_map(Child::id).collect()
    }
}

async fn find_leader(addresses: &[String]) -> Result<&str> {
    for address in addresses.iter().cycle().take(300) {
        let mut metrics = String::new();
        if let Ok(mut socket) = TcpStream::connect(address).await {
            socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
            let _ =
                tokio::time::timeout(Duration::from_secs(5), socket.read_to_string(&mut metrics))
                    .await;
        }
        if metrics.contains("\netcd_server_is_leader 1") {
            return Ok(address);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    bail!("etcd has elected no leader")
}

/// One call of `KV.Put`. Its message is so simple that it needs no code generator: two fields of less than 128 bytes.
async fn put(client: SendRequest<Bytes>, key: &str, value: &str) -> Result<()> {
    let fields =
        [&[0x0a, key.len() as u8], key.as_bytes(), &[0x12, value.len() as u8], value.as_bytes()]
            .concat();
    let message = [&[0][..], &(fields.len() as u32).to_be_bytes(), &fields].concat();
    let request = http::Request::post("http://etcd/etcdserverpb.KV/Put")
        .header("content-type", "application/grpc")
        .header("te", "trailers");

    let (response, mut body) = client.ready().await?.send_request(request.body(())?, false)?;
    body.send_data(message.into(), true)?;
    let mut body = response.await?.into_body();
    while let Some(piece) = body.data().await {
        body.flow_control().release_capacity(piece?.len())?;
    }

    let trailers = body.trailers().await?.unwrap_or_default();
    ensure!(trailers.get("grpc-status").is_some_and(|it| it == "0"), "etcd answers {trailers:?}");
    Ok(())
}
