//! The arguments of `exec` and `cp`, as they travel in a task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The details of `Verb::Exec`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExecDetails {
    /// Whether the program runs on the board itself. The name of the service means nothing then.
    pub on_board: bool,
    /// The container. A service with one container needs none.
    pub container: Option<String>,
    /// The program and its arguments.
    pub words: Vec<String>,
    /// Further variables. The board does not log their values.
    pub env: BTreeMap<String, String>,
    /// `USER` or `USER:GROUP`, in place of the user of the service.
    pub user: Option<String>,
    /// The working directory, in place of that of the service.
    pub folder: Option<String>,
    /// The rows and columns of its terminal, if it gets one.
    pub terminal: Option<(u16, u16)>,
    /// Whether it gets input.
    pub has_input: bool,
    /// Whether the task ends as soon as the program runs. It has no input and no output then.
    pub detach: bool,
    /// Whether the program gets a new container like `container`, which need not run. `words` then replace only the
    /// command. A board of release 0.3.1 ignores this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub one_off: bool,
    /// The entry point of that new container, if it has another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
}

/// The details of `Verb::GetFiles` and `Verb::PutFiles`. The output or the input is a tar stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CopyDetails {
    /// The container. A service with one container needs none.
    pub container: Option<String>,
    /// The path in the container, or in the folder of a process.
    pub path: String,
    /// The name of the copy in a folder. None: the input is an archive of the user.
    pub name: Option<String>,
    /// Whether a link at the source is followed.
    pub follow: bool,
    /// Whether the copy gets the owners that the stream names.
    pub keeps_owners: bool,
    /// Whether an operator has stopped the service on this board.
    pub is_stopped: bool,
    /// A path in the data of the service, in place of `container` and `path`: `VOLUME/PATH`, or a path in the state folder of a
    /// process. No container needs to run, and its mounts may be read-only. Boards before 0.4.0 ignore this field.
    ///
    /// The output of `Verb::GetFiles` is then a [`DataListing`] as one line of JSON, and the content of its `file`.
    pub data_path: Option<String>,
    /// The BLAKE3 hash, in hexadecimal, that the file at the destination must have. Otherwise nothing is written.
    pub replaces: Option<String>,
    /// The archive changes only this path below the destination. A stopped service then secures no other files for its states.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selected: Option<String>,
    /// A [`DataListing`] has only the names that [match](DataListing::matches) this filter.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub filter: String,
}

/// What is at a [`CopyDetails::data_path`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DataListing {
    /// The file at that path. None: it is a folder.
    pub file: Option<DataEntry>,
    /// What is in the folder, in no order.
    pub entries: Vec<DataEntry>,
    /// Whether the folder has more than [`DataListing::ENTRIES_MAX`] entries.
    pub is_cut: bool,
}

/// A file, a folder or a link.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DataEntry {
    /// Its name in its folder. Bytes that are not UTF-8 are replaced.
    pub name: String,
    /// Whether it is a folder.
    pub is_folder: bool,
    /// The length of a file. None for a folder or a link.
    pub bytes: Option<u64>,
    /// When it was last changed, unix seconds.
    pub at: u64,
    /// The permissions.
    pub mode: u32,
    /// The user and the group.
    pub owner: (u32, u32),
}

impl DataListing {
    /// The most entries in one listing.
    pub const ENTRIES_MAX: usize = 5000;

    /// Whether a name has each word of the filter, in any case.
    pub fn matches(filter: &str, name: &str) -> bool {
        filter.split_whitespace().all(|word| name.to_lowercase().contains(&word.to_lowercase()))
    }
}
