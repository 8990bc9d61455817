//! Prints the replies to `link` commands.

use indicatif::HumanBytes;
use ottla_core::link::{
    Filter, MirrorState,
    admin::{
        Cutover, LinkState, LinkStatus, PartitionState, PartitionStatus, Plan, PlannedTopic,
        Problem, TopicStatus,
    },
};

use crate::common::{
    failure::Failure,
    output::{Out, cells, or_dash, printable, warn},
    times::utc,
};

/// The most items in a list of groups or of partitions' reasons. JSON output has all.
const LISTED_MAX: usize = 20;

pub(super) fn list(links: &[LinkStatus], out: &mut Out) -> Result<(), Failure> {
    let columns =
        ["link", "source", "state", "topics", "partitions", "stopped", "lag", "behind", "problems"];
    out.rows(links, &columns, |link| {
        cells([
            &link.spec.name,
            &link.spec.bootstrap_servers.join(","),
            &label(link.state),
            &link.topic_count.to_string(),
            &link.partition_count.to_string(),
            &link.stopped_partitions.to_string(),
            &link.lag_records.to_string(),
            &seconds(link.lag_ms),
            &link.problems.len().to_string(),
        ])
    })
}

pub(super) fn describe(
    link: &LinkStatus,
    by_partition: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(link);
    }
    let spec = &link.spec;
    let throttle = spec.throttle_bytes_per_second.map(|rate| format!("{}/s", HumanBytes(rate)));
    let fields = [
        ("link", spec.name.clone()),
        ("state", label(link.state)),
        ("lag", format!("{} record(s), {}", link.lag_records, seconds(link.lag_ms))),
        ("source", spec.bootstrap_servers.join(",")),
        ("source cluster", link.source_cluster_id.clone()),
        ("topics", filter(&spec.topics)),
        ("groups", filter(&spec.groups)),
        ("prefix", or_dash(Some(&spec.prefix).filter(|prefix| !prefix.is_empty()))),
        ("ACLs", if spec.sync_acls { "copied" } else { "not copied" }.to_owned()),
        ("schemas topic", or_dash(spec.schemas_topic.as_ref())),
        ("throttle", or_dash(throttle)),
        ("sync interval", seconds(spec.sync_interval_ms.into())),
        ("last sync", or_dash(link.synced_ms.map(utc))),
        ("created", utc(link.created_ms)),
    ];
    let public =
        spec.properties.iter().map(|(key, value)| match value.matches("-----END ").count() {
            0 => format!("{key}={value}"),
            count => format!("{key}=[{count} certificate(s)]"),
        });
    let hidden = link.secret_keys.iter().map(|key| format!("{key}=[hidden]"));
    let properties = public.chain(hidden).map(|text| ("property", text));
    let shares = (!spec.groups.include.is_empty()).then(|| {
        let text = "start offsets are copied; records in flight may be delivered again";
        ("share groups", text.to_owned())
    });
    for (name, value) in fields.into_iter().chain(shares).chain(properties) {
        out.note(&format!("{name:<16}{value}"))?;
    }
    if !link.topics.is_empty() {
        out.note("")?;
        if by_partition { partition_table(link, out) } else { topic_table(link, out) }?;
    }
    let problems = link.problems.iter().map(problem).chain(reasons(link));
    section("Problems", &problems.collect::<Vec<_>>(), out)
}

fn topic_table(link: &LinkStatus, out: &mut Out) -> Result<(), Failure> {
    let columns = ["topic", "source topic", "state", "partitions", "lag", "behind"];
    out.rows(&link.topics, &columns, |topic| {
        // A sum that lacks a partition would understate the lag.
        let mut lags = topic.partitions.iter().map(|partition| partition.lag_records);
        let lag = lags.try_fold(0, |sum: u64, lag| Some(sum.saturating_add(lag?)));
        let behind = topic.partitions.iter().filter_map(|partition| partition.lag_ms).max();
        cells([
            &topic.name,
            &topic.source_name,
            &topic_state(topic),
            &topic.partitions.len().to_string(),
            &or_dash(lag),
            &or_dash(behind.map(seconds)),
        ])
    })
}

/// A mirroring topic shows the state of the partition that most needs attention.
fn topic_state(topic: &TopicStatus) -> String {
    use PartitionState::{Paused, Stopped, Unknown, Verifying, Waiting};
    let has = |state: &PartitionState| topic.partitions.iter().any(|one| one.state == *state);
    let worst = [Stopped, Unknown, Waiting, Paused, Verifying].into_iter().find(has);
    worst.filter(|_| topic.state == MirrorState::Mirroring).map_or(label(topic.state), label)
}

fn partitions(link: &LinkStatus) -> impl Iterator<Item = (&str, &PartitionStatus)> {
    link.topics.iter().flat_map(|topic| topic.partitions.iter().map(|one| (&*topic.name, one)))
}

fn partition_table(link: &LinkStatus, out: &mut Out) -> Result<(), Failure> {
    let columns =
        ["topic", "partition", "leader", "state", "start", "end", "source end", "lag", "behind"];
    out.rows(&partitions(link).collect::<Vec<_>>(), &columns, |(topic, one)| {
        cells([
            topic,
            &one.partition.to_string(),
            &or_dash(one.leader),
            &label(one.state),
            &or_dash(one.log_start_offset),
            &or_dash(one.end_offset),
            &or_dash(one.source_end_offset),
            &or_dash(one.lag_records),
            &or_dash(one.lag_ms.map(seconds)),
        ])
    })
}

/// One line for each reason that partitions report, those of stopped partitions first.
fn reasons(link: &LinkStatus) -> Vec<String> {
    let mut by_reason = std::collections::BTreeMap::<_, (String, usize)>::new();
    for (topic, one) in partitions(link) {
        let Some(reason) = &one.reason else { continue };
        let first = || (format!("{topic}-{}", one.partition), 0);
        by_reason.entry((one.state != PartitionState::Stopped, reason)).or_insert_with(first).1 +=
            1;
    }
    let line = |((_, reason), (first, count)): (&(bool, &String), &(String, usize))| match count {
        1 => format!("partition {first}: {reason}"),
        _ => format!("partition {first} and {} more: {reason}", count - 1),
    };
    limited(by_reason.iter().map(line).collect())
}

/// Confirms a change to a link.
pub(super) fn changed(link: &LinkStatus, verb: &str, out: &mut Out) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(link);
    }
    out.note(&format!("{verb} link {}.", link.spec.name))?;
    if link.state != LinkState::Paused {
        warn_all(&link.problems);
        reasons(link).iter().for_each(|line| warn(line));
    }
    Ok(())
}

pub(super) fn plan(
    name: &str,
    plan: &Plan,
    is_dry_run: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    if out.is_json() {
        warn_all(&plan.warnings);
        return out.json(plan);
    }
    let is_failback = plan.topics.iter().any(|topic| topic.truncated_offsets.is_some());
    let columns = ["topic", "source topic", "partitions", "offsets", "size", "truncated"];
    let width = columns.len() - usize::from(!is_failback);
    if !plan.topics.is_empty() {
        out.rows(&plan.topics, &columns[..width], |topic| {
            let mut row = cells([
                &topic.name,
                &topic.source_name,
                &topic.partitions.to_string(),
                &topic.offsets.to_string(),
                &or_dash(topic.size_bytes.map(HumanBytes)),
                &or_dash(topic.truncated_offsets),
            ]);
            row.truncate(width);
            row
        })?;
        out.note("")?;
    }
    let sizes = || plan.topics.iter().map(|topic| topic.size_bytes);
    let bytes = HumanBytes(sizes().flatten().fold(0, u64::saturating_add));
    let size = match sizes().flatten().count() {
        known if known == plan.topics.len() => bytes.to_string(),
        0 => "size unknown".to_owned(),
        _ => format!("at least {bytes}"),
    };
    let action = if is_dry_run {
        format!("Dry run: link {name} would copy")
    } else {
        format!("Created link {name}. It copies")
    };
    out.note(&format!(
        "{action} {} topic(s) ({size}), the offsets of {} group(s) and {} ACL(s) from cluster {}.",
        plan.topics.len(),
        plan.groups.len(),
        plan.acl_count,
        plan.source_cluster_id,
    ))?;
    if is_dry_run {
        section("Groups", &limited(plan.groups.clone()), out)?;
    } else {
        out.note(&format!("Follow its progress with 'ottla link describe {name}'."))?;
    }
    let unsupported: Vec<_> = plan.topics.iter().flat_map(unsupported_configs).collect();
    section("Unsupported configs, which are not copied", &unsupported, out)?;
    section("Blockers", &plan.blockers.iter().map(problem).collect::<Vec<_>>(), out)?;
    warn_all(&plan.warnings);
    Ok(())
}

fn unsupported_configs(topic: &PlannedTopic) -> impl Iterator<Item = String> {
    let configs = topic.unsupported_configs.iter();
    configs.map(|(key, value)| format!("topic {}: {key}={value}", topic.name))
}

pub(super) fn cutover(cutover: &Cutover, is_dry_run: bool, out: &mut Out) -> Result<(), Failure> {
    if out.is_json() {
        warn_all(&cutover.warnings);
        return out.json(cutover);
    }
    cutover_table(cutover, out)?;
    let (total, missing) = (cutover.partitions.len(), missing_offsets(cutover));
    let writable = cutover.partitions.iter().filter(|partition| partition.is_writable).count();
    out.note(&if is_dry_run {
        format!("Dry run: {} partition(s) would become writable.", total - writable)
    } else {
        format!("{writable} of {total} partition(s) are writable.")
    })?;
    if missing > 0 {
        out.note(&format!("At least {missing} offset(s) of the source are not copied."))?;
    }
    if let Some(ms) = cutover.offsets_synced_ms {
        out.note(&format!("Group offsets were last copied at {}.", utc(ms)))?;
    }
    section("Blockers", &cutover.blockers.iter().map(problem).collect::<Vec<_>>(), out)?;
    warn_all(&cutover.warnings);
    Ok(())
}

pub(super) fn cutover_table(cutover: &Cutover, out: &mut Out) -> Result<(), Failure> {
    if cutover.partitions.is_empty() {
        return Ok(());
    }
    let columns = [
        "topic",
        "partition",
        "writable",
        "copied end",
        "source end",
        "as of",
        "missing",
        "aborted txns",
    ];
    out.rows(&cutover.partitions, &columns, |one| {
        cells([
            &one.topic,
            &one.partition.to_string(),
            if one.is_writable { "yes" } else { "no" },
            &or_dash(one.copied_end_offset),
            &or_dash(one.source_end_offset),
            &or_dash(one.source_seen_ms.map(utc)),
            &or_dash(one.missing_offsets),
            &one.aborted_transactions.to_string(),
        ])
    })?;
    out.note("")
}

pub(super) fn missing_offsets(cutover: &Cutover) -> u64 {
    cutover.partitions.iter().filter_map(|one| one.missing_offsets).fold(0, u64::saturating_add)
}

pub(super) fn problem(problem: &Problem) -> String {
    printable(&format!("{}: {}", problem.subject, problem.message))
}

pub(super) fn warn_all(problems: &[Problem]) {
    problems.iter().for_each(|one| warn(&problem(one)));
}

fn section(title: &str, lines: &[String], out: &mut Out) -> Result<(), Failure> {
    if lines.is_empty() {
        return Ok(());
    }
    out.paragraph(&format!("{title}:"))?;
    lines.iter().try_for_each(|line| out.note(&format!("  - {line}")))
}

fn limited(mut lines: Vec<String>) -> Vec<String> {
    if let more @ 1.. = lines.len().saturating_sub(LISTED_MAX) {
        lines.truncate(LISTED_MAX);
        lines.push(format!("and {more} more; --output json lists all"));
    }
    lines
}

fn filter(filter: &Filter) -> String {
    match (filter.include.join(","), filter.exclude.join(",")) {
        (include, _) if include.is_empty() => "none".to_owned(),
        (include, exclude) if exclude.is_empty() => include,
        (include, exclude) => format!("{include} except {exclude}"),
    }
}

/// A state's name, as in JSON output.
fn label(state: impl std::fmt::Debug) -> String {
    format!("{state:?}").to_ascii_lowercase()
}

fn seconds(ms: u64) -> String {
    format!("{:.1}s", ms as f64 / 1000.0)
}
