//! Weak boards simulate cheap hardware: a slow SD card, little memory, a slow link, and power cuts that lose unsynced
//! data.
//!
//! ```text
//! program → page cache → ext4 → loop device → FUSE file → write cache → image
//!           \________________ lost in a power cut _________________/
//! ```
//!
//! The processor is not slowed, the wall clock stays right, and a card never damages what it has flushed.

mod card;
mod cgroup;
mod controller;
mod flash;
mod fuse;
mod machine;
mod reader;

use std::path::Path;
use std::thread;

pub use card::Card;
pub use controller::{CardMetrics, Health, Speed};
pub use flash::Unflushed;
use machine::Machine;
pub use reader::CardReader;

use crate::{Board, Guard, Lan, Outcome, finish, has_programs, skip, until_formed};

/// What a weak board has. The default is like a Raspberry Pi 3.
#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    /// The size of the card. Only written blocks take space on this computer.
    pub card_bytes: u64,
    /// The speed of the card after each boot.
    pub card_speed: Speed,
    /// The memory of all processes and their page cache. There is no swap.
    pub memory_bytes: u64,
    /// The rate of the link in each direction.
    pub link_bits_per_second: u64,
}

impl Default for Hardware {
    fn default() -> Self {
        Self {
            card_bytes: 8 << 30,
            card_speed: Speed::A1,
            memory_bytes: 1 << 30,
            link_bits_per_second: 100_000_000,
        }
    }
}

/// Weak boards on one LAN. Board N is called `pi-N`, and is host N.
pub struct WeakMesh {
    /// The boards. Their data folders are on their cards, and their commands run inside them.
    pub boards: Vec<Board>,
    /// The LAN. After the boards, it has one more host for clients.
    pub lan: Lan,
    /// The hardware of each board. A change applies at the next boot, except for the size of the card.
    pub hardware: Vec<Hardware>,
    /// The variables of each daemon that starts.
    pub environment: &'static [(&'static str, &'static str)],
    cards: Vec<Card>,
    /// None for a board that has no power.
    machines: Vec<Option<Machine>>,
    up_options: Vec<String>,
    _folders: Vec<Guard>,
}

impl WeakMesh {
    /// Boards with power and empty cards. Calls [`skip`] and returns None if this computer cannot run them.
    pub fn new(program: impl AsRef<Path>, hardware: &[Hardware]) -> Option<Self> {
        let lan = Lan::new(hardware.len() + 1)?;
        has_programs(&["mkfs.ext4", "e2fsck", "findmnt", "tc"]).then_some(())?;
        machine::check_kernel().inspect_err(|error| skip(&format!("{error:#}"))).ok()?;
        let boards: Vec<Board> = hardware.iter().map(|_| Board::new(&program)).collect();
        let folders = || boards.iter().map(|board| board.dir.path());
        let mut mesh = Self {
            _folders: folders().map(|it| Guard::remove_folder(it).unwrap()).collect(),
            cards: folders()
                .zip(hardware)
                .map(|(folder, it)| Card::new(folder, "ext4", it.card_bytes))
                .collect(),
            machines: hardware.iter().map(|_| None).collect(),
            hardware: hardware.to_vec(),
            environment: &[],
            up_options: Vec::new(),
            boards,
            lan,
        };
        for index in 0..hardware.len() {
            mesh.boards[index].home = mesh.cards[index].path().join("board");
            mesh.power_on(index);
        }
        Some(mesh)
    }

    /// Forms the mesh. Each daemon gets these options of `up`, now and at each boot.
    pub fn start(&mut self, options: &[&str]) {
        self.up_options = options.iter().map(|&it| it.to_owned()).collect();
        for index in 0..self.boards.len() {
            self.boards[index].init_or_join(self.boards[..index].first());
            self.up(index);
        }
        until_formed(&self.boards);
    }

    /// The card of a board.
    pub fn card(&self, index: usize) -> &Card {
        &self.cards[index]
    }

    /// Runs a shell script on a board, in [`Card::path`]. The script ends at the first command that fails.
    pub fn shell(&self, index: usize, script: &str) -> Outcome {
        let mut command = self.boards[index].enter("env");
        command.arg("-C").arg(self.cards[index].path()).args(["sh", "-ec", script]);
        finish(command, "")
    }

    /// Cuts the power of these boards together. The test must have no open file on their cards.
    pub fn cut_power(&mut self, indices: &[usize], unflushed: Unflushed) {
        // The order matters: no process may see an I/O error, and no peer may see a connection close.
        for &index in indices {
            self.cards[index].set_health(Health::Stalled);
        }
        for &index in indices {
            assert!(self.lan.plug(index, false));
        }
        self.power_off(indices, unflushed);
        for &index in indices {
            self.cards[index].until_unmounted();
        }
    }

    /// Powers a board on, and waits until its daemon answers.
    pub fn boot(&mut self, index: usize) {
        self.power_on(index);
        self.up(index);
    }

    /// Powers a board on without its daemon. The board gets a new boot id, uptime, `/run` and network stack, and its
    /// card is healthy.
    pub fn power_on(&mut self, index: usize) {
        assert!(self.machines[index].is_none(), "board {index} has power already");
        let (hardware, board) = (self.hardware[index], &mut self.boards[index]);
        self.lan.reset(index);
        self.lan.limit_rate(index, hardware.link_bits_per_second);
        let machine = Machine::boot(board.dir.path(), &mut self.cards[index], hardware);
        board.wrapper = machine.wrapper(self.lan.namespace(index));
        self.machines[index] = Some(machine);
    }

    /// Starts the daemon of a board that has power. As under systemd, the daemon starts again whenever it ends.
    pub fn up(&mut self, index: usize) {
        let board = &mut self.boards[index];
        let mut command = board.enter("sh");
        command.args(["-c", r#"while :; do "$@"; sleep 1; done"#, "sh"]);
        command.arg(&board.program).arg("--home").arg(&board.home);
        command.args(["up", "--no-mdns", "--name", &format!("pi-{index}")]);
        command.args(["--memory", &format!("{} MiB", self.hardware[index].memory_bytes >> 20)]);
        command.args(&self.up_options).envs(self.environment.iter().copied());
        board.up_as(command);
    }

    fn power_off(&mut self, indices: &[usize], unflushed: Unflushed) {
        indices.iter().filter_map(|&index| self.machines[index].as_ref()).for_each(Machine::kill);
        // A killed process that waits for its card ends only when the request fails.
        indices.iter().for_each(|&index| self.cards[index].power_off(unflushed));
        for &index in indices {
            self.boards[index].kill();
            self.machines[index] = None;
        }
    }
}

impl Drop for WeakMesh {
    fn drop(&mut self) {
        self.power_off(&Vec::from_iter(0..self.boards.len()), Unflushed::Lost);
        if thread::panicking() {
            for (index, board) in self.boards.iter().enumerate() {
                eprintln!("--- log of pi-{index}\n{}", board.log());
            }
        }
    }
}
