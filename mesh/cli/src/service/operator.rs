//! Orders, signed as the operator of this data folder.
//!
//! The operator's key is in `operator.key`. `operator.credential` proves that this key may give orders: it
//! has the chain of signatures from the root key over a ticket to this key. `init` writes both, and so does
//! `join` with a ticket of the role operator. So you can keep the root key offline. The credential is no
//! secret, and useless without the key.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, io};

use hedgerow::net::{Home, HomeError, KeyFile, random_seed, write_durably};
use hedgerow_core::base::bounded::List;
use hedgerow_core::base::codec;
use hedgerow_core::base::id::{CellId, Keypair, MeshId};
use hedgerow_core::service::order::{Action, Order, SignedOrder};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::ticket::{Credential, Role, Ticket, TicketRequest};
use tokio::time::sleep;

use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::folder;
use crate::schema::Status;
use crate::ticket::{log, now};

/// The file with the credential.
const FILE: &str = "operator.credential";
/// How long an order waits for a new master. With preset `wan`, the election takes up to six seconds.
const MASTER_WAIT: Duration = Duration::from_secs(8);
/// The time between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(250);
/// How long an order is valid, seconds.
const VALID_SECONDS: u64 = 60;

/// The operator of a data folder.
pub(crate) struct Operator {
    pub(crate) key: Keypair,
    pub(crate) credential: Credential,
    mesh: MeshId,
}

impl Operator {
    /// Reads the key and the credential.
    ///
    /// # Errors
    /// This folder has no operator's key for its mesh, or no daemon answers.
    pub(crate) async fn of(context: &Context) -> Outcome<Self> {
        let key = operator_key(context)?;
        let status: Status = context.client().get("/v1/status").await?;
        let home = Home::open(&context.home)?;
        let credential = match read_credential(&home)? {
            Some(credential) => credential,
            None => make_credential(context, &home, &key, &status)?,
        };
        let of = credential.ticket.peek().map_err(|_| damaged(&path(&home)))?.mesh;
        if of != status.mesh {
            let message = format!(
                "the operator's key in {} is for the mesh {of}, but the board that runs here belongs to \
             {} ({}): copy operator.key and {FILE} of that mesh here",
                context.home.display(),
                status.mesh_name,
                status.mesh
            );
            return Err(Failure::new(Exit::Failed, "other-mesh", message));
        }
        Ok(Self { key, credential, mesh: of })
    }
}

/// Signs an order and gives it to the daemon.
///
/// # Errors
/// This folder has no operator's key, no daemon answers, or the order is refused.
pub(crate) async fn order(context: &Context, action: Action) -> Outcome {
    let Operator { key, credential, mesh } = Operator::of(context).await?;
    let client = context.client();
    let issued = now();
    let mut nonce = [0; 16];
    nonce.copy_from_slice(&random_seed()[..16]);
    let order = Order {
        mesh,
        cell: CellId::default(),
        operator: key.public(),
        nonce,
        issued,
        expires: issued + VALID_SECONDS,
        action,
    };
    let body = SignedOrder::seal(&order, &key, credential)
        .and_then(|signed| codec::encode(&signed))
        .map_err(|error| Failure::failed(format!("cannot sign the order: {error}")))?;
    let begun = Instant::now();
    loop {
        // The nonce stays the same, so the order is carried out once even if it is sent several times.
        match client.post("/v1/order", body.clone()).await {
            Err(failure) if is_between_masters(&failure) && begun.elapsed() < MASTER_WAIT => {
                sleep(TRY_AGAIN).await;
            }
            done => return done,
        }
    }
}

/// Whether the order failed because the mesh is electing a master.
fn is_between_masters(failure: &Failure) -> bool {
    matches!(&*failure.code, "no-master" | "not-master")
}

/// Makes an operator's key for this folder if the ticket allows that. Files that are here already are kept.
///
/// # Errors
/// A file cannot be written.
pub(crate) fn accept(home: &Home, ticket: &Ticket) -> Outcome {
    if ticket.body().role != Role::Operator || path(home).exists() {
        return Ok(());
    }
    let key = home.make_key(KeyFile::Operator)?;
    keep_credential(home, &ticket.bind_operator(&key.public()))
}

/// Stores the proof that the operator's key may give orders.
///
/// # Errors
/// It cannot be written.
pub(crate) fn keep_credential(home: &Home, credential: &Credential) -> Outcome {
    let path = path(home);
    let bytes = codec::encode(credential)
        .map_err(|error| Failure::failed(format!("cannot write the credential: {error}")))?;
    write_durably(&path, &bytes).map_err(|error| folder::fault("write", &path, &error))
}

fn operator_key(context: &Context) -> Outcome<Keypair> {
    // `Home::open` would create the folder.
    if !context.home.exists() {
        return Err(no_operator(context, "operator.key"));
    }
    let home = Home::open(&context.home)?;
    match home.key(KeyFile::Operator) {
        // The holder of the root key may make a new key after the old one was revoked.
        Err(HomeError::NoKey(_)) if home.key_path(KeyFile::Root).exists() => {
            Ok(home.make_key(KeyFile::Operator)?)
        }
        Err(HomeError::NoKey(_)) => Err(no_operator(context, "operator.key")),
        key => Ok(key?),
    }
}

fn read_credential(home: &Home) -> Outcome<Option<Credential>> {
    let path = path(home);
    match fs::read(&path) {
        Ok(bytes) => codec::decode(&bytes).map(Some).map_err(|_| damaged(&path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(folder::fault("read", &path, &error)),
    }
}

/// Creates the credential if `init` did not write one. Needs the root key.
fn make_credential(
    context: &Context,
    home: &Home,
    operator: &Keypair,
    status: &Status,
) -> Outcome<Credential> {
    let root = match home.key(KeyFile::Root) {
        Err(HomeError::NoKey(_)) => return Err(no_operator(context, FILE)),
        root => root?,
    };
    let request = TicketRequest {
        mesh_name: Name::capped(&status.mesh_name),
        role: Role::Operator,
        issued: now(),
        expires: 0,
        bootstrap: List::new(),
    };
    let ticket = Ticket::issue(&root, request, random_seed())
        .map_err(|error| Failure::failed(format!("cannot make the operator's ticket: {error}")))?;
    log::append(home, &log::entry(&ticket))?;
    let credential = ticket.bind_operator(&operator.public());
    keep_credential(home, &credential)?;
    Ok(credential)
}

fn no_operator(context: &Context, missing: &str) -> Failure {
    let home = context.home.display();
    let message = format!(
        "{home} has no {missing}, so the mesh would refuse orders from here: run this command on the \
         board on which `hedgerow init` ran, or copy operator.key and {FILE} from there to {home}"
    );
    Failure::new(Exit::Folder, "no-operator", message)
}

fn damaged(path: &std::path::Path) -> Failure {
    let message = format!(
        "{} is damaged: restore it from a backup, or remove it and repeat the command on the board \
         with root.key",
        path.display()
    );
    Failure::new(Exit::Folder, "rotten-credential", message)
}

fn path(home: &Home) -> PathBuf {
    home.path().join(FILE)
}
