//! Starts clients on boards, and takes their reports.
//!
//! The clients of a board are a program that the agent runs as for `exec`. So they need the operator's key, appear in the board's
//! log, and are killed when the connection ends.

use std::future::pending;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::future::try_join_all;
use hedgerow::control::schema::{NodeView, Status};
use hedgerow::net::remote::{CHUNK_BYTES_MAX, Channel, Closed, Frame};
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::interface::io::PublishedView;
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::trust::remote::Task;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::protocol::{self, HEARTBEAT, Job, Order, READ_TIMEOUT, REPORT_BYTES_MAX, Report};
use super::rate::{Rate, Share};
use super::record::{Kind, Recorder};
use super::script::Group;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::{board_lookup, remote};

/// A group of clients that runs. Dropping it ends them at once.
pub(super) struct Clients {
    /// None: the input of the clients ends.
    orders: watch::Sender<Option<Order>>,
    links: JoinSet<()>,
}

/// The boards and the port of a group.
pub(super) struct Site {
    boards: Vec<NodeView>,
    port: PublishedView,
}

impl Clients {
    /// Returns when all boards are ready. They send nothing yet.
    pub(super) async fn start(
        context: &Context,
        group: &Group,
        record: &Recorder,
    ) -> Outcome<Self> {
        let Site { boards, port } = Site::of(context, group).await?;
        let of = boards.len() as u32;
        let links = boards.into_iter().zip(0..).map(|(board, index)| {
            let job = Job {
                name: group.name.to_string(),
                hosts: port.scope.host.map_or_else(|| hosts_of(&board), |host| vec![host]),
                port: port.port,
                share: Share { index, of },
                requests: group.requests.clone(),
            };
            Link::open(context, board, job)
        });
        let orders = watch::Sender::new(Some(Order::Alive));
        let (name, mut tasks) = (group.name.to_string(), JoinSet::new());
        let links = try_join_all(links).await?;
        record.lock().groups.entry(name.clone()).or_default().service = group.service.to_string();
        for link in links {
            tasks.spawn_boxed(link.supervise(name.clone(), orders.subscribe(), record.clone()));
        }
        Ok(Self { orders, links: tasks })
    }

    pub(super) fn set(&self, rate: Rate) {
        self.orders.send_replace(Some(Order::Rate(rate)));
    }

    /// The clients send no more, and wait for their open requests.
    pub(super) fn finish(&self) {
        self.orders.send_replace(Some(Order::Finish));
    }

    /// The clients cancel their open requests.
    pub(super) fn abort(&self) {
        self.orders.send_replace(None);
    }

    pub(super) async fn ended(&mut self) {
        while self.links.join_next().await.is_some() {}
    }
}

impl Site {
    /// # Errors
    /// A board or the port is unknown, or a board is named twice.
    pub(super) async fn of(context: &Context, group: &Group) -> Outcome<Self> {
        let mut boards: Vec<NodeView> = Vec::new();
        for name in &group.boards {
            let board = board_lookup::board(context, name).await?;
            if boards.iter().any(|it| it.node == board.node) {
                return Err(Failure::new(Exit::Config, "script", format!("{name} is named twice")));
            }
            boards.push(board);
        }
        let status: Status = context.client().get("/v1/status").await?;
        Ok(Self { boards, port: port_of(group, status.published)? })
    }
}

fn port_of(group: &Group, mut ports: Vec<PublishedView>) -> Outcome<PublishedView> {
    let service = group.service.to_string();
    ports.retain(|it| it.service == service && it.scope.protocol != Some(Protocol::Udp));
    ports.sort_by_key(|it| it.port);
    ports.dedup_by_key(|it| it.port);
    let all =
        Vec::from_iter(ports.iter().map(|it| format!("`{service}:{}`", it.port))).join(" or ");
    if let Some(port) = &group.port {
        ports.retain(|it| it.name == *port || it.port.to_string() == *port);
    }
    let (code, message) = match ports.len() {
        1 => return Ok(ports.remove(0)),
        0 if all.is_empty() => {
            ("not-found", format!("{service} publishes no TCP port: start it, with `publish`"))
        }
        0 => ("not-found", format!("{service} does not publish that port: write {all}")),
        _ => ("ambiguous", format!("{service} publishes several ports: write {all}")),
    };
    Err(Failure::new(Exit::NotFound, code, message))
}

/// Published ports answer where the board listens. That includes loopback, unless it has chosen addresses.
fn hosts_of(board: &NodeView) -> Vec<IpAddr> {
    let direct = board.addresses.iter().filter(|it| !it.contains("p2p-circuit"));
    let own = direct.filter_map(|it| it.split('/').nth(2)?.parse().ok());
    own.chain([Ipv4Addr::LOCALHOST.into()]).collect()
}

/// The connection to the clients of one board.
struct Link {
    channel: Channel,
    reader: Reader,
}

struct Reader {
    board: NodeView,
    output: Vec<u8>,
    /// The beginning of standard error.
    stderr: Vec<u8>,
}

impl Link {
    async fn open(context: &Context, board: NodeView, job: Job) -> Outcome<Self> {
        let task = Task::Exec(List::capped(COMMAND.map(Text::capped)));
        let channel = remote::begin(context, &board, task).await?;
        let mut reader = Reader { board, output: Vec::new(), stderr: Vec::new() };
        // If the board has refused, the next read returns its reason.
        let _ = send(&channel, &Order::Prepare(job)).await;
        match reader.next(&channel).await? {
            Some(Report::Ready) => Ok(Self { channel, reader }),
            _ => Err(reader.not_understood()),
        }
    }

    async fn supervise(
        self,
        name: String,
        orders: watch::Receiver<Option<Order>>,
        record: Recorder,
    ) {
        let Self { channel, mut reader } = self;
        let sending = async {
            let _ = forward(&channel, record.now(), orders).await;
            pending().await
        };
        let receiving = async {
            while let Some(report) = reader.next(&channel).await? {
                match report {
                    Report::Second(second, tally) => record.count(&name, second, &tally),
                    Report::Trouble(why) => {
                        let board = &reader.board.name;
                        let text = format!("a request of {name} on {board} has failed: {why}");
                        record.note(Kind::Warning, &text);
                    }
                    Report::Ready | Report::Alive => {}
                }
            }
            Ok(())
        };
        let ended: Outcome =
            tokio::select! { ended = sending => ended, ended = receiving => ended };
        if let Err(failure) = ended {
            record.note_flaw(&format!("clients of {name} are lost: {}", failure.message));
        }
    }
}

async fn forward(
    channel: &Channel,
    now: Duration,
    mut orders: watch::Receiver<Option<Order>>,
) -> Result<(), Closed> {
    send(channel, &Order::Clock(now)).await?;
    loop {
        let order = match timeout(HEARTBEAT, orders.changed()).await {
            Ok(Ok(())) => orders.borrow_and_update().clone(),
            Ok(Err(_)) => None,
            Err(_) => Some(Order::Alive),
        };
        match order {
            Some(order) => send(channel, &order).await?,
            None => return channel.send(Frame::InputEnd).await,
        }
    }
}

async fn send(channel: &Channel, order: &Order) -> Result<(), Closed> {
    for chunk in protocol::encode(order).chunks(CHUNK_BYTES_MAX) {
        channel.send(Frame::Input(chunk.to_vec().try_into().expect("it has this size"))).await?;
    }
    Ok(())
}

impl Reader {
    /// None: the clients have ended as ordered.
    async fn next(&mut self, channel: &Channel) -> Outcome<Option<Report>> {
        loop {
            if let Some(end) = self.output.iter().position(|byte| *byte == b'\n') {
                let report = serde_json::from_slice(self.output.drain(..=end).as_slice());
                return report.map(Some).map_err(|_| self.not_understood());
            }
            let name = &self.board.name;
            let timed_out =
                |_| Failure::new(Exit::Failed, "unreachable", format!("{name} is silent"));
            match timeout(READ_TIMEOUT, channel.receive()).await.map_err(timed_out)? {
                Ok(Frame::Output(bytes)) if self.output.len() <= REPORT_BYTES_MAX => {
                    self.output.extend_from_slice(&bytes);
                }
                Ok(Frame::Errors(bytes)) => {
                    self.stderr.extend_from_slice(&bytes);
                    self.stderr.truncate(STDERR_BYTES_MAX);
                }
                Ok(Frame::Exit(0)) => return Ok(None),
                Ok(Frame::Exit(code)) if code != Exit::Usage as u8 => return Err(self.died(code)),
                Ok(Frame::Exit(_) | Frame::Output(_)) => return Err(self.not_understood()),
                Err(Closed) => {
                    return Err(Failure::failed(format!("{name} has closed the connection")));
                }
                other => return Err(remote::connection_lost(&self.board, other)),
            }
        }
    }

    fn died(&self, code: u8) -> Failure {
        let stderr = String::from_utf8_lossy(&self.stderr);
        let words = stderr.trim_start_matches("hedgerow:").split_whitespace();
        let why = match Vec::from_iter(words).join(" ") {
            none if none.is_empty() => format!("the clients have ended with exit code {code}"),
            why => why,
        };
        Failure::failed(format!("{}: {why}", self.board.name))
    }

    fn not_understood(&self) -> Failure {
        let NodeView { name, version, .. } = &self.board;
        let message = format!("the program on {name} ({version}) has no such clients: update it");
        Failure::new(Exit::Failed, "update-first", message)
    }
}

/// The program of the agent, also if it is in no search path, or an update has replaced its file.
const COMMAND: [&str; 2] = ["/proc/self/exe", "experiment-clients"];
const STDERR_BYTES_MAX: usize = 512;
