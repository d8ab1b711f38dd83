//! The driver: one task that owns the node.
//!
//! It runs what is due, executes the effects, waits for one input, and starts again. It waits for nothing else: the
//! journal, the swarm and the callers of commands answer through bounded queues. A full queue drops its input and reports
//! that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::base::id::{NodeId, OpId};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::effects::Effects;
use hedgerow_core::interface::io::{Command, Effect, Event, Input, Reply};
use hedgerow_core::interface::reason::Reason;
use hedgerow_core::interface::topics::Delivery;
use hedgerow_core::node::Node;
use hedgerow_core::wire::{FrameError, Message};
use hedgerow_core::{wire, words};
use hedgerow_network::publish::Places;
use hedgerow_network::swarm::{Swarm, SwarmEvent};
use hedgerow_sys::clock::{self, unix_now};
use hedgerow_sys::tasks::spawn_blocking;
use tokio::sync::{Notify, mpsc, oneshot};
use tracing::Level;

use super::addresses::Interfaces;
use super::application::Feed;
use super::observe::{Kind, Observer};
use super::planner::Planner;
use super::recorder::Recorder;
use super::remote::{self, Remote};
use super::restart::Restart;
use super::services::Services;
use super::timer::Timer;
use crate::agent::error::RunError;
use crate::board::cgroups::memory_limit_fault;
use crate::board::commit::build_commit;
use crate::board::health::Sensors;
use crate::board::home::Home;
use crate::board::journal::{Persisted, Worker};

/// How often the wall clock and the network interfaces are read.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of frames that are handled before their answers are sent.
const ROUND_FRAMES_MAX: usize = 32;

/// A command, and the channel for its reply.
pub(crate) type Request = (Command, oneshot::Sender<Reply<Reason>>);

/// Inputs whose rate peers or callers control.
enum Work {
    Request(Request),
    Swarm(Option<SwarmEvent>),
    Remote(remote::Call),
    /// The next round takes what the application has published.
    Topics,
}

/// Everything the driver holds.
pub(crate) struct Driver {
    pub(crate) node: Node,
    pub(crate) swarm: Swarm,
    pub(super) restart: Restart,
    pub(crate) swarm_events: mpsc::Receiver<SwarmEvent>,
    pub(crate) journal: Worker,
    pub(crate) sensors: Sensors,
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) stop: Arc<Notify>,
    pub(crate) observer: Observer,
    /// Selects the wording of advice in the log.
    pub(crate) terms: &'static words::Terms,
    /// Records every call of the node, if that is wanted.
    pub(crate) recorder: Option<Recorder>,
    pub(crate) planner: Planner,
    pub(crate) feed: Feed,
    pub(crate) remote: Remote,
    pub(super) services: Services,
    pub(crate) state: State,
}

/// The driver's own state.
#[derive(Default)]
pub(crate) struct State {
    effects: Effects,
    /// Inputs that the driver itself made while executing effects.
    backlog: VecDeque<Input>,
    waiting: BTreeMap<OpId, oneshot::Sender<Reply<Reason>>>,
    next_op: u64,
    connected: BTreeSet<NodeId>,
    /// The peers whose frames wait for the end of this round, so that they share a packet.
    unflushed: BTreeSet<NodeId>,
    /// A member went up or down, so the reachability of services may have changed.
    members_changed: bool,
    /// Whether the input that is being handled [is routine](Services::take_routine).
    is_routine: bool,
    halted: Option<String>,
    /// The data folder, until it is marked as that of a clone.
    unmarked: Option<Home>,
}

impl State {
    /// The driver gives the node these inputs first.
    pub(crate) fn beginning_with(mut inputs: Vec<Input>, home: &Home) -> Self {
        let is_known_clone = home.is_clone();
        inputs.extend(is_known_clone.then_some(Input::KnownClone));
        let unmarked = (!is_known_clone).then(|| home.clone());
        Self { backlog: inputs.into(), unmarked, ..Self::default() }
    }
}

impl Driver {
    /// Runs the node until it is asked to stop or halts.
    pub(crate) async fn run(mut self) -> Result<(), RunError> {
        let mut timer = Timer::new().map_err(RunError::Timer)?;
        let mut poll = tokio::time::interval(POLL_INTERVAL);

        self.state.backlog.extend(self.services.first_inputs());
        self.state.backlog.extend(build_commit().map(Input::BuildCommit));
        self.state.backlog.extend(memory_limit_fault().map(Input::MemoryLimitFault));
        self.announce_addresses(Interfaces::read().await);

        loop {
            self.run_due_work();
            self.take_topics();
            self.flush();
            if let Some(why) = self.state.halted.take() {
                self.swarm.shutdown().await;
                return Err(RunError::Halted(why));
            }

            // The node is safe however late it is called.
            let wake_at = self.node.poll_timeout().map(|timeout| timeout.at.0);
            timer.set(wake_at).map_err(RunError::Timer)?;

            // Of several inputs that are ready, the first one in this list is taken.
            let has_swarm = !self.restart.is_running();
            tokio::select! {
                biased;
                () = self.stop.notified() => {
                    self.swarm.shutdown().await;
                    return Ok(());
                }
                Some(answer) = self.journal.answer() => self.input(persisted(answer)),
                Some(sample) = self.sensors.next() => self.input(Input::Health(sample)),
                woken = timer.wait() => woken.map_err(RunError::Timer)?,
                event = self.services.next() => {
                    let (input, has_moved) = self.services.on_event(event, &self.node, &self.swarm);
                    self.state.backlog.extend(input);
                    self.state.members_changed |= has_moved;
                }
                Some(started) = self.restart.finished() => {
                    (self.swarm, self.swarm_events) = started;
                    self.services.use_swarm(&self.swarm);
                    self.planner.read_interfaces();
                }
                Some(interfaces) = self.planner.interfaces() => self.announce_addresses(interfaces),
                _ = poll.tick() => self.on_poll(),
                // These have equal priority: a program that floods a topic must not starve heartbeats.
                work = async {
                    tokio::select! {
                        Some(request) = self.requests.recv() => Work::Request(request),
                        event = self.swarm_events.recv(), if has_swarm => Work::Swarm(event),
                        Some(call) = self.remote.calls.recv() => Work::Remote(call),
                        () = self.feed.0.topics.changed.notified() => Work::Topics,
                    }
                } => match work {
                    Work::Request((command, answer)) => self.on_request(command, answer),
                    Work::Swarm(Some(event)) => self.on_swarm_round(event),
                    Work::Swarm(None) => self.restart_swarm("its task ended"),
                    Work::Topics => tokio::task::coop::consume_budget().await,
                    Work::Remote(call) => {
                        self.remote.on_call(call, &self.node, &self.swarm, &self.observer);
                    }
                },
            }
        }
    }

    fn on_poll(&mut self) {
        self.input(Input::WallClock(unix_now()));
        // Another interface may have the default route now.
        self.planner.read_interfaces();
        // Another board may have another address, too.
        self.state.members_changed = true;

        self.observer.log_summaries();
        self.services.clean_up(&self.node);
        self.feed.0.topics.clean_up();
    }

    /// Gives the node what the application has published since the last round.
    fn take_topics(&mut self) {
        let inputs = self.feed.0.topics.take(&self.node);
        if !inputs.is_empty() {
            self.state.backlog.extend(inputs.into_iter().map(Input::Topics));
            self.run_due_work();
        }
    }

    /// Handles everything that is due now, and everything that follows from it.
    fn run_due_work(&mut self) {
        loop {
            while let Some(input) = self.state.backlog.pop_front() {
                self.input(input);
            }

            let now = Time(clock::now_ns());
            if self.node.poll_timeout().is_none_or(|timeout| timeout.at > now) {
                break;
            }
            self.record(now, None);
            self.node.handle_timeout(now, &mut self.state.effects);
            self.execute_effects();
        }

        self.planner.plan(&self.node);
        if !self.services.is_passive() {
            self.publish_moves();
            self.services.watch(&self.node);
        }
    }

    /// If members or services have changed, tells the parts that route clients and calls.
    fn publish_moves(&mut self) {
        let members_changed = std::mem::take(&mut self.state.members_changed);
        let services_moved = self.observer.moved(self.node.moves());
        if !members_changed && !services_moved {
            return;
        }

        let everywhere = self.services.everywhere_ports();
        let ports = [self.node.published(), everywhere].concat();
        self.observer.published_ports(Places::new(ports, self.node.boards_up()));
        self.planner.on_moved(&self.node);
        self.feed.on_moved(&self.node);
    }

    /// Gives the node one input, and executes the effects.
    fn input(&mut self, input: Input) {
        let now = Time(clock::now_ns());
        self.record(now, Some(&input));

        self.state.is_routine = self.services.take_routine(&input);
        if !self.state.is_routine {
            self.sensors.observe(&input);
        }

        self.node.handle_input(now, input, &mut self.state.effects);
        self.execute_effects();
        self.state.is_routine = false;
    }

    fn record(&mut self, now: Time, input: Option<&Input>) {
        if let Some(recorder) = &mut self.recorder {
            recorder.call(now, input);
        }
    }

    fn execute_effects(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.effects(self.state.effects.as_slice());
        }

        let effects: Vec<Effect> = self.state.effects.drain().collect();
        for effect in effects {
            match effect {
                Effect::Connect { peer, addresses } => {
                    self.dial(peer, addresses.iter().map(ToString::to_string).collect());
                }
                Effect::Disconnect { peer } => drop(self.swarm.disconnect(peer)),
                Effect::Admit { peer } => {
                    // False if the peer has disconnected already; the node gets a separate input for that.
                    let _admitted_or_gone = self.swarm.admit(peer);
                    self.services.on_admitted(&peer);
                }
                Effect::Send { to, message } => self.send(to, &message),
                Effect::Persist { op, record } => {
                    #[cfg(feature = "net")]
                    self.services.on_persist(&record);
                    self.state.backlog.extend(self.journal.persist(op, record).map(persisted));
                }
                Effect::Reply { op, reply } => {
                    if let Some(answer) = self.state.waiting.remove(&op) {
                        // The caller may have gone away meanwhile.
                        let _ = answer.send(reply);
                    }
                }
                Effect::Event(event) => self.on_event(event),
                Effect::Topics(effect) => self.state.members_changed |= self.feed.execute(effect),
                // All other effects are about services, and a gateway does nothing for a service.
                _ if self.services.is_gateway() => {}
                effect => {
                    let refused = self.services.execute(effect, &self.node, &self.swarm);
                    self.state.backlog.extend(refused);
                }
            }
        }
    }

    fn dial(&mut self, peer: NodeId, addresses: Vec<String>) {
        if !self.swarm.dial(peer, addresses) {
            let why = "too many dials at once".to_owned();
            self.state.backlog.push_back(Input::DialFailed { peer, why });
        }
    }

    fn on_event(&mut self, event: Event) {
        let is_no_member =
            matches!(event, Event::Left) || self.node.is_revoked() || self.node.is_clone();
        if is_no_member {
            self.services.stop_everywhere();
        }
        // The mark tells later processes that this board is a clone.
        if let Some(home) = self.state.unmarked.take_if(|_| self.node.is_clone()) {
            spawn_blocking(move || home.mark_as_clone());
        }

        if let Event::Halted { why } = &event {
            self.state.halted = Some(why.clone());
        }
        self.state.members_changed |= matches!(
            event,
            Event::Started { .. }
                | Event::Admitted { .. }
                | Event::MemberUp { .. }
                | Event::MemberDown { .. }
                | Event::MemberLeft { .. }
                | Event::Power { .. }
        );

        let text = self.describe(&event);
        let is_planned = match event {
            Event::SteppedDown { .. } => self.node.authority().has_handed_over(),
            // The active may learn before this board that another standby has replaced this board.
            Event::CopyFailed { .. } => self.node.withdraws(),
            _ => false,
        };
        self.observer.event(event, text, self.state.is_routine || is_planned);
    }

    fn send(&mut self, to: NodeId, message: &Message) {
        match wire::encode(message) {
            Ok(frame) if is_hello(message) => drop(self.swarm.send_hello(to, frame)),
            // A full queue is counted by the swarm and reported as `Dropped`.
            Ok(frame) => {
                self.swarm.queue_control(to, frame);
                self.state.unflushed.insert(to);
            }
            Err(error) => tracing::error!(%error, kind = message.name(), "a message is too large"),
        }
    }

    /// Sends the frames of this round, so that those for one peer share a packet.
    fn flush(&mut self) {
        while let Some(peer) = self.state.unflushed.pop_first() {
            self.swarm.flush(peer);
        }
    }

    /// Gives the node a command. Its reply comes as an [`Effect::Reply`] with the same id.
    fn on_request(&mut self, command: Command, answer: oneshot::Sender<Reply<Reason>>) {
        // Subscribers on this board may ask for its own messages, too.
        if let Command::Publish { topic, body } = &command
            && self.node.takes_part()
        {
            let now = Time(clock::now_ns());
            let own = Delivery::new(self.node.id(), topic.clone(), now, vec![body.clone()]);
            self.feed.0.topics.deliver(&own, true);
        }

        self.state.next_op += 1;
        let op = OpId(self.state.next_op);
        self.state.waiting.retain(|_, answer| !answer.is_closed());
        self.state.waiting.insert(op, answer);
        self.input(Input::Command { op, command });
    }

    /// Handles an event, and the frames that are queued behind it. Never waits, and returns when other work is due.
    fn on_swarm_round(&mut self, mut event: SwarmEvent) {
        for _ in 1..ROUND_FRAMES_MAX {
            let is_frame = matches!(event, SwarmEvent::Control { .. });
            self.on_swarm(event);

            let is_due = self.node.poll_timeout().is_some_and(|due| due.at.0 <= clock::now_ns());
            if !is_frame || is_due || !self.state.backlog.is_empty() {
                return;
            }

            let Ok(next) = self.swarm_events.try_recv() else { return };
            event = next;
        }
        self.on_swarm(event);
    }

    fn on_swarm(&mut self, event: SwarmEvent) {
        match event {
            SwarmEvent::Listening { address } => {
                tracing::info!(%address, "listening");
                self.planner.read_interfaces();
            }
            SwarmEvent::NotListening { address, reason } => {
                // Floating addresses and networks of containers come and go.
                tracing::info!(%address, %reason, "no longer listening");
                self.planner.read_interfaces();
            }
            SwarmEvent::Connected { peer, address, .. } => {
                self.state.connected.insert(peer);
                self.input(Input::Connected { peer, address: Text::capped(&address) });
            }
            SwarmEvent::Disconnected { peer, reason } => self.on_disconnected(peer, reason),
            SwarmEvent::DialFailed { peer, reason } => {
                self.input(Input::DialFailed { peer, why: reason });
            }
            SwarmEvent::Hello { peer, frame } => self.on_frame(peer, &frame, true),
            SwarmEvent::Control { peer, frame } => self.on_frame(peer, &frame, false),
            SwarmEvent::Misbehaved { peer, what } => {
                self.input(Input::Garbled { from: peer, what });
            }
            SwarmEvent::Discovered { peer, address } => {
                let address = Text::capped(&address);
                self.input(Input::Discovered { node: peer, address });
            }
            SwarmEvent::Dropped { peer, frames } => {
                let name = self.node.name_of(&peer);
                let text =
                    format!("the link to {name} is too slow: {frames} messages were dropped");
                self.observer.log_rate_limited(Level::WARN, Kind::Slow(peer), peer, &text);
            }
            SwarmEvent::Paths(event) => self.input(Input::Paths(event)),
            SwarmEvent::Reachability => self.planner.read_interfaces(),
            // A gateway or a witness accepts no streams of services.
            SwarmEvent::Tunnel { .. }
            | SwarmEvent::Bulk { .. }
            | SwarmEvent::Log { .. }
            | SwarmEvent::Parts { .. }
                if self.services.is_passive() => {}
            SwarmEvent::Tunnel { peer, stream } => self.planner.tunnels.accept(peer, stream),
            SwarmEvent::Asked { .. } => {}
            SwarmEvent::Remote { peer, stream } => self.remote.serve(peer, stream.for_tokio()),
            SwarmEvent::Client { peer, line } => {
                // The node knows only boards, and would close a link that it does not need.
                self.on_disconnected(peer, "it is a client".to_owned());
                self.remote.serve_client(peer, line, &self.node, &self.swarm);
            }
            SwarmEvent::Bulk { .. }
            | SwarmEvent::Log { .. }
            | SwarmEvent::Updates { .. }
            | SwarmEvent::Parts { .. } => self.services.on_stream(event),
            SwarmEvent::Failed { reason } => self.restart_swarm(&reason),
        }
    }

    fn on_disconnected(&mut self, peer: NodeId, why: String) {
        self.state.connected.remove(&peer);
        self.input(Input::Disconnected { peer, why });
    }

    /// Gives the node the message of a frame, or tells it that the frame is garbled.
    fn on_frame(&mut self, from: NodeId, frame: &[u8], on_hello_protocol: bool) {
        let what = match wire::decode(frame) {
            Ok(message) if is_hello(&message) == on_hello_protocol => {
                return self.input(Input::Received { from, message });
            }
            Ok(message) => format!("{} on the wrong protocol", message.name()),
            Err(FrameError::Unknown(kind)) => return self.observer.skipped(from, kind),
            Err(error) => error.to_string(),
        };

        if !on_hello_protocol {
            self.swarm.note_garbled(from);
        }
        self.input(Input::Garbled { from, what });
    }

    fn restart_swarm(&mut self, reason: &str) {
        tracing::error!(reason, "the network layer failed; starting a new one");
        for peer in std::mem::take(&mut self.state.connected) {
            self.on_disconnected(peer, "the network layer failed".to_owned());
        }
        self.restart.begin();
    }

    /// Formats an event for the log.
    fn describe(&self, event: &Event) -> String {
        if let Event::Protected { instance, standby: None, .. } = event
            && let Some(why) = self.node.unprotected(instance)
        {
            return format!("{instance} is {why}");
        }
        words::sentence_in(event, &|node| self.node.name_of(node), self.terms)
    }

    fn announce_addresses(&mut self, interfaces: Interfaces) {
        for input in self.planner.survey(&self.swarm, interfaces) {
            self.input(input);
        }
    }
}

fn is_hello(message: &Message) -> bool {
    matches!(message, Message::Hello(_) | Message::Refused(_) | Message::Welcome(_))
}

fn persisted((op, result): Persisted) -> Input {
    Input::Persisted { op, result: result.map_err(|error| error.to_string()) }
}
