//! Two releases of one application in a mesh.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use hedgerow::mesh::{Active, BoxFuture, Checkpoint, Fault, Hosted, MeshError, RefusalCode};
use hedgerow::{Mesh, Restored, Service};
use hedgerow_testkit::TIMEOUT;

use super::{boards, until_fault_tolerant, with_timeout};
use crate::host::{until, until_within};

/// What the services of one test have done.
#[derive(Default)]
struct Record {
    /// For each start: the version of the program, the version of the state, and the count in the state.
    starts: Mutex<Vec<(u32, u32, u64)>>,
    /// The highest count that a commit has confirmed.
    committed: AtomicU64,
}

/// Counts its starts.
struct Counter {
    version: u32,
    count: AtomicU64,
    record: Arc<Record>,
}

impl Hosted for Counter {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        out.set_version(self.version);
        Ok(out.put_value("count", &self.count.load(Ordering::SeqCst))?)
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(async move {
            let count = self.count.fetch_add(1, Ordering::SeqCst) + 1;
            while !ctx.lease().left.is_zero() {
                if ctx.commit().await.is_ok() {
                    self.record.committed.fetch_max(count, Ordering::SeqCst);
                    break;
                }
            }
            ctx.fenced().await;
            Ok(())
        })
    }
}

impl Record {
    /// Hosts a release of the service with this port name and this version of the state format.
    async fn host(self: &Arc<Self>, mesh: &Mesh, port: &str, version: u32) -> Service {
        let record = self.clone();
        let first = Counter { version, count: AtomicU64::new(0), record: record.clone() };
        let restore = move |from: &Restored, _| {
            assert_eq!(from.names(), ["count"]);
            let count = from.value("count")?;
            record.starts.lock().unwrap().push((version, from.version(), count));
            Ok(Counter { version, count: AtomicU64::new(count), record: record.clone() })
        };
        mesh.service("counter").port(port, 0).host_with(first, restore).await.unwrap()
    }

    fn committed(&self) -> u64 {
        self.committed.load(Ordering::SeqCst)
    }

    fn last_start(&self) -> (u32, u32, u64) {
        *self.starts.lock().unwrap().last().unwrap()
    }
}

async fn until_port(mesh: &Mesh, port: &str) {
    let has_port =
        async || mesh.resolve("counter").await.is_ok_and(|it| it.endpoints.contains_key(port));
    until(&format!("the service has the port {port}"), has_port).await;
}

async fn why(mesh: &Mesh) -> String {
    mesh.why("counter").await.unwrap_or_default().join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_change_without_the_founder_or_the_program_learns_why_not() {
    let mut meshes = boards(3).operator(1).start().await.unwrap();
    let record = Arc::<Record>::default();
    let early = record.host(&meshes[2], "old", 0).await;
    let warnings = async || meshes[2].status().await.unwrap().warnings.join(" ");
    until("it is not declared", async || warnings().await.contains("no board has declared")).await;
    with_timeout("it does not wait without limit", early.declared()).await.unwrap();
    for board in [0, 1] {
        record.host(&meshes[board], "old", 0).await;
    }
    with_timeout("another board declares it", early.declared()).await.unwrap();
    until_fault_tolerant(&meshes[1]).await;
    meshes.crash(0);

    let keyless = record.host(&meshes[2], "new", 0).await;
    until("it knows the settings", async || keyless.declared().await.is_err()).await;
    let refused = with_timeout("it is told", keyless.declared()).await.unwrap_err();
    assert_eq!(refused.refusal_code(), Some(RefusalCode::OtherSettings), "{refused}");
    assert!(why(&meshes[2]).await.contains("`Mesh::invite_operator`"));
    assert!(meshes[2].status().await.unwrap().workloads[0].why.contains("other settings"));
    assert!(matches!(keyless.start().await, Err(MeshError::NoOperator)));

    let operator = record.host(&meshes[1], "new", 0).await;
    with_timeout("the mesh takes them", operator.declared()).await.unwrap();
    until_port(&meshes[2], "new").await;
    until("the other board knows that", async || keyless.declared().await.is_ok()).await;
    assert!(!why(&meshes[2]).await.contains("other settings"));

    meshes.restart(0).await.unwrap();
    with_timeout("the founder is back", record.host(&meshes[0], "old", 0).await.declared())
        .await
        .unwrap();
    until("it keeps them", async || why(&meshes[0]).await.contains("other settings")).await;
    until_port(&meshes[0], "new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_release_whose_first_start_was_cut_short_changes_no_settings() {
    let mut meshes = boards(2).operator(1).start().await.unwrap();
    let record = Arc::<Record>::default();
    meshes.shutdown(1).await;
    meshes.cut(&[1]);
    meshes.restart(1).await.unwrap();
    record.host(&meshes[1], "old", 0).await;
    meshes.crash(1);
    meshes.heal();
    let new = record.host(&meshes[0], "new", 0).await;
    with_timeout("the founder declares it", new.declared()).await.unwrap();
    let settings = new.view().await.unwrap().unwrap().spec;

    meshes.restart(1).await.unwrap();
    with_timeout("it is back", record.host(&meshes[1], "old", 0).await.declared()).await.unwrap();
    assert_eq!(new.view().await.unwrap().unwrap().spec, settings);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_release_refuses_a_newer_state_and_nothing_is_lost() {
    let mut meshes = boards(2).start().await.unwrap();
    let record = Arc::<Record>::default();
    let service = record.host(&meshes[0], "tcp", 0).await;
    record.host(&meshes[1], "tcp", 0).await;
    until("something is confirmed", async || record.committed() > 0).await;
    // The founder gives the orders, so it stays the standby with the old release.
    until("it runs on the other board", async || {
        let has_moved = service.view().await.unwrap().unwrap().active == "board-1";
        has_moved || service.hand_over().await.is_ok()
    })
    .await;

    meshes.crash(1);
    let committed = record.committed();
    meshes.restart(1).await.unwrap();
    let release = record.host(&meshes[1], "tcp", 2).await;
    until("the new release runs", async || {
        let view = release.view().await.unwrap();
        if view.is_some_and(|view| view.active == "board-0") {
            let _ = service.hand_over().await;
        }
        record.last_start().0 == 2 && record.committed() > record.last_start().2
    })
    .await;
    let (_, state, count) = record.last_start();
    assert!(
        state == 0 && count >= committed,
        "it reads a state without a version: {state} {count}"
    );

    until("the standby says no", async || service.view().await.unwrap().unwrap().unable).await;
    let output = why(&meshes[0]).await;
    assert!(output.contains("has version 2") && output.contains("up to 0"), "{output}");
    let refused = service.hand_over().await.unwrap_err();
    assert_eq!(refused.refusal_code(), Some(RefusalCode::StandbyUnable), "{refused}");

    // The active goes back to the old release, so no board can read the state.
    meshes.crash(1);
    let committed = record.committed();
    meshes.restart(1).await.unwrap();
    record.host(&meshes[1], "tcp", 1).await;
    until("it says why", async || why(&meshes[0]).await.contains("up to 1")).await;
    record.host(&meshes[0], "tcp", 2).await;
    // If the service came from board 0 by a handover, it goes back after a minute at the earliest.
    let has_moved = async || record.committed() > committed;
    until_within("it goes to the board that can read it", TIMEOUT * 2, has_moved).await;
    assert_eq!(record.last_start(), (2, 2, committed));
    let starts = record.starts.lock().unwrap();
    assert!(starts.iter().all(|(program, state, _)| state <= program), "{starts:?}");
}
