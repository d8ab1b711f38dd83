//! Resolves the user and group names of a container to numeric ids.

#![warn(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::path::Path;

use hedgerow_sys::beneath::Folder;
use oci_spec::runtime;

use super::error::SetupError;

/// The numeric ids of a user.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Supplementary groups.
    pub(super) groups: Vec<u32>,
    pub(super) home: Option<String>,
}

impl User {
    /// Looks up `user` or `user:group` in the files of the image at `root`.
    pub(super) fn find(
        root: &Path,
        wanted: &str,
        more_groups: &[String],
    ) -> Result<Self, SetupError> {
        Self::lookup(&read(root, "etc/passwd"), &read(root, "etc/group"), wanted, more_groups)
    }

    /// The ids for runc.
    pub(super) fn describe(&self) -> runtime::User {
        // A setgid program must not let the user drop the primary group.
        let groups: BTreeSet<_> = self.groups.iter().copied().chain([self.gid]).collect();
        let mut user = runtime::User::default();
        user.set_uid(self.uid).set_gid(self.gid).set_additional_gids(Some(Vec::from_iter(groups)));
        user
    }

    fn lookup(
        users: &str,
        groups: &str,
        wanted: &str,
        more: &[String],
    ) -> Result<Self, SetupError> {
        let (name, group) = match wanted.split_once(':') {
            Some((name, group)) => (name, Some(group)),
            None => (wanted, None),
        };
        let name = if name.is_empty() { "0" } else { name };
        let entry = line(users, name);
        let uid = match entry.as_ref().and_then(|fields| fields.get(2)?.parse().ok()) {
            Some(uid) => uid,
            None => name.parse().map_err(|_| SetupError::NoUser(name.to_owned()))?,
        };
        let gid_of = |group: &str| {
            let entry = line(groups, group).and_then(|fields| fields.get(2)?.parse().ok());
            entry.or(group.parse().ok()).ok_or_else(|| SetupError::NoGroup(group.to_owned()))
        };
        let own_gid = || entry.as_ref().and_then(|fields| fields.get(3)?.parse().ok());
        let gid = match group {
            Some(group) => gid_of(group)?,
            None => own_gid().unwrap_or(0),
        };
        let user_name = entry.as_ref().and_then(|fields| fields.first().copied());
        let is_in = |fields: &Vec<&str>| {
            let members = fields.get(3).into_iter().flat_map(|members| members.split(','));
            // As with docker, `user:group` drops the supplementary groups from the image.
            let applies = user_name.is_some() && group.is_none();
            applies && members.into_iter().any(|member| Some(member) == user_name)
        };
        let all = groups.lines().map(|line| line.split(':').collect::<Vec<_>>());
        let mut extra: Vec<u32> =
            all.filter(is_in).filter_map(|fields| fields.get(2)?.parse().ok()).collect();
        for group in more {
            extra.push(gid_of(group)?);
        }
        let home = entry.as_ref().and_then(|fields| fields.get(5)).map(|home| (*home).to_owned());
        Ok(Self { uid, gid, groups: extra, home })
    }
}

/// The fields of the line with this name, or else with this number.
fn line<'a>(text: &'a str, wanted: &str) -> Option<Vec<&'a str>> {
    let all = || text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let by = |column: usize| all().find(|fields| fields.get(column) == Some(&wanted));
    by(0).or_else(|| by(2))
}

/// Reads a file of the image. Symlinks are resolved inside the image. Empty if there is no regular file.
fn read(root: &Path, path: &str) -> String {
    let bytes = Folder::open_root(root).and_then(|root| root.read(path, FILE_BYTES_MAX));
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

/// More than any image needs.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const USERS: &str = "root:x:0:0:root:/root:/bin/sh\nnode:x:1000:1001::/home/node:/bin/sh\n";
    const GROUPS: &str = "root:x:0:\nnode:x:1001:\ndialout:x:20:node,other\naudio:x:29:other\n";

    #[test]
    fn a_user_is_found_by_name_and_by_number() {
        let find = |wanted: &str| User::lookup(USERS, GROUPS, wanted, &[]);
        let home = Some("/home/node".to_owned());
        let node = User { uid: 1000, gid: 1001, groups: vec![20], home };
        assert_eq!(find("node").unwrap(), node.clone());
        assert_eq!(find("1000").unwrap(), node.clone());
        assert_eq!(find("node:audio").unwrap(), User { gid: 29, groups: vec![], ..node });
        assert_eq!(find("7:8").unwrap(), User { uid: 7, gid: 8, ..User::default() });
        assert_eq!(find("").unwrap().home.unwrap(), "/root");
        assert!(find("nobody").is_err() && find("node:nobody").is_err());
        let more = User::lookup(USERS, GROUPS, "0", &["audio".to_owned()]).unwrap();
        assert_eq!(more.groups, [29]);
    }
}
