//! The boards, and the queue of events between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::Arc;

use hedgerow_replication::vfs::Vfs;
use hedgerow_updates::{
    Abilities, Cost, Effect, Fleet, Id, Kind, Member, Now, Statement, Step, Task, Updater,
    read_content, read_metadata,
};

use crate::shared_disk::{Pool, SharedDisk};
use crate::{Board, Network, Publisher, Rng, START_UNIX, Seal, network};

/// A mesh. The publisher works at board 0, and board `N` has the label `board=N`.
pub struct World {
    /// The boards.
    pub boards: Vec<Board>,
    /// The only honest source of releases.
    pub publisher: Publisher,
    /// The links.
    pub network: Network,
    /// The time of day at which this run began. Raise it to skip days.
    pub start_unix: u64,
    now_us: u64,
    /// By time and serial number. An event is for one board between one start and the next.
    queue: BTreeMap<(u64, u64), (usize, u32, Event)>,
    serial: u64,
    indexes: BTreeMap<Id, usize>,
    rings: Vec<Vec<usize>>,
    rng: Rng,
    /// Whether the boards are gateways, which install nothing but store and forward every release.
    is_federation: bool,
}

enum Event {
    Boot,
    Tick,
    /// The first byte of a message reaches the downlink of its receiver.
    Arrives(usize, Vec<u8>),
    Received(usize, Vec<u8>),
    Done(Box<Task>),
}

impl World {
    /// Running boards that have no repository yet.
    pub fn new(seed: u64, boards: usize) -> Self {
        Self::of(seed, (0..boards).map(|index| Board::new(seed, index)).collect())
    }

    /// The same for large releases. Its disks have no faults.
    pub(crate) fn with_shared_disks(seed: u64, boards: usize) -> Self {
        Self::with_disks_in(&Pool::default(), seed, boards)
    }

    /// The same, for worlds that share their bytes, too.
    pub(crate) fn with_disks_in(pool: &Pool, seed: u64, boards: usize) -> Self {
        let board =
            |index| Board { storage: Arc::new(SharedDisk::new(pool)), ..Board::new(seed, index) };
        Self::of(seed, (0..boards).map(board).collect())
    }

    fn of(seed: u64, boards: Vec<Board>) -> Self {
        let mut rng = Rng::new("world", seed);
        let mut world = Self {
            indexes: boards.iter().map(|board| board.id).zip(0..).collect(),
            rings: network::rings(boards.len(), &mut rng),
            boards,
            publisher: Publisher::new(1),
            network: Network::LAN,
            start_unix: START_UNIX,
            now_us: 0,
            queue: BTreeMap::new(),
            serial: 0,
            rng,
            is_federation: false,
        };
        (0..world.boards.len()).for_each(|at| world.boot(at));
        world.update_members();
        world
    }

    /// The virtual time.
    pub fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    /// The committed version of each board.
    pub fn versions(&self) -> Vec<u64> {
        self.boards.iter().map(|board| board.slots.committed).collect()
    }

    /// `update sign` and `update push`.
    pub fn push(&mut self) {
        let now = self.now(0);
        let files = self.publisher.sign(now.unix);
        self.order(Statement::Anchor(String::from_utf8_lossy(&files["1.root.json"]).into()));
        let updater = self.boards[0].updater.as_mut().expect("board 0 has power");
        for release in updater.import(now, &files).expect("the metadata is honest") {
            let content = Cursor::new(&self.publisher.releases[&release.version].1);
            updater.import_content(&release, content).expect("the content is honest");
        }
        self.call(0, |_, _| {});
    }

    /// Makes the boards the federation nodes of gateways at these sites.
    pub(crate) fn make_gateways(&mut self, site: impl Fn(usize) -> u8) {
        self.is_federation = true;
        self.boards.iter_mut().enumerate().for_each(|(at, board)| board.site = site(at));
        (0..self.boards.len()).for_each(|at| self.boot(at));
        self.update_members();
    }

    /// Imports into a board the metadata and all complete contents from the disk of another updater.
    pub(crate) fn import(&mut self, at: usize, disk: Arc<dyn Vfs>) {
        let (files, _) = read_metadata(disk.clone()).expect("the disk has a root");
        self.call(at, |updater, now| {
            for release in updater.import(now, &files).expect("the metadata is honest") {
                let mut content = Vec::new();
                if read_content(&*disk, release.content, &mut content).is_ok() {
                    updater.import_content(&release, Cursor::new(content)).expect("it is checked");
                }
            }
        });
    }

    /// Gives board 0 a statement that the operator has signed.
    pub fn order(&mut self, statement: Statement) {
        self.call(0, |updater, _| {
            updater.order(&Seal::order(statement)).expect("the order counts")
        });
    }

    /// Switches a board on, or cuts its power.
    pub fn power(&mut self, at: usize, on: bool) {
        let board = &mut self.boards[at];
        if !on {
            board.updater = None;
            board.disk.crash(board.loss);
        } else if board.updater.is_none() {
            self.boot(at);
        }
        self.update_members();
    }

    /// Separates these boards from the others. An empty list heals the network.
    pub fn partition(&mut self, apart: &[usize]) {
        self.boards.iter_mut().enumerate().for_each(|(at, board)| board.side = apart.contains(&at));
        self.update_members();
    }

    /// Lets time pass.
    pub fn run(&mut self, ms: u64) {
        let end_us = self.now_us + ms * 1000;
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end_us) {
            self.now_us = next.key().0;
            let (at, boots, event) = next.remove();
            let board = &self.boards[at];
            if board.boots == boots && (board.updater.is_some() || matches!(event, Event::Boot)) {
                self.handle(at, event);
            }
        }
        self.now_us = end_us;
    }

    /// Runs until `reached`, and returns the milliseconds that it took. `None`: not within `limit_ms`.
    #[must_use]
    pub fn until(&mut self, limit_ms: u64, reached: impl Fn(&Self) -> bool) -> Option<u64> {
        (0..=limit_ms).step_by(10).find(|passed| {
            self.run(10.min(*passed));
            reached(self)
        })
    }

    /// Runs until all honest boards with power have committed `version`, and returns the milliseconds.
    ///
    /// # Panics
    /// That takes more than ten minutes.
    #[track_caller]
    pub fn settle(&mut self, version: u64) -> u64 {
        let done = |it: &Board| {
            it.hostile.is_some()
                || it.updater.is_none()
                || [it.slots.committed, it.slots.running()] == [version; 2]
        };
        let Some(ms) = self.until(600_000, |world| world.boards.iter().all(done)) else {
            let stuck = self.boards.iter().find(|it| !done(it)).map(Board::status);
            panic!("the versions are {:?}, not {version}: {stuck:?}", self.versions());
        };
        ms
    }

    fn handle(&mut self, at: usize, event: Event) {
        let board = &mut self.boards[at];
        match event {
            Event::Boot => self.power(at, true),
            Event::Tick if board.tick_ms > self.now_us / 1000 => {}
            Event::Tick => {
                board.tick_ms = u64::MAX;
                self.call(at, Updater::tick);
            }
            Event::Arrives(from, message) => {
                let done_us =
                    self.network.transmit(&mut board.down_free_us, self.now_us, message.len());
                self.schedule(done_us, at, Event::Received(from, message));
            }
            Event::Received(from, message) => {
                board.received_bytes += message.len() as u64;
                let from = self.boards[from].id;
                self.call(at, |updater, now| updater.receive(now, from, &message));
            }
            Event::Done(task) => {
                // This operation lets a planned power loss strike in the middle of the step.
                let result = board.disk.create_folder("slots").map_err(|error| error.to_string());
                let result = result
                    .and_then(|()| board.slots.finish(&task, &*board.storage, &self.publisher));
                self.call(at, |updater, now| updater.done(now, &task.new.release.name, result));
            }
        }
    }

    /// Makes one call to an updater, and applies its effects.
    pub(crate) fn call(&mut self, at: usize, call: impl FnOnce(&mut Updater, Now)) {
        let now = self.now(at);
        let board = &mut self.boards[at];
        let Some(updater) = &mut board.updater else { return };
        call(updater, now);
        if board.disk.list("").is_err() {
            self.power(at, false);
            return self.schedule(self.now_us + BOOT_US, at, Event::Boot);
        }
        board.slots.check(updater.current().next());
        let (effects, tick_ms) = (updater.effects(), updater.tick_ms());
        if tick_ms < board.tick_ms {
            board.tick_ms = tick_ms;
            self.schedule(tick_ms * 1000, at, Event::Tick);
        }
        for effect in effects {
            match effect {
                Effect::Send(to, message) => self.send(at, self.indexes[&to], message),
                Effect::Run(task) => {
                    self.boards[at].slots.begin(now.ms, &task, &self.publisher);
                    let soak_ms =
                        task.new.release.rollout.soak_ms * u32::from(task.step == Step::Trial);
                    self.schedule(
                        self.now_us + STEP_US + u64::from(soak_ms) * 1000,
                        at,
                        Event::Done(task),
                    );
                }
                Effect::Warn(text) => self.boards[at].warnings.push(text),
                _ => {}
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Vec<u8>) {
        let board = &mut self.boards[from];
        let sent = match &board.hostile {
            Some(hostile) => hostile.change(message, &mut self.rng),
            None => Some((message, 0)),
        };
        let Some((message, late_ms)) = sent else { return };
        board.sent_bytes += message.len() as u64;
        let arrives_us =
            self.now_us.max(board.up_free_us) + (self.network.delay_ms + late_ms) * 1000;
        self.network.transmit(&mut board.up_free_us, self.now_us, message.len());
        if board.side == self.boards[to].side
            && self.rng.below(100) >= self.network.loss_percent.into()
        {
            self.schedule(arrives_us, to, Event::Arrives(from, message));
        }
    }

    fn boot(&mut self, at: usize) {
        let now = self.now(at);
        let board = &mut self.boards[at];
        let open = if self.is_federation { Updater::open_gateway } else { Updater::open };
        let updater = open(board.id, board.storage.clone(), Box::new(Seal(board.id)), now);
        board.updater = Some(updater.expect("a board starts after each power loss"));
        (board.boots, board.tick_ms) = (board.boots + 1, now.ms);
        self.schedule(self.now_us, at, Event::Tick);
    }

    /// Tells each board the members that it can reach. Failure detection takes no time here.
    fn update_members(&mut self) {
        for me in 0..self.boards.len() {
            let all = || self.boards.iter().enumerate();
            let reachable =
                all().filter(|(_, it)| it.updater.is_some() && it.side == self.boards[me].side);
            let up: BTreeSet<usize> = reachable.map(|(at, _)| at).collect();
            let member = |at| Member {
                name: format!("board-{at}"),
                labels: vec![format!("board={at}")],
                is_up: up.contains(&at),
                ..Member::default()
            };
            let links = network::neighbours(me, &up, &self.rings).into_iter();
            let cost = |at: usize| {
                let (me, peer) = (&self.boards[me], &self.boards[at]);
                let path = if peer.site == me.site { Cost::Lan } else { Cost::Direct };
                if peer.is_metered { path.to_metered(me.is_metered) } else { path }
            };
            let fleet = Fleet {
                members: all().map(|(at, board)| (board.id, member(at))).collect(),
                links: links.map(|at| (self.boards[at].id, cost(at))).collect(),
                is_known: true,
                takes_orders: true,
                carries_all: self.is_federation,
                ..Fleet::default()
            };
            let kinds = if self.is_federation {
                Vec::new()
            } else {
                vec![Kind::File, Kind::Everywhere, Kind::Service]
            };
            if let Some(updater) = &mut self.boards[me].updater {
                updater.see(fleet, Abilities { kinds, free_bytes: u64::MAX });
            }
        }
    }

    fn schedule(&mut self, due_us: u64, at: usize, event: Event) {
        self.serial += 1;
        self.queue
            .insert((due_us.max(self.now_us), self.serial), (at, self.boards[at].boots, event));
    }

    fn now(&self, at: usize) -> Now {
        let (ms, error) = (self.now_ms(), self.boards[at].clock_error);
        Now { ms, unix: (self.start_unix + ms / 1000).saturating_add_signed(error) }
    }
}

/// The time for one step of an installation, and for a start after a power loss.
const STEP_US: u64 = 100_000;
const BOOT_US: u64 = 1_000_000;
