//! Typed requests and responses between the applications of two boards. Both travel as JSON.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hedgerow_network::publish::named::{Call, Calls, Channel, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::limit::{call_json, checked_name};
use super::route::{self, Target};
use super::{Caller, Mesh, MeshError, NodeId};
use crate::agent::Client;

/// An error of serde may quote the request.
const REASON_CHARS_MAX: usize = 500;

/// A [`Stream`](futures::Stream) of requests, each with its [`Responder`]; see [`Mesh::serve`]. It ends when this board
/// stops. Dropping it frees the name.
pub struct Requests<Req, Res> {
    calls: Calls,
    of: PhantomData<fn(Res) -> Req>,
}

/// Answers one request. If it is dropped, the caller gets [`MeshError::OutcomeUnknown`].
pub struct Responder<Res> {
    peer: NodeId,
    reply: oneshot::Sender<(Status, Vec<u8>)>,
    of: PhantomData<fn(Res)>,
}

impl Mesh {
    /// Takes the requests that members [send](Mesh::call) under this name. A request of another type fails at its caller.
    /// To return errors of your own, let `Res` be a `Result`.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use futures::StreamExt;
    ///
    /// let mut requests = mesh.serve::<u8, String>("valve")?;
    /// while let Some((percent, responder)) = requests.next().await {
    ///     let answer = format!("{percent} % open, for {}", responder.peer().short());
    ///     responder.send(&answer)?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::InvalidName`] or [`MeshError::InUse`].
    pub fn serve<Req, Res>(&self, name: &str) -> Result<Requests<Req, Res>, MeshError> {
        Requests::new(&self.client, checked_name(name)?)
            .ok_or_else(|| MeshError::InUse(name.to_owned()))
    }

    /// Sends a request to the application on a board, and waits for the response. Both are encrypted, and cross NATs. The
    /// board may be this one. [`Caller::call`] finds the board of a service.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh, barn: hedgerow::NodeId) -> anyhow::Result<()> {
    /// let answer: String = mesh.call(barn, "valve", &40, std::time::Duration::from_secs(2)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// A request arrives at most once. After [`MeshError::NotDelivered`] it has not arrived, and after
    /// [`MeshError::OutcomeUnknown`] it may have. That also holds for [`MeshError::Json`], which may be about the response.
    /// Also [`MeshError::Limit`].
    pub async fn call<Res: DeserializeOwned>(
        &self,
        board: NodeId,
        name: &str,
        request: &(impl Serialize + ?Sized),
        timeout: Duration,
    ) -> Result<Res, MeshError> {
        call(&self.client, Target::Board(board), checked_name(name)?, request, timeout, false).await
    }
}

impl Caller {
    /// As [`Mesh::call`], to the board that runs the service. A request that has not arrived goes to the next board, until
    /// the [timeout](Caller::timeout). The service needs no port: its `run` calls [`Mesh::serve`].
    ///
    /// # Errors
    /// As [`Mesh::call`].
    pub async fn call<Res: DeserializeOwned>(
        &self,
        name: &str,
        request: &(impl Serialize + ?Sized),
    ) -> Result<Res, MeshError> {
        let to = Target::Service(&self.service);
        call(&self.client, to, checked_name(name)?, request, self.timeout, false).await
    }
}

/// Sends a request, and decodes the response. `is_repeatable`: the request may arrive more than once.
pub(super) async fn call<Res: DeserializeOwned>(
    client: &Client,
    to: Target<'_>,
    name: &str,
    request: &(impl Serialize + ?Sized),
    timeout: Duration,
    is_repeatable: bool,
) -> Result<Res, MeshError> {
    let request = &call_json(request)?;
    let exchange = |_, channel: Channel| async move {
        match channel.call(name, request).await.map_err(route::broken)? {
            (Status::Ok, response) => Ok(response),
            (status, why) => Err(route::refusal(status, name, &why)),
        }
    };
    let response = route::send(client, to, timeout, is_repeatable, exchange).await?;

    let unreadable =
        |error| MeshError::Json(format!("the response of `{name}` cannot be read: {error}"));
    serde_json::from_slice(&response).map_err(unreadable)
}

impl<Req, Res> Requests<Req, Res> {
    pub(super) fn new(client: &Client, name: &str) -> Option<Self> {
        Some(Self { calls: client.tunnels().accept_calls(name)?, of: PhantomData })
    }
}

impl<Req: DeserializeOwned, Res> futures::Stream for Requests<Req, Res> {
    type Item = (Req, Responder<Res>);

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(Call { from: peer, body, reply, .. }) = ready!(self.calls.poll_next(cx)) {
            match serde_json::from_slice(&body) {
                Ok(request) => {
                    let responder = Responder { peer, reply, of: PhantomData };
                    return Poll::Ready(Some((request, responder)));
                }
                Err(error) => {
                    // The caller gets the error, and the application never sees this request.
                    let why: String = error.to_string().chars().take(REASON_CHARS_MAX).collect();
                    let _ = reply.send((Status::Unreadable, why.into()));
                }
            }
        }
        Poll::Ready(None)
    }
}

impl<Res: Serialize> Responder<Res> {
    /// The caller. It has proven its key.
    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Sends the response. It is no error if the caller has given up.
    ///
    /// # Errors
    /// [`MeshError::Json`] or [`MeshError::Limit`].
    pub fn send(self, response: &Res) -> Result<(), MeshError> {
        let _ = self.reply.send((Status::Ok, call_json(response)?));
        Ok(())
    }
}

impl<Req, Res> fmt::Debug for Requests<Req, Res> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Requests")
    }
}

impl<Res> fmt::Debug for Responder<Res> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Responder({})", self.peer.short())
    }
}
