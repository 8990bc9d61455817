//! `tenant list` and `describe`: usage against limits.

use std::{collections::BTreeMap, time::Duration};

use futures::TryFutureExt as _;
use indicatif::HumanBytes;
use ottla_client::{Client, Partition, TopicDescription};
use ottla_console::tools::{
    TenantDescription, TenantGroup, TenantLimits, TenantReport, TenantSummary, TenantTopic,
};
use ottla_core::security::{quota::QuotaKind, tenant};
use serde::Serialize;
use tokio::time::timeout;

use super::{
    credentials,
    isolation::{Policies, Severity},
    require_tenant,
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, cells, or_dash},
    },
    security::quota,
    topic::remote,
};

/// How long the console waits for each of the configs, sizes and groups of the nodes.
const STEP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long the leaders may take to report the sizes in the object store.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// The quotas in the order of their columns.
const RATES: [QuotaKind; 4] = [
    QuotaKind::ProducerByteRate,
    QuotaKind::ConsumerByteRate,
    QuotaKind::RequestPercentage,
    QuotaKind::ControllerMutationRate,
];

#[derive(Debug, Serialize)]
struct TopicRow {
    topic: String,
    partitions: usize,
    /// The size of one copy: the largest replica of each partition.
    bytes: u64,
    /// The size of all replicas on online nodes.
    disk_bytes: u64,
    /// The size in the object store, or `None` if that of a partition is unknown.
    remote_bytes: Option<u64>,
    #[serde(skip)]
    is_in_store: bool,
}

#[derive(Debug, Serialize)]
struct GroupRow {
    group: String,
    state: String,
}

/// The resources of one tenant.
#[derive(Debug, Default)]
struct Resources {
    topics: Vec<TopicRow>,
    groups: Vec<GroupRow>,
}

/// The resources of some tenants.
#[derive(Debug)]
struct Usage<'a> {
    tenants: BTreeMap<&'a str, Resources>,
    /// Why the numbers may be too low.
    gap: Option<String>,
}

impl<'a> Usage<'a> {
    fn new(names: Vec<&'a str>) -> Self {
        let tenants = names.into_iter().map(|name| (name, Resources::default())).collect();
        Self { tenants, gap: None }
    }

    async fn read(client: &Client, names: Vec<&'a str>) -> Result<Self, Failure> {
        let mut usage = Self::new(names);
        if !usage.tenants.is_empty() {
            let topics = usage.read_topics(client, &[]).await?;
            usage.read_remote_sizes(client, &topics).await;
            usage.read_groups(client).await?;
        }
        Ok(usage)
    }

    /// Requests no sizes from the nodes in `skipped`. Returns the tenants' topics.
    async fn read_topics(
        &mut self,
        client: &Client,
        skipped: &[i32],
    ) -> Result<Vec<TopicDescription>, Failure> {
        let mut topics = client.describe_topics(&[]).await?;
        topics.retain(|it| tenant::owner(&it.name).is_some_and(|it| self.tenants.contains_key(it)));
        let brokers = client.describe_all_brokers().await?;
        let online: Vec<_> = brokers.iter().filter(|one| !one.fenced).map(|one| one.node).collect();
        let queried: Vec<_> = online.iter().copied().filter(|one| !skipped.contains(one)).collect();
        let disks = client.disk_use(&queried).await;
        let disk = |node: &i32| disks.get(node).and_then(Option::as_ref);
        if let Some(node) = online.iter().find(|node| disk(node).is_none()) {
            self.gap = Some(format!("node {node} did not report the sizes of its replicas"));
        }
        for topic in &topics {
            let owner = tenant::owner(&topic.name).and_then(|name| self.tenants.get_mut(name));
            let Some(resources) = owner else { continue };
            let (mut bytes, mut disk_bytes) = (0, 0);
            for partition in &topic.partitions {
                let at = Partition::new(topic.name.clone(), partition.partition);
                let reported = partition.replicas.iter().filter_map(disk);
                let sizes: Vec<u64> =
                    reported.map(|disk| disk.replicas.get(&at).copied().unwrap_or(0)).collect();
                if sizes.is_empty() {
                    self.gap = Some(format!("no replica of {at} reported its size"));
                }
                bytes += sizes.iter().copied().max().unwrap_or(0);
                disk_bytes += sizes.iter().sum::<u64>();
            }
            let (topic, partitions) = (topic.name.to_string(), topic.partitions.len());
            resources.topics.push(TopicRow {
                topic,
                partitions,
                bytes,
                disk_bytes,
                remote_bytes: None,
                is_in_store: false,
            });
        }
        Ok(topics)
    }

    async fn read_remote_sizes(&mut self, client: &Client, topics: &[TopicDescription]) {
        let mut led = BTreeMap::<i32, Vec<Partition>>::new();
        for topic in topics {
            for one in topic.partitions.iter().filter(|one| one.leader >= 0) {
                let at = Partition::new(topic.name.clone(), one.partition);
                led.entry(one.leader).or_default().push(at);
            }
        }
        let remotes = remote::of_leaders(client, &led, REMOTE_TIMEOUT).await;
        for row in self.tenants.values_mut().flat_map(|it| &mut it.topics) {
            let all = (0..).take(row.partitions);
            let all: Vec<_> =
                all.map(|index| remotes.get(&Partition::new(row.topic.as_str(), index))).collect();
            row.is_in_store = all.iter().flatten().any(|it| it.is_some());
            // One leader suffices to show that the topic is not in the store.
            row.remote_bytes = if row.is_in_store {
                all.into_iter().map(|it| it?.as_ref()?.size_bytes).sum()
            } else {
                all.iter().any(Option::is_some).then_some(0)
            };
        }
    }

    async fn read_groups(&mut self, client: &Client) -> Result<(), Failure> {
        let available = client.list_available_groups().await?;
        if let Some(partition) = available.leaderless.first() {
            self.gap = Some(format!("{partition} has no leader, so its groups are missing"));
        }
        for listing in available.groups {
            let owner = tenant::owner(&listing.group).and_then(|name| self.tenants.get_mut(name));
            if let Some(resources) = owner {
                resources.groups.push(GroupRow { group: listing.group, state: listing.state });
            }
        }
        Ok(())
    }

    fn check_complete(self) -> Result<(), Failure> {
        self.gap.map_or(Ok(()), |missing| Err(Failure::Incomplete { missing, cause: None }))
    }
}

#[derive(Debug, Serialize)]
struct Row<'a> {
    tenant: &'a str,
    prefix: String,
    status: &'static str,
    topics: usize,
    partitions: usize,
    partition_limit: usize,
    bytes: u64,
    disk_bytes: u64,
    remote_bytes: Option<u64>,
    #[serde(skip)]
    is_in_store: bool,
    /// The limit on `disk_bytes`.
    storage_limit: Option<u64>,
    groups: usize,
    /// The quotas that apply to a client id without quotas of its own; `None` means unlimited.
    quotas: BTreeMap<&'static str, Option<f64>>,
    warnings: Vec<String>,
}

impl<'a> Row<'a> {
    fn new(name: &'a str, resources: &Resources, policies: &Policies) -> Self {
        let findings = policies.review(name);
        let has = |severity| findings.iter().any(|finding| finding.severity == severity);
        let status = if has(Severity::Breach) {
            "not-isolated"
        } else if !policies.has_acls_of(name) {
            "incomplete"
        } else if has(Severity::Unverified) {
            "unverified"
        } else {
            "isolated"
        };
        let rate = |kind: QuotaKind| {
            (kind.key(), policies.quotas.for_client(kind, name, "").map(|(_, value)| value))
        };
        let topics = &resources.topics;
        Self {
            tenant: name,
            prefix: tenant::prefix(name),
            status,
            topics: topics.len(),
            partitions: topics.iter().map(|topic| topic.partitions).sum(),
            partition_limit: policies.quotas.partition_limit(name).unwrap_or(0),
            bytes: topics.iter().map(|topic| topic.bytes).sum(),
            disk_bytes: topics.iter().map(|topic| topic.disk_bytes).sum(),
            remote_bytes: topics.iter().map(|topic| topic.remote_bytes).sum(),
            is_in_store: topics.iter().any(|topic| topic.is_in_store),
            storage_limit: policies.quotas.storage_limit(name),
            groups: resources.groups.len(),
            quotas: RATES.map(rate).into(),
            warnings: findings.into_iter().map(|finding| finding.text).collect(),
        }
    }

    fn partitions_cell(&self) -> String {
        format!("{}/{}", self.partitions, self.partition_limit)
    }

    fn storage_cell(&self) -> String {
        format!("{}/{}", size_cell(self.disk_bytes), limit_cell(self.storage_limit))
    }

    fn quota_cell(&self, kind: QuotaKind) -> String {
        let value = self.quotas.get(kind.key()).copied().flatten();
        value.map_or_else(|| "unlimited".to_owned(), |value| quota::format_value(kind, value))
    }
}

fn size_cell(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

fn remote_cell(bytes: Option<u64>) -> String {
    or_dash(bytes.map(HumanBytes))
}

pub(super) fn limit_cell(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "unlimited".to_owned(), size_cell)
}

pub(super) async fn list(client: &Client, out: &mut Out) -> Result<(), Failure> {
    let policies = Policies::read(client).await?;
    let usage = Usage::read(client, policies.quotas.tenants().collect()).await?;
    let rows: Vec<_> = usage
        .tenants
        .iter()
        .map(|(name, resources)| Row::new(name, resources, &policies))
        .collect();
    let has_remote = rows.iter().any(|row| row.is_in_store);
    let mut columns = vec![
        "tenant",
        "status",
        "topics",
        "partitions",
        "size",
        "groups",
        "produce",
        "consume",
        "cpu",
        "mutations",
        "storage",
    ];
    columns.extend(has_remote.then_some("remote"));
    out.rows(&rows, &columns, |row| {
        let mut cells = vec![
            row.tenant.to_owned(),
            row.status.to_owned(),
            row.topics.to_string(),
            row.partitions_cell(),
            size_cell(row.bytes),
            row.groups.to_string(),
        ];
        cells.extend(RATES.map(|kind| row.quota_cell(kind)));
        cells.push(row.storage_cell());
        cells.extend(has_remote.then(|| remote_cell(row.remote_bytes)));
        cells
    })?;
    usage.check_complete()
}

/// Describes the tenants among `names` for the console, which does not wait for a failed node.
pub(super) async fn available(client: &Client, names: &[String]) -> Result<TenantReport, Failure> {
    let policies = Policies::read_available(client, STEP_TIMEOUT).await?;
    let mut names: Vec<_> = names.iter().map(String::as_str).collect();
    names.retain(|name| policies.quotas.partition_limit(name).is_some());
    let (mut topics, mut groups) = (Usage::new(names.clone()), Usage::new(names));
    let (topics_read, groups_read) = tokio::join!(
        timeout(STEP_TIMEOUT, topics.read_topics(client, &policies.unresponsive).map_ok(drop)),
        timeout(STEP_TIMEOUT, groups.read_groups(client)),
    );

    let unchecked = |node| format!("node {node} did not respond, so its settings are not checked");
    let mut warnings: Vec<_> = policies.unresponsive.iter().map(unchecked).collect();
    for (part, read, gap) in
        [("topics", topics_read, topics.gap), ("groups", groups_read, groups.gap)]
    {
        warnings.extend(match read {
            Ok(Ok(())) => gap,
            Ok(Err(failure)) => Some(format!("the {part} are missing: {failure}")),
            Err(_) => Some(format!("the {part} are missing: a node did not respond in time")),
        });
    }
    let tenants = topics.tenants.into_iter().zip(groups.tenants.into_values());
    let tenants = tenants.map(|((name, resources), Resources { groups, .. })| {
        Resources { groups, ..resources }.describe(name, &policies)
    });
    Ok(TenantReport { tenants: tenants.collect(), warnings })
}

impl Resources {
    fn describe(self, name: &str, policies: &Policies) -> TenantDescription {
        let row = Row::new(name, &self, policies);
        let rate = |kind: QuotaKind| row.quotas.get(kind.key()).copied().flatten();
        let limits = TenantLimits {
            partition_limit: row.partition_limit.try_into().ok(),
            producer_byte_rate: rate(QuotaKind::ProducerByteRate),
            consumer_byte_rate: rate(QuotaKind::ConsumerByteRate),
            request_percentage: rate(QuotaKind::RequestPercentage),
            controller_mutation_rate: rate(QuotaKind::ControllerMutationRate),
        };
        let summary = TenantSummary {
            name: name.to_owned(),
            prefix: row.prefix,
            status: row.status,
            topic_count: row.topics,
            partition_count: row.partitions,
            group_count: row.groups,
            size_bytes: row.bytes,
            disk_bytes: row.disk_bytes,
            limits,
        };
        let topics = self.topics.into_iter().map(|one| TenantTopic {
            name: one.topic,
            partition_count: one.partitions,
            size_bytes: one.bytes,
        });
        let groups =
            self.groups.into_iter().map(|one| TenantGroup { name: one.group, state: one.state });
        TenantDescription {
            summary,
            topics: topics.collect(),
            groups: groups.collect(),
            findings: row.warnings,
        }
    }
}

#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    row: Row<'a>,
    mechanisms: Vec<&'static str>,
    topic_details: &'a [TopicRow],
    group_details: &'a [GroupRow],
}

pub(super) async fn describe(name: &str, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let policies = Policies::read(client).await?;
    require_tenant(&policies.quotas, name)?;
    let mechanisms = credentials(client, name).await?.iter().map(|one| one.0.name()).collect();
    let usage = Usage::read(client, vec![name]).await?;
    let resources = &usage.tenants[name];
    let description = Description {
        row: Row::new(name, resources, &policies),
        mechanisms,
        topic_details: &resources.topics,
        group_details: &resources.groups,
    };
    if out.is_json() {
        out.json(&description)?;
    } else {
        description.print(out)?;
    }
    usage.check_complete()
}

impl Description<'_> {
    fn print(&self, out: &mut Out) -> Result<(), Failure> {
        let row = &self.row;
        let mechanisms =
            if self.mechanisms.is_empty() { "none".to_owned() } else { self.mechanisms.join(",") };
        let size =
            format!("{} ({} in all replicas)", size_cell(row.bytes), size_cell(row.disk_bytes));
        let fields = [
            ("tenant", row.tenant.to_owned()),
            ("prefix", row.prefix.clone()),
            ("status", row.status.to_owned()),
            ("credentials", mechanisms),
            ("partitions", row.partitions_cell()),
            ("size", size),
            ("storage", row.storage_cell()),
        ];
        let quotas = RATES.map(|kind| (kind.key(), row.quota_cell(kind)));
        let remote = row.is_in_store.then(|| ("remote size", remote_cell(row.remote_bytes)));
        for (label, value) in fields.into_iter().chain(remote).chain(quotas) {
            out.note(&format!("{label:<26}{value}"))?;
        }
        if !self.topic_details.is_empty() {
            out.note("")?;
            let mut columns = vec!["topic", "partitions", "size"];
            columns.extend(row.is_in_store.then_some("remote"));
            out.rows(self.topic_details, &columns, |one| {
                let mut cells =
                    cells([&one.topic, &one.partitions.to_string(), &size_cell(one.bytes)]);
                cells.extend(row.is_in_store.then(|| remote_cell(one.remote_bytes)));
                cells
            })?;
        }
        if !self.group_details.is_empty() {
            out.note("")?;
            out.rows(self.group_details, &["group", "state"], |one| {
                cells([&one.group, &one.state])
            })?;
        }
        if !row.warnings.is_empty() {
            out.paragraph("Warnings:")?;
        }
        row.warnings.iter().try_for_each(|text| out.note(&format!("  - {text}")))
    }
}
