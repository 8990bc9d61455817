//! Separate control and data runtimes for one node, as in a process.

use ottla_transport::Socket;

use ottla_core::base::Runtimes;
use tokio::runtime::{Builder, Handle, Runtime};

/// The number of workers of each runtime.
pub(crate) const WORKERS: usize = 2;

/// A node's runtimes and its cluster socket.
pub(super) struct NodeRuntimes {
    pub(super) handles: Runtimes,
    pub(super) data: Handle,
    /// A system socket, registered with the data runtime.
    pub(super) socket: Socket,
    owned: Vec<Runtime>,
}

impl NodeRuntimes {
    pub(super) fn new() -> Self {
        let build = || Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build();
        let (control, data) = (build().unwrap(), build().unwrap());
        let socket = {
            let _entered = data.enter();
            Socket::bind("127.0.0.1:0".parse().unwrap()).unwrap()
        };
        Self {
            handles: Runtimes::separate(control.handle().clone(), data.handle().clone()),
            data: data.handle().clone(),
            socket,
            owned: vec![control, data],
        }
    }
}

impl Drop for NodeRuntimes {
    fn drop(&mut self) {
        // A plain drop would block, which panics within the test's runtime.
        self.owned.drain(..).for_each(Runtime::shutdown_background);
    }
}
