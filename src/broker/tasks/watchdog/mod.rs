//! Watches the data plane from the control runtime. The heartbeats request fencing while it is stuck.
//!
//! A stuck thread may hold any lock, so sampling never waits for one.

mod stalls;

use std::{sync::Arc, time::Duration};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_core::{
    base::{Runtimes, Workload},
    config::{NodeConfig, SelfCheckConfig},
};
use ottla_replication::Partitions;
use tokio::{runtime::Handle, sync::watch, task::JoinSet, time::sleep};
use tracing::{info, warn};

pub(crate) use self::stalls::Stuck;
use self::stalls::{Component, Sample, Stalls};

/// The interval between samples. A timeout below ten intervals shortens it.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The most unfinished probes. There are several, because one can be queued behind a stuck task.
const PROBES_MAX: usize = 16;

/// See the module.
pub struct Watchdog {
    partitions: Arc<Partitions>,
    /// `None` if the node has only one runtime, which a stall would share with the heartbeats.
    data: Option<RuntimeProbe>,
    timeout: Duration,
    stuck: watch::Sender<Stuck>,
    metrics: [(Component, Gauge, Counter); 4],
}

impl Watchdog {
    /// Metrics go to the current recorder.
    pub fn new(node: &NodeConfig, partitions: Arc<Partitions>, runtimes: &Runtimes) -> Self {
        describe_gauge!(
            "ottla_stalled",
            "1 while a component of the data plane makes no progress."
        );
        describe_counter!("ottla_stalls_total", "Stalls of a component of the data plane.");
        let metrics = Component::ALL.map(|component| {
            let labels = [("component", component.label())];
            (component, gauge!("ottla_stalled", &labels), counter!("ottla_stalls_total", &labels))
        });
        let timeout_ms = SelfCheckConfig::resolve(node.layers(&(), &())).stall_timeout_ms;
        Self {
            partitions,
            data: runtimes.handle(Workload::Data).cloned().map(RuntimeProbe::new),
            timeout: Duration::from_millis(timeout_ms.unsigned_abs().into()),
            stuck: watch::Sender::default(),
            metrics,
        }
    }

    pub fn subscribe(&self) -> watch::Receiver<Stuck> {
        self.stuck.subscribe()
    }

    /// Runs until the task is aborted.
    pub async fn run(mut self) {
        let (mut stalls, interval) =
            (Stalls::new(self.timeout), INTERVAL_MAX.min(self.timeout / 10));
        let mut samples = Vec::new();
        loop {
            sleep(interval).await;
            samples.clear();
            if let Some(data) = &mut self.data {
                data.sample(interval, &mut samples);
            }
            for (index, (write, read)) in self.partitions.io_progress().enumerate() {
                samples.extend([
                    (Component::DiskWrite, index, write),
                    (Component::DiskRead, index, read),
                ]);
            }
            self.publish(&stalls.observe(interval, &samples));
        }
    }

    fn publish(&self, stuck: &Stuck) {
        if *self.stuck.borrow() == *stuck {
            return;
        }
        let before = self.stuck.send_replace(stuck.clone());
        for (component, gauge, counter) in &self.metrics {
            let is_stuck = stuck.0.contains(component);
            gauge.set(u8::from(is_stuck));
            if is_stuck && !before.0.contains(component) {
                counter.increment(1);
                let (cause, next) = explain(*component);
                warn!(
                    component = component.label(),
                    "{cause}; other brokers lead until it recovers, if they can: {next}"
                );
            } else if !is_stuck && before.0.contains(component) {
                info!(component = component.label(), "a stalled component has recovered");
            }
        }
    }
}

/// The cause and the next step.
const fn explain(component: Component) -> (&'static str, &'static str) {
    let restart = "if it lasts, save a stack dump of the process and restart the node";
    let check_disk = "check the disks, their free space and the kernel log (dmesg)";
    match component {
        Component::DataRuntime => ("the data threads are stuck", restart),
        Component::DataWorker => ("a data thread is stuck", restart),
        Component::DiskWrite => ("a log directory's disk is unresponsive", check_disk),
        Component::DiskRead => ("all read threads of a log directory are blocked", check_disk),
    }
}

/// Samples the progress of another runtime and of each of its workers.
struct RuntimeProbe {
    runtime: Handle,
    probes: JoinSet<()>,
    /// The workers' total busy time at the last sample.
    busy: Duration,
    /// The number of samples that have shown progress.
    progress: u64,
}

impl RuntimeProbe {
    fn new(runtime: Handle) -> Self {
        Self { runtime, probes: JoinSet::new(), busy: Duration::ZERO, progress: 0 }
    }

    fn sample(&mut self, interval: Duration, samples: &mut Vec<Sample>) {
        let (metrics, mut busy) = (self.runtime.metrics(), Duration::ZERO);
        for worker in 0..metrics.num_workers() {
            // A worker updates both when it parks or wakes, and after every 61 polls. The count is odd
            // while it is parked.
            let parks = metrics.worker_park_unpark_count(worker);
            let own = metrics.worker_total_busy_duration(worker);
            let marker = parks.wrapping_add(own.as_nanos() as u64);
            samples.push((
                Component::DataWorker,
                worker,
                parks.is_multiple_of(2).then_some(marker),
            ));
            busy += own;
        }
        let mut has_responded = false;
        while self.probes.try_join_next().is_some() {
            has_responded = true;
        }
        // Under overload a probe waits behind other tasks, which do complete their polls.
        let is_busy = busy.saturating_sub(std::mem::replace(&mut self.busy, busy)) >= interval / 2;
        self.progress += u64::from(has_responded || is_busy);
        samples.push((Component::DataRuntime, 0, Some(self.progress)));
        if self.probes.len() < PROBES_MAX {
            // The timer also tests the driver, which one stopped worker can hold for all. The
            // async block creates it on that runtime.
            self.probes.spawn_on(async { sleep(Duration::from_millis(1)).await }, &self.runtime);
        }
    }
}
