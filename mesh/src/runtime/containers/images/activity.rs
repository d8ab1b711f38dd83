//! What this board does with images and imports before the start of an instance. A command that waits shows it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use hedgerow_core::service::order::Instance;
use hedgerow_images::Progress;

/// A text for users about each instance that is being prepared.
#[derive(Default)]
pub(super) struct Activities(Mutex<BTreeMap<String, String>>);

/// One step of the preparation. Dropping it ends the step.
pub(super) struct Activity<'a> {
    all: &'a Activities,
    instance: String,
}

impl Activities {
    pub(super) fn begin(&self, instance: &Instance, text: String) -> Activity<'_> {
        let activity = Activity { all: self, instance: instance.to_string() };
        activity.set(text);
        activity
    }

    pub(super) fn of(&self, instance: &str) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(instance).cloned()
    }
}

impl Activity<'_> {
    pub(super) fn on_progress(&self, image: &str, progress: Progress) {
        self.set(match progress {
            Progress::Loading { bytes, of } => {
                let [bytes, of] = [bytes, of].map(|it| it.div_ceil(1_000_000));
                format!("the image {image} is being downloaded ({bytes} of {of} MB)")
            }
            Progress::Unpacking { layers, of } => {
                format!("the image {image} is being unpacked ({layers} of {of} layers)")
            }
        });
    }

    fn set(&self, text: String) {
        let mut all = self.all.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(self.instance.clone(), text);
    }
}

impl Drop for Activity<'_> {
    fn drop(&mut self) {
        self.all.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.instance);
    }
}
