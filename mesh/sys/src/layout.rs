//! The names of the folders in the data folder of a board.

use crate::files::IMAGES;

/// The folder with one folder for each service.
pub const SERVICES: &str = "services";
/// The folder with the states that are kept for this board and others.
pub const COPIES: &str = "copies";
/// The folder with the first states of services inside this program.
pub const HOSTED: &str = "hosted";
/// The folder with the logs of services. If there is no tmpfs, their sockets are here, too.
pub const RUN: &str = "run";
/// The folder of the updater.
pub const UPDATES: &str = "updates";
/// The folder with data that no service uses, and that only an operator removes.
pub const SET_ASIDE: &str = "set-aside";
/// The folder with the releases of the program itself.
const PROGRAM: &str = "program";
/// The folder that records from which compose file each service came.
pub const ORIGINS: &str = "compose";
/// The folders of the node. Services must not see them, except for their own part. The name of each further folder
/// begins with [`RESERVED`](crate::files::RESERVED), so that this release hides it, too.
pub const FOLDERS: [&str; 9] =
    [SERVICES, COPIES, HOSTED, RUN, IMAGES, UPDATES, PROGRAM, ORIGINS, SET_ASIDE];
