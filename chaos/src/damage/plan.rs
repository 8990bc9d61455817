//! What a run does: its rounds, and the node settings that they need.

use std::{fmt, str::FromStr, time::Duration};

use clap::ValueEnum;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use super::{
    files::FileKind,
    injury::{Damage, Injury},
};

/// The orders in which three nodes restart, as distances from the damaged node.
const ORDERS: [[u32; 3]; 6] = [[0, 1, 2], [1, 2, 0], [1, 0, 2], [0, 2, 1], [2, 1, 0], [2, 0, 1]];
/// Long enough for the other nodes to elect leaders.
const LONG_OUTAGE: Duration = Duration::from_secs(3);
/// A budget for 40 producers in a partition. Nodes store their owners from the third one on.
const PRODUCER_BUDGET_BYTES: u32 = 40 * 400;
/// Enough to keep two log directories busy with one request in flight.
const SOLE_PARTITIONS_MIN: i32 = 16;
/// Files that have an older version only if the node was restarted.
const CHANGED_BY_RESTART: [FileKind; 5] = [
    FileKind::OffsetIndex,
    FileKind::TimeIndex,
    FileKind::CleanShutdown,
    FileKind::DirectoryState,
    FileKind::MetadataManifest,
];

/// What the damaged node is, in the quorum and in all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Role {
    Leader,
    Follower,
    /// The node and each partition's leader are random.
    Mixed,
    /// Every node is damaged, each in another closed segment.
    All,
    /// The cluster is one busy node, so each partition has one replica.
    Sole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Stop {
    Clean,
    Killed,
    AllKilled,
    PowerCut,
    AllPowerCut,
}

impl Stop {
    pub(super) const OF_ONE: [Self; 3] = [Self::Clean, Self::Killed, Self::PowerCut];

    pub(super) const fn is_of_all(self) -> bool {
        matches!(self, Self::AllKilled | Self::AllPowerCut)
    }

    pub(super) const fn cuts_power(self) -> bool {
        matches!(self, Self::PowerCut | Self::AllPowerCut)
    }
}

/// One cell of the table, or several that share a cluster, written as
/// `FILE:DAMAGE[+FILE:DAMAGE…]/ROLE/STOP[/running]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// Injury `i` hits partition `i`, modulo the number of partitions.
    pub(super) injuries: Vec<Injury>,
    pub(super) role: Role,
    pub(super) stop: Stop,
    /// Whether the damage precedes the stop.
    pub(super) is_running: bool,
}

impl Cell {
    pub(super) fn has(&self, is_wanted: impl Fn(&Injury) -> bool) -> bool {
        self.injuries.iter().any(is_wanted)
    }

    pub(super) fn allows(&self, injury: Injury) -> bool {
        if self.role == Role::Sole {
            return injury.is_possible_alone(self.stop, self.is_running);
        }
        let is_disjoint = injury.file == FileKind::ClosedSegment && injury.damage != Damage::Older;
        injury.is_possible((!self.is_running).then_some(self.stop))
            && (self.role != Role::All || (is_disjoint && self.stop.is_of_all()))
    }

    fn random(is_simulated: bool, rng: &mut StdRng) -> Self {
        let stop = pick(Stop::value_variants(), rng);
        let role = match stop.is_of_all() && rng.random_bool(0.15) {
            true => Role::All,
            false => pick(&[Role::Leader, Role::Follower, Role::Mixed], rng),
        };
        let cell = Self { injuries: Vec::new(), role, stop, is_running: rng.random_bool(0.3) };
        // Two injuries of every replica of one partition could leave no intact copy.
        let count = if role == Role::All { 1 } else { pick(&[0, 1, 1, 1, 1, 2, 2, 3, 4], rng) };
        cell.with_random_injuries(count, is_simulated, rng)
    }

    fn with_random_injuries(mut self, count: usize, is_simulated: bool, rng: &mut StdRng) -> Self {
        let mut files: Vec<_> = FileKind::all(is_simulated).collect();
        // Files that hold records are drawn three times as often.
        let records = [
            FileKind::OldestSegment,
            FileKind::ClosedSegment,
            FileKind::ActiveSegment,
            FileKind::Partition,
            FileKind::Journal,
            FileKind::Node,
        ];
        files.extend(records.repeat(2));
        while self.injuries.len() < count {
            let file = pick(&files, rng);
            let all = Damage::value_variants().iter().map(|&damage| Injury { file, damage });
            // A link needs other disks than the faults that it may be combined with.
            let allowed: Vec<_> =
                all.filter(|it| self.allows(*it) && it.damage != Damage::Link).collect();
            self.injuries.extend(allowed.choose(rng));
        }
        self
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let injuries: Vec<_> = self.injuries.iter().map(ToString::to_string).collect();
        let injuries = if injuries.is_empty() { "none".to_owned() } else { injuries.join("+") };
        let timing = if self.is_running { "/running" } else { "" };
        write!(f, "{injuries}/{}/{}{timing}", name(&self.role), name(&self.stop))
    }
}

impl FromStr for Cell {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const SYNTAX: &str = "expected FILE:DAMAGE[+FILE:DAMAGE...]/ROLE/STOP[/running]";
        let (injuries, role, stop, is_running) = match text.split('/').collect::<Vec<_>>()[..] {
            [injuries, role, stop] => (injuries, role, stop, false),
            [injuries, role, stop, "running"] => (injuries, role, stop, true),
            _ => return Err(SYNTAX.to_owned()),
        };
        let (role, stop) = (parse("role", role)?, parse("stop", stop)?);
        if role == Role::Sole && !Stop::OF_ONE.contains(&stop) {
            return Err("the role sole has one node; use clean, killed or power-cut".to_owned());
        }
        let mut cell = Self { injuries: Vec::new(), role, stop, is_running };
        for injury in injuries.split('+').filter(|injury| *injury != "none") {
            let (file, damage) = injury.split_once(':').ok_or(SYNTAX)?;
            let injury = Injury { file: parse("file", file)?, damage: parse("damage", damage)? };
            if !cell.allows(injury) {
                return Err(format!(
                    "{injury} is impossible with this role and stop; see `--table full --list`"
                ));
            }
            cell.injuries.push(injury);
        }
        Ok(cell)
    }
}

/// One stop of a healthy cluster, and the restart.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) cell: Cell,
    /// One of [`ORDERS`].
    pub(super) order: [u32; 3],
    /// How much later the last node starts.
    pub(super) outage: Duration,
    /// Whether the node is stopped for its first backup.
    pub(super) has_cold_backup: bool,
    /// A second stop, this long after the restart, which interrupts the repair.
    pub(super) interruption: Option<(Duration, Stop)>,
}

impl Round {
    fn cuts_power(&self) -> bool {
        self.cell.stop.cuts_power() || self.interruption.is_some_and(|(_, stop)| stop.cuts_power())
    }

    fn new(cell: Cell, order: u64, rng: &mut StdRng) -> Self {
        let restores = |file| cell.injuries.contains(&Injury { file, damage: Damage::Older });
        Self {
            order: ORDERS[(order % 6) as usize],
            outage: if rng.random() { LONG_OUTAGE } else { Duration::ZERO },
            has_cold_backup: CHANGED_BY_RESTART.into_iter().any(restores)
                || cell.has(|injury| injury.file == FileKind::MetadataTable)
                || ((restores(FileKind::Node) || restores(FileKind::LogDirectory)) && rng.random()),
            interruption: None,
            cell,
        }
    }
}

/// The rounds that one cluster goes through.
#[derive(Debug, Clone)]
pub struct Plan {
    pub(crate) seed: u64,
    pub(super) rounds: Vec<Round>,
    pub(super) partitions: i32,
    /// Whether an injury that finds no file fails the run. Otherwise it is skipped.
    pub(super) is_strict: bool,
    checkpoint_interval_ms: u32,
    journal_bytes: u32,
    scrub_interval_ms: u32,
}

impl Plan {
    /// One round. Six consecutive seeds cover all restart orders.
    #[must_use]
    pub fn of_cell(cell: Cell, seed: u64) -> Self {
        let last = cell.injuries.iter().rposition(|injury| injury.file.is_of_topic());
        let plan = Self {
            seed,
            partitions: last.map_or(2, |last| last as i32 + 1),
            rounds: vec![Round::new(cell, seed, &mut StdRng::seed_from_u64(seed))],
            is_strict: true,
            checkpoint_interval_ms: 1_000,
            journal_bytes: 128 << 10,
            scrub_interval_ms: 4_000,
        };
        if plan.is_sole() { plan.for_busy_node() } else { plan }
    }

    /// Varies what decides which files have a record, and how soon the node reads them.
    fn for_busy_node(mut self) -> Self {
        let rng = &mut StdRng::seed_from_u64(self.seed.rotate_left(16));
        let Round { cell, has_cold_backup, .. } = &mut self.rounds[0];
        let periodic = FileKind::RecoveryPoints..=FileKind::ScrubProgress;
        let is_frequent = cell.has(|it| periodic.contains(&it.file));
        *has_cold_backup |=
            cell.has(|it| it.file == FileKind::LeaderEpochs && it.damage == Damage::Older);
        self.partitions = self.partitions.max(SOLE_PARTITIONS_MIN);
        self.checkpoint_interval_ms = if is_frequent { 1_000 } else { pick(&[1_000, 60_000], rng) };
        self.scrub_interval_ms = if is_frequent { 1_000 } else { pick(&[1_000, 86_400_000], rng) };
        self.journal_bytes = pick(&[512 << 10, 4 << 20], rng);
        self
    }

    /// One random round on a single node.
    #[must_use]
    pub fn random_sole(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(!seed);
        let (stop, is_running) = (pick(&Stop::OF_ONE, rng), rng.random_bool(0.3));
        let cell = Cell { injuries: Vec::new(), role: Role::Sole, stop, is_running };
        let cell = cell.with_random_injuries(pick(&[0, 1, 1, 2, 2], rng), true, rng);
        let mut plan = Self { is_strict: false, ..Self::of_cell(cell, seed) };
        let after = Duration::from_millis(rng.random_range(0..500));
        // The checks count what a killed node left in the page cache as intact.
        let again = if stop == Stop::Killed { stop } else { pick(&Stop::OF_ONE, rng) };
        plan.rounds[0].interruption = rng.random_bool(0.5).then_some((after, again));
        plan
    }

    pub(super) fn is_sole(&self) -> bool {
        self.rounds.iter().any(|round| round.cell.role == Role::Sole)
    }

    /// The size of the cluster, and the replication factor.
    pub(crate) fn nodes(&self) -> u32 {
        if self.is_sole() { 1 } else { 3 }
    }

    /// Whether real nodes run on FUSE disks. A single node uses the real file system if it can.
    pub(crate) fn needs_disk_faults(&self) -> bool {
        let needs = |round: &Round| {
            round.cuts_power() || round.cell.has(|it| it.damage.needs_disk_faults())
        };
        !self.is_sole() || self.rounds.iter().any(needs)
    }

    /// One or two random rounds.
    #[must_use]
    pub fn random(seed: u64, is_simulated: bool) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let rounds = (0..pick(&[1, 1, 2], rng)).map(|_| {
            let round = Round::new(Cell::random(is_simulated, rng), rng.random(), rng);
            let after = Duration::from_millis(rng.random_range(0..2_500));
            let interruption = (after, pick(Stop::value_variants(), rng));
            Round { interruption: rng.random_bool(0.3).then_some(interruption), ..round }
        });
        let rounds: Vec<_> = rounds.collect();
        let hits = |file| rounds.iter().any(|round| round.cell.has(|it| it.file == file));
        let needs_checkpoints = hits(FileKind::RecoveryPoints)
            || hits(FileKind::HighWatermarks)
            || hits(FileKind::LogList)
            || hits(FileKind::CleanerOffsets);
        let has_journal =
            hits(FileKind::Journal) || hits(FileKind::Receipts) || rng.random_bool(0.75);
        Self {
            seed,
            partitions: 2,
            is_strict: false,
            checkpoint_interval_ms: if needs_checkpoints || rng.random() { 1_000 } else { 60_000 },
            journal_bytes: if has_journal { 128 << 10 } else { 0 },
            scrub_interval_ms: 4_000,
            rounds,
        }
    }

    /// The single cell that an anomaly in `partition` belongs to, if the plan combines several.
    #[must_use]
    pub fn cell_of(&self, partition: i32) -> Option<Cell> {
        let cell = &self.rounds.first().filter(|_| self.is_strict)?.cell;
        let injury = cell.injuries.get(partition as usize).filter(|it| it.file.is_of_topic())?;
        (cell.injuries.len() > 1).then(|| Cell { injuries: vec![*injury], ..cell.clone() })
    }

    pub(crate) fn settings(&self) -> Vec<(String, String)> {
        let numbers = [
            ("min.insync.replicas", self.nodes().min(2)),
            ("transaction.state.log.min.isr", self.nodes().min(2)),
            ("offsets.topic.replication.factor", self.nodes()),
            ("offsets.topic.num.partitions", 1),
            ("transaction.state.log.replication.factor", self.nodes()),
            ("transaction.state.log.num.partitions", 1),
            ("log.flush.offset.checkpoint.interval.ms", self.checkpoint_interval_ms),
            ("replica.high.watermark.checkpoint.interval.ms", self.checkpoint_interval_ms),
            ("log.index.interval.bytes", 64),
            // The internal topics get closed segments, and compact them. On a single node, the
            // checks would take a compacted batch for a destroyed one.
            ("log.roll.ms", if self.is_sole() { 3_600_000 } else { 1_000 }),
            ("log.cleaner.min.compaction.lag.ms", if self.is_sole() { 3_600_000 } else { 0 }),
            ("log.cleaner.backoff.ms", 1_000),
            ("ottla.log.journal.bytes", self.journal_bytes),
            ("ottla.log.scrub.interval.ms", self.scrub_interval_ms),
            ("ottla.log.dir.replacement.grace.ms", 20_000),
        ];
        let mut injuries = self.rounds.iter().flat_map(|round| &round.cell.injuries);
        let budget = injuries.any(|injury| injury.file == FileKind::ProducerOwners).then(|| {
            ("ottla.budget.producers.bytes", PRODUCER_BUDGET_BYTES * self.partitions as u32)
        });
        let settings = numbers.into_iter().chain(budget);
        settings.map(|(name, value)| (name.to_owned(), value.to_string())).collect()
    }
}

fn pick<T: Copy>(values: &[T], rng: &mut StdRng) -> T {
    values[rng.random_range(0..values.len())]
}

pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn parse<T: ValueEnum>(what: &str, text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let names: Vec<_> = T::value_variants().iter().map(name).collect();
        format!("unknown {what} {text:?}; use one of {}", names.join(", "))
    })
}
