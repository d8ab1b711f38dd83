//! The state of the model: three masters, two workers and the network between them.
//!
//! Every time is a countdown in ticks, so states repeat and their number is finite.

use std::hash::{Hash, Hasher};

/// Boards that may be master; all of them vote.
pub(crate) const MASTERS: usize = 3;
/// Boards that run the service: at first the active and its standby.
pub(crate) const WORKERS: usize = 2;
/// More terms than any bound allows.
pub(crate) const TERMS_MAX: usize = 4;
/// More epochs than any bound allows.
pub(crate) const EPOCHS_MAX: usize = 4;

/// All boards and all messages in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct State {
    pub(crate) masters: [Master; MASTERS],
    pub(crate) workers: [Worker; WORKERS],
    /// The newest placement table that was sent in each term. It may arrive at any later time, or never.
    pub(crate) sent: [Option<Table>; TERMS_MAX],
    /// The board that each epoch belongs to, according to the first table that was announced as committed.
    /// Announcements may arrive at any time too.
    pub(crate) owners: [Option<u8>; EPOCHS_MAX],
    /// Number of masters and workers that may still crash.
    pub(crate) crashes_left: (u8, u8),
    /// Set when the board that was master and standby is dead: the remaining time of the longest lease that it may have
    /// granted.
    pub(crate) death: Option<u8>,
    /// A voter has answered two candidates of one term.
    pub(crate) voted_twice: bool,
    /// An epoch was given to, or used by, two boards.
    pub(crate) epoch_shared: bool,
}

/// A board that may be master.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Master {
    pub(crate) role: Role,
    pub(crate) now: Voted,
    /// The durable copy of `now`.
    pub(crate) disk: Voted,
    /// The newest vote that was sent. Only the checker uses this field.
    pub(crate) answered: Voted,
    pub(crate) promise: u8,
    /// After a restart: the remaining time in which the answers of this board extend no lease.
    pub(crate) restart_wait: u8,
    /// The newest durable table.
    pub(crate) table: Table,
    pub(crate) support: Support,
    pub(crate) board: Board,
}

/// A voter's newest contribution to the lease of an active (rule `voters-extend-lease`).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Support {
    /// The epoch of the request. The promise is to the board that has this epoch.
    pub(crate) epoch: u8,
    /// The remaining time for which the active may count this support. A crash of the voter does not change that.
    pub(crate) lease: u8,
    pub(crate) promise: u8,
}

/// What runs on the board of a voter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Board {
    Current,
    /// A release that never supports an active and never defers a table.
    Older,
    Dead,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Voted {
    pub(crate) term: u8,
    pub(crate) vote: Option<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Role {
    Follower,
    /// The voters whose durable votes have arrived or are in transit, one bit each.
    Candidate(u8),
    Leader(Leadership),
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Leadership {
    /// The remaining time of the master's lease.
    pub(crate) lease: u8,
    /// The value that `lease` would have if the best answer in transit arrived now.
    pub(crate) answer: u8,
    /// The master knows that a majority has stored its newest table.
    pub(crate) committed: bool,
    /// The voters that have the newest table on disk, one bit each.
    pub(crate) durable: u8,
    /// The remaining time for which a granted lease binds the master. The next field is the holder of that lease.
    pub(crate) granted: u8,
    pub(crate) granted_to: u8,
}

/// A table is a version and one row.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Table {
    pub(crate) term: u8,
    /// Number of the change within the term.
    pub(crate) number: u8,
    pub(crate) epoch: u8,
    pub(crate) active: u8,
}

/// A board that runs the service or stands by. Epochs count from one. Zero means none.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Worker {
    /// The epoch of the newest row that the worker knows.
    pub(crate) row: u8,
    /// The epoch under which a container last ran here.
    pub(crate) began: u8,
    /// The epoch of the container that runs.
    pub(crate) runs: u8,
    /// The remaining time of the lease, which is the shim's deadline while a container runs.
    pub(crate) lease: u8,
    /// The value that `lease` would have if the best grant in transit arrived now.
    pub(crate) grant: u8,
    /// As a standby: the remaining time of the promise to the other worker.
    pub(crate) promise: u8,
    /// After a restart: the remaining time in which the worker neither grants a lease nor takes over.
    pub(crate) restart_wait: u8,
    /// The epoch that the worker's takeover request (`Take`) would end. The request stays in transit forever.
    pub(crate) asked: u8,
}

impl Hash for State {
    /// Packs the state into few words, because hashing takes most of the time.
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.masters.iter().for_each(|master| state.write_u128(master.packed()));
        let byte = |of: u128, byte: u8| of << 4 | u128::from(byte);
        let workers = self.workers.iter().fold(0, |of, w| {
            let fields =
                [w.row, w.began, w.runs, w.lease, w.grant, w.promise, w.restart_wait, w.asked];
            fields.into_iter().fold(of, byte)
        });
        state.write_u128(workers);
        let sent = self.sent.iter().fold(0, |of, table| of << 16 | Table::packed(*table));
        let owners = self.owners.iter().fold(sent, |of, owner| byte(of, owner.unwrap_or(9)));
        let flags = u8::from(self.voted_twice) | u8::from(self.epoch_shared) << 1;
        let rest = [self.crashes_left.0, self.crashes_left.1, flags, self.death.unwrap_or(9)];
        state.write_u128(rest.into_iter().fold(owners, byte));
    }
}

impl State {
    /// All boards know that the first worker runs the service under epoch 1.
    pub(crate) fn first(crashes_left: (u8, u8)) -> Self {
        let table = Table { term: 0, number: 0, epoch: 1, active: 0 };
        let master = Master {
            role: Role::Follower,
            now: Voted::default(),
            disk: Voted::default(),
            answered: Voted::default(),
            promise: 0,
            restart_wait: 0,
            table,
            support: Support::default(),
            board: Board::Current,
        };
        let mut owners = [None; EPOCHS_MAX];
        owners[1] = Some(0);
        Self {
            masters: [master; MASTERS],
            workers: [Worker { row: 1, ..Worker::default() }; WORKERS],
            sent: [None; TERMS_MAX],
            owners,
            crashes_left,
            death: None,
            voted_twice: false,
            epoch_shared: false,
        }
    }

    /// The worker that has the epoch which this worker knows.
    pub(crate) fn known_active(&self, worker: usize) -> Option<usize> {
        self.owners[usize::from(self.workers[worker].row)].map(usize::from)
    }

    /// Records that this board got an epoch, or uses it.
    pub(crate) fn claim_epoch(&mut self, epoch: u8, worker: u8) {
        let owner = self.owners[usize::from(epoch)].get_or_insert(worker);
        self.epoch_shared |= *owner != worker;
    }

    pub(crate) fn leads(&self) -> impl Iterator<Item = (&Master, &Leadership)> {
        self.masters
            .iter()
            .filter_map(|master| master.leadership().map(|leadership| (master, leadership)))
    }

    /// The same state with sorted masters. Their order makes no difference, because the rank only decides
    /// when each of them asks for votes.
    pub(crate) fn canonical(mut self) -> Self {
        const ORDERS: [[u8; MASTERS]; 5] = [[0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let [a, b, c] = &self.masters;
        if a.is_blank() && b.is_blank() && c.is_blank() && a == b && b == c {
            return self;
        }
        let orders = ORDERS.iter().map(|order| reordered(&self.masters, order));
        if let Some(least) = orders.min().filter(|least| *least < self.masters) {
            self.masters = least;
        }
        self
    }
}

/// `places[i]` is the new place of board `i`.
fn reordered(masters: &[Master; MASTERS], places: &[u8; MASTERS]) -> [Master; MASTERS] {
    let place = |board: u8| places[usize::from(board)];
    let bits = |of: u8| (0..3).filter(|i| of & 1 << i != 0).map(|i| 1 << place(i)).sum();
    let voted = |voted: Voted| Voted { vote: voted.vote.map(place), ..voted };
    let mut moved = *masters;
    for (old, master) in (0..).zip(masters) {
        moved[usize::from(place(old))] = Master {
            role: match master.role {
                Role::Follower => Role::Follower,
                Role::Candidate(votes) => Role::Candidate(bits(votes)),
                Role::Leader(leadership) => {
                    Role::Leader(Leadership { durable: bits(leadership.durable), ..leadership })
                }
            },
            now: voted(master.now),
            disk: voted(master.disk),
            answered: voted(master.answered),
            ..*master
        };
    }
    moved
}

impl Table {
    fn packed(table: Option<Self>) -> u128 {
        let fields = table.map_or([0; 4], |t| [t.term + 1, t.number, t.epoch, t.active]);
        fields.into_iter().fold(0, |of, field| of << 4 | u128::from(field))
    }
}

impl Master {
    /// All fields, with four bits each.
    fn packed(&self) -> u128 {
        let voted = |v: Voted| [v.term, v.vote.unwrap_or(9)];
        let role = match self.role {
            Role::Follower => [0; 7],
            Role::Candidate(votes) => [1, votes, 0, 0, 0, 0, 0],
            Role::Leader(r) => {
                [2, r.lease, r.answer, u8::from(r.committed), r.durable, r.granted, r.granted_to]
            }
        };
        let votes = [voted(self.now), voted(self.disk), voted(self.answered)];
        let Support { epoch, lease, promise } = self.support;
        let rest = [self.promise, self.restart_wait, epoch, lease, promise, self.board as u8];
        let fields = role.into_iter().chain(votes.into_iter().flatten()).chain(rest);
        let of = fields.fold(0, |of: u128, field| of << 4 | u128::from(field));
        of << 16 | Table::packed(Some(self.table))
    }

    pub(crate) fn leadership(&self) -> Option<&Leadership> {
        match &self.role {
            Role::Leader(leadership) => Some(leadership),
            Role::Follower | Role::Candidate(_) => None,
        }
    }

    pub(crate) fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        match &mut self.role {
            Role::Leader(leadership) => Some(leadership),
            Role::Follower | Role::Candidate(_) => None,
        }
    }

    fn is_blank(&self) -> bool {
        self.role == Role::Follower && self.now == Voted::default()
    }
}
