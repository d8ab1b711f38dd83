//! Names what takes most of the disk with the data folder, for the message about a full disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hedgerow_sys::tasks::spawn;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::agent::Client;
use crate::remote::usage::BoardUsage;

/// How long `status` waits for the measurement. If that takes longer, the next `status` gets its result.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// That result is used for this long, or for [`PAUSE_FACTOR`] times as long as its measurement has taken.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const PAUSE_FACTOR: u32 = 50;

/// The last result of [`Client::largest_user`]. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct LargestUser(Arc<Mutex<Option<Measured>>>);

#[derive(Debug)]
struct Measured {
    sentence: Option<String>,
    valid_until: Instant,
}

impl Client {
    /// Says what takes most of the disk. None: that is unknown, or still being measured.
    pub(super) async fn largest_user(&self) -> Option<String> {
        let mut known = self.services.largest_user.0.clone().try_lock_owned().ok()?;
        let client = self.clone();
        let measured = spawn(async move {
            let began = Instant::now();
            if known.as_ref().is_none_or(|it| began >= it.valid_until) {
                let sentence = name_largest(&client.usage().await.ok()?);
                let valid_until = Instant::now() + PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR);
                *known = Some(Measured { sentence, valid_until });
            }
            known.as_ref()?.sentence.clone()
        });
        timeout(ANSWER_TIMEOUT, measured).await.ok()?.ok()?
    }
}

/// None: a history has too many files to count.
fn name_largest(usage: &BoardUsage) -> Option<String> {
    let mut users = vec![
        (usage.images_bytes, "images".to_owned()),
        (usage.set_aside_bytes, "data that is set aside".to_owned()),
    ];
    for it in &usage.instances {
        if it.disk.is_some() {
            continue;
        }
        let bytes = it.history_bytes? + if it.is_on_other_disk { 0 } else { it.data_bytes };
        users.push((bytes, format!("the service {}", it.instance)));
    }

    let own_bytes: u64 = users.iter().map(|(bytes, _)| bytes).sum();
    let other_bytes = usage.disk_bytes.saturating_sub(usage.free_bytes + own_bytes);
    users.push((other_bytes, "other files than those of services".to_owned()));

    let (bytes, user) = users.into_iter().max()?;
    Some(format!("The largest part, {} MiB, is used by {user}", bytes >> 20))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::usage::InstanceUsage;

    #[test]
    fn the_largest_user_may_be_another_program() {
        let named = |disk_mib: u64, is_on_other_disk| {
            let photos = InstanceUsage {
                instance: "photos".to_owned(),
                data_bytes: 60 << 20,
                is_on_other_disk,
                history_bytes: Some(0),
                ..InstanceUsage::default()
            };
            let (disk_bytes, instances) = (disk_mib << 20, vec![photos]);
            name_largest(&BoardUsage { disk_bytes, instances, ..BoardUsage::default() }).unwrap()
        };
        assert!(named(100, false).ends_with("60 MiB, is used by the service photos"));
        assert!(named(200, false).contains("140 MiB, is used by other files"));
        assert!(named(100, true).contains("100 MiB, is used by other files"));
    }
}
