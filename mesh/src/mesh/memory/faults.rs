//! Random faults for boards in memory.

use std::time::Duration;

use hedgerow_network::swarm::Delay;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use tokio::time::{sleep, timeout};

use super::{DISCOVERY_WAIT, Meshes};
use crate::mesh::{MeshError, POLL_INTERVAL};

/// After this time, Linux sends a lost packet again. It doubles with each further loss.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
const RETRANSMITS_MAX: u32 = 8;
/// The longest fault. A takeover with the default preset of tests fits into it.
const FAULT_MS_MAX: u64 = 7000;
const PAUSE_MS_MAX: u64 = 2000;

impl Meshes {
    /// Delays the packets to board `i`, and loses some, until [`heal`](Self::heal). As over TCP, a lost packet is sent
    /// again, and later ones wait for it. The [seed](super::MeshesBuilder::seed) chooses the losses.
    ///
    /// # Panics
    /// There is no such board.
    pub fn degrade(&mut self, i: usize, delay: Duration, loss_percent: u8) {
        let mut rng = ChaCha8Rng::seed_from_u64(self.rng.next_u64());
        let draw = move || {
            let losses =
                (0..RETRANSMITS_MAX).take_while(|_| rng.next_u32() % 100 < loss_percent.into());
            delay + losses.map(|count| RETRANSMIT_AFTER * (1 << count)).sum::<Duration>()
        };
        self.delays.remove(&i);
        self.delays.insert(i, Delay::before(self.boards[i].id, draw));
    }

    /// Injects random faults for about this long, one after the other: partitions, delay with loss, crashes, restarts, and
    /// crashes of all boards. It first waits for three voters, and ends with all boards up. Returns a line for each fault.
    ///
    /// The [seed](super::MeshesBuilder::seed) decides the faults and their lengths. Boards run in real time, so the rest
    /// of a run differs each time.
    ///
    /// ```no_run
    /// # async fn application(mesh: hedgerow::Mesh) -> anyhow::Result<()> { Ok(()) }
    /// # async fn example() -> anyhow::Result<()> {
    /// let mut boards = hedgerow::Meshes::builder(3).seed(7).start().await?;
    /// boards.run_on_each(application);
    /// let faults = boards.inject_faults(std::time::Duration::from_secs(30)).await?;
    /// let total = boards[0].map::<u64>("totals")?.get("all").await?;
    /// assert_eq!(total.value, Some(300), "after {faults:#?}");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// A board does not start again, or [`MeshError::NotMet`].
    pub async fn inject_faults(&mut self, mut time: Duration) -> Result<Vec<String>, MeshError> {
        let seconds = DISCOVERY_WAIT.as_secs();
        timeout(DISCOVERY_WAIT, self.wait_for_voters())
            .await
            .unwrap_or(Err(MeshError::NotMet { seconds }))?;
        let mut lines = Vec::new();
        while !time.is_zero() {
            let [lasts, pause] =
                [FAULT_MS_MAX, PAUSE_MS_MAX].map(|max| Duration::from_millis(self.below(max)));
            let line = format!("{} for {lasts:.1?}", self.begin_fault().await);
            tracing::info!("fault: {line}");
            lines.push(line);
            sleep(lasts).await;
            self.heal();
            for i in 0..self.boards.len() {
                if self.boards[i].alive.is_none() {
                    self.restart(i).await?;
                }
            }
            sleep(pause).await;
            time = time.saturating_sub(lasts + pause);
        }
        self.meet(self.boards.len()).await.map(|()| lines)
    }

    async fn begin_fault(&mut self) -> String {
        let count = self.boards.len();
        let i = self.below(count as u64) as usize;
        match self.below(10) {
            0..3 => {
                let side = Vec::from_iter(
                    (i..=i + self.below(count as u64 / 2) as usize).map(|it| it % count),
                );
                self.cut(&side);
                format!("boards {side:?} are cut off")
            }
            3..5 => {
                let (delay, loss) = (Duration::from_millis(self.below(300)), self.below(20) as u8);
                self.degrade(i, delay, loss);
                format!("board {i} has {delay:?} delay and {loss} % loss")
            }
            5..8 => {
                self.crash(i);
                format!("board {i} crashes")
            }
            8 => {
                self.shutdown(i).await;
                format!("board {i} shuts down")
            }
            _ => {
                (0..count).for_each(|i| self.crash(i));
                "all boards crash".to_owned()
            }
        }
    }

    async fn wait_for_voters(&self) -> Result<(), MeshError> {
        let running = Vec::from_iter(self.boards.iter().filter(|it| it.alive.is_some()));
        while let [first, _, _, ..] = running[..]
            && first.status().await?.master.as_ref().is_none_or(|it| it.voters.len() < 3)
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit.max(1)
    }
}
