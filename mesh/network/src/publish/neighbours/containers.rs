//! The agent's side of a supervisor's door: tells it the neighbours, and carries the calls of its containers.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::interface::neighbours::Neighbour;
use hedgerow_core::service::networks::are_neighbours;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::way;
use crate::publish::door::{Answer, Descriptions, Door, Outgoing, Seen, Wish};
use crate::publish::{Picker, Task, Tunnels, tcp, udp};

/// The pause after the first look for a supervisor, or the first failed question. Each further pause is twice as long.
const LOOK_SOON: Duration = Duration::from_millis(25);
/// The longest pause between two looks for a supervisor. Its name server waits for the first news.
const LOOK_LATE: Duration = Duration::from_millis(400);
/// The longest time between two questions for the descriptions of a neighbour. Its health changes without a report.
const DESCRIBE_AGAIN: Duration = Duration::from_secs(2);
/// The most bytes of the descriptions of all neighbours. They must fit into a frame of the door.
const DESCRIBED_BYTES_MAX: usize = 8 << 20;

type Described = watch::Sender<BTreeMap<String, Descriptions>>;

/// Serves each supervisor that the instance has on this board.
pub(super) async fn serve(tunnels: Arc<Tunnels>, instance: String) {
    let Some(folder) = (tunnels.local.folders)(&instance) else { return };
    let (mut pause, mut all) = (LOOK_SOON, tunnels.neighbours.all.subscribe());
    loop {
        if let Ok(Some(Answer { value, door, .. })) =
            Door::ask(&folder, &instance, Wish::Join).await
        {
            let _ended =
                tokio::try_join!(tell(&tunnels, &instance, &door, value), carry(&tunnels, &door));
            pause = LOOK_SOON;
        }
        // The start of an instance is a change, too.
        pause = match timeout(pause, all.changed()).await {
            Ok(_) => LOOK_SOON,
            Err(_) => (pause * 2).min(LOOK_LATE),
        };
    }
}

/// Tells the supervisor each change of its neighbours.
async fn tell(
    tunnels: &Arc<Tunnels>,
    instance: &str,
    door: &Door,
    describes: bool,
) -> io::Result<()> {
    let (mut all, described) = (tunnels.neighbours.all.subscribe(), Described::default());
    let (mut descriptions, mut askers, mut told) = (described.subscribe(), BTreeMap::new(), None);
    loop {
        let near = near(&all.borrow_and_update(), instance);
        let is_near = |name: &String| near.iter().any(|it| it.instance == *name);
        askers.retain(|name, _| is_near(name));
        described.send_if_modified(|known| {
            known.retain(|name, _| is_near(name));
            false
        });
        for other in near.iter().filter(|it| describes && it.process_ports.is_none()) {
            let names = (instance.to_owned(), other.instance.clone());
            let ask = || Task::spawn(describe(tunnels.clone(), names, described.clone()));
            askers.entry(other.instance.clone()).or_insert_with(ask);
        }
        let known = descriptions.borrow_and_update().clone();
        let seen = |it: Neighbour| Seen {
            descriptions: known.get(&it.instance).cloned().unwrap_or_default(),
            members: it.members.to_vec(),
            runs: it.target.is_some(),
            is_stopped: it.is_stopped,
            instance: it.instance,
            service: it.service,
        };
        let seen = Some(near.into_iter().map(seen).collect::<Vec<_>>());
        if seen != told {
            door.send(&seen, None).await?;
            told = seen;
        }
        tokio::select! {
            changed = all.changed() => changed.map_err(io::Error::other)?,
            _ = descriptions.changed() => {}
        }
    }
}

/// The other instances that share a network with this one.
fn near(all: &[Neighbour], instance: &str) -> Vec<Neighbour> {
    let Some(own) = all.iter().find(|it| it.instance == instance) else { return Vec::new() };
    let is_near =
        |it: &&Neighbour| it.instance != instance && are_neighbours(&own.members, &it.members);
    all.iter().filter(is_near).cloned().collect()
}

/// Keeps the descriptions of one neighbour current. It asks often after each start or move of the neighbour.
async fn describe(tunnels: Arc<Tunnels>, (own, other): (String, String), described: Described) {
    let (mut way, mut pause) = (way(&tunnels, other.clone(), None), LOOK_SOON);
    loop {
        let route = way.routes().pop();
        let ask = async {
            let Some(route) = &route else { return std::future::pending().await };
            if let Ok(descriptions) = tunnels.describe(&own, route).await {
                described.send_if_modified(|known| keep(known, &other, descriptions));
            }
            sleep(pause).await;
        };
        pause = tokio::select! {
            () = ask => (pause * 2).min(DESCRIBE_AGAIN),
            () = way.moved(route.as_ref()) => LOOK_SOON,
        };
    }
}

/// Keeps the descriptions of a neighbour if they are news, and fit. Returns whether `known` has changed.
fn keep(known: &mut BTreeMap<String, Descriptions>, instance: &str, new: Descriptions) -> bool {
    if known.get(instance) == Some(&new) {
        return false;
    }
    let had = known.remove(instance).is_some();
    let fits = serde_json::to_vec(&(&known, &new)).is_ok_and(|it| it.len() <= DESCRIBED_BYTES_MAX);
    known.extend(fits.then(|| (instance.to_owned(), new)));
    had || fits
}

/// Carries the calls that the supervisor hands over. A call for which there is no room is closed.
async fn carry(tunnels: &Arc<Tunnels>, door: &Door) -> io::Result<()> {
    let mut calls = JoinSet::new();
    let error = loop {
        let (Outgoing { instance, visit, datagrams }, socket) = match door.receive().await {
            Ok(received) => received,
            Err(error) => break error,
        };
        while calls.try_join_next().is_some() {}
        let Some(socket) = socket else { continue };
        let (way, tunnels) = (way(tunnels, instance, Some(visit)), tunnels.clone());
        calls.spawn(async move {
            if let Some(first) = datagrams {
                udp::forward(UdpSocket::from_std(socket.into())?, &first, way).await?;
            } else {
                let client = TcpStream::from_std(socket.into())?;
                let _place = tunnels.calls.try_acquire().map_err(io::Error::other)?;
                tcp::forward(client, way, &Picker::default(), &Default::default()).await;
            }
            io::Result::Ok(())
        });
    };
    // The last bytes of a container that has ended may still be on their way. The calls end by themselves.
    calls.detach_all();
    Err(error)
}
