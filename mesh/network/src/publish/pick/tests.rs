use std::cell::RefCell;

use futures::FutureExt as _;
use hedgerow_core::base::id::PublicKey;
use hedgerow_core::service::routing::Policy;

use super::*;

/// An instance, and what it does with a connection.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fake {
    Answers(u16),
    Unsteady(u16),
    Slow(u16),
    Refuses(u16),
    Silent(u16),
}
use Fake::{Answers, Refuses, Silent, Slow, Unsteady};

impl Choice for Fake {
    fn place(&self) -> Place {
        let (Answers(it) | Unsteady(it) | Slow(it) | Refuses(it) | Silent(it)) = *self;
        (it, PublicKey([0; 32]), 1)
    }

    fn is_unsteady(&self) -> bool {
        matches!(self, Unsteady(_))
    }

    fn weighing(&self) -> Weighing {
        Weighing::default()
    }
}

/// A picker that begins with the first instance.
fn picker() -> Picker {
    let picker = Picker::default();
    picker.state().turn = usize::MAX;
    picker
}

/// One client. Returns the winner or the last error, and the instances that were tried.
async fn client(picker: &Picker, all: &[Fake]) -> (Result<Fake, Option<Fake>>, Vec<Fake>) {
    let tried = RefCell::new(Vec::new());
    let open = async |fake| {
        tried.borrow_mut().push(fake);
        match fake {
            Answers(_) | Unsteady(_) => {}
            Slow(_) => {
                while tried.borrow().len() < 2 {
                    sleep(NEXT_AFTER / 10).await;
                }
            }
            Refuses(_) => return Err(fake),
            Silent(_) => std::future::pending().await,
        }
        Ok(())
    };
    let ended = picker.connect(all.to_vec(), open).await;
    (ended.map(|((), winner)| winner), tried.take())
}

/// How often each instance is tried for this many clients.
async fn tries(picker: &Picker, all: &[Fake], clients: usize) -> Vec<usize> {
    let mut tried = Vec::new();
    for _ in 0..clients {
        tried.extend(client(picker, all).await.1);
    }
    all.iter().map(|fake| tried.iter().filter(|it| *it == fake).count()).collect()
}

#[tokio::test]
async fn instances_take_turns() {
    let all = [Answers(0), Answers(1), Answers(2)];
    assert_eq!(tries(&Picker::default(), &all, 30).await, [10, 10, 10]);
}

#[tokio::test]
async fn an_instance_that_refuses_is_skipped_for_a_while() {
    let (picker, all) = (picker(), [Refuses(0), Answers(1), Answers(2)]);
    assert_eq!(tries(&picker, &all, 20).await, [1, 10, 10]);
    let all = [Answers(0), Answers(1), Answers(2)];
    assert_eq!(tries(&picker, &all, 20).await, [0, 10, 10]);
    picker.state().skipped.values_mut().for_each(|until| *until -= SKIP_FOR);
    assert_eq!(tries(&picker, &all, 30).await, [10, 10, 10]);
}

#[tokio::test]
async fn a_silent_instance_holds_no_client_and_is_skipped() {
    let (picker, all) = (picker(), [Silent(0), Answers(1)]);
    assert_eq!(client(&picker, &all).await, (Ok(Answers(1)), all.to_vec()));
    assert_eq!(tries(&picker, &all, 10).await, [0, 10]);
}

#[tokio::test]
async fn a_slow_instance_still_wins_against_a_silent_one() {
    let (picker, all) = (picker(), [Slow(0), Silent(1)]);
    assert_eq!(client(&picker, &all).await, (Ok(Slow(0)), all.to_vec()));
    assert!(!picker.state().skipped.contains_key(&Slow(0).place()));
}

#[tokio::test]
async fn a_skipped_instance_gets_the_clients_that_no_other_one_takes() {
    let picker = picker();
    assert_eq!(client(&picker, &[Refuses(0)]).await.0, Err(Some(Refuses(0))));
    let tried = vec![Refuses(1), Answers(0)];
    assert_eq!(client(&picker, &[Answers(0), Refuses(1)]).await, (Ok(Answers(0)), tried));
    assert_eq!(client(&picker, &[Answers(1)]).await.0, Ok(Answers(1)));
    assert_eq!(client(&picker, &[]).await.0, Err(None));
}

#[tokio::test]
async fn an_unsteady_instance_is_the_last_choice() {
    assert_eq!(tries(&picker(), &[Unsteady(0), Answers(1)], 4).await, [0, 4]);
    assert_eq!(client(&picker(), &[Unsteady(0), Refuses(1)]).await.0, Ok(Unsteady(0)));
}

/// An instance on a board of its own.
#[derive(Clone, Copy, Debug)]
struct Weighed(u8, Weighing);

impl Choice for Weighed {
    fn place(&self) -> Place {
        (self.0.into(), PublicKey([self.0; 32]), 1)
    }

    fn is_unsteady(&self) -> bool {
        false
    }

    fn weighing(&self) -> Weighing {
        self.1
    }
}

fn manual_weights<const N: usize>(weights: [u8; N]) -> Vec<Weighed> {
    (0..).zip(weights).map(|(at, weight)| Weighed(at, Weighing::Manual(weight))).collect()
}

fn with_policy(policy: Policy) -> [Weighed; 2] {
    [0, 1].map(|at| Weighed(at, Weighing::By(policy)))
}

fn picks(picker: &Picker, all: &[Weighed], clients: usize) -> Vec<u8> {
    (0..clients).map(|_| picker.take(&mut all.to_vec()).unwrap().0).collect()
}

fn advance_time(picker: &Picker, time: Duration) {
    let state = &mut *picker.state();
    state.weights.age(state.cpu.as_deref(), time);
}

/// Simulates `steps` updates of the weights, each with one client. Returns the share of the second instance.
fn share_after(steps: u32, picker: &Picker, all: &[Weighed], measure: impl Fn()) -> f64 {
    for _ in 0..steps {
        measure();
        advance_time(picker, weights::STEP);
        picks(picker, all, 1);
    }
    picker.shares(all)[1]
}

#[test]
fn weights_by_hand_give_smooth_turns_and_count_at_once() {
    let picker = picker();
    picks(&picker, &manual_weights([255, 1, 100]), 5);
    assert_eq!(picks(&picker, &manual_weights([1, 2, 4]), 14), [2, 1, 2, 0, 2, 1, 2].repeat(2));
    assert_eq!(picker.shares(&manual_weights([1, 0, 3])), [0.25, 0.0, 0.75]);
}

#[tokio::test]
async fn a_drained_instance_gets_clients_only_while_no_other_one_serves() {
    let (picker, all) = (picker(), manual_weights([0, 1]));
    let tried = RefCell::new(Vec::new());
    let refuse = async |it: Weighed| {
        tried.borrow_mut().push(it.0);
        Err::<(), ()>(())
    };
    assert!(picker.connect(all.clone(), refuse).await.is_err());
    assert_eq!((tried.take(), picks(&picker, &all, 3)), (vec![1], vec![1; 3]));
    assert_eq!(picks(&picker, &all[..1], 1), [0]);
}

#[test]
fn a_slow_instance_gets_less_until_the_metrics_are_stale() {
    let (picker, all) = (picker(), with_policy(Policy::Latency));
    let measure = || {
        picker.observe(all[0].place(), Duration::from_millis(5));
        picker.observe(all[1].place(), Duration::from_secs(5));
    };
    assert_eq!(share_after(20, &picker, &all, measure), 10.0 / 110.0);
    assert_eq!(picks(&picker, &all, 110).iter().filter(|it| **it == 1).count(), 10);
    assert_eq!(share_after(11, &picker, &all, || ()), 0.5);
}

#[test]
fn a_slow_instance_keeps_its_weight_while_it_is_full() {
    let (picker, all) = (picker(), with_policy(Policy::Latency));
    for _ in 0..20 {
        assert_eq!(picker.choose(&all, |it| it.0 == 0), Some(0));
        picker.observe(all[0].place(), Duration::from_millis(5));
        picker.observe(all[1].place(), Duration::from_secs(5));
        advance_time(&picker, weights::STEP);
    }
    assert_eq!(picker.shares(&all)[1], 10.0 / 110.0);
    assert_eq!(picker.choose(&all, |_| false), None);
}

#[test]
fn free_cpu_is_asked_for_only_while_instances_on_several_boards_have_clients() {
    let (cpu, all) = (Arc::new(FreeCpu::default()), with_policy(Policy::Cpu));
    let (picker, wanted) = (Picker::with(cpu.clone()), || cpu.wanted().now_or_never());
    share_after(1, &picker, &with_policy(Policy::Equal), || ());
    advance_time(&picker, weights::STEP);
    picks(&picker, &all[..1], 1);
    assert_eq!((picker.shares(&all), wanted()), (vec![0.5; 2], None));
    let measure = || {
        cpu.set(all[0].place().1, Some((3750, Duration::ZERO)));
        cpu.set(all[1].place().1, Some((750, Duration::ZERO)));
    };
    assert_eq!(share_after(30, &picker, &all, measure), 33.0 / 133.0);
    assert_eq!(wanted().map(|boards| boards.len()), Some(2));
    advance_time(&picker, weights::METRIC_TTL);
    assert_eq!((picker.shares(&all), wanted()), (vec![0.5; 2], None));
    assert_eq!(share_after(1, &picker, &all, || ()), 0.5);
}
