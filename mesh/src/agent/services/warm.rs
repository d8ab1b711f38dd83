//! Keeps a standby warm: it reads the parts of the images that the service has used on its active.
//!
//! The pages stay ordinary cache. So they give way to any program on this board, and nothing is written.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::node::Node;
use hedgerow_core::service::containers::Containers;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::Row;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_HOT_BLOCKS;
use hedgerow_images::hot::HotBlocks;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::overlay;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::data::on_thread;
use crate::agent::Client;
use crate::board::facts::bytes_in;
use crate::remote::{Asker, Channel, service_task};

/// The least time between two looks at the table. A takeover changes it many times in a row.
const PAUSE: Duration = Duration::from_secs(1);
/// The active is asked so many times: at once, and when the service has had time to load the rest of its code.
const QUESTIONS: u32 = 2;
const QUESTION_INTERVAL: Duration = Duration::from_secs(120);
/// The blocks are read again after this time. That needs the card only if they were evicted.
const READ_INTERVAL: Duration = Duration::from_secs(600);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// No instance keeps more warm, whatever it reserves. So its list fits into an answer.
const WARM_BYTES_MAX: u64 = 512 << 20;

/// The hot blocks of an instance, by the digest of their image.
type ByImage = BTreeMap<String, HotBlocks>;

/// An instance with containers that runs, and has a ready standby.
#[derive(Clone, PartialEq, Eq)]
struct Protected {
    active: NodeId,
    digests: Vec<String>,
    /// The memory that its standby has reserved for it.
    budget: u64,
}

/// What this board keeps warm for an instance.
struct Warm {
    digests: Vec<String>,
    blocks: ByImage,
    questions: u32,
    due: Instant,
}

impl Client {
    /// Follows the instances for which this board stands by. Ends when the node stops.
    pub(super) async fn keep_warm(self) -> Option<()> {
        let (mut moves, mut known) = (self.moves(), BTreeMap::<Instance, Warm>::new());
        loop {
            sleep(PAUSE).await;
            let all = self.query(|_, node| standing_by(node)).await.ok()?;
            // An entry outlasts a restart of the service, which would otherwise cause a walk of the images each time.
            let is_current = |now: &Option<Protected>, warm: &Warm| {
                now.as_ref().is_none_or(|it| it.digests == warm.digests)
            };
            known.retain(|of, warm| all.get(of).is_some_and(|now| is_current(now, warm)));

            // On a board that is short of memory, the blocks would only displace each other.
            let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
            let share =
                bytes_in(&memory, "MemAvailable").unwrap_or(0) / 2 / all.len().max(1) as u64;

            let mut next = Instant::now() + READ_INTERVAL;
            for (instance, protected) in all {
                let Some(mut protected) = protected else { continue };
                protected.budget = protected.budget.min(share);
                let (digests, due) = (protected.digests.clone(), Instant::now());
                let new = Warm { digests, blocks: ByImage::new(), questions: 0, due };
                let warm = known.entry(instance.clone()).or_insert(new);
                if warm.due <= due {
                    self.warm_up(&instance, &protected, warm).await;
                }
                next = next.min(warm.due);
            }

            timeout_at(next, moves.changed()).await.unwrap_or(Ok(())).ok()?;
        }
    }

    async fn warm_up(&self, instance: &Instance, protected: &Protected, warm: &mut Warm) {
        if warm.questions < QUESTIONS || warm.blocks.is_empty() {
            warm.questions = warm.questions.saturating_add(1);
            if let Some(blocks) = self.ask_for_hot_blocks(protected.active, instance).await {
                warm.blocks = blocks;
            }
        }

        let (blocks, mut budget) = (warm.blocks.clone(), protected.budget);
        let read = self.with_roots(&protected.digests, move |roots| {
            for (blocks, root) in
                roots.iter().filter_map(|(it, root)| Some((blocks.get(it)?, root)))
            {
                blocks.read(root, &mut budget);
            }
        });
        read.await;

        let interval = if warm.questions < QUESTIONS { QUESTION_INTERVAL } else { READ_INTERVAL };
        warm.due = Instant::now() + interval;
    }

    async fn ask_for_hot_blocks(&self, active: NodeId, instance: &Instance) -> Option<ByImage> {
        let ask = async {
            let channel = Channel::new(self.open_remote(active).await.ok()?);
            let task = service_task(&instance.to_string(), Verb::GetHotBlocks, &()).ok()?;
            channel.begin(active, Asker::Member, task).await.ok()?;
            serde_json::from_slice(&channel.output_up_to(ANSWER_BYTES_MAX).await.ok()?).ok()
        };
        timeout(ANSWER_TIMEOUT, ask).await.ok()?
    }

    /// Serves `Verb::GetHotBlocks`. None: the instance does not run here.
    pub(in crate::agent) async fn hot_blocks(&self, name: Name) -> Option<ByImage> {
        let found = self.query(move |_, node| {
            let row = node.directory().newest()?.table.find(&name)?;
            Some((row.instance(), Protected::of(node, row)?))
        });
        let (instance, Protected { digests, mut budget, .. }) = found.await.ok()??;
        let shim = self.services.workers.shim(&instance)?;

        let list = self.with_roots(&digests, move |roots| {
            let mut mapped = HotBlocks::default();
            for process in hedgerow_shim::tree::below(shim).unwrap_or_default() {
                // A process may have ended meanwhile.
                let _ = mapped.add_mapped(process.pid.as_raw_nonzero().get().unsigned_abs());
            }

            let mut hot =
                Vec::from_iter(roots.values().map(|root| mapped.within(root, &mut budget)));
            for (blocks, root) in hot.iter_mut().zip(roots.values()) {
                blocks.add_cached(root, &mut budget);
            }
            roots.into_keys().zip(hot).collect()
        });
        list.await
    }

    /// Runs `work` with the lowest priority, and with the folders of those images that are here.
    async fn with_roots<T: Send + 'static>(
        &self,
        digests: &[String],
        work: impl FnOnce(BTreeMap<String, Folder>) -> T + Send + 'static,
    ) -> Option<T> {
        let (images, digests) = (self.images().ok()?, digests.to_vec());
        let done = on_thread(move || {
            let root =
                |digest: String| Some((overlay::open(&images.root_of(&digest)?).ok()?, digest));
            let roots = digests.into_iter().filter_map(root).map(|(root, digest)| (digest, root));
            let roots = roots.collect();
            // The images must be free for the next agent in this process.
            drop(images);

            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 19);
            work(roots)
        });
        done.await.ok()
    }
}

impl Protected {
    fn of(node: &Node, row: &Row) -> Option<Self> {
        let instance = row.instance();
        let serving = node.directory().serving(&instance)?;
        let has_started =
            serving.runs && serving.spec == row.spec && !serving.later.containers.is_starting;
        if !has_started || !row.ready || row.able != Some(true) {
            return None;
        }

        let all = Containers::parse(&node.ordered(&instance)?.0.later.containers).ok()?;
        let digests = all.containers.into_iter().map(|container| container.image.digest).collect();
        let budget = node.reserved_bytes(&instance).min(WARM_BYTES_MAX);
        Some(Self { active: row.active, digests, budget })
    }
}

/// The instances whose standby is this board. None: it is not protected now.
fn standing_by(node: &Node) -> BTreeMap<Instance, Option<Protected>> {
    let rows = node.directory().newest().into_iter().flat_map(|newest| &newest.table.rows);
    let can_answer = |row: &&Row| {
        node.members().get(&row.active).is_some_and(|it| it.record.board.wire.1 >= WIRE_HOT_BLOCKS)
    };
    let own = rows.filter(|row| row.standby == Some(node.id())).filter(can_answer);
    own.map(|row| (row.instance(), Protected::of(node, row))).collect()
}
