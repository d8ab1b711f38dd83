use std::cell::RefCell;

use hedgerow_core::base::id::PublicKey;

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
            Slow(_) => sleep(2 * NEXT_AFTER).await,
            Refuses(_) => return Err(fake),
            Silent(_) => std::future::pending().await,
        }
        Ok(())
    };
    let ended = picker.connect(all.to_vec(), open).await;
    (ended.map(|((), winner)| winner), tried.take())
}

/// How often each instance is tried for so many clients.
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
