//! Drains the clients of an instance before the instance gets its stop signal.
//!
//! Each client has a TCP connection to a port of this board, or one that the supervisor of containers knows. A dedicated thread
//! watches those connections. So the thread of the instance extends the lease and obeys a kill as usual.

use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use hedgerow_core::service::order::Instance;
use hedgerow_core::service::placement::CLIENTS_TIME_MAX;
use hedgerow_network::publish::supervisor_socket;
use hedgerow_shim::sockets;
use hedgerow_shim::view::CONTAINERS;
use hedgerow_sys::threads::SpawnThread as _;

use super::Workloads;
use super::workers::Order;

/// Until all boards know that the instance stops, they may send it new clients.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Workloads {
    /// A function that tells whether the instance has clients. It blocks.
    pub(crate) fn client_check(
        &self,
        instance: &Instance,
    ) -> impl Fn() -> bool + Clone + Send + use<> {
        let (shared, name) = (self.workers.of(instance).map(|it| it.shared), instance.to_string());
        let supervisor = self.folder(instance).join(CONTAINERS);
        move || {
            let ports = shared.iter().filter_map(|it| it.ports.get()).flatten();
            let ports: Vec<u16> = ports.map(|(_, port)| *port).collect();
            sockets::has_clients(&ports) || supervisor_socket::has_clients(&supervisor, &name)
        }
    }

    /// Stops an instance when it has no client, or after [`CLIENTS_TIME_MAX`]. There is no report if it does not run.
    pub(crate) fn stop_after_clients(&self, instance: &Instance) {
        let Some(worker) = self.workers.of(instance) else {
            return self.stop(instance, false);
        };
        self.workers.mark_thawed(instance);
        worker.send(Order::Finish);
        let (workers, of, began) = (self.workers(), instance.clone(), Instant::now());
        let has_clients = self.client_check(instance);
        let wait = move || {
            sleep(PROPAGATION_DELAY);
            // The instance may end and start again meanwhile.
            let runs = || workers.of(&of).is_some_and(|it| Arc::ptr_eq(&it.shared, &worker.shared));
            while runs() && has_clients() {
                if began.elapsed() + POLL_INTERVAL >= CLIENTS_TIME_MAX {
                    tracing::info!(
                        "service {of} still has clients after {CLIENTS_TIME_MAX:?}, and is stopped"
                    );
                    break;
                }
                sleep(POLL_INTERVAL);
            }
            if runs() {
                workers.mark_thawed(&of);
                worker.send(Order::Stop);
            }
        };
        if thread::Builder::new().name("hedgerow-clients".to_owned()).spawn_boxed(wait).is_err() {
            self.stop(instance, false);
        }
    }
}
