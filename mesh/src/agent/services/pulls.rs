//! Passes the calls of the job of `pull --schedule` from the API to the `hedgerow` program.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{mpsc, oneshot};

use crate::agent::Client;

/// Capacity of the queue of calls.
const CALLS_MAX: usize = 8;

/// A job of this board asks for the newest images of a service.
#[derive(Debug)]
#[non_exhaustive]
pub struct PullCall {
    /// The job, which has shown its token. The receiver must check that its order asks for this call.
    pub job: String,
    /// The service that is to get the images.
    pub service: String,
    /// Receives a sentence about the result or the failure.
    pub answer: oneshot::Sender<Result<String, String>>,
}

/// Cheap to clone.
#[derive(Clone, Default, Debug)]
pub(in crate::agent) struct Pulls(Arc<Mutex<Option<mpsc::Sender<PullCall>>>>);

impl Client {
    /// The calls of jobs for newer images, from now on.
    pub fn pull_calls(&self) -> mpsc::Receiver<PullCall> {
        let (calls, queue) = mpsc::channel(CALLS_MAX);
        *self.services.pulls.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(calls);
        queue
    }

    #[cfg_attr(not(feature = "control"), expect(dead_code, reason = "only the API asks"))]
    pub(crate) async fn call_pull(&self, job: &str, service: &str) -> Result<String, String> {
        let calls = self.services.pulls.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (answer, answered) = oneshot::channel();
        if let Some(calls) = calls {
            let call = PullCall { job: job.to_owned(), service: service.to_owned(), answer };
            // A call that is dropped closes `answered`.
            let _ = calls.send(call).await;
            if let Ok(result) = answered.await {
                return result;
            }
        }
        Err("this board pulls no images: it stops, or it is part of an application".to_owned())
    }
}
