//! Programs: real code that runs on boards in place of simulated services.
//!
//! The simulator tells a program what happens to it and when. The program returns its actions as [`ProgramAction`]s. Without
//! [`Programs`] every service is a simulated one. The module `hosted`, behind the feature of that name, implements this
//! trait for services that implement `hedgerow::hosted::Hosted`.

use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::io::CommitOutcome;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;

use crate::observe::SimEvent;
use crate::queue::BoardIndex;
use crate::time::{Clock, Nanos};

/// The context of a call to a program: its board and the time.
#[derive(Clone, Copy, Debug)]
pub struct BoardTime {
    /// The board.
    pub board: BoardIndex,
    /// True time.
    pub now: Nanos,
    /// The board's clock.
    pub clock: Clock,
}

#[doc(hidden)]
pub use self::BoardTime as Spot;

/// The state that a program starts with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// No state: this is the first start.
    First,
    /// The content of its folder on this board.
    Folder,
    /// A state in the store of this board.
    State(CheckpointId),
}

/// The epoch and the lease under which a program starts.
#[derive(Clone, Copy, Debug)]
pub struct Right {
    /// The epoch, higher than all before it.
    pub epoch: u64,
    /// The end of the lease, on the board's clock. The lease may be extended.
    pub until: Time,
    /// The program is asked to end this long before the lease ends.
    pub kill_bound: Duration,
}

/// An action of a program, with its time and place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Act {
    /// True time.
    pub at: Nanos,
    /// The board.
    pub board: BoardIndex,
    /// The instance.
    pub instance: Instance,
    /// The action.
    pub deed: ProgramAction,
}

/// An action of a program, see [`Act`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProgramAction {
    /// The program asks to commit all its writes so far. The commit ID is unique among all programs of a simulation.
    Commits(u64),
    /// The program has ended by itself.
    Ends(Result<(), String>),
}

#[doc(hidden)]
pub use self::ProgramAction as Deed;

/// All programs of one simulation. At most one program of each instance runs on a board.
pub trait Programs {
    /// Whether this service is a program.
    fn are_of(&self, instance: &Instance) -> bool;

    /// Changes the specification that an operator orders for a program.
    fn declare(&self, spec: &mut ServiceSpec);

    /// Starts a program.
    ///
    /// # Errors
    /// Says why the program cannot be started.
    fn begin(
        &mut self,
        board_time: BoardTime,
        instance: &Instance,
        lease: Right,
        origin: Origin,
    ) -> Result<(), String>;

    /// Extends the lease of a program.
    fn extend(&mut self, board: BoardIndex, instance: &Instance, until: Time);

    /// Tells a program to end. Returns true if it runs.
    fn fence(&mut self, board_time: BoardTime, instance: &Instance) -> bool;

    /// Resumes a frozen program.
    fn go_on(&mut self, board: BoardIndex, instance: &Instance);

    /// Writes the state of a running program into its folder, and captures the folder under this name. If
    /// `stays_frozen` is set, the program is frozen before that and stays frozen.
    ///
    /// # Errors
    /// Says why nothing was captured.
    fn checkpoint(
        &mut self,
        board_time: BoardTime,
        instance: &Instance,
        id: CheckpointId,
        stays_frozen: bool,
    ) -> Result<(), String>;

    /// Answers the commit with this ID.
    fn answer(
        &mut self,
        board: BoardIndex,
        instance: &Instance,
        commit_id: u64,
        outcome: CommitOutcome,
    );

    /// Ends a program at once. Returns `None` if it did not run, and otherwise whether its last state was
    /// just written into its folder.
    fn end(&mut self, board_time: BoardTime, instance: &Instance) -> Option<bool>;

    /// Shows an observation to the programs.
    fn see(&mut self, board: BoardIndex, what: &SimEvent<'_>);

    /// Runs all programs from the true time `now` to `to`, or until one of them acts. `clock` returns the
    /// clocks of boards whose processes are not paused.
    fn run(
        &mut self,
        now: Nanos,
        to: Nanos,
        clock: &dyn Fn(BoardIndex) -> Option<Clock>,
    ) -> Option<Act>;

    /// The hash of everything that the programs did. Equal runs have equal hashes.
    fn trace(&self) -> [u8; 32];
}
