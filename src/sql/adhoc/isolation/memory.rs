//! The operating system's limits on the memory of a query's process and of the server.

use std::{
    fs, hint, io,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{
    adhoc::{Limits, errors::LESS_MEMORY, threads},
    model::{Error, ErrorKind, Result},
};

/// DataFusion's pool does not count batches between operators, the results of functions, or unused
/// capacity. Each of the three can be as large as what it does count.
const POOLS: usize = 4;
/// For the plan, the fetched records and the allocator.
const BASE_BYTES: usize = 256 << 20;
/// The exit code of a child that stops because its cgroup is nearly full.
pub(super) const CONTAINER_FULL: i32 = 3;
/// The exit code of a child that stops because it exceeds a limit that the kernel does not enforce.
pub(super) const OVER_LIMIT: i32 = 4;
/// More than the queries of a server can fill between two checks of their cgroup.
const CGROUP_MARGIN_BYTES: usize = 256 << 20;
const WATCH_INTERVAL: Duration = Duration::from_millis(5);
const STATUS: &str = "/proc/self/status";
/// Rows with a lower cost are admitted without a check.
const SMALL_ROWS_BYTES: usize = 16 << 20;

/// The cost of the large rows that all queries have been admitted for.
static ADMITTED: AtomicUsize = AtomicUsize::new(0);

/// The memory of a query's process, without its stacks.
pub(super) const fn process_bytes(limits: Limits) -> usize {
    limits.memory_bytes.saturating_mul(POOLS).saturating_add(BASE_BYTES)
}

/// Limits this process, which runs one query. A lower limit of the server stays in effect.
pub(super) fn confine(limits: Limits) -> io::Result<()> {
    let bytes = process_bytes(limits).saturating_add(threads::stack_bytes(limits.parallelism));
    let inherited = getrlimit(Resource::Data).current.unwrap_or(u64::MAX);
    let bytes = usize::try_from(inherited).map_or(bytes, |inherited| inherited.min(bytes));
    let limit = Some(bytes as u64);
    setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit })?;
    // gVisor applies the limit only to `brk`.
    let unenforced = can_reserve(bytes).then_some(bytes);
    let cgroups = Some(Cgroups::own()).filter(Cgroups::kill_together);
    if unenforced.is_some() || cgroups.is_some() {
        thread::Builder::new().name("sql-memory".into()).spawn(move || {
            loop {
                if let Some(code) = reason_to_exit(unenforced, cgroups.as_ref()) {
                    process::exit(code);
                }
                thread::sleep(WATCH_INTERVAL);
            }
        })?;
    }
    Ok(())
}

/// Touches no page, so it uses only address space.
pub(super) fn can_reserve(bytes: usize) -> bool {
    let mut probe = Vec::<u8>::new();
    let is_reserved = probe.try_reserve_exact(bytes).is_ok();
    hint::black_box(probe);
    is_reserved
}

/// The exit code of this process, if it exceeds `limit` or endangers `cgroups`.
pub(super) fn reason_to_exit(limit: Option<usize>, cgroups: Option<&Cgroups>) -> Option<i32> {
    // gVisor has only the second.
    let resident = counter(STATUS, "RssAnon:").or_else(|| counter(STATUS, "VmRSS:"));
    if resident.zip(limit).is_some_and(|(resident, limit)| resident > limit) {
        return Some(OVER_LIMIT);
    }
    cgroups?.are_endangered_by(resident.unwrap_or(usize::MAX)).then_some(CONTAINER_FULL)
}

/// Whether a message is that of a failed allocation, in Rust's or Arrow's words.
pub(super) fn reports_exhaustion(message: &str) -> bool {
    const SIGNS: [&str; 4] = [
        "memory allocation of ",
        "failed to allocate ",
        "capacity overflow",
        "Cannot allocate memory",
    ];
    SIGNS.iter().any(|sign| message.contains(sign))
}

/// A panic is `Fatal`. Other errors may quote a user's values, so only the exact words of Rust's
/// and Arrow's fallible allocations count there.
pub(super) fn is_exhaustion(error: &Error) -> bool {
    ["memory allocation failed because ", "failed to allocate memory for layout "]
        .iter()
        .any(|sign| error.message.contains(sign))
        || error.kind == ErrorKind::Fatal && reports_exhaustion(&error.message)
}

pub(super) fn exceeded(limits: Limits) -> Error {
    let inherited = getrlimit(Resource::Data).current.unwrap_or(u64::MAX);
    let bytes = inherited.min(process_bytes(limits) as u64);
    Error::statement(format!(
        "the query exceeds its memory limit, because its process needs more than {bytes} bytes; \
         {LESS_MEMORY}"
    ))
}

pub(super) fn container_full() -> Error {
    Error::retriable(
        "the query was stopped because the server's container is nearly out of memory; make the \
         query smaller, run it when fewer others do, or raise the container's limit",
    )
}

/// The server's permission to hold some rows of a result.
pub(super) struct Admission(usize);

impl Admission {
    /// Fails if `cost` exceeds what the query's process may use, or what the server has left.
    pub(super) fn new(cost: usize, limits: Limits) -> Result<Self> {
        if cost < SMALL_ROWS_BYTES {
            return Ok(Self(0));
        }
        let too_large = |limit: &str| {
            Error::statement(format!(
                "a row of the result needs {cost} bytes, which exceeds {limit}; select fewer or \
                 shorter values"
            ))
        };
        if cost > process_bytes(limits) {
            return Err(too_large("the query's memory limit"));
        }
        let (admission, others) = (Self(cost), ADMITTED.fetch_add(cost, Ordering::Relaxed));
        // As much again must remain for the server's other work.
        let needed = others.saturating_add(cost).saturating_mul(2);
        if needed > free_bytes() {
            return Err(too_large("the server's free memory"));
        }
        Ok(admission)
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        ADMITTED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// The directories of a process's memory cgroup and its ancestors.
pub(super) struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    fn own() -> Self {
        let listing = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::new(Path::new("/sys/fs/cgroup"), &listing)
    }

    /// `listing` has the format of `/proc/PID/cgroup`, for either version of cgroups.
    pub(super) fn new(root: &Path, listing: &str) -> Self {
        let mut directories = Vec::new();
        for line in listing.lines() {
            let (mount, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
                [_, "", path] => (root.to_owned(), path),
                [_, "memory", path] => (root.join("memory"), path),
                _ => continue,
            };
            let path = Path::new(path.trim_start_matches('/'));
            directories.extend(path.ancestors().map(|path| mount.join(path)));
        }
        directories.retain(|directory| directory.join("memory.stat").exists());
        Self(directories)
    }

    /// Whether the kernel would kill the server along with a query, as it does in Kubernetes.
    pub(super) fn kill_together(&self) -> bool {
        self.0.iter().any(|directory| number(directory, "memory.oom.group") == Some(1))
    }

    /// Whether a query of this size must stop. The largest queries stop first.
    pub(super) fn are_endangered_by(&self, resident_bytes: usize) -> bool {
        self.free_bytes().is_some_and(|(free, limit)| {
            free < resident_bytes.min(CGROUP_MARGIN_BYTES).min(limit / 4)
        })
    }

    /// The free bytes and the limit of the fullest cgroup. The page cache counts as free.
    pub(super) fn free_bytes(&self) -> Option<(usize, usize)> {
        const PINNED: &[&str] =
            &["anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable"];
        const PINNED_IN_V1: &[&str] = &["total_rss", "total_shmem"];
        let free = |directory: &PathBuf| {
            // Above `memory.high` the kernel throttles the server too.
            let limits = ["memory.max", "memory.high"].map(|file| number(directory, file));
            let (limit, counters) = match limits.into_iter().flatten().min() {
                Some(limit) => (limit, PINNED),
                None => (number(directory, "memory.limit_in_bytes")?, PINNED_IN_V1),
            };
            let stat = fs::read_to_string(directory.join("memory.stat")).ok()?;
            let used = stat.lines().filter_map(|line| {
                let (name, bytes) = line.split_once(' ')?;
                bytes.parse::<usize>().ok().filter(|_| counters.contains(&name))
            });
            Some((limit.saturating_sub(used.sum()), limit))
        };
        self.0.iter().filter_map(free).min()
    }
}

fn number(directory: &Path, file: &str) -> Option<usize> {
    fs::read_to_string(directory.join(file)).ok()?.trim().parse().ok()
}

/// What this process can still allocate, within its resource limit, its cgroups and its machine.
fn free_bytes() -> usize {
    let limit = getrlimit(Resource::Data).current.and_then(|it| usize::try_from(it).ok());
    let unmapped =
        limit.zip(counter(STATUS, "VmData:")).map(|(all, used)| all.saturating_sub(used));
    let in_cgroups = Cgroups::own().free_bytes().map(|(free, _)| free);
    let in_machine = counter("/proc/meminfo", "MemAvailable:");
    [unmapped, in_cgroups, in_machine].into_iter().flatten().min().unwrap_or(usize::MAX)
}

/// The bytes in a line of a file of `/proc`.
fn counter(file: &str, label: &str) -> Option<usize> {
    let text = fs::read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(label))?;
    value.trim().strip_suffix(" kB")?.parse::<usize>().ok()?.checked_mul(1024)
}
