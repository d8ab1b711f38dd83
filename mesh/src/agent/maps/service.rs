//! The hosted service of the maps. It answers only with what is committed, and only within its lease.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::service::order::Instance;
use hedgerow_core::trust::record::Name;
use hedgerow_network::publish::named::{Call, Status};
use hedgerow_sys::clock::now_ns;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::table::{Encoded, Leader, Table};
use super::{NAME, POLL_TIME, Request, Response, SERVICE};
use crate::agent::Client;
use crate::hosted::{Active, BoxFuture, Checkpoint, Fault, Hosted};
use crate::runtime::hosts::Hosts;

const LEASE_MS_MAX: u32 = 60_000;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Versions of a new epoch begin at its number times 2^32. So they also rise after a return to an older state.
const EPOCH_SHIFT: u32 = 32;

struct Maps {
    client: Client,
    /// Only the tasks of `run` change it. They share one thread at a time.
    table: watch::Sender<Table>,
    committed: watch::Sender<u64>,
    /// The version of the last checkpoint.
    saved: AtomicU64,
    encoded: Mutex<Encoded>,
    /// When each leadership ends.
    deadlines: Mutex<BTreeMap<String, Time>>,
}

impl Client {
    /// Lets this board run the service. That costs nothing until a board uses a map.
    pub(in crate::agent) fn host_maps(&self, hosts: &Hosts) {
        let client = self.clone();
        hosts.register_built_in(SERVICE, &self.home, move |from| {
            let (client, table) = (client.clone(), watch::Sender::new(Table::restore(from)?));
            let (committed, saved, encoded, deadlines) = Default::default();
            Ok(Arc::new(Maps { client, table, committed, saved, encoded, deadlines }))
        });
    }
}

impl Hosted for Maps {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        let table = self.table.borrow().clone();
        table
            .save(&mut lock(&self.encoded), out)
            .map(|()| self.saved.store(table.version, Ordering::SeqCst))
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        let calls = self.client.tunnels.accept_calls(NAME);
        Box::pin(async move {
            let mut calls = calls.ok_or("its former run has not ended yet")?;
            // The restored state may be on this board alone, so it needs a commit, too.
            self.table
                .send_modify(|it| it.version = it.version.max(ctx.epoch() << EPOCH_SHIFT) + 1);
            // The former run may have renewed each leadership at its last moment (rule `leases-outlive-takeovers`).
            let table = self.table.borrow().clone();
            table.leaderships().for_each(|name| self.extend(name));
            drop(table);
            ctx.spawn(self.clone().commit_changes(ctx.clone()));
            loop {
                tokio::select! {
                    biased;
                    () = ctx.fenced() => return Ok(()),
                    Some(call) = poll_fn(|cx| calls.poll_next(cx)) => ctx.spawn(self.clone().serve(call, ctx.clone())),
                }
            }
        })
    }
}

impl Maps {
    async fn serve(self: Arc<Self>, Call { from, body, mut reply, .. }: Call, ctx: Active) {
        let request = match serde_json::from_slice(&body) {
            Ok(request) => request,
            Err(error) => return drop(reply.send((Status::Unreadable, error.to_string().into()))),
        };
        let response = tokio::select! {
            response = self.answer(from, request) => response,
            () = reply.closed() => None,
        };
        // After a stall, another board may have changed the maps already.
        if let Some(response) = response.filter(|_| !ctx.lease().left.is_zero()) {
            let _ = reply.send((Status::Ok, serde_json::to_vec(&response).unwrap_or_default()));
        }
    }

    async fn answer(&self, from: NodeId, request: Request) -> Option<Response> {
        let response = match request {
            Request::Get { key, unless } => {
                self.wait(POLL_TIME, |table| Some(table.version_of(&key)) != unless).await;
                let found = self.table.borrow().get(&key).cloned();
                match found {
                    Some(it) if it.version <= *self.committed.borrow() => {
                        return Some(Response::Value(it));
                    }
                    found => Response::Value(found.unwrap_or_default()),
                }
            }
            Request::Write { id, key, json, expected } => {
                self.change(|it| it.write((from, id), key, json, expected))?
            }
            Request::Acquire { name, candidate, lease_ms } => {
                self.acquire(&name, Leader { candidate, lease_ms: lease_ms.min(LEASE_MS_MAX) })
                    .await
            }
            // The epoch was committed before its leader learned it. So a renewal needs no standby.
            Request::Renew { name, epoch } => {
                let is_current = self.leader(&name).is_some_and(|it| it.1 == epoch);
                return Some(
                    is_current
                        .then(|| self.extend(&name))
                        .map_or(Response::Conflict, |()| Response::Done(epoch)),
                );
            }
            Request::Release { name, candidate } => {
                if self.leader(&name).is_some_and(|it| it.0.candidate == candidate) {
                    lock(&self.deadlines).remove(&name);
                    self.change(|it| it.set_leader(&name, None));
                }
                return Some(Response::Done(0));
            }
        };
        let version = self.table.borrow().version;
        self.committed.subscribe().wait_for(|it| *it >= version).await.ok()?;
        Some(response)
    }

    async fn acquire(&self, name: &str, new: Leader) -> Response {
        let now = Time(now_ns());
        lock(&self.deadlines).retain(|name, until| {
            *until > now || self.change(|it| it.set_leader(name, None)).is_none()
        });
        let epoch = match self.leader(name) {
            None => self.change(|it| it.set_leader(name, Some(new))),
            Some((known, epoch)) if known.candidate == new.candidate => Some(epoch),
            Some(_) => {
                let left = lock(&self.deadlines).get(name).map(|until| until.since(now));
                self.wait(POLL_TIME.min(left.unwrap_or_default()), |it| it.leader(name).is_none())
                    .await;
                return Response::Conflict;
            }
        };
        self.extend(name);
        epoch.map_or(Response::Full, Response::Done)
    }

    fn leader(&self, name: &str) -> Option<(Leader, u64)> {
        self.table.borrow().leader(name)
    }

    fn extend(&self, name: &str) {
        let lease = self.leader(name).map(|it| Duration::from_millis(it.0.lease_ms.into()));
        lock(&self.deadlines).extend(lease.map(|it| (name.to_owned(), Time(now_ns()) + it)));
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table) -> Option<T>) -> Option<T> {
        let mut result = None;
        self.table.send_modify(|table| result = change(table));
        result
    }

    async fn wait(&self, longest: Duration, is_done: impl Fn(&Table) -> bool) {
        let _ = timeout(longest, self.table.subscribe().wait_for(is_done)).await;
    }

    /// One commit covers all changes that have waited for it.
    async fn commit_changes(self: Arc<Self>, ctx: Active) {
        let mut table = self.table.subscribe();
        while let Ok(version) =
            table.wait_for(|it| it.version > *self.committed.borrow()).await.map(|it| it.version)
        {
            match self.commit(&ctx, version).await {
                true => drop(self.committed.send_replace(version)),
                false => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Where no other board could ever be the standby, the own disk must do. A board that joins later copies this state.
    async fn commit(&self, ctx: &Active, version: u64) -> bool {
        if !self.is_alone().await {
            return ctx.commit().await.is_ok();
        }
        let capture = Command::Capture(Instance { service: Name::capped(SERVICE), ordinal: 0 });
        let reply = self.client.ask(capture).await;
        // The node captures nothing for an instance that is starting or ending.
        reply.is_ok_and(|it| !matches!(it, Reply::Error(_)))
            && self.saved.load(Ordering::SeqCst) >= version
            && self.is_alone().await
    }

    async fn is_alone(&self) -> bool {
        let has_others = self.client.query(|_, node| {
            let mut others = node.members().iter().filter(|it| *it.0 != node.id());
            others.any(|(id, it)| it.record.board.can_hold_maps() && !node.members().has_left(id))
        });
        matches!(has_others.await, Ok(false))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
