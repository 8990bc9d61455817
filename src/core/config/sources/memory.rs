//! Finds the process's memory limit, and lowers the default memory bounds to fit it.

use std::{fs, path::Path};

use rustix::process::{Resource, getrlimit};

use super::{Draft, Origin};
use crate::config::{BrokerConfig, BudgetConfig, Value};

const MIB: i64 = 1 << 20;
/// No bound is lowered below this.
const FLOOR: i64 = 8 * MIB;

const LIMIT: &str = BudgetConfig::NAMES.memory_limit_bytes;

/// The lowest of the process's resource limits, its cgroup's limit and the machine's memory, in bytes.
pub(super) fn process_limit() -> Option<u64> {
    let limits = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    limits.into_iter().chain([system_limit(Path::new("/"))]).flatten().min()
}

/// The lower of the cgroup's limit and the machine's memory. `root` is the root of the file system.
pub(super) fn system_limit(root: &Path) -> Option<u64> {
    let machine = fs::read_to_string(root.join("proc/meminfo")).ok().and_then(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        total.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
    });
    cgroup_limit(root).into_iter().chain(machine).min()
}

/// The lowest limit of this process's cgroup and its ancestors.
fn cgroup_limit(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let groups = read(&root.join("proc/self/cgroup"))?;
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[_]) = match controllers {
            // Above `memory.high` the kernel throttles the process until it is nearly stopped.
            "" => ("", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|one| one == "memory") => {
                (controllers, &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let mount = root.join("sys/fs/cgroup").join(mount);
        // In a container the mount's root is often the cgroup itself, whatever its path says.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let paths = groups.flat_map(|one| files.iter().map(move |file| one.join(file)));
        // Version 2 writes "max" for no limit.
        paths.filter_map(|path| read(&mount.join(path))?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(limit_of).min()
}

/// Records the `detected` limit unless one is configured, and lowers the defaults to fit.
pub(super) fn apply_limit(draft: &mut Draft, detected: Option<u64>) {
    if let Some(bytes) = detected {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX).max(1);
        draft.set_default(LIMIT, bytes.to_string(), Origin::MemoryLimit);
    }
    if let limit @ 1.. = number(draft, LIMIT) {
        lower_defaults(draft, limit);
    }
}

/// Gives an eighth of `limit` to in-flight requests, but at least the size of the largest one, and a
/// sixteenth to the cleaner. The defaults fit from 2 GiB.
fn lower_defaults(draft: &mut Draft, limit: i64) {
    const LARGEST_REQUEST: &str = BrokerConfig::NAMES.socket_request_max_bytes;
    const ALL_REQUESTS: &str = BrokerConfig::NAMES.queued_max_request_bytes;
    // Clients depend on the size of the largest request. It is lowered only if the operator has set
    // a total that cannot hold it, a configuration that release 0.2.0 accepts.
    if (1..number(draft, LARGEST_REQUEST)).contains(&number(draft, ALL_REQUESTS)) {
        let least = number(draft, BrokerConfig::NAMES.message_max_bytes).saturating_mul(2);
        lower(draft, LARGEST_REQUEST, least.max(limit / 8));
    }
    let least = number(draft, LARGEST_REQUEST);
    lower(draft, ALL_REQUESTS, least.max(limit / 8));
    let least = number(draft, BrokerConfig::NAMES.log_cleaner_threads).saturating_mul(MIB);
    lower(draft, BrokerConfig::NAMES.log_cleaner_dedupe_buffer_size_bytes, least.max(limit / 16));
}

fn lower(draft: &mut Draft, key: &str, bytes: i64) {
    let bytes = bytes.max(FLOOR);
    if bytes < number(draft, key) {
        draft.set_default(key, bytes.to_string(), Origin::MemoryLimit);
    }
}

fn number(draft: &Draft, key: &str) -> i64 {
    draft.layers().find(key).value.as_ref().and_then(Value::as_integer).unwrap_or_default()
}
