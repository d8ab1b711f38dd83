//! The members of the mesh, as a list that is kept up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Event, NodeView, Reply, StatusView, ViewState};
use hedgerow_core::interface::views::{BoardState, LinkState};
use hedgerow_sys::tasks::spawn;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::POLL_INTERVAL;
use crate::agent::application::{Board, Pairs};
use crate::agent::{Client, Events, Observed};

/// The greatest age of the list. Addresses change without an event.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The shorter interval while this board waits for the first answer of another board.
const FIRST_REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// In a large mesh, a board has no connection to most members. After this time in contact with the mesh, the others would
/// have detected a member that is off.
const ASSUMED_UP_AFTER: Duration = Duration::from_secs(15);

/// All members that a board knows, sorted by name. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members(Arc<[Member]>);

/// One member, as one board sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Member {
    /// The id, which is the public key of the board.
    pub id: NodeId,
    /// The name. Two boards can have the same name.
    pub name: String,
    /// Whether the member is up.
    pub standing: Standing,
    /// Whether this is the board that was asked.
    pub me: bool,
    /// Whether the board that was asked has had a connection to it since its start. If not, the other fields are what
    /// that board remembers from earlier, or what others say.
    pub met: bool,
    /// The version of Hedgerow that it runs.
    pub version: String,
    /// The addresses at which it says that it can be reached, as multiaddrs.
    pub addresses: Vec<String>,
    labels: Pairs,
    meta: Pairs,
}

impl Member {
    /// The [labels](super::Builder::label) that it has started with.
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    /// What it has set with [`Mesh::set_meta`](super::Mesh::set_meta). No other member can forge that.
    pub fn meta(&self) -> &BTreeMap<String, String> {
        &self.meta
    }
}

/// Whether a member is up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It answers.
    Up,
    /// Another member has lost contact with it, or this board has not learned of it since its own start. Seconds later it is
    /// up or down, unless this board is alone.
    Suspect,
    /// It was declared down. When it comes back, it is up again without further action.
    Down,
    /// It left on purpose.
    Left,
}

impl Members {
    /// How many members are up, with this board. A member that this board only remembers does not count.
    pub fn up(&self) -> usize {
        self.iter().filter(|member| member.standing == Standing::Up).count()
    }

    /// The member with that id.
    pub fn with_id(&self, id: NodeId) -> Option<&Member> {
        self.iter().find(|member| member.id == id)
    }

    /// The member with that name.
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.iter().find(|member| member.name == name)
    }
}

/// What this board has learnt about the others since its start.
#[derive(Default)]
struct Contacts {
    /// The members to which there was a connection.
    met: BTreeSet<NodeId>,
    /// The members that the mesh has reported as up.
    reported: BTreeSet<NodeId>,
    /// Since when this board is in contact with the mesh.
    connected_since: Option<Instant>,
}

impl Contacts {
    fn on_event(&mut self, event: &Event) {
        if let Event::MemberUp { node, .. } = event {
            self.reported.insert(*node);
        }
    }

    /// Follows the events, until one may have changed the list.
    async fn wait_for_change(&mut self, events: &mut Events) {
        while let Some(observed) = events.next().await {
            if let Observed::Event(stamped) = &observed {
                self.on_event(&stamped.event);
            }
            if affects_members(&observed) {
                break;
            }
        }
    }

    fn members(&mut self, status: StatusView, boards: &BTreeMap<NodeId, Board>) -> Members {
        let views = status.nodes;
        let linked = views.iter().filter(|view| view.link_state() == LinkState::Linked);
        self.met.extend(linked.map(|view| view.node));

        let is_connected = status.view == ViewState::Whole && !self.met.is_empty();
        self.connected_since =
            is_connected.then(|| self.connected_since.unwrap_or_else(Instant::now));
        // By then, the others would have detected a member that is off.
        if self.connected_since.is_some_and(|since| since.elapsed() >= ASSUMED_UP_AFTER) {
            let up = views.iter().filter(|view| view.board_state() == BoardState::Up);
            self.reported.extend(up.map(|view| view.node));
        }

        let mut all: Vec<Member> =
            views.into_iter().map(|view| self.member(view, boards)).collect();
        all.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Members(all.into())
    }

    fn member(&self, view: NodeView, boards: &BTreeMap<NodeId, Board>) -> Member {
        let Board { labels, mut meta, .. } = boards.get(&view.node).cloned().unwrap_or_default();
        // Keys that begin with a dot are the library's own.
        meta.retain(|key, _| !key.starts_with('.'));

        let met = view.me || self.met.contains(&view.node);
        Member {
            id: view.node,
            met,
            standing: match view.board_state() {
                // A member that this board only remembers from an earlier run does not count as up.
                BoardState::Up if met || self.reported.contains(&view.node) => Standing::Up,
                BoardState::Up | BoardState::Suspect => Standing::Suspect,
                BoardState::Left => Standing::Left,
                _ => Standing::Down,
            },
            name: view.name,
            me: view.me,
            version: view.version,
            addresses: view.addresses,
            labels,
            meta,
        }
    }
}

impl Deref for Members {
    type Target = [Member];

    fn deref(&self) -> &[Member] {
        &self.0
    }
}

/// Whether another board has answered, and is up.
pub(super) fn members_met(members: &Members) -> bool {
    members.iter().any(|member| !member.me && member.met && member.standing == Standing::Up)
}

/// Waits until this board has left its mesh.
pub(super) async fn left(client: &Client) {
    let (past, mut events) = client.node_events();
    let is_left = |event: &Event| matches!(event, Event::Left);
    if past.iter().any(|past| is_left(&past.event)) {
        return;
    }

    while let Some(observed) = events.next().await {
        if matches!(&observed, Observed::Event(stamped) if is_left(&stamped.event)) {
            return;
        }
    }

    // The node has stopped for another reason.
    std::future::pending().await
}

/// Updates the list until the node stops.
pub(super) fn keep(client: Client) -> (watch::Receiver<Members>, JoinHandle<()>) {
    let (sender, members) = watch::channel(Members(Arc::new([])));
    (members, spawn(refresh(client, sender)))
}

async fn refresh(client: Client, sender: watch::Sender<Members>) {
    let (past, mut events) = client.node_events();
    let mut contacts = Contacts::default();
    past.iter().for_each(|past| contacts.on_event(&past.event));
    let mut boards = client.application.boards.subscribe();
    let mut delay = POLL_INTERVAL;

    while let Ok(Reply::Status(status)) = client.ask(Command::Status).await {
        let fresh = contacts.members(status, &boards.borrow_and_update());

        // A new connection causes no event, so the list is polled.
        let is_awaited = |member: &Member| !member.met && member.standing == Standing::Suspect;
        let waits = !members_met(&fresh) || fresh.iter().any(is_awaited);
        delay = if waits { (delay * 2).min(FIRST_REFRESH_INTERVAL) } else { REFRESH_INTERVAL };

        sender.send_if_modified(|known| {
            let changed = *known != fresh;
            *known = fresh;
            changed
        });

        tokio::select! {
            _ = tokio::time::timeout(delay, contacts.wait_for_change(&mut events)) => {}
            // Many boards may change their metadata at once.
            _ = boards.changed() => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn affects_members(observed: &Observed) -> bool {
    match observed {
        Observed::Lagged(_) => true,
        Observed::Event(stamped) => matches!(
            stamped.event,
            Event::Started { .. }
                | Event::Admitted { .. }
                | Event::MemberUp { .. }
                | Event::Suspected { .. }
                | Event::Refuted { .. }
                | Event::MemberDown { .. }
                | Event::MemberLeft { .. }
                | Event::Power { .. }
                | Event::Left
        ),
    }
}
