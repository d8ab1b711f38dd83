//! iroh on loopback, without relays and discovery. Its port mapper is not compiled in.

use anyhow::{Context as _, Result};
use iroh::endpoint::{Connection, presets};
use iroh::{Endpoint, EndpointAddr, RelayMode};
use tokio::io::{AsyncRead, AsyncWrite, join};

use crate::calls::{Link, count};

const ALPN: &[u8] = b"bench";
const CALL_BYTES_MAX: usize = 1024;

pub struct Iroh {
    calls: Connection,
    streams: Connection,
    _endpoints: [Endpoint; 2],
}

impl Link for Iroh {
    async fn start() -> Result<Self> {
        let endpoints = [bind().await?, bind().await?];
        let (calls, server) = connect(&endpoints).await?;
        tokio::spawn(async move {
            while let Ok((mut to, mut from)) = server.accept_bi().await {
                to.write_all(&from.read_to_end(CALL_BYTES_MAX).await?).await?;
                to.finish()?;
            }
            anyhow::Ok(())
        });
        let (streams, server) = connect(&endpoints).await?;
        tokio::spawn(async move {
            while let Ok((to, from)) = server.accept_bi().await {
                count(join(from, to)).await?;
            }
            anyhow::Ok(())
        });
        Ok(Self { calls, streams, _endpoints: endpoints })
    }

    async fn call(&self, request: &str) -> Result<String> {
        let (mut to, mut from) = self.calls.open_bi().await?;
        to.write_all(request.as_bytes()).await?;
        to.finish()?;
        Ok(String::from_utf8(from.read_to_end(CALL_BYTES_MAX).await?)?)
    }

    async fn open(&self) -> Result<impl AsyncRead + AsyncWrite + Unpin> {
        let (to, from) = self.streams.open_bi().await?;
        Ok(join(from, to))
    }
}

async fn bind() -> Result<Endpoint> {
    let builder = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Disabled)
        .clear_ip_transports()
        .bind_addr("127.0.0.1:0")?;
    Ok(builder.alpns(vec![ALPN.to_vec()]).bind().await?)
}

async fn connect([client, server]: &[Endpoint; 2]) -> Result<(Connection, Connection)> {
    let address = EndpointAddr::new(server.id()).with_ip_addr(server.bound_sockets()[0]);
    let near = async { Ok(client.connect(address, ALPN).await?) };
    let far = async { Ok(server.accept().await.context("the server is closed")?.await?) };
    tokio::try_join!(near, far)
}
