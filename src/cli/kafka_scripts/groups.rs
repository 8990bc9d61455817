//! `kafka-consumer-groups`.
//!
//! As in Kafka, a group that is missing or active is reported on standard output and does not fail
//! the script. Init scripts rely on that when they delete or reset a group.

use clap::{Args, Command};
use ottla_client::{
    Client, ClientError, Committed, GroupDescription, GroupListing, WireError,
    group_offsets::{self, ResetTarget},
    group_types::{GroupType, is_absent},
};

use super::{
    Script,
    connection::{Connection, TIMEOUT_KEY, connect},
    text,
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, or_dash, printable, warn},
        partitions,
    },
    records::group::{
        offsets::To,
        progress::{Gaps, Progress},
    },
};

const STATES: [&str; 7] = [
    "Stable",
    "Empty",
    "Dead",
    "PreparingRebalance",
    "CompletingRebalance",
    "Assigning",
    "Reconciling",
];

#[derive(Debug, Args)]
pub(super) struct Groups {
    #[command(flatten)]
    connection: Connection,
    /// List consumer groups
    #[arg(long)]
    list: bool,
    /// Show the offsets, members or state of groups
    #[arg(long)]
    describe: bool,
    /// Delete groups
    #[arg(long)]
    delete: bool,
    /// Reset the offsets of inactive groups
    #[arg(long, requires_all = ["To", "scope"])]
    reset_offsets: bool,
    /// Group id (repeatable)
    #[arg(long, conflicts_with = "all_groups", required_unless_present_any = ["list", "all_groups"])]
    group: Vec<String>,
    /// All consumer groups
    #[arg(long)]
    all_groups: bool,
    /// Describe the offsets and the lag (the default)
    #[arg(id = "offsets", long = "offsets", conflicts_with_all = ["members", "state"])]
    _offsets: bool,
    /// Describe the members
    #[arg(long, conflicts_with = "state")]
    members: bool,
    /// Show the state; with --list, optionally only groups in these states
    #[arg(long, num_args = 0..=1, value_delimiter = ',', ignore_case = true, value_parser = STATES)]
    state: Option<Vec<String>>,
    /// List the type, and optionally only groups of these types
    #[arg(id = "type", long = "type", num_args = 0..=1, value_delimiter = ',')]
    #[arg(ignore_case = true, value_parser = ["classic", "consumer"])]
    types: Option<Vec<String>>,
    /// Topic to reset, or TOPIC:0,1,2 (repeatable)
    #[arg(long, group = "scope")]
    topic: Vec<String>,
    /// Reset all partitions with a committed offset
    #[arg(long, group = "scope")]
    all_topics: bool,
    #[command(flatten)]
    to: To,
    /// Only show the new offsets (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
    /// Timeout of each operation
    #[arg(long, value_name = "MS")]
    timeout: Option<u32>,
}

impl Script for Groups {
    const ACTIONS: &'static [(&'static str, &'static str)] = &[
        ("list", "state type"),
        ("describe", "group offsets members state all_topics"),
        ("delete", "group execute"),
        (
            "reset_offsets",
            "group topic all_topics dry_run execute to_earliest to_latest to_current to_offset \
             to_timestamp by_duration shift_by",
        ),
    ];

    fn adjust(command: Command) -> Command {
        let command = command.mut_group("To", |group| group.required(false));
        command.mut_arg("to_timestamp", |option| option.long("to-datetime"))
    }

    // Differs from Kafka, which also exits with 0 if the cluster is unreachable or denies access.
    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        if self.describe && self.state.as_ref().is_some_and(|states| !states.is_empty()) {
            return Err(Failure::usage("--state takes no value with --describe"));
        }
        let mut properties = self.connection.properties(&[])?;
        properties.set(TIMEOUT_KEY, self.timeout);
        let client = &connect(&self.connection.shared(properties)?).await?;
        if self.list {
            return self.print_list(&consumer_groups(client).await?, out);
        }
        let mut groups = self.group.clone();
        if self.all_groups {
            groups.extend(consumer_groups(client).await?.into_iter().map(|it| it.group));
        }
        groups.sort();
        groups.dedup();
        if self.delete {
            return delete(&groups, client, out).await;
        }
        if self.reset_offsets {
            return self.reset(&groups, client, out).await;
        }
        let mut gaps = Gaps::default();
        for group in &groups {
            self.print_group(group, &mut gaps, client, out).await?;
        }
        gaps.check()
    }
}

impl Groups {
    fn print_list(&self, groups: &[GroupListing], out: &mut Out) -> Result<(), Failure> {
        if self.types.is_none() && self.state.is_none() {
            return groups.iter().try_for_each(|it| out.note(&it.group));
        }
        let allows = |filter: &Option<Vec<String>>, value: &str| {
            let wanted = filter.as_deref().unwrap_or_default();
            wanted.is_empty() || wanted.iter().any(|it| it.eq_ignore_ascii_case(value))
        };
        let mut rows = Vec::new();
        for group in groups {
            let is_classic = GroupType::of(group) != Some(GroupType::Consumer);
            let kind = if is_classic { "Classic" } else { "Consumer" };
            if allows(&self.types, kind) && allows(&self.state, &group.state) {
                let mut row = vec![group.group.clone()];
                row.extend(self.types.is_some().then(|| kind.to_owned()));
                row.extend(self.state.is_some().then(|| group.state.clone()));
                rows.push(row);
            }
        }
        let longest = rows.iter().map(|row| row[0].len()).fold(15, usize::max);
        let mut columns = vec![("GROUP", longest + 10)];
        columns.extend(self.types.is_some().then_some(("TYPE", 20)));
        columns.extend(self.state.is_some().then_some(("STATE", 20)));
        out.text(&text::table(&columns, &rows, " "))
    }

    async fn print_group(
        &self,
        name: &str,
        gaps: &mut Gaps,
        client: &Client,
        out: &mut Out,
    ) -> Result<(), Failure> {
        let Some(group) = find(name, client).await? else {
            return out.paragraph(&format!(
                "Error: Executing consumer group command failed due to \
                 org.apache.kafka.common.errors.GroupIdNotFoundException: Group {name} not found."
            ));
        };
        let shown = printable(name);
        match group.state.as_str() {
            "Stable" => {}
            "Empty" => {
                text::to_stderr(&format!("\nConsumer group '{shown}' has no active members."));
            }
            _ => text::to_stderr(&format!("\nWarning: Consumer group '{shown}' is rebalancing.")),
        }
        if self.members {
            print_members(&group, out)
        } else if self.state.is_some() {
            print_state(&group, client, out)
        } else {
            print_offsets(
                name,
                Progress::read(name, false, &group.members, client, gaps).await?,
                out,
            )
        }
    }

    async fn reset(
        &self,
        groups: &[String],
        client: &Client,
        out: &mut Out,
    ) -> Result<(), Failure> {
        if !self.execute && !self.dry_run {
            warn("no offsets change, because --execute is missing");
        }
        let (target, mut rows) = (self.to.target(), Vec::new());
        for group in groups {
            if let Some(active) = find(group, client).await?.filter(|it| it.state != "Empty") {
                out.paragraph(&format!(
                    "Error: Assignments can only be reset if the group '{group}' is inactive, but the \
                     current state is {}.",
                    active.state
                ))?;
                continue;
            }
            let committed = client.committed(group, None).await?;
            let mut partitions = partitions::named(&self.topic, client).await?;
            if self.all_topics {
                partitions.extend(committed.keys().cloned());
            }
            if matches!(target, ResetTarget::Shift(_))
                && let Some(partition) = partitions.iter().find(|it| !committed.contains_key(*it))
            {
                let problem = format!("cannot shift {partition}, which has no committed offset");
                return Err(Failure::Script(problem));
            }
            let plan = group_offsets::plan_reset(client, target, &partitions, &committed).await?;
            if self.execute && !plan.is_empty() {
                let offsets = plan.iter().map(|(at, to)| (at.clone(), Committed::at(to.offset)));
                client.commit(group, &offsets.collect()).await?;
            }
            for (at, to) in plan {
                if to.is_clamped {
                    warn(&format!("the offset is out of range for {at}; using {}", to.offset));
                }
                let (topic, partition) = (at.topic.to_string(), at.partition.to_string());
                rows.push(vec![group.clone(), topic, partition, to.offset.to_string()]);
            }
        }
        let width = groups.iter().map(String::len).fold(15, usize::max);
        print(&[("GROUP", width), ("TOPIC", 15), ("PARTITION", 10), ("NEW-OFFSET", 0)], &rows, out)
    }
}

async fn consumer_groups(client: &Client) -> Result<Vec<GroupListing>, ClientError> {
    let mut groups = client.list_groups().await?;
    groups.retain(|group| matches!(group.protocol_type.as_str(), "" | "consumer"));
    Ok(groups)
}

async fn find(group: &str, client: &Client) -> Result<Option<GroupDescription>, ClientError> {
    match client.describe_group(group).await {
        Err(error) if is_absent(&error) => Ok(None),
        found => Ok(Some(found?).filter(|group| group.state != "Dead")),
    }
}

async fn delete(groups: &[String], client: &Client, out: &mut Out) -> Result<(), Failure> {
    let (mut deleted, mut problems, mut result) = (Vec::new(), Vec::new(), Ok(()));
    for (group, outcome) in client.delete_groups(groups).await {
        let group = printable(&group);
        let Err(error) = outcome else {
            deleted.push(format!("'{group}'"));
            continue;
        };
        let is_tolerated = is_absent(&error) || error.wire() == Some(WireError::NonEmptyGroup);
        let failure = Failure::Client(error);
        let cause = text::exception(&failure).unwrap_or_else(|| text::message(&failure));
        problems.push(format!("* Group '{group}' could not be deleted due to: {cause}"));
        if !is_tolerated {
            result = Err(failure);
        }
    }
    let (deleted, problems) = (deleted.join(", "), problems.join("\n"));
    if problems.is_empty() {
        return out
            .note(&format!("Deletion of requested consumer groups ({deleted}) was successful."));
    }
    out.text(&format!("\nError: Deletion of some consumer groups failed:\n{problems}"))?;
    if !deleted.is_empty() {
        out.paragraph(&format!("These consumer groups were deleted successfully: {deleted}"))?;
    }
    result
}

fn print(columns: &[(&str, usize)], rows: &[Vec<String>], out: &mut Out) -> Result<(), Failure> {
    out.text(&format!("\n{}", text::table(columns, rows, " ")))
}

fn print_offsets(group: &str, progress: Progress, out: &mut Out) -> Result<(), Failure> {
    let Progress::Committed(rows) = progress else { return Ok(()) };
    if rows.is_empty() {
        return Ok(());
    }
    let rows = rows.into_iter().map(|row| {
        vec![
            group.to_owned(),
            row.topic,
            row.partition.to_string(),
            or_dash(row.committed),
            or_dash(row.end_offset),
            // Kafka's lag includes deleted records.
            or_dash(row.end_offset.zip(row.committed).map(|(end, at)| end.saturating_sub(at))),
            or_dash(row.member),
            or_dash(row.host),
            or_dash(row.client_id),
        ]
    });
    let columns = [
        ("GROUP", 15),
        ("TOPIC", 15),
        ("PARTITION", 10),
        ("CURRENT-OFFSET", 15),
        ("LOG-END-OFFSET", 15),
        ("LAG", 15),
        ("CONSUMER-ID", 15),
        ("HOST", 15),
        ("CLIENT-ID", 0),
    ];
    print(&columns, &Vec::from_iter(rows), out)
}

fn print_members(group: &GroupDescription, out: &mut Out) -> Result<(), Failure> {
    let has_static = group.members.iter().any(|member| member.instance.is_some());
    let mut columns = vec![("GROUP", 15), ("CONSUMER-ID", 15)];
    columns.extend(has_static.then_some(("GROUP-INSTANCE-ID", 17)));
    columns.extend([("HOST", 15), ("CLIENT-ID", 15), ("#PARTITIONS", 16)]);
    let rows = group.members.iter().map(|member| {
        let count = member.assignment.as_ref().map_or(0, Vec::len);
        let mut row = vec![group.group.clone(), member.member.clone()];
        row.extend(has_static.then(|| member.instance.clone().unwrap_or_default()));
        row.extend([member.host.clone(), member.client_id.clone(), count.to_string()]);
        row
    });
    print(&columns, &Vec::from_iter(rows), out)
}

fn print_state(group: &GroupDescription, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let view = client.view();
    let address = view.brokers.get(&group.coordinator).map(|it| format!("{}:{}", it.host, it.port));
    let row = vec![
        group.group.clone(),
        format!("{}  ({})", or_dash(address), group.coordinator),
        or_dash((!group.assignor.is_empty()).then_some(&group.assignor)),
        group.state.clone(),
        group.members.len().to_string(),
    ];
    let columns = [
        ("GROUP", 15),
        ("COORDINATOR (ID)", 25),
        ("ASSIGNMENT-STRATEGY", 20),
        ("STATE", 20),
        ("#MEMBERS", 0),
    ];
    print(&columns, &[row], out)
}
