//! Delivers one message to a webhook or a command, with a timeout.
//!
//! The reason for a failure is sent to other boards. So it contains no address, no command and no text from the
//! receiver.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_sys::tasks::spawn_blocking;
use reqwest::Url;
use reqwest::redirect::Policy;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::message::{Message, Request};
use crate::base::child::Running;
use crate::base::settings::alerts::Receiver;

/// The longest time for one delivery.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a message has not arrived.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("the webhook has not answered within {} s", DELIVERY_TIMEOUT.as_secs())]
    WebhookTimeout,
    #[error("the webhook cannot be reached: {0}")]
    Unreachable(String),
    #[error("the webhook has answered {0}")]
    Refused(reqwest::StatusCode),
    #[error("the command cannot be run: {0}")]
    NotRun(#[from] io::Error),
    #[error("the command has ended with {0}; the log of the board has its errors")]
    Failed(std::process::ExitStatus),
    #[error("the command has not ended within {} s, and was killed", DELIVERY_TIMEOUT.as_secs())]
    CommandTimeout,
}

pub(super) async fn deliver(receiver: Receiver, message: Message) -> Result<(), DeliveryError> {
    match receiver {
        Receiver::Webhook { url, format, header } => {
            let Request { headers, body } = message.request(format);
            let post = async {
                let mut request = client(&url).await?.post(url.clone()).body(body);
                for (name, value) in headers {
                    request = request.header(name, value);
                }
                // The user's header replaces a default header with the same name.
                let request = request.headers(header.into_iter().collect());
                let status = request.send().await.map_err(|it| unreachable(&it, &url))?.status();
                if status.is_success() { Ok(()) } else { Err(DeliveryError::Refused(status)) }
            };
            timeout(DELIVERY_TIMEOUT, post).await.unwrap_or(Err(DeliveryError::WebhookTimeout))
        }
        Receiver::Command { program, arguments } => {
            let run = run(&program, &arguments, &message);
            timeout(DELIVERY_TIMEOUT, run).await.unwrap_or(Err(DeliveryError::CommandTimeout))
        }
    }
}

/// Checks that the network reaches a webhook, and sends nothing. Commands, and webhooks behind a proxy, always pass.
pub(super) async fn probe(receiver: Receiver) -> Result<(), DeliveryError> {
    let Receiver::Webhook { url, .. } = receiver else { return Ok(()) };
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|it| !it.is_empty());
    let proxies = [format!("{}_proxy", url.scheme()), "all_proxy".to_owned()];
    if proxies.iter().any(|it| is_set(it) || is_set(&it.to_uppercase())) {
        return Ok(());
    }
    let port = url.port_or_known_default().unwrap_or_default();
    let connect = async {
        // One address that hangs must not hide another one that works.
        let mut attempts = JoinSet::new();
        for address in lookup_host((host(&url), port)).await? {
            attempts.spawn(TcpStream::connect(address));
        }
        let mut error = io::Error::from(io::ErrorKind::AddrNotAvailable);
        while let Some(Ok(attempt)) = attempts.join_next().await {
            match attempt {
                Ok(_) => return Ok(()),
                Err(failed) => error = failed,
            }
        }
        Err::<(), io::Error>(error)
    };
    let connected = timeout(DELIVERY_TIMEOUT, connect).await;
    connected.map_err(|_| DeliveryError::WebhookTimeout)?.map_err(|error| unreachable(&error, &url))
}

fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Messages are rare, so no client and no certificates stay in memory.
async fn client(url: &Url) -> Result<reqwest::Client, DeliveryError> {
    let mut roots = RootCertStore::empty();
    if url.scheme() == "https" {
        let found = spawn_blocking(|| rustls_native_certs::load_native_certs().certs).await;
        roots.add_parsable_certificates(found.unwrap_or_default());
    }
    let tls = ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ))
    .with_safe_default_protocol_versions()
    .map_err(|error| unreachable(&error, url))?
    .with_root_certificates(roots)
    .with_no_client_auth();
    // A redirect would bring the token to another host.
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(Policy::none())
        .user_agent(concat!("hedgerow/", env!("CARGO_PKG_VERSION")));
    let host = host(url);
    let is_here = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    let builder = if is_here { builder.no_proxy() } else { builder };
    builder.build().map_err(|error| unreachable(&error, url))
}

/// The innermost cause is the most specific. Only an error of TLS has the host in it.
fn unreachable(error: &(dyn Error + 'static), url: &Url) -> DeliveryError {
    let cause = std::iter::successors(Some(error), |it| (*it).source()).last().unwrap_or(error);
    let text = cause.to_string().replace(url.as_str(), "its address");
    DeliveryError::Unreachable(text.replace(url.host_str().unwrap_or(url.as_str()), "its host"))
}

async fn run(program: &str, arguments: &[String], message: &Message) -> Result<(), DeliveryError> {
    let mut command = Running::command(program);
    command.args(arguments);
    command.envs([
        ("HEDGEROW_ALERT_STATE", message.state),
        ("HEDGEROW_ALERT_MESH", &message.mesh),
        ("HEDGEROW_ALERT_BOARD", &message.board),
        ("HEDGEROW_ALERT_TITLE", &message.title),
        ("HEDGEROW_ALERT_TEXT", &message.text),
    ]);
    command.stdin(Stdio::piped());
    let mut running = Running::start(command).await?;
    let input = running.0.stdin.take();
    let feed = async {
        if let Some(mut input) = input {
            // A command need not read its input.
            let _ = input.write_all((message.json() + "\n").as_bytes()).await;
        }
        std::future::pending().await
    };
    let status = tokio::select! {
        status = running.0.wait() => status?,
        never = feed => never,
    };
    if status.success() { Ok(()) } else { Err(DeliveryError::Failed(status)) }
}
