//! The user that a service runs as, and that owns its folders.
//!
//! The agent looks the user up, because that may query a server (LDAP) and take a while. The shim gets numeric ids. The
//! ids differ between boards, so each board looks up the name itself.
//!
//! Only root can start a process as another user. A service drops root permanently, together with root's groups and
//! capabilities. It keeps the right to bind ports below 1024 if its service file names such a port.

use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hedgerow_core::words::shell;
use nix::unistd::{Group, User, getgrouplist};
use rustix::fs::{Access, access};
use rustix::process::{Gid, Uid, getegid, geteuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, configure_capability_in_ambient_set, set_capabilities,
    set_keep_capabilities, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use serde::{Deserialize, Serialize};

/// A user of this board, with the primary group and the supplementary groups of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The user id.
    pub uid: u32,
    /// The id of the primary group.
    pub gid: u32,
    groups: Vec<u32>,
    name: String,
    home: PathBuf,
}

/// Why a service cannot run as its user on this board.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OwnerError {
    /// The agent is neither root nor the user of the service.
    #[error(
        "the agent of this board runs as {agent}, so it cannot start a service as {wanted}: run the agent as \
         root, or as that user and group"
    )]
    NotRoot {
        /// The user and group of the agent.
        agent: String,
        /// The user and group of the service.
        wanted: String,
    },
    /// The database of users and groups does not answer.
    #[error("cannot look up the {what} `{name}` on this board: {source}")]
    Lookup {
        /// `user` or `group`.
        what: &'static str,
        /// The name that was looked up.
        name: String,
        /// The error of the operating system.
        source: nix::Error,
    },
    /// This board has no such user or group.
    #[error("this board has no {what} `{name}`: create it, or install the program that does")]
    Unknown {
        /// `user` or `group`.
        what: &'static str,
        /// The name that was looked up.
        name: String,
    },
    /// The user has no access to the data folder, and the service gets no mount namespace of its own.
    #[error(
        "user `{user}` cannot reach the service's folder, because this system allows no namespaces: allow them, \
         or run the agent as that user"
    )]
    NoNamespaces {
        /// The name of the user.
        user: String,
    },
    /// The user has no access to a folder above the service's folder.
    #[error(
        "user `{user}` cannot reach the service's folder, because {} denies it access: chmod o+x {}",
        folder.display(), shell::quoted(folder)
    )]
    Closed {
        /// The name of the user.
        user: String,
        /// The first inaccessible folder.
        folder: PathBuf,
    },
}

impl Owner {
    /// The owner that a service file names. `None` if it names none.
    ///
    /// # Errors
    /// This board has no such user, or its agent may not start a service as that user. The message is written for
    /// users.
    pub fn find(user: &str, group: &str) -> Result<Option<Self>, OwnerError> {
        if user.is_empty() && group.is_empty() {
            return Ok(None);
        }
        let owner = Self::look_up(user, group)?;
        let own = (geteuid().as_raw(), getegid().as_raw());
        if own.0 == 0 || own == (owner.uid, owner.gid) {
            return Ok(Some(owner));
        }
        let [agent, wanted] = [own, (owner.uid, owner.gid)].map(|(uid, gid)| described(uid, gid));
        Err(OwnerError::NotRoot { agent, wanted })
    }

    fn look_up(user: &str, group: &str) -> Result<Self, OwnerError> {
        let failed =
            |what, name: &str, source| OwnerError::Lookup { what, name: name.to_owned(), source };
        let missing = |what, name: &str| OwnerError::Unknown { what, name: name.to_owned() };
        let number = if user.is_empty() { Some(geteuid().as_raw()) } else { number(user) };
        let account = match number {
            Some(uid) => User::from_uid(uid.into()),
            None => User::from_name(user),
        };
        let account = account.map_err(|error| failed("user", user, error))?;
        let uid = number.or(account.as_ref().map(|account| account.uid.as_raw()));
        let uid = uid.ok_or_else(|| missing("user", user))?;
        let gid = match (group, self::number(group), &account) {
            ("", _, Some(account)) => account.gid.as_raw(),
            // A numeric id needs no account.
            ("", _, None) => uid,
            (_, Some(gid), _) => gid,
            (_, None, _) => {
                let found =
                    Group::from_name(group).map_err(|error| failed("group", group, error))?;
                found.ok_or_else(|| missing("group", group))?.gid.as_raw()
            }
        };
        let Some(User { name, dir: home, .. }) = account else {
            let (name, home) = (uid.to_string(), PathBuf::from("/"));
            return Ok(Self { uid, gid, groups: vec![gid], name, home });
        };
        let text = std::ffi::CString::new(name.as_str()).unwrap_or_default();
        let groups =
            getgrouplist(&text, gid.into()).map_err(|error| failed("user", &name, error))?;
        let groups = groups.into_iter().map(nix::unistd::Gid::as_raw).collect();
        Ok(Self { uid, gid, groups, name, home })
    }

    /// The variables that tell a program who it is.
    pub fn environment(&self) -> [(&'static str, String); 3] {
        let home = self.home.to_string_lossy().into_owned();
        [("HOME", home), ("USER", self.name.clone()), ("LOGNAME", self.name.clone())]
    }

    /// Switches this process, which must have one thread, to this user permanently. `low_ports`: it may bind ports
    /// below 1024.
    pub fn assume(&self, low_ports: bool) -> io::Result<()> {
        if !geteuid().is_root() {
            // The process runs as this user already: it is the agent's own user.
            return Ok(());
        }
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        // A program may reopen its output by name, such as `/dev/stdout`. That needs access to the pipe.
        for output in [io::stdout().as_fd(), io::stderr().as_fd()] {
            let _ = rustix::fs::fchown(output, Some(uid), Some(gid));
        }
        // The user comes last: without root, the groups could not be changed any more.
        let groups: Vec<Gid> = self.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
        set_thread_groups(&groups)?;
        set_thread_res_gid(gid, gid, gid)?;
        let keeps_capability = low_ports && self.uid != 0;
        set_keep_capabilities(keeps_capability)?;
        set_thread_res_uid(uid, uid, uid)?;
        if keeps_capability {
            // In a container, even root may lack the capability. Then the service reports that it cannot bind its port.
            let _ = keep_low_ports();
        }
        Ok(())
    }

    /// Checks that this process, after it has switched to the user, can access a folder or the place where the folder
    /// will be. `data` is the data folder, which is made accessible to services only where namespaces are allowed.
    ///
    /// # Errors
    /// Which folder the user cannot access, and what to do. The message is written for users.
    pub(crate) fn check_access(
        &self,
        folder: &Path,
        data: Option<&Path>,
    ) -> Result<(), OwnerError> {
        match fs::metadata(folder.join(".")) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            _ => return Ok(()),
        }
        let mut ancestors: Vec<&Path> = folder.ancestors().collect();
        ancestors.reverse();
        let denied = ancestors.into_iter().find(|at| access(*at, Access::EXEC_OK).is_err());
        let denied = denied.unwrap_or(folder);
        let user = self.name.clone();
        Err(match data.is_some_and(|data| denied.starts_with(data)) {
            true => OwnerError::NoNamespaces { user },
            false => OwnerError::Closed { user, folder: denied.to_owned() },
        })
    }

    /// The name of the user, for messages.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Keeps the capability for ports below 1024 over `exec`, and gives up all others.
fn keep_low_ports() -> io::Result<()> {
    let only = CapabilitySet::NET_BIND_SERVICE;
    set_capabilities(None, CapabilitySets { effective: only, permitted: only, inheritable: only })?;
    Ok(configure_capability_in_ambient_set(only, true)?)
}

/// Parses a numeric user id or group id. The highest number means "no change" to the system.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|number| *number != u32::MAX)
}

/// The name of a user, or its number if it has no name here.
pub fn name_of(uid: u32) -> String {
    User::from_uid(uid.into()).ok().flatten().map_or(uid.to_string(), |user| user.name)
}

fn described(uid: u32, gid: u32) -> String {
    let user = name_of(uid);
    let group = Group::from_gid(gid.into()).ok().flatten();
    let group = group.map_or(gid.to_string(), |group| group.name);
    format!("user `{user}` with group `{group}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_name_and_by_number() {
        let named = Owner::look_up("daemon", "").unwrap();
        let numbered = Owner::look_up(&named.uid.to_string(), "").unwrap();
        assert_eq!(named, numbered);
        assert_eq!(named.environment()[1], ("USER", "daemon".to_owned()));
        assert!(named.groups.contains(&named.gid));

        let other = Owner::look_up("daemon", "nogroup").unwrap();
        assert_eq!(other.uid, named.uid);
        assert!(other.gid != named.gid && other.groups.contains(&other.gid));
    }

    #[test]
    fn a_number_needs_no_account_and_a_name_does() {
        let nobody_here = Owner::look_up("54321", "").unwrap();
        assert_eq!((nobody_here.uid, nobody_here.gid), (54_321, 54_321));
        assert_eq!(nobody_here.groups, [54_321]);
        for (user, group, missing) in [
            ("no-such-user", "", "no user `no-such-user`"),
            ("daemon", "no-such-group", "no group `no-such-group`"),
            ("4294967295", "", "no user `4294967295`"),
        ] {
            let message = Owner::look_up(user, group).unwrap_err().to_string();
            assert!(message.contains(missing), "{message}");
        }
        assert_eq!(Owner::find("", "").unwrap(), None);
    }
}
