//! Scaling policies of an application that panic, hang, make invalid proposals or are missing.

use hedgerow::mesh::{Action, Restored};
use hedgerow::scaling::{Policy, Proposal, Time, View};

use super::*;

struct Idle;

impl Hosted for Idle {
    fn checkpoint(&self, _: &mut Checkpoint) -> Result<(), Fault> {
        Ok(())
    }

    fn restore(_: &Restored) -> Result<Self, Fault> {
        Ok(Self)
    }

    fn run(self: Arc<Self>, _: Active) -> BoxFuture<'static, Result<(), Fault>> {
        Box::pin(std::future::pending())
    }
}

struct FnPolicy(fn(&View) -> Vec<Proposal>);

impl Policy for FnPolicy {
    fn decide(&mut self, _: Time, view: &View) -> Vec<Proposal> {
        self.0(view)
    }
}

fn hang(_: &View) -> Vec<Proposal> {
    loop {
        std::thread::park();
    }
}

fn nonsense(view: &View) -> Vec<Proposal> {
    let (own, mut other) = (&view.services[0], view.services[0].clone());
    other.name = "panics".to_owned();
    let mut all = vec![
        Proposal::count(&other, 2, "it is not mine"),
        Proposal::weights(own, vec![0; 1 << 20], "nobody gets clients"),
        Proposal::count(own, u16::MAX, "\u{1b}[2J".repeat(1 << 18)),
    ];
    all.extend(std::iter::repeat_n(Proposal::count(own, 0, "none"), 10_000));
    all
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "exhaustive"]
async fn a_wrong_policy_harms_nothing_and_is_reported() {
    let meshes = boards(3)
        .policy("panics", || FnPolicy(|_| panic!("on purpose")))
        .policy("hangs", || FnPolicy(hang))
        .policy("nonsense", || FnPolicy(nonsense));
    let meshes = meshes.start().await.unwrap();
    let expected = [
        ("panics", "has panicked", 1),
        ("hangs", "has not answered", 1),
        ("missing", "has no such policy", 1),
        ("nonsense", "grows from 1 to 2 instances", 2),
    ];
    for (name, ..) in expected {
        for mesh in meshes.iter() {
            mesh.service(name).scale(name, 1..=2).host(Idle).await.unwrap();
        }
    }
    let why_contains = async |name, message| {
        meshes[1].why(name).await.is_ok_and(|why| why.concat().contains(message))
    };
    for (name, message, _) in expected {
        until(message, async || why_contains(name, message).await).await;
    }
    for (name, _, count) in expected {
        until(name, async || {
            let all = meshes[2].status().await.unwrap().workloads;
            all.iter().filter(|it| it.service() == name && it.state == "running").count() >= count
        })
        .await;
    }
    let all = meshes[2].status().await.unwrap().workloads;
    for (name, _, count) in expected {
        let running = all.iter().filter(|it| it.service() == name && it.state == "running");
        assert_eq!(running.count(), count, "{all:#?}");
    }
    assert!(!meshes[1].why("nonsense").await.unwrap().concat().contains('\u{1b}'));
    let (service, policy) = ("hangs".try_into().unwrap(), "manual".try_into().ok());
    meshes[0].order(Action::ScaleBy { service, policy }).await.unwrap();
    until("the choice counts", async || {
        why_contains("hangs", "an operator's policy `manual`").await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_needs_a_name_of_its_own() {
    for name in ["reactive", "manual", "auto", "My Policy", ""] {
        let started = boards(1).policy(name, || FnPolicy(hang)).start().await;
        assert!(matches!(started, Err(MeshError::Spec(_))), "{name}");
    }
}
