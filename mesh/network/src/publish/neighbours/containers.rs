//! The agent's side of the supervisor socket. It sends the list of neighbours (instances that share a network), and
//! forwards the connections of the containers.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::neighbours::Neighbour;
use hedgerow_core::service::networks::are_neighbours;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::net::{TcpStream, UdpSocket, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::upstream;
use crate::publish::shares::Owner;
use crate::publish::supervisor_socket::{
    Answer, Descriptions, NeighbourView, Operation, Outgoing, SupervisorSocket, WITH_USAGE,
};
use crate::publish::{Picker, Task, Tunnels, tcp, udp};

/// The pause after the first poll for a supervisor, or the first failed request. Each further pause is twice as long.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
/// The longest pause between two polls for a supervisor. The supervisor's name server waits for the first list of
/// neighbours.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);
/// The longest time between two requests for the descriptions of a neighbour. There is no notification when its health
/// changes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of bytes of the descriptions of all neighbours. They must fit into a frame of the supervisor socket.
const DESCRIBED_BYTES_MAX: usize = 8 << 20;

type Described = watch::Sender<BTreeMap<String, Descriptions>>;

/// Serves each supervisor that the instance has on this board.
pub(super) async fn serve(tunnels: Arc<Tunnels>, instance: String) {
    let Some(folder) = (tunnels.local.folders)(&instance) else { return };
    let (mut pause, mut all) = (POLL_INTERVAL_MIN, tunnels.neighbours.all.subscribe());
    loop {
        if let Ok(Some(Answer { value, supervisor_socket, .. })) =
            SupervisorSocket::ask(&folder, &instance, Operation::Join).await
        {
            let _ended = tokio::try_join!(
                send_neighbours(&tunnels, &instance, &supervisor_socket, value),
                forward_calls(&tunnels, &instance, &supervisor_socket)
            );
            pause = POLL_INTERVAL_MIN;
        }
        // The start of an instance is a change, too.
        pause = match timeout(pause, all.changed()).await {
            Ok(_) => POLL_INTERVAL_MIN,
            Err(_) => (pause * 2).min(POLL_INTERVAL_MAX),
        };
    }
}

/// Tells the supervisor each change of its neighbours.
async fn send_neighbours(
    tunnels: &Arc<Tunnels>,
    instance: &str,
    supervisor_socket: &SupervisorSocket,
    wants_descriptions: bool,
) -> io::Result<()> {
    let (mut all, described) = (tunnels.neighbours.all.subscribe(), Described::default());
    let (mut descriptions, mut pollers, mut sent) = (described.subscribe(), BTreeMap::new(), None);
    loop {
        let neighbours = neighbours_of(&all.borrow_and_update(), instance);
        let is_neighbour = |name: &String| neighbours.iter().any(|it| it.instance == *name);
        pollers.retain(|name, _| is_neighbour(name));
        described.send_if_modified(|known| {
            known.retain(|name, _| is_neighbour(name));
            false
        });
        for other in neighbours.iter().filter(|it| wants_descriptions && it.process_ports.is_none())
        {
            let names = (instance.to_owned(), other.instance.clone());
            let poll = || Task::spawn(describe(tunnels.clone(), names, described.clone()));
            pollers.entry(other.instance.clone()).or_insert_with(poll);
        }
        let known = descriptions.borrow_and_update().clone();
        let list = |it: Neighbour| NeighbourView {
            descriptions: known.get(&it.instance).cloned().unwrap_or_default(),
            members: it.members.to_vec(),
            runs: it.target.is_some(),
            is_stopped: it.is_stopped,
            instance: it.instance,
            service: it.service,
        };
        let list = Some(neighbours.into_iter().map(list).collect::<Vec<_>>());
        if list != sent {
            supervisor_socket.send(&list, None).await?;
            sent = list;
        }
        tokio::select! {
            changed = all.changed() => changed.map_err(io::Error::other)?,
            _ = descriptions.changed() => {}
        }
    }
}

/// The other instances that share a network with this one.
fn neighbours_of(all: &[Neighbour], instance: &str) -> Vec<Neighbour> {
    let Some(own) = all.iter().find(|it| it.instance == instance) else { return Vec::new() };
    let is_neighbour =
        |it: &&Neighbour| it.instance != instance && are_neighbours(&own.members, &it.members);
    all.iter().filter(is_neighbour).cloned().collect()
}

/// Polls the descriptions of one neighbour. The interval is short after each start or move of the neighbour.
async fn describe(tunnels: Arc<Tunnels>, (own, other): (String, String), described: Described) {
    let (mut upstream, mut pause) = (upstream(&tunnels, other.clone(), None), POLL_INTERVAL_MIN);
    loop {
        let route = upstream.routes().pop();
        let poll = async {
            let Some(route) = &route else { return std::future::pending().await };
            if let Ok(descriptions) = tunnels.describe(&own, route, false).await {
                described.send_if_modified(|known| store(known, &other, descriptions));
            }
            sleep(pause).await;
        };
        pause = tokio::select! {
            () = poll => (pause * 2).min(REFRESH_INTERVAL),
            () = upstream.moved(route.as_ref()) => POLL_INTERVAL_MIN,
        };
    }
}

/// Stores the descriptions of a neighbour if they have changed and are within the size limit. Returns whether `known`
/// has changed.
fn store(known: &mut BTreeMap<String, Descriptions>, instance: &str, new: Descriptions) -> bool {
    if known.get(instance) == Some(&new) {
        return false;
    }
    let had = known.remove(instance).is_some();
    let fits = serde_json::to_vec(&(&known, &new)).is_ok_and(|it| it.len() <= DESCRIBED_BYTES_MAX);
    known.extend(fits.then(|| (instance.to_owned(), new)));
    had || fits
}

/// Answers [`Outgoing::usage_of`].
async fn send_usage(
    tunnels: Arc<Tunnels>,
    (own, other): (String, String),
    socket: OwnedFd,
) -> io::Result<()> {
    let supervisor = SupervisorSocket::new(UnixStream::from_std(socket.into())?)?;
    let permit = tunnels.calls.try_acquire(Owner::new(&own, WITH_USAGE, None));
    let _permit = permit.ok_or(io::ErrorKind::QuotaExceeded)?;
    let route = upstream(&tunnels, other, None).routes().pop().ok_or(io::ErrorKind::NotFound)?;
    supervisor.send(&tunnels.describe(&own, &route, true).await?, None).await
}

/// Forwards the connections that the supervisor passes to the agent. A connection for which there is no capacity is
/// closed.
async fn forward_calls(
    tunnels: &Arc<Tunnels>,
    own: &str,
    supervisor_socket: &SupervisorSocket,
) -> io::Result<()> {
    let mut calls = JoinSet::new();
    let error = loop {
        let (Outgoing { instance, visit: neighbour_call, datagrams }, socket) =
            match supervisor_socket.receive().await {
                Ok(received) => received,
                Err(error) => break error,
            };
        while calls.try_join_next().is_some() {}
        let Some(socket) = socket else { continue };
        if neighbour_call.network == WITH_USAGE {
            calls.spawn_boxed(send_usage(tunnels.clone(), (own.to_owned(), instance), socket));
            continue;
        }
        let (upstream, tunnels) =
            (upstream(tunnels, instance, Some(neighbour_call)), tunnels.clone());
        calls.spawn_boxed(async move {
            if let Some(first) = datagrams {
                udp::forward(UdpSocket::from_std(socket.into())?, &first, upstream).await?;
            } else {
                let client = TcpStream::from_std(socket.into())?;
                let permit = tunnels.calls.try_acquire(upstream.owner(None));
                let _permit = permit.ok_or(io::ErrorKind::QuotaExceeded)?;
                tcp::forward(client, upstream, &Picker::default(), &Default::default()).await;
            }
            io::Result::Ok(())
        });
    };
    // The last bytes of a container that has ended may still be in flight. The tasks end by themselves.
    calls.detach_all();
    Err(error)
}
