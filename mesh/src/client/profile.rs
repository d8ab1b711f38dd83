//! The folder of a client: the operator's key and credential, perhaps the root key, and `client.json` with the boards to dial.

use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_core::base::bounded::List;
use hedgerow_core::base::id::{Keypair, MeshId, NodeId, PublicKey};
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::ticket::{Bootstrap, Ticket};
use hedgerow_sys::files::write_durably;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::Contact;
use crate::agent::remote::clients::{CONTACTS_MAX, Welcome};
use crate::board::home::{Home, HomeError, KeyFile};
use crate::board::operator::{CREDENTIAL, CredentialError, Operator};
use crate::orders::Error;

const FILE: &str = "client.json";

/// What a client knows about its mesh.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Profile {
    /// The folder.
    #[serde(skip)]
    pub home: PathBuf,
    /// The name that the founder has given to the mesh.
    pub mesh_name: Name,
    /// The public half of the root key.
    pub root: PublicKey,
    /// The boards in the order in which they are dialled. The first one was the last gateway.
    pub boards: List<Contact, CONTACTS_MAX>,
    /// The boards that this client has revoked.
    #[serde(default)]
    shunned: Vec<NodeId>,
}

/// What `root.key` in the folder of a client is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RootKey {
    /// There is no such file.
    Absent,
    /// The root key of this mesh.
    Valid,
    /// The file is damaged, cannot be read, or has another key.
    Wrong,
}

impl Profile {
    /// Whether this is the folder of a client.
    pub fn is_in(home: &Path) -> bool {
        home.join(FILE).exists()
    }

    /// The boards of a ticket, and then those that the folder knows already. Nothing is written.
    pub(super) fn of_ticket(home: &Path, ticket: &Ticket) -> Self {
        let body = ticket.body();
        let earlier = Self::read(home).ok().filter(|earlier| earlier.root == ticket.root);
        let (known, shunned) =
            earlier.map(|earlier| (earlier.boards.to_vec(), earlier.shunned)).unwrap_or_default();

        // A ticket has no names of boards.
        let contact = |first: &Bootstrap| {
            let same = known.iter().find(|board| board.node == first.node);
            let name = same.map(|board| board.name.clone());
            let name = name.unwrap_or_else(|| Name::capped(&first.node.short()));
            Contact { node: first.node, name, addresses: first.addresses.clone() }
        };
        let boards = body.bootstrap.iter().map(contact).chain(known.iter().cloned()).collect();

        let home = home.to_owned();
        let mesh_name = body.mesh_name.clone();
        let mut profile = Self { home, mesh_name, root: ticket.root, boards: List::new(), shunned };
        profile.set_boards(boards);
        profile
    }

    /// Reads the folder of a client.
    ///
    /// # Errors
    /// The folder is not a client's folder, or its file is damaged.
    pub fn read(home: &Path) -> Result<Self, Error> {
        let path = home.join(FILE);
        let bytes = fs::read(&path).map_err(|error| Error::file("read", &path, error))?;
        let profile: Self = serde_json::from_slice(&bytes).map_err(|error| {
            let why = format!("it is damaged ({error}); repeat `hedgerow join --client`");
            Error::file("read", &path, std::io::Error::other(why))
        })?;
        Ok(Self { home: home.to_owned(), ..profile })
    }

    /// The mesh.
    pub fn mesh(&self) -> MeshId {
        MeshId::of_root(&self.root)
    }

    /// Checks `root.key`.
    pub fn root_key(&self) -> RootKey {
        match Home::at(&self.home).key(KeyFile::Root) {
            Ok(key) if key.public() == self.root => RootKey::Valid,
            Err(HomeError::NoKey(_)) => RootKey::Absent,
            _ => RootKey::Wrong,
        }
    }

    /// The operator of this folder. With the root key, it gets a credential that never expires.
    ///
    /// # Errors
    /// The key or the credential is missing or damaged.
    pub fn operator(&self) -> Result<Operator, Error> {
        let home = Home::open(&self.home)?;
        let root = home.key(KeyFile::Root).ok().filter(|key| key.public() == self.root);

        // Commands run at the same time, and only one may make the key or the credential.
        let _lock = root.is_some().then(|| self.lock()).transpose()?;
        let key = match home.key(KeyFile::Operator) {
            Err(HomeError::NoKey(_)) if root.is_some() => home.make_key(KeyFile::Operator)?,
            Err(HomeError::NoKey(_)) => return Err(self.missing_file("operator.key")),
            key => key?,
        };

        let read = Operator::read(&home, key.clone());
        if let Some(root) = root
            && !read.as_ref().is_ok_and(|operator| self.is_permanent(operator, &key))
        {
            Operator::appoint_by_root(&home, &root, &key, &self.mesh_name)?;
            return Ok(Operator::read(&home, key)?);
        }

        match read {
            Err(CredentialError::Missing(_)) => Err(self.missing_file(CREDENTIAL)),
            read => Ok(read?),
        }
    }

    /// Updates the known boards from the list of the gateway, which was reached as `reached`. Returns the gateway under
    /// its current name. Unless `prefer` is set, the board that was dialled first keeps that place.
    pub(super) fn learn(&mut self, reached: &Contact, welcome: &Welcome, prefer: bool) -> Contact {
        let listed = |node: NodeId| welcome.boards.iter().find(|board| board.node == node);

        // A board may not know the address of its router, by which the client has reached it.
        let mut gateway = reached.clone();
        if let Some(listed) = listed(reached.node) {
            let others = listed.addresses.iter().filter(|other| !reached.addresses.contains(other));
            gateway.name = listed.name.clone();
            gateway.addresses = List::capped(reached.addresses.iter().chain(others).cloned());
        }

        // A board that is cut off may not know of the others.
        let unlisted =
            self.boards.iter().filter(|known| !welcome.is_whole && listed(known.node).is_none());
        let mut boards = vec![gateway.clone()];
        boards.extend(welcome.boards.iter().chain(unlisted).cloned());

        if !prefer && let Some(last_gateway) = self.boards.first() {
            boards.sort_by_key(|board| board.node != last_gateway.node);
        }
        self.set_boards(boards);
        gateway
    }

    pub(super) fn shun(&mut self, board: NodeId) -> Result<(), Error> {
        self.shunned.retain(|shunned| *shunned != board);
        self.shunned.push(board);
        self.set_boards(self.boards.to_vec());
        self.write()
    }

    /// Keeps the first entry of each board that is not shunned.
    fn set_boards(&mut self, mut boards: Vec<Contact>) {
        let mut seen = self.shunned.clone();
        boards.retain(|board| {
            let is_new = !seen.contains(&board.node);
            seen.push(board.node);
            is_new
        });
        self.boards = List::capped(boards);
    }

    /// Commands run at the same time, so each one has a temporary file of its own.
    pub(super) fn write(&self) -> Result<(), Error> {
        let path = self.home.join(FILE);
        let temp = self.home.join(format!("client-{}.json", std::process::id()));
        serde_json::to_vec_pretty(self)
            .map_err(std::io::Error::other)
            .and_then(|json| write_durably(&temp, &json))
            .and_then(|()| fs::rename(&temp, &path))
            .map_err(|error| Error::file("write", &path, error))
    }

    /// Waits for the lock of the folder.
    fn lock(&self) -> Result<fs::File, Error> {
        let lock = |folder| Ok(flock(&folder, FlockOperation::LockExclusive).map(|()| folder)?);
        let locked = fs::File::open(&self.home).and_then(lock);
        locked.map_err(|error| Error::file("lock", &self.home, error))
    }

    fn is_permanent(&self, operator: &Operator, key: &Keypair) -> bool {
        let credential = &operator.credential;
        credential.expires() == 0 && credential.verify_operator(&self.root, &key.public()).is_ok()
    }

    fn missing_file(&self, file: &str) -> Error {
        let why = "a client needs it: repeat `hedgerow join --client` with a ticket of an operator";
        Error::file("read", &self.home.join(file), std::io::Error::other(why))
    }
}
