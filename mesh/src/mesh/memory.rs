//! Several boards in one process, for tests.

mod faults;

use std::collections::BTreeMap;
use std::ops::Index;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{fmt, fs};

use futures::future::BoxFuture;
use hedgerow_network::swarm::{Cut, Delay, fresh_memory_address};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng as _;

use super::{Class, LeasePreset, Mesh, MeshError};
use crate::board::facts::temp_dir_on_disk;
use crate::board::home::HomeError;

/// The maximum number of boards of one mesh in memory.
const BOARDS_MAX: usize = 64;
/// How long the boards may take to see each other.
const DISCOVERY_WAIT: Duration = Duration::from_secs(60);
/// How long a crashed board may take to release its folder.
const FOLDER_MAX: Duration = Duration::from_secs(10);

/// The boards of one mesh in this process, for tests; see [`Meshes::builder`]. When it is dropped, the data folders are
/// removed.
#[derive(Debug)]
pub struct Meshes {
    // Dropped first, so that no board writes into a folder while it is removed.
    boards: Vec<Mesh>,
    addresses: Vec<String>,
    settings: MeshesBuilder,
    cuts: Vec<Cut>,
    delays: BTreeMap<usize, Delay>,
    rng: ChaCha8Rng,
    programs: Vec<Program>,
    folder: Folder,
}

/// The settings of boards in memory; made by [`Meshes::builder`].
#[derive(Debug)]
#[must_use = "nothing happens before start()"]
pub struct MeshesBuilder {
    boards: Vec<Board>,
    /// None: `auto`.
    preset: Option<LeasePreset>,
    seed: u64,
    #[cfg(feature = "net")]
    policies: crate::agent::services::Policies,
}

#[derive(Clone, Debug, Default)]
struct Board {
    is_operator: bool,
    labels: Vec<(String, String)>,
}

/// What runs on each board after each start.
struct Program(Box<dyn Fn(Mesh) -> BoxFuture<'static, ()> + Send + Sync>);

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Program")
    }
}

#[derive(Debug)]
struct Folder(PathBuf);

impl MeshesBuilder {
    /// Lets board `i` join with a ticket of [`Mesh::invite_operator`].
    ///
    /// # Panics
    /// There is no such board.
    pub fn operator(mut self, i: usize) -> Self {
        self.boards[i].is_operator = true;
        self
    }

    /// Gives board `i` a [label](super::Builder::label).
    ///
    /// # Panics
    /// There is no such board.
    pub fn label(mut self, i: usize, key: &str, value: &str) -> Self {
        self.boards[i].labels.push((key.to_owned(), value.to_owned()));
        self
    }

    /// How long leases last on all boards. The default is [`LeasePreset::Lan`]. Tests that share a busy computer need
    /// longer ones.
    pub fn leases(mut self, preset: LeasePreset) -> Self {
        self.preset = Some(preset);
        self
    }

    /// Gives all boards the [preset `auto`](super::Builder::auto_leases).
    pub fn auto_leases(mut self) -> Self {
        self.preset = None;
        self
    }

    /// The seed of [`Meshes::inject_faults`] and [`Meshes::degrade`]. The default is 0.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Gives all boards a [policy](super::Builder::policy).
    #[cfg(feature = "net")]
    pub fn policy<P: crate::scaling::Policy + 'static>(
        mut self,
        name: &str,
        make: impl Fn() -> P + Send + Sync + 'static,
    ) -> Self {
        self.policies.add(name, make);
        self
    }

    /// Starts the boards. Returns when every board sees all others.
    ///
    /// # Errors
    /// The temporary folder cannot be written, or the boards do not meet within a minute.
    pub async fn start(self) -> Result<Meshes, MeshError> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("hedgerow-memory-{}-{number}", std::process::id());
        let path = temp_dir_on_disk().unwrap_or_else(std::env::temp_dir).join(name);
        let folder = Folder(path.clone());
        let failed = |source| HomeError::Io { what: "make", path: path.clone(), source };
        fs::create_dir(&path).map_err(failed)?;
        let addresses: Result<Vec<_>, _> =
            self.boards.iter().map(|_| fresh_memory_address()).collect();
        let addresses = addresses.map_err(failed)?;
        let ((boards, cuts, delays, programs), rng) =
            (Default::default(), ChaCha8Rng::seed_from_u64(self.seed));
        let mut meshes =
            Meshes { boards, addresses, settings: self, cuts, delays, rng, programs, folder };
        for i in 0..meshes.addresses.len() {
            let board = match meshes.boards.first() {
                None => meshes.board(i).found("memory"),
                Some(founder) if meshes.settings.boards[i].is_operator => {
                    meshes.board(i).ticket(founder.invite_operator(None)?)
                }
                Some(founder) => meshes.board(i).ticket(founder.invite(None)?),
            };
            meshes.boards.push(board.start().await?);
        }
        meshes.meet(meshes.boards.len()).await?;
        Ok(meshes)
    }

    pub(super) fn only_operators(self) -> Self {
        (0..self.boards.len()).fold(self, Self::operator)
    }
}

impl Meshes {
    /// Prepares `n` boards of one mesh in this process (1 ≤ n ≤ 64). They use memory instead of a network, and temporary
    /// data folders. Board 0 founds the mesh, and the others join with its tickets. As on real boards, only the founder has
    /// an operator's key, unless you call [`operator`](MeshesBuilder::operator).
    ///
    /// The boards run the same code as real ones, with the same delays: it takes some seconds until a crash is noticed.
    ///
    /// ```no_run
    /// # async fn example() -> anyhow::Result<()> {
    /// let mut meshes = hedgerow::Meshes::builder(3).label(2, "sensor", "yes").start().await?;
    /// meshes.cut(&[2]);
    /// meshes[0].until(|members| members.up() == 2).await?;
    /// meshes.heal();
    /// meshes.meet(3).await?;
    /// # Ok(()) }
    /// ```
    pub fn builder(n: usize) -> MeshesBuilder {
        let boards = vec![Board::default(); n.clamp(1, BOARDS_MAX)];
        MeshesBuilder {
            boards,
            preset: Some(LeasePreset::Lan),
            seed: 0,
            #[cfg(feature = "net")]
            policies: Default::default(),
        }
    }

    /// Runs your program on each board, now and after each [restart](Self::restart). Its future is dropped when the board
    /// stops; tasks that it has spawned continue, and get [`MeshError::Gone`]. An error is printed.
    pub fn run_on_each<E: fmt::Debug, F: Future<Output = Result<(), E>> + Send + 'static>(
        &mut self,
        program: impl Fn(Mesh) -> F + Send + Sync + 'static,
    ) {
        let program = Program(Box::new(move |mesh| {
            let (name, work) = (mesh.name.clone(), program(mesh));
            Box::pin(
                async move { work.await.unwrap_or_else(|error| eprintln!("{name}: {error:?}")) },
            )
        }));
        self.boards.iter().for_each(|it| drop(it.client.spawn(program.0(it.share()))));
        self.programs.push(program);
    }

    /// Cuts the network between these boards and all others, until [`heal`](Self::heal). No board is notified. Call it
    /// again for more parts. Connections to the addresses of [`Mesh::resolve`] are not cut: they use the loopback interface.
    ///
    /// # Panics
    /// There is no such board.
    pub fn cut(&mut self, boards: &[usize]) {
        self.cuts.push(Cut::around(boards.iter().map(|i| self.boards[*i].id)));
    }

    /// Ends all partitions, delays and losses.
    pub fn heal(&mut self) {
        self.cuts.clear();
        self.delays.clear();
    }

    /// Crashes a board as a power cut does: its services stop at once, nothing is flushed, and other boards are not
    /// notified. Every call on the board fails with [`MeshError::Gone`] until you restart it.
    ///
    /// # Panics
    /// There is no such board.
    pub fn crash(&mut self, i: usize) {
        self.boards[i].crash();
    }

    /// Stops a board as [`Mesh::shutdown`] does. You can restart it.
    ///
    /// # Panics
    /// There is no such board.
    pub async fn shutdown(&mut self, i: usize) {
        self.boards[i].stop().await;
    }

    /// Starts a board again from its folder, after a crash or a shutdown. Host its services again, as after a
    /// start of the program.
    ///
    /// # Errors
    /// As [`Builder::start`](super::Builder::start).
    ///
    /// # Panics
    /// There is no such board.
    pub async fn restart(&mut self, i: usize) -> Result<(), MeshError> {
        self.crash(i);
        self.boards[i] = self.board(i).wait_for_folder(FOLDER_MAX).start().await?;
        let board = &self.boards[i];
        self.programs.iter().for_each(|it| drop(board.client.spawn(it.0(board.share()))));
        Ok(())
    }

    /// Waits until every running board sees exactly `up` boards up.
    ///
    /// # Errors
    /// [`MeshError::NotMet`] after a minute.
    pub async fn meet(&self, up: usize) -> Result<(), MeshError> {
        let meet = async {
            for board in self.boards.iter().filter(|board| board.alive.is_some()) {
                board.until(|members| members.up() == up).await?;
            }
            Ok(())
        };
        let seconds = DISCOVERY_WAIT.as_secs();
        tokio::time::timeout(DISCOVERY_WAIT, meet)
            .await
            .unwrap_or(Err(MeshError::NotMet { seconds }))
    }

    /// Every board, also crashed ones.
    pub fn iter(&self) -> impl Iterator<Item = &Mesh> {
        self.boards.iter()
    }

    /// The index of the board with that name. The names are `board-0`, `board-1`, ….
    pub fn position(&self, name: &str) -> Option<usize> {
        self.boards.iter().position(|board| board.name == name)
    }

    fn home(&self, i: usize) -> PathBuf {
        self.folder.0.join(format!("board-{i}"))
    }

    fn board(&self, i: usize) -> super::Builder {
        let labels = self.settings.boards[i].labels.iter();
        let builder = labels.fold(Mesh::builder(), |board, (key, value)| board.label(key, value));
        // Otherwise a simulated crash could abort the whole test program.
        #[cfg(feature = "net")]
        let mut builder = builder.danger_keep_program_past_lease().updates();
        #[cfg(feature = "net")]
        builder.policies.clone_from(&self.settings.policies);
        let builder = match self.settings.preset {
            Some(preset) => builder.leases(preset),
            None => builder.auto_leases(),
        };
        builder
            .name(&format!("board-{i}"))
            .data_dir(self.home(i))
            .listen(&self.addresses[i])
            .class(Class::Hi)
    }
}

impl Index<usize> for Meshes {
    type Output = Mesh;

    fn index(&self, i: usize) -> &Mesh {
        &self.boards[i]
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        #[cfg(feature = "net")]
        for board in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            crate::board::home::Home::at(&board.path()).release();
        }
        // Threads of a dropped node may still write some files, so try again.
        for _ in 0..3 {
            if fs::remove_dir_all(&self.0).is_ok() || !self.0.exists() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
