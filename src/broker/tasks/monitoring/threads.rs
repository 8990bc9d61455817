//! The saturation of the async runtimes and of the log directories' thread pools.
//!
//! A scrape reads what the pools count themselves, so an idle node does no work for it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::base::{PoolUsage, Runtimes, Workload};
use ottla_observability::{Registry, Render};
use ottla_replication::Partitions;
use tokio::{runtime::Handle, time::Instant};

/// Adds the metrics of the pools to `registry`. Their counters start now.
pub fn register(registry: &Registry, runtimes: &Runtimes, partitions: &Arc<Partitions>) {
    let data = runtimes.handle(Workload::Data).cloned().unwrap_or_else(Handle::current);
    let control = runtimes.handle(Workload::Control).cloned();
    let partitions = Arc::downgrade(partitions);
    let sample = move || {
        let mut pools = vec![runtime_usage("data", &data)];
        pools.extend(control.as_ref().map(|control| runtime_usage("control", control)));
        pools.extend(partitions.upgrade().map(|it| it.pool_usage()).unwrap_or_default());
        pools
    };
    let started = Instant::now();
    let busy_before: BTreeMap<String, Duration> =
        sample().into_iter().map(|pool| (pool.name, pool.busy)).collect();
    registry.on_render(Box::new(move |render| {
        for mut pool in sample() {
            let before = busy_before.get(&pool.name).copied().unwrap_or_default();
            pool.busy = pool.busy.saturating_sub(before);
            render_pool(&pool, started.elapsed(), render);
        }
    }));
}

fn runtime_usage(name: &str, runtime: &Handle) -> PoolUsage {
    let metrics = runtime.metrics();
    let mut usage = PoolUsage::default();
    name.clone_into(&mut usage.name);
    usage.threads = metrics.num_workers();
    usage.queued = metrics.global_queue_depth();
    for worker in 0..usage.threads {
        usage.busy += metrics.worker_total_busy_duration(worker);
        #[cfg(tokio_unstable)]
        {
            usage.queued += metrics.worker_local_queue_depth(worker);
        }
    }
    usage
}

fn render_pool(pool: &PoolUsage, elapsed: Duration, render: &mut Render) {
    let (labels, threads) = ([("pool", pool.name.as_str())], pool.threads as f64);
    render.gauge("ottla_threads", "The most threads that the pool uses.", &labels, threads);
    render.gauge(
        "ottla_thread_queued_tasks",
        "Tasks or jobs that wait for a thread of the pool.",
        &labels,
        pool.queued as f64,
    );
    render.counter(
        "ottla_thread_busy_seconds_total",
        "Time that the pool's threads spent on tasks or jobs.",
        &labels,
        pool.busy.as_secs_f64(),
    );
    render.counter(
        "ottla_thread_capacity_seconds_total",
        "Elapsed time multiplied by the pool's threads.",
        &labels,
        elapsed.as_secs_f64() * threads,
    );
}
