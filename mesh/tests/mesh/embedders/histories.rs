//! Histories of maps and leaders under random faults, judged by the linearizability checker of Stateright.
//!
//! `HEDGEROW_SEEDS=20` runs more of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join3;
use hedgerow::mesh::MeshError;
use hedgerow::{Mesh, Meshes};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};
use tokio::time::sleep;

/// The checker needs short histories, so the clients go to the next key after this many rounds.
const ROUNDS_PER_KEY: u64 = 8;
const LONG: Duration = Duration::from_secs(90);

/// All values differ, and 0 stands for an absent key.
#[derive(Clone, Copy, Debug)]
enum Op {
    Get,
    Put(u64),
    Swap {
        old: u64,
        new: u64,
    },
    /// Returns its epoch, which must be the highest so far. A leader with time left then reads that epoch.
    Lead,
}

#[derive(Clone, Default, Debug)]
struct Register(u64);

impl SequentialSpec for Register {
    type Op = Op;
    type Ret = u64;

    fn invoke(&mut self, op: &Op) -> u64 {
        match *op {
            Op::Get | Op::Lead => return self.0,
            Op::Swap { old, .. } if old != self.0 => return 0,
            Op::Put(new) | Op::Swap { new, .. } => self.0 = new,
        }
        1
    }

    fn is_valid_step(&mut self, op: &Op, result: &u64) -> bool {
        match op {
            Op::Lead => std::mem::replace(&mut self.0, *result) < *result,
            _ => self.invoke(op) == *result,
        }
    }
}

#[derive(Default)]
struct History {
    ops: Mutex<Vec<(String, Op, Option<u64>)>>,
    /// The index of an operation at its start, and again at its end.
    events: Mutex<Vec<usize>>,
    rounds: std::sync::atomic::AtomicU64,
}

impl History {
    async fn record(
        &self,
        key: &str,
        op: Op,
        work: impl Future<Output = Option<u64>>,
    ) -> Option<u64> {
        let index = {
            let mut ops = self.ops.lock().unwrap();
            ops.push((key.to_owned(), op, None));
            ops.len() - 1
        };
        self.events.lock().unwrap().push(index);
        let result = work.await?;
        self.ops.lock().unwrap()[index].2 = Some(result);
        self.events.lock().unwrap().push(index);
        Some(result)
    }

    /// The histories that are not linearizable. A write without a result may take effect at any later time.
    fn violations(&self) -> Vec<String> {
        let (events, ops) = (self.events.lock().unwrap(), self.ops.lock().unwrap());
        let mut keys =
            BTreeMap::<_, (LinearizabilityTester<usize, Register>, BTreeMap<usize, usize>)>::new();
        for index in events.iter() {
            let (key, op, result) = &ops[*index];
            let (tester, threads) = keys.entry(key).or_default();
            if let Some(thread) = threads.remove(index) {
                tester.on_return(thread, result.unwrap()).unwrap();
            } else if result.is_some() || matches!(op, Op::Put(_) | Op::Swap { .. }) {
                let free =
                    (0..=threads.len()).find(|it| threads.values().all(|used| used != it)).unwrap();
                threads.insert(*index, free);
                tester.on_invoke(free, *op).unwrap();
            }
        }
        keys.iter().filter(|(_, it)| !it.0.is_consistent()).map(|it| format!("{it:?}")).collect()
    }

    async fn use_map(&self, mesh: &Mesh) -> Result<(), MeshError> {
        let map = mesh.map::<u64>("m")?.timeout(Duration::from_secs(4));
        loop {
            let new = self.rounds.fetch_add(1, std::sync::atomic::Ordering::SeqCst) + 1;
            let (key, mut version) = ((new / ROUNDS_PER_KEY).to_string(), 0);
            let get = async {
                Some(
                    map.get(&key).await.inspect(|it| version = it.version).ok()?.value.unwrap_or(0),
                )
            };
            match self.record(&key, Op::Get, get).await {
                Some(old) if new.is_multiple_of(2) => {
                    let swap = async {
                        map.compare_and_set(&key, version, &new).await.ok().map(u64::from)
                    };
                    self.record(&key, Op::Swap { old, new }, swap).await
                }
                Some(_) => {
                    self.record(&key, Op::Put(new), async {
                        map.put(&key, &new).await.ok().map(|()| 1)
                    })
                    .await
                }
                None => None,
            };
            sleep(Duration::from_millis(new * 37 % 400)).await;
        }
    }

    async fn lead(&self, mesh: &Mesh) -> Result<(), MeshError> {
        loop {
            let mut won = None;
            self.record("leader", Op::Lead, async {
                Some(won.insert(mesh.lead("l").await.ok()?).epoch())
            })
            .await;
            let leader = won.ok_or(MeshError::Gone)?;
            let act = || async {
                let epoch = leader.epoch();
                (!leader.time_left().is_zero()).then_some(epoch)
            };
            for _ in 0..24 {
                if self.record("leader", Op::Get, act()).await.is_some() {
                    sleep(Duration::from_millis(250)).await;
                }
            }
        }
    }
}

async fn run(seed: u64) {
    let (mut meshes, history) =
        (Meshes::builder(3).seed(seed).start().await.unwrap(), Arc::new(History::default()));
    meshes[0].map::<u64>("m").unwrap().timeout(LONG).get("warm").await.unwrap();
    let shared = history.clone();
    meshes.run_on_each(move |mesh| {
        let it = shared.clone();
        async move { try_join3(it.use_map(&mesh), it.use_map(&mesh), it.lead(&mesh)).await.map(drop) }
    });
    let faults = meshes.inject_faults(Duration::from_secs(20)).await.unwrap();
    let map = meshes[0].map::<u64>("m").unwrap().timeout(LONG);
    for key in (0..=history.rounds.load(std::sync::atomic::Ordering::SeqCst) / ROUNDS_PER_KEY)
        .map(|it| it.to_string())
    {
        history
            .record(&key, Op::Get, async { Some(map.get(&key).await.unwrap().value.unwrap_or(0)) })
            .await;
    }
    drop(meshes);
    assert_eq!(history.violations(), [""; 0], "seed {seed}: {faults:#?}");
    let ops = history.ops.lock().unwrap();
    let done = ops.iter().filter(|it| it.2.is_some());
    println!(
        "seed {seed}: {} faults, {} operations, {} leaders",
        faults.len(),
        done.clone().count(),
        done.filter(|it| matches!(it.1, Op::Lead)).count()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn maps_and_leaders_are_linearizable_under_random_faults() {
    let seeds =
        Vec::from_iter(1..=std::env::var("HEDGEROW_SEEDS").map_or(1, |it| it.parse().unwrap()));
    for some in seeds.chunks(4) {
        futures::future::join_all(some.iter().copied().map(run)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_checker_catches_a_stale_read() {
    let (mut meshes, history) = (super::in_memory(2).await, History::default());
    let maps = [0, 1].map(|it| meshes[it].map::<u64>("m").unwrap().timeout(LONG));
    maps[0].get("a").await.unwrap();
    let active = meshes.position(&meshes[0].services().await.unwrap()[0].active).unwrap();
    for (board, new) in [(1 - active, 1), (active, 2)] {
        history
            .record("a", Op::Put(new), async { maps[board].put("a", &new).await.ok().map(|()| 1) })
            .await
            .unwrap();
    }
    assert_eq!(history.violations().len(), 0);
    meshes.cut(&[active]);
    history
        .record("a", Op::Get, async { maps[1 - active].get_or_stale("a").await.unwrap().value })
        .await;
    assert_eq!(history.violations().len(), 1);
}
