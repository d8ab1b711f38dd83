//! The images that have last run on a state. `rm` deletes the revisions, so only the data itself can tell them.
//!
//! They are an extended attribute of the state folder. So they go back with an older state, and an empty state stays empty.

use std::collections::BTreeMap;

use hedgerow_sys::beneath::Folder;

const ATTRIBUTE: &str = "user.hedgerow.images";
/// ext4 has one block for all attributes of a folder, and the standby may use ext4.
const BYTES_MAX: usize = 3072;

/// The digest of each image, by its name.
pub type Digests = BTreeMap<String, String>;

/// Empty: they are unknown.
pub fn read(state: &Folder) -> Digests {
    let mut json = [0; BYTES_MAX];
    let read = |folder| rustix::fs::fgetxattr(folder, ATTRIBUTE, &mut json).ok();
    let length = state.open_itself().ok().and_then(read).unwrap_or(0);
    serde_json::from_slice(&json[..length]).unwrap_or_default()
}

/// Call it before the images start. If they cannot be recorded, the former ones are forgotten.
pub fn record(state: &Folder, digests: &Digests) {
    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr};
    let Some(folder) = state.open_itself().ok().filter(|_| read(state) != *digests) else { return };
    let json = serde_json::json!(digests).to_string();
    if json.len() > BYTES_MAX
        || fsetxattr(&folder, ATTRIBUTE, json.as_bytes(), XattrFlags::empty()).is_err()
    {
        let _ = fremovexattr(&folder, ATTRIBUTE);
    }
    let _ = folder.sync_all();
}
