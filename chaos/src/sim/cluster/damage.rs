//! A simulated cluster for [`crate::damage`].

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::Arc,
    time::Duration,
};

use ottla_log::{Dir as _, Open, SimBackup, SimDir};
use ottla_quorum::{MemStore, Store as _};

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{
    ClusterConfig, World,
    course::HOST,
    machines::Machines,
    run_to_end,
    seat::{KAFKA_PORT, Site},
    simulation,
};
use crate::{
    check::{Anomaly, Kind},
    damage::{self, Edit, Files, Plan, Storage, disk_name, is_within, path_on_disk, sibling},
    load::Workload,
    sim::{SimConnect, Trace, now_ms},
};

/// The file that stands for the metadata store, which the simulation keeps in memory.
const STORE: &str = "disk-1/quorum/store.log";
/// A run mostly waits, and each tick has a cost.
const TICK: Duration = Duration::from_millis(4);

/// Simulates a plan, with certificates in the directory `pki`. Returns the anomalies, and the trace
/// if `keep_trace` is set.
///
/// # Errors
/// If the certificates cannot be created, or the nodes reject their configuration.
pub fn run(
    plan: &Plan,
    pki: &Path,
    keep_trace: bool,
    progress: fn(&str),
) -> anyhow::Result<(Vec<Anomaly>, Trace)> {
    let trace = Trace::without(pki, keep_trace);
    let run = || run_captured(plan.clone(), pki, progress);
    let anomalies = if keep_trace { trace.clone().capture_nodes(run) } else { run() }?;
    Ok((anomalies, trace))
}

fn run_captured(plan: Plan, pki: &Path, progress: fn(&str)) -> anyhow::Result<Vec<Anomaly>> {
    let mut rng = StdRng::seed_from_u64(!plan.seed);
    let (site, nodes) = (Site::SINGLE, plan.nodes());
    let config = ClusterConfig { nodes, ..ClusterConfig::without_scenario(plan.seed) };
    let world = World::new(site, &config, Workload::Records, plan.settings(), pki, &mut rng)?;
    let mut sim = simulation(rng.random(), TICK);
    world.install(&mut sim);
    let mut machines = Machines::new(Arc::clone(&world), nodes as i16, Arc::default(), rng);
    let found = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&found);
    sim.client(HOST, async move {
        let servers = (1..=nodes).map(|node| format!("{}:{KAFKA_PORT}", site.host(node))).collect();
        let brokers = (servers, Arc::new(SimConnect) as _);
        let result = damage::run(&plan, &mut machines, brokers, now_ms(), progress).await;
        *shared.lock() = result.err().unwrap_or_default();
        Ok(())
    });
    let broken = run_to_end(&mut sim, std::slice::from_ref(&world));
    let mut anomalies = std::mem::take(&mut *found.lock());
    anomalies.extend(broken.map(|error| Anomaly::of_cluster(Kind::Unavailable, error)));
    anomalies.extend(world.exits());
    Ok(anomalies)
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn create(dir: &SimDir, path: &str, content: &[u8]) -> io::Result<()> {
    if !parent(path).is_empty() {
        dir.create_dir(parent(path))?;
    }
    let file = dir.open(path, Open::Truncated)?;
    file.write_at(0, &mut [IoSlice::new(content)])?;
    file.sync_data()?;
    dir.sync_dir(parent(path))
}

impl Machines {
    /// The log directories that `path` concerns, each with its index and the path within it.
    fn locate<'a>(&self, node: u32, path: &'a str) -> Vec<(usize, SimDir, &'a str)> {
        let dirs = self.world.seat(node).disks().logs.into_iter().enumerate();
        let found = dirs.filter_map(|(index, dir)| Some((index, dir, path_on_disk(path, index)?)));
        found.filter(|(_, _, path)| !is_within(path, "quorum")).collect()
    }

    /// The metadata store, if `path` includes it.
    fn store_at(&self, node: u32, path: &str) -> Option<Arc<MemStore>> {
        is_within(STORE, path).then(|| self.world.seat(node).disks().store)
    }
}

impl Storage for Machines {
    type Backup = (Vec<SimBackup>, MemStore);

    fn has_disk_faults(&self) -> bool {
        true
    }

    fn files(&self, node: u32) -> Files {
        let disks = self.world.seat(node).disks();
        let mut files = Files::new();
        for (index, dir) in disks.logs.iter().enumerate() {
            let disk = disk_name(index);
            let entry = |(path, content): (&str, &[u8])| (format!("{disk}/{path}"), content.into());
            files.extend(dir.backup().files().map(entry));
        }
        let state = disks.store.load().map(|loaded| loaded.applied.index);
        files.insert(STORE.to_owned(), format!("{state:?}").into_bytes());
        files
    }

    fn back_up(&self, node: u32) -> Self::Backup {
        let disks = self.world.seat(node).disks();
        (disks.logs.iter().map(SimDir::backup).collect(), disks.store.backup())
    }

    fn restore(&self, node: u32, path: &str, (logs, store): &Self::Backup) -> io::Result<()> {
        if let Some(current) = self.store_at(node, path) {
            current.restore(store);
        }
        for (index, dir, path) in self.locate(node, path) {
            dir.restore(&logs[index], path);
        }
        Ok(())
    }

    fn edit(&self, node: u32, path: &str, edit: &Edit) -> io::Result<()> {
        self.world.seat(node).disable_bootstrap();
        match (self.store_at(node, path), edit) {
            (Some(store), Edit::Remove) => store.restore(&MemStore::new()),
            (Some(store), _) => store.rot(),
            (None, _) => {}
        }
        for (_, dir, path) in self.locate(node, path) {
            match edit.clone() {
                Edit::Flip { position, mask } => dir.corrupt(path, position, mask),
                Edit::Zero(range) => dir.zero(path, range),
                Edit::Truncate(len) => dir.truncate(path, len),
                Edit::Remove => dir.remove(path),
                Edit::FailReads(range) => dir.fail_reads(path, range),
                Edit::Create(content) => create(&dir, path, &content)?,
                Edit::Rename(name) => {
                    dir.rename(path, &sibling(path, &name))?;
                    dir.sync_dir(parent(path))?;
                }
                Edit::Link | Edit::Unlink => {
                    return Err(io::Error::other("links need real nodes; omit --sim"));
                }
            }
        }
        Ok(())
    }

    fn is_readable(&self, node: u32, path: &str) -> bool {
        let read = |dir: &SimDir, path| {
            let file = dir.open(path, Open::Existing)?;
            file.read_at(0, &mut vec![0; file.len_bytes()? as usize])
        };
        self.store_at(node, path).is_none_or(|store| store.load().is_ok())
            && self.locate(node, path).iter().all(|(_, dir, path)| read(dir, path).is_ok())
    }

    fn fail_next_sync(&self, node: u32, path: &str) -> io::Result<()> {
        self.locate(node, path).iter().for_each(|(_, dir, path)| dir.fail_next_sync(path));
        Ok(())
    }

    fn is_sync_failure_pending(&self, node: u32) -> bool {
        self.world.seat(node).disks().logs.iter().any(SimDir::is_sync_failure_pending)
    }

    fn evict(&self, node: u32) -> io::Result<()> {
        for dir in self.world.seat(node).disks().logs {
            dir.clear_faults();
            dir.evict();
        }
        Ok(())
    }
}
