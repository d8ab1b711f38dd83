//! The members of the mesh, as a list that is kept up to date.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{Command, Event, NodeView, Reply};
use hedgerow_core::wire::hello::Refusal;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::MeshError;
use crate::agent::{Client, Observed};

/// The greatest age of the list. Addresses change without an event.
const OLDEST: Duration = Duration::from_secs(5);

/// The same, until another board has answered.
const OLDEST_ALONE: Duration = Duration::from_millis(200);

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
}

/// Whether a member is up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It answers.
    Up,
    /// Another member has lost contact with it. Seconds later it is up again, or down.
    Suspect,
    /// It was declared down. When it comes back, it is up again without further action.
    Down,
    /// It left on purpose.
    Left,
}

impl Members {
    /// How many members are up.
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

    /// The members in these views. `met` are those to which there was a connection.
    fn of(views: Vec<NodeView>, met: &mut BTreeSet<NodeId>) -> Self {
        met.extend(views.iter().filter(|view| view.path == "linked").map(|view| view.node));
        let mut all: Vec<Member> = views.into_iter().map(|view| Member::of(view, met)).collect();
        all.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Self(all.into())
    }
}

impl Member {
    fn of(view: NodeView, met: &BTreeSet<NodeId>) -> Self {
        Self {
            id: view.node,
            met: view.me || met.contains(&view.node),
            name: view.name,
            standing: match view.state {
                "up" => Standing::Up,
                "suspect" => Standing::Suspect,
                "left" => Standing::Left,
                _ => Standing::Down,
            },
            me: view.me,
            version: view.version,
            addresses: view.addresses,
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
fn members_met(members: &Members) -> bool {
    members.iter().any(|member| !member.me && member.met && member.standing == Standing::Up)
}

/// Waits until another board has answered, or a member has refused this one.
pub(super) async fn joined(
    client: &Client,
    mut members: watch::Receiver<Members>,
) -> Result<(), MeshError> {
    let (past, mut events) = client.events_so_far();
    let answers = members_met;
    if answers(&members.borrow()) {
        return Ok(());
    }
    if let Some(refused) = past.iter().rev().find_map(|past| refusal(&past.event)) {
        return Err(refused);
    }
    loop {
        tokio::select! {
            answered = members.wait_for(answers) => {
                return answered.map(drop).map_err(|_| MeshError::Gone);
            }
            observed = events.next() => match observed {
                Some(Observed::Event(stamped)) => {
                    if let Some(refused) = refusal(&stamped.event) {
                        return Err(refused);
                    }
                }
                Some(Observed::Lagged(_)) => {}
                None => return Err(MeshError::Gone),
            },
        }
    }
}

/// Waits until this board has left its mesh.
pub(super) async fn left(client: &Client) {
    let (past, mut events) = client.events_so_far();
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

/// The error for a refusal that does not pass by itself.
fn refusal(event: &Event) -> Option<MeshError> {
    match event {
        Event::RefusedBy { reason: Refusal::UnknownAdmitter | Refusal::Garbled, .. } => None,
        Event::RefusedBy { node, reason, .. } => {
            let advice = match reason {
                Refusal::Expired => {
                    "the ticket has expired. Check the clock of this board, and start it with a new ticket of \
                     `Mesh::invite` or `hedgerow ticket new`"
                }
                Refusal::TicketRevoked => {
                    "the ticket was revoked. Start this board with a new ticket of `Mesh::invite` or \
                     `hedgerow ticket new`"
                }
                Refusal::DuplicateKey => {
                    "another board has the same key, because one data folder is a copy of the other. Give the copy \
                     a new folder and a new ticket"
                }
                other => other.advice(),
            };
            let why = format!("{} did not let this board in: {advice}", node.short());
            Some(MeshError::NotAdmitted(why))
        }
        _ => None,
    }
}

/// Updates the list until the node stops.
pub(super) fn keep(client: Client) -> (watch::Receiver<Members>, JoinHandle<()>) {
    let (sender, members) = watch::channel(Members(Arc::new([])));
    let task = tokio::spawn(async move {
        let (mut events, mut met) = (client.events(), BTreeSet::new());
        while let Ok(Reply::Nodes(views)) = client.ask(Command::Nodes).await {
            let fresh = Members::of(views, &mut met);
            sender.send_if_modified(|known| {
                let changed = *known != fresh;
                *known = fresh;
                changed
            });
            let change = async {
                while let Some(observed) = events.next().await {
                    if is_news(&observed) {
                        break;
                    }
                }
            };
            // A connection is no event.
            let knows_nobody = !members_met(&sender.borrow());
            let oldest = if knows_nobody { OLDEST_ALONE } else { OLDEST };
            let _ = tokio::time::timeout(oldest, change).await;
        }
    });
    (members, task)
}

fn is_news(observed: &Observed) -> bool {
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
                | Event::Left
        ),
    }
}
