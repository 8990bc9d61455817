//! Live scenario: a single node is killed (SIGKILL) repeatedly under load.
//!
//! A killed process loses nothing that it wrote, but can be interrupted at any instruction. This
//! tests recovery with the real store and real files. The simulation covers power loss.

use std::{env, io, path::PathBuf, process::ExitStatus, time::Duration};

use ottla_client::{ClientConfig, ClientError};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use crate::{
    check::Anomaly,
    history::Summary,
    live::{self, LiveScenario, Records},
    nodes::{LOOK, Nodes, NodesError, PATIENCE, SHUTDOWN},
};

const NODE: u32 = 1;

/// What to run.
#[derive(Debug, Clone)]
pub struct KillConfig {
    /// The program; see [`binary`].
    pub binary: PathBuf,
    /// The directory for the node's data (`node-1`) and log (`node-1.log`).
    pub directory: PathBuf,
    /// How often the node is killed.
    pub rounds: u32,
    /// Decides the load and when the node is killed; not what the machine makes of it.
    pub seed: u64,
}

/// What came of a run.
#[derive(Debug)]
pub struct Report {
    /// How much was checked.
    pub summary: Summary,
    /// What does not hold.
    pub anomalies: Vec<Anomaly>,
}

/// Why a run could not be finished.
#[derive(Debug, thiserror::Error)]
pub enum KillError {
    /// The program cannot be run.
    #[error("cannot run {}", path.display())]
    Run {
        /// The program.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
    /// Files or ports cannot be had.
    #[error("cannot prepare the run")]
    Prepare(#[source] io::Error),
    /// The node ended though nobody ended it.
    #[error("the node exited unexpectedly: {0}")]
    Ended(ExitStatus),
    /// The node serves nobody.
    #[error("the node was not ready within {PATIENCE:?}")]
    NotReady,
    /// The node does not heed SIGTERM.
    #[error("the node did not finish its controlled shutdown within {PATIENCE:?}")]
    NotEnding,
    /// The client cannot go on.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl From<NodesError> for KillError {
    fn from(error: NodesError) -> Self {
        match error {
            NodesError::Ended { status, .. } => Self::Ended(status),
            NodesError::TooLate(SHUTDOWN) => Self::NotEnding,
            NodesError::TooLate(_) => Self::NotReady,
            other => Self::Prepare(io::Error::other(other)),
        }
    }
}

/// The program to test: `OTTLA_BIN`, or the one that was built beside this one.
///
/// # Errors
/// Where this program does not know where it is, or no node is there.
pub fn binary() -> io::Result<PathBuf> {
    if let Some(path) = env::var_os("OTTLA_BIN") {
        return Ok(path.into());
    }
    let mut path = env::current_exe()?;
    path.pop();
    // Cargo puts a test in `build/PACKAGE/HASH/out`, below the directory with the programs.
    if let Some(build) =
        path.ancestors().nth(3).filter(|it| it.ends_with("build") && path.ends_with("out"))
    {
        path = build.with_file_name("");
    }
    path.push("ottla");
    if path.exists() {
        return Ok(path);
    }
    let says =
        format!("{} does not exist: run `cargo build -p ottla` or set OTTLA_BIN", path.display());
    Err(io::Error::new(io::ErrorKind::NotFound, says))
}

/// Runs the scenario. After each round, `progress` receives the round and the number of
/// acknowledged records.
///
/// # Errors
/// If the node fails to start or stop, or exits unexpectedly.
pub async fn run(
    config: &KillConfig,
    progress: impl FnMut(u32, usize),
) -> Result<Report, KillError> {
    // Nodes start through a wrapper, which would report a missing binary only as an exit code.
    let probe = Command::new(&config.binary).arg("--version").output().await;
    probe.map_err(|source| KillError::Run { path: config.binary.clone(), source })?;
    let mut nodes =
        Nodes::prepare(&config.binary, &config.directory, NODE).map_err(KillError::Prepare)?;
    nodes.require_clean_exit();
    live::run(nodes, NODE, |nodes| Run::start(config, nodes, progress), drop).await
}

struct Run<P> {
    nodes: Nodes,
    records: Records,
    rng: StdRng,
    rounds: u32,
    on_round: P,
}

impl<P> Run<P> {
    async fn start(config: &KillConfig, mut nodes: Nodes, on_round: P) -> Result<Self, KillError> {
        nodes.wait_for(NODE, "/readyz").await?;
        let mut rng = StdRng::seed_from_u64(config.seed);
        let timeouts = ClientConfig {
            connect_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(10),
            operation_timeout: Duration::from_secs(120),
            ..ClientConfig::default()
        };
        let client = nodes.client([NODE], rng.random(), timeouts)?;
        let mut records = Records::create(client, live::default_load(3, 1, rng.random())).await?;
        records.start_producer();
        records.start_consumer();
        Ok(Self { nodes, records, rng, rounds: config.rounds, on_round })
    }

    async fn restart_after(&mut self, delay_ms: u64) -> Result<(), NodesError> {
        sleep(Duration::from_millis(delay_ms)).await;
        self.nodes.kill(NODE).await?;
        self.nodes.start(NODE, &[NODE])
    }
}

impl<P: FnMut(u32, usize)> LiveScenario for Run<P> {
    type Report = Report;
    type Error = KillError;

    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn steps(&mut self, _: &mut impl FnMut(String)) -> Result<(), KillError> {
        for round in 1..=self.rounds {
            let delay_ms = self.rng.random_range(50..=1_200);
            self.restart_after(delay_ms).await?;
            if self.rng.random_bool(0.2) {
                // Kills the node during recovery as well.
                let delay_ms = self.rng.random_range(1..=300);
                self.restart_after(delay_ms).await?;
            }
            self.nodes.wait_for(NODE, "/readyz").await?;
            let acknowledged = self.records.history.lock().acknowledged_count();
            (self.on_round)(round, acknowledged);
        }
        Ok(())
    }

    async fn check_running(&mut self, progress: &mut impl FnMut(String)) -> Result<(), KillError> {
        let history = &self.records.history;
        let before = history.lock().acknowledged_count();
        let resumed = async {
            while history.lock().acknowledged_count() <= before {
                sleep(LOOK).await;
            }
        };
        // If writes do not resume, the failed deliveries in the history show why.
        let _ = timeout(PATIENCE, resumed).await;
        Ok(self.records.finish(progress).await?)
    }

    async fn report(self) -> Result<Report, KillError> {
        let (summary, anomalies) = self.records.check();
        Ok(Report { summary, anomalies })
    }
}
