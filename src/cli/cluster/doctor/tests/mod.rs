//! Each check against facts with one planted fault.

mod tiering;

use std::collections::BTreeMap;

use clap::ValueEnum as _;
use ottla_client::{
    Directory, Feature, Partition, PartitionDescription, TopicDescription,
    inspect::{Settings, Voter},
};
use ottla_cluster::damage::Report;
use ottla_core::{
    base::TopicId,
    config::ProcessRoles,
    link::{
        LinkSpec,
        admin::{LinkState, LinkStatus, Problem},
    },
    protocol::node_report::{BudgetUsage, Certificate, CertificateRole, NodeReport, Volume},
};
use serde_json::{Value, json};

use super::{
    diagnose,
    diagnosis::{Check, Diagnosis, Fault, Fault::*, name},
    facts::{ClockSample, Contact, Facts, Gap, Node, Quorum, Topic},
    print,
};

const NOW_MS: i64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;
const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

fn settings(pairs: &[(&str, &str)]) -> Settings {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn node(id: i32) -> Node {
    let directory = Directory {
        path: "/var/lib/ottla".to_owned(),
        is_offline: false,
        usable_bytes: 100,
        total_bytes: 1_000,
        replicas: Vec::new(),
    };
    let report = NodeReport {
        node: id,
        version: "1.0.0".to_owned(),
        wall_ms: NOW_MS,
        has_quorum_leader: true,
        replicas: 2,
        open_files_max: Some(8_192),
        open_files: Some(100),
        udp_receive_bytes: Some(4 << 20),
        udp_send_bytes: Some(4 << 20),
        certificates: vec![Certificate {
            role: CertificateRole::Node,
            expires_ms: NOW_MS + 14 * DAY_MS,
        }],
        ..NodeReport::default()
    };
    let name = "ottla.metadata.version".to_owned();
    let feature = Feature { name, level: 3, max_supported: 3, ..Feature::default() };
    Node {
        id,
        address: format!("node{id}:9092"),
        rack: None,
        fenced: false,
        roles: ProcessRoles::Combined,
        contact: Contact::Reached,
        directories: Ok(vec![directory]),
        report: Ok(report),
        clock: Ok(ClockSample { offset_ms: 0, error_ms: 5 }),
        health: Default::default(),
        slowness: Default::default(),
        tiering: Ok(None),
        settings: Ok(settings(&[
            ("listeners", "SASL_SSL://:9092,PLAINTEXT://localhost:9093,CONTROLLER://:9094"),
            ("authorizer.class.name", STANDARD_AUTHORIZER),
            ("ottla.http.listener", "[::1]:9644"),
            ("default.replication.factor", "3"),
            ("min.insync.replicas", "2"),
        ])),
        features: Ok(vec![feature]),
        quorum_problem: None,
        rejection: None,
    }
}

/// Three nodes, each exactly at the thresholds, and the topic `t` with two partitions.
fn healthy() -> Facts {
    let partition = |partition| PartitionDescription {
        partition,
        leader: 1,
        leader_epoch: 0,
        replicas: vec![1, 2, 3],
        isr: vec![1, 2, 3],
        eligible_leader_replicas: Vec::new(),
        offline: Vec::new(),
    };
    let description = TopicDescription {
        name: "t".into(),
        id: TopicId::NONE,
        internal: false,
        partitions: vec![partition(0), partition(1)],
    };
    let settings = Ok(settings(&[("min.insync.replicas", "2"), ("flush.messages", "1")]));
    let voters = (1..=3).map(|node| Voter { node, is_active: true, lag: 1_000 });
    Facts {
        nodes: (1..=3).map(node).collect(),
        quorum: Quorum::Voters(voters.collect()),
        topics: Ok(vec![Topic { description, settings }]),
        adding: Ok(BTreeMap::new()),
        links: Ok(Vec::new()),
        damage: Ok(Report::default()),
        zones: Ok(None),
    }
}

/// Editors for the facts. Those of a node change node 2.
impl Facts {
    fn report(&mut self) -> &mut NodeReport {
        self.nodes[1].report.as_mut().unwrap()
    }

    fn directory(&mut self) -> &mut Directory {
        &mut self.nodes[1].directories.as_mut().unwrap()[0]
    }

    fn set(&mut self, key: &str, value: &str) {
        self.nodes[1].settings.as_mut().unwrap().extend(settings(&[(key, value)]));
    }

    fn set_everywhere(&mut self, key: &str, value: &str) {
        for node in &mut self.nodes {
            node.settings.as_mut().unwrap().extend(settings(&[(key, value)]));
        }
    }

    fn set_clock(&mut self, index: usize, offset_ms: i64, error_ms: u64) {
        self.nodes[index].clock = Ok(ClockSample { offset_ms, error_ms });
    }

    fn set_features(&mut self, level: i16, supported: [i16; 3]) {
        for (node, max_supported) in self.nodes.iter_mut().zip(supported) {
            let feature = &mut node.features.as_mut().unwrap()[0];
            (feature.level, feature.max_supported) = (level, max_supported);
        }
    }

    fn disconnect(&mut self, fenced: bool, contact: Contact) {
        self.nodes[1] = Node::unchecked(2, "node2:9092".to_owned(), fenced, contact);
    }

    /// Node 1 reports node 2 as slow.
    fn slow_down(&mut self, resource: &str) {
        let followers = json!([{"node": 2, "resource": resource, "partitions": 2}]);
        let report = json!({"node": 1, "slow_followers": followers});
        self.nodes[0].slowness = serde_json::from_value(report).unwrap();
    }

    fn voters(&mut self) -> &mut Vec<Voter> {
        let Quorum::Voters(voters) = &mut self.quorum else { panic!("the quorum has no leader") };
        voters
    }

    fn topic(&mut self) -> &mut Topic {
        &mut self.topics.as_mut().unwrap()[0]
    }

    fn partition(&mut self) -> &mut PartitionDescription {
        &mut self.topic().description.partitions[1]
    }

    fn set_for_topic(&mut self, key: &str, value: &str) {
        self.topic().settings.as_mut().unwrap().extend(settings(&[(key, value)]));
    }

    fn keep_one_replica(&mut self) {
        let partition = self.partition();
        (partition.replicas, partition.isr) = (vec![1], vec![1]);
    }

    fn lose_quorum(&mut self) {
        self.quorum = Quorum::NoResponse;
        for node in &mut self.nodes {
            node.report.as_mut().unwrap().has_quorum_leader = false;
        }
    }

    fn add_link(&mut self, stopped_partitions: u32, subjects: &[&str]) {
        let problem =
            |subject: &&str| Problem { subject: (*subject).into(), message: "it failed".into() };
        self.links.as_mut().unwrap().push(LinkStatus {
            spec: LinkSpec { name: "dr".to_owned(), ..LinkSpec::default() },
            secret_keys: Vec::new(),
            source_cluster_id: String::new(),
            created_ms: 0,
            state: LinkState::Active,
            topic_count: 1,
            partition_count: 2,
            stopped_partitions,
            lag_records: 0,
            lag_ms: 0,
            synced_ms: None,
            problems: subjects.iter().map(problem).collect(),
            topics: Vec::new(),
        });
    }

    fn set_damage(&mut self, report: Value) {
        self.damage = Ok(serde_json::from_value(report).unwrap());
    }

    /// The racks of the nodes from 1 on, of which the first three vote. `-` means none.
    fn set_racks(&mut self, racks: &str) {
        let mut zones = BTreeMap::<Option<char>, Vec<i32>>::new();
        for (node, rack) in (1..).zip(racks.chars()) {
            zones.entry((rack != '-').then_some(rack)).or_default().push(node);
        }
        let racks = zones.iter().map(|(rack, nodes)| {
            let voters: Vec<_> = nodes.iter().filter(|node| **node <= 3).collect();
            json!({"rack": rack, "nodes": nodes, "voters": voters})
        });
        let zones = json!({"racks": racks.collect::<Vec<_>>(), "voters_max": 3});
        self.zones = Ok(serde_json::from_value(zones).unwrap());
    }

    fn set_log(&mut self, log: &Value) {
        let replicas = json!([{"node": 1, "log": {}}, {"node": 2, "log": log}]);
        let partition = json!({"topic": "t", "partition": 1, "leader": 1, "replicas": replicas});
        self.set_damage(json!({"partitions": [partition]}));
    }

    fn damage_log(&mut self, repairing: bool) {
        let damage = json!({"offsets": {"start": 5, "end": 9}, "cause": "bad CRC"});
        self.set_log(&json!({"damaged": [damage], "repairing": repairing}));
    }

    fn use_budget(&mut self, name: &str, percent: u64, rejected: u64) {
        let mut usage = BudgetUsage::default();
        (usage.name, usage.next) = (name.to_owned(), "raise it".to_owned());
        (usage.used_bytes, usage.limit_bytes, usage.rejected) = (percent, 100, rejected);
        self.nodes[1].health.budgets.push(usage);
    }

    fn name_racks(&mut self, racks: [&str; 3]) {
        for (node, rack) in self.nodes.iter_mut().zip(racks) {
            node.rack = Some(rack.to_owned());
        }
    }

    fn give_each_node_a_zone(&mut self) {
        for node in &mut self.nodes {
            node.rack = Some(format!("z{}", node.id));
        }
    }

    fn keep_one_node(&mut self) {
        self.nodes.retain(|node| node.id == 2);
        self.voters().truncate(1);
    }
}

fn after(plant: impl FnOnce(&mut Facts)) -> Diagnosis {
    let mut facts = healthy();
    plant(&mut facts);
    diagnose(&facts, Check::value_variants())
}

fn gap() -> Gap {
    Gap::new("denied", "grant the right")
}

#[track_caller]
fn assert_healthy(diagnosis: &Diagnosis) {
    assert_eq!(diagnosis.verdict().exit_code(), 0, "{diagnosis:#?}");
}

/// The only finding that a change must cause, its object and a part of its cause or next step.
type Case = (Fault, &'static str, &'static str, fn(&mut Facts));

#[rustfmt::skip]
const CASES: &[Case] = &[
    (QuorumLeaderless, "cluster", "quorum recover", Facts::lose_quorum),
    (QuorumLeaderless, "cluster", "node 2 reports: it went back", |f| {
        f.lose_quorum();
        f.nodes[1].quorum_problem = Some("it went back".into());
    }),
    (LeaderZoneUnknown, "topic t", "broker: x", |f| f.set_for_topic("ottla.leader.zones", "x")),
    (LeaderZoneUnknown, "cluster", "--brokers", |f| {
        for node in &mut f.nodes {
            node.settings.as_mut().unwrap().extend(settings(&[("ottla.leader.zones", "x")]));
        }
    }),
    (SettingDiffers, "cluster", "zones is empty on node 1, node 3; z1 on node 2", |f| {
        f.give_each_node_a_zone();
        f.set("ottla.leader.zones", "z1");
        f.nodes[0].settings.as_mut().unwrap().extend(settings(&[("ottla.leader.zones", "")]));
    }),
    (LeadersOutsideZones, "topic t", "1 of 2", |f| {
        f.give_each_node_a_zone();
        f.set_for_topic("ottla.leader.zones", "z2,z3");
        f.partition().leader = 3;
    }),
    (VoterOffline, "node 2", "survives 0 more", |f| f.voters()[1].is_active = false),
    (VoterLagging, "node 2", "lacks 1001", |f| f.voters()[1].lag = 1_001),
    (TooFewVoters, "cluster", "2 of 3 nodes", |f| f.voters().truncate(2)),
    (TooFewVoters, "cluster", "voters.target is 5", |f| {
        f.nodes.extend([node(4), node(5)]);
        f.set("ottla.quorum.voters.target", "5");
    }),
    (EvenVoters, "cluster", "no more failures than 3", |f| {
        f.nodes.extend([node(4), node(5)]);
        f.voters().push(Voter { node: 4, is_active: true, lag: 0 });
    }),
    (NodeFenced, "node 2", "running but fenced", |f| f.nodes[1].fenced = true),
    (NodeFenced, "node 2", "check its disks", |f| {
        f.disconnect(true, Contact::Unreachable("x".into()));
        f.nodes[1].rejection = Some("check its disks".into());
    }),
    (NodeFenced, "node 2", "start the node", |f| f.disconnect(true, Contact::Unreachable("x".into()))),
    (NodeFenced, "node 2", "running but fenced", |f| {
        f.slow_down("network");
        f.nodes[1].fenced = true;
    }),
    (NodeSlow, "node 2", "between node 2 and node(s) 1 ", |f| f.slow_down("network")),
    (NodeSlow, "node 2", "2 partition(s): its disk or its CPU", |f| f.slow_down("disk_or_cpu")),
    (NodeSlow, "node 2", "its disk is slow or hangs", |f| {
        f.slow_down("disk_or_cpu");
        f.nodes[1].slowness.has_stalled_disk = true;
    }),
    (AddressUnreachable, "node 2", "node2:9092", |f| f.disconnect(false, Contact::Unreachable("x".into()))),
    (AddressMisdirected, "node 2", "to node 1", |f| f.disconnect(false, Contact::Misdirected("node 1".into()))),
    (ListenerNotAdvertised, "node 2", "advertised.listeners", |f| f.disconnect(false, Contact::NotAdvertised)),
    (DiskOffline, "node 2", "/var/lib/ottla", |f| f.directory().is_offline = true),
    (BudgetExhausted, "node 2", "raise it", |f| f.use_budget("offsets", 70, 1)),
    (BudgetNearlyExhausted, "node 2", "(60%)", |f| f.use_budget("offsets", 60, 1)),
    (BudgetNearlyExhausted, "node 2", "0 rejection(s)", |f| f.use_budget("offsets", 90, 0)),
    (BudgetNearlyExhausted, "node 2", "telemetry", |f| f.use_budget("telemetry", 90, 1)),
    (StorageLimitReached, "tenant shop", "shop --storage-limit 6MiB", |f| {
        for node in &mut f.nodes {
            node.health.full_tenants.push(("shop".into(), 3 << 20, 2 << 20));
        }
    }),
    (DiskHung, "node 2", "dmesg", |f| f.report().disk_hangs = true),
    (DiskFull, "node 2", "(4%)", |f| f.directory().usable_bytes = 49),
    (DiskFull, "node 2", "rejects produce requests: no inodes", |f| {
        let path = f.directory().path.clone();
        f.nodes[1].health.full_directories.push((path, "no inodes".into()));
    }),
    (DiskFull, "node 2", "/meta", |f| {
        f.report().metadata_volume = Some(Volume { path: "/meta".into(), total_bytes: i64::MAX, usable_bytes: 0 });
    }),
    (DiskNearlyFull, "node 2", "(5%)", |f| f.directory().usable_bytes = 50),
    (DiskNearlyFull, "node 2", "(9%)", |f| f.directory().usable_bytes = 99),
    (DamageUnrepairable, "topic t", "accept-loss t --partition 1'", |f| f.damage_log(false)),
    (ReplicaRepairing, "topic t", "node 2: offsets 5-8 are damaged: bad CRC", |f| f.damage_log(true)),
    (ReplicaConflict, "topic t", "offsets 3-6", |f| f.set_log(&json!({"conflict": {"start": 3, "end": 7}}))),
    (ReplicaLostTail, "topic t", "at least 40", |f| f.set_log(&json!({"lost_tail": 40}))),
    (PartitionsLeaderless, "topic t", "a replica: 1, 2, 3", |f| f.partition().leader = -1),
    (PartitionsUnderMinIsr, "topic t", "node(s) 2, 3", |f| f.partition().isr = vec![1]),
    (PartitionsUnderReplicated, "topic t", "1 of 2 partitions", |f| f.partition().isr = vec![1, 3]),
    (PartitionsUnderReplicated, "topic t", "'ottla node decommission 4'", |f| f.partition().replicas.push(4)),
    (RacksSimilar, "cluster", r#""EU-1a" and "eu-1a" and "eu_1 a""#, |f| {
        f.name_racks(["eu-1a", "EU-1a", "eu_1 a"]);
    }),
    (RacksSimilar, "cluster", r#"racks "r1-11" and "r1.11" differ"#, |f| {
        f.name_racks(["r1-11", "r11-1", "r1.11"]);
    }),
    (BrokerVotes, "node 1", "vote, then run 'ottla quorum remove-voter 1'", |f| {
        f.nodes[0].roles = ProcessRoles::BrokerOnly;
        f.nodes[1].roles = ProcessRoles::ControllerOnly;
    }),
    (RackMissing, "node 2", "broker.rack", |f| f.set_racks("a-c")),
    (ZoneLossStopsQuorum, "cluster", "rack a (2 of 3 voters)", |f| {
        f.set_racks("aabc");
        f.topics = Ok(Vec::new());
    }),
    (ZoneLossStopsWrites, "topic t", "rack a (1 partition)", |f| {
        f.set_racks("abca");
        (f.partition().replicas, f.partition().isr) = (vec![1, 2, 4], vec![1, 2, 4]);
    }),
    (FilesExhausted, "node 2", "at least 16384", |f| f.report().open_files = Some(8_100)),
    (FileLimitLow, "node 2", "at least 8192", |f| f.report().open_files_max = Some(1_024)),
    (FileLimitLow, "node 2", "at least 12000", |f| f.report().replicas = 2_000),
    (UdpBuffersSmall, "node 2", "-w net.core.rmem_max=4194304'", |f| f.report().udp_receive_bytes = Some(212_992)),
    (UdpBuffersSmall, "node 2", "-w net.core.wmem_max=4194304'", |f| f.report().udp_send_bytes = Some(212_992)),
    (ClockSkew, "node 2", "2.5 s behind", |f| f.set_clock(1, -2_500, 5)),
    (ClockSkew, "node 2", "ahead of", |f| f.set_clock(1, i64::MAX, 5)),
    (ClockSkew, "cluster", "this machine's", |f| (0..3).for_each(|index| f.set_clock(index, 90_000, 5))),
    (ExpirySuspended, "node 2", "jump", |f| f.nodes[1].health.clock_problem = Some(("a jump".into(), "wait".into()))),
    (NodeStalled, "node 2", "stack dump", |f| f.nodes[1].health.stalled = vec!["data_worker".into()]),
    (NodeStalled, "node 2", "read threads", |f| f.nodes[1].health.stalled = vec!["disk_read".into()]),
    (CertificateRejected, "node 2", "cluster listener", |f| f.nodes[1].health.rejected_certificates = vec![CertificateRole::Node]),
    (CertificateExpired, "node 2", "--renew", |f| f.report().certificates[0].expires_ms = NOW_MS - 1),
    (CertificateExpiring, "node 2", "2027-01-15T08:00:00Z", |f| f.report().certificates[0].expires_ms = NOW_MS),
    (ListenerUnencrypted, "node 2", "or authentication", |f| f.set("listeners", "PLAINTEXT://:9092")),
    (ListenerUnencrypted, "node 2", "logins", |f| f.set("listeners", "SASL_PLAINTEXT://node2:9092")),
    (AccessUnrestricted, "node 2", "no authorizer", |f| f.set("authorizer.class.name", "")),
    (AccessUnrestricted, "node 2", "without ACLs", |f| f.set("allow.everyone.if.no.acl.found", "true")),
    (OperatorApiUnencrypted, "node 2", "0.0.0.0:9644", |f| f.set("ottla.http.listener", "0.0.0.0:9644")),
    (TemporaryDirectory, "node 2", "/tmp/logs", |f| f.directory().path = "/tmp/logs".into()),
    (TemporaryDirectory, "node 2", "/dev/shm/m", |f| f.set("metadata.log.dir", "/dev/shm/m")),
    (ReplicationFactorLow, "node 2", "offsets.topic", |f| f.set("offsets.topic.replication.factor", "1")),
    (ReplicationFactorLow, "node 2", "share.coordinator", |f| f.set("share.coordinator.state.topic.replication.factor", "1")),
    (ReplicationFactorLow, "topic t", "one replica", Facts::keep_one_replica),
    (ReplicationFactorLow, "topic t", "alter NAME --replication-factor 3", Facts::keep_one_replica),
    (MinIsrHigh, "topic t", "add brokers and run 'ottla topic alter NAME --replication-factor 4", |f| f.set_for_topic("min.insync.replicas", "3")),
    (MinIsrLow, "node 2", "--brokers", |f| f.set("min.insync.replicas", "1")),
    (MinIsrLow, "topic t", "--topic", |f| f.set_for_topic("min.insync.replicas", "1")),
    (MinIsrHigh, "topic t", "replicas=2", |f| f.set_for_topic("min.insync.replicas", "4")),
    (UncleanElectionEnabled, "node 2", "--brokers", |f| f.set("unclean.leader.election.enable", "true")),
    (UncleanElectionEnabled, "topic t", "--topic", |f| f.set_for_topic("unclean.leader.election.enable", "true")),
    (UnflushedSingleReplica, "topic t", "flush.messages=1", |f| {
        f.keep_one_node();
        f.keep_one_replica();
        f.set_for_topic("flush.messages", "9223372036854775807");
    }),
    (SettingDiffers, "cluster", "/groups on A of node 2; unset on B of node 2", |f| {
        f.set("listeners", "A://127.0.0.1:1,B://127.0.0.1:2");
        f.set("advertised.listeners", "A://127.0.0.1:1,B://127.0.0.1:2");
        f.set("listener.security.protocol.map", "A:SASL_SSL,B:SASL_SSL");
        f.set("listener.name.a.sasl.enabled.mechanisms", "OAUTHBEARER");
        f.set("listener.name.b.sasl.enabled.mechanisms", "OAUTHBEARER");
        f.set("listener.name.a.oauthbearer.ottla.sasl.oauthbearer.groups.claim", "/groups");
    }),
    (SettingDiffers, "cluster", "log.retention.ms is 3600000 on node 2", |f| f.set("log.retention.hours", "1")),
    (SettingDiffers, "cluster", "required on node 2", |f| f.set("listener.name.sasl_ssl.ssl.client.auth", "required")),
    (SettingDiffers, "cluster", "default.replication.factor is 2 on node 2", |f| {
        f.nodes[1].roles = ProcessRoles::ControllerOnly;
        f.set("default.replication.factor", "2");
    }),
    (StateTopicUnsafe, "topic _schemas", "alter _schemas --replication-factor 3", |f| {
        f.topic().description.name = "_schemas".into();
        f.set_for_topic("min.insync.replicas", "");
        (f.partition().replicas, f.partition().isr) = (vec![2, 3], vec![2, 3]);
    }),
    (StateTopicUnsafe, "topic _ottla-sql-a-commands", "retention.ms=-1 retention.bytes=-1", |f| {
        f.topic().description.name = "_ottla-sql-a-commands".into();
        f.set_for_topic("cleanup.policy", "delete");
        f.set_for_topic("retention.ms", "1000");
        f.set_for_topic("retention.bytes", "-1");
    }),
    (MixedReleases, "node 2", "up to level 2", |f| f.set_features(2, [3, 2, 3])),
    (MixedReleases, "cluster", "1.0.0, 1.0.1", |f| f.report().version = "1.0.1".into()),
    (UpgradeNotFinalized, "cluster", "version 2 of 3", |f| f.set_features(2, [3; 3])),
    (LinkSourceUnusable, "link dr", "it failed", |f| f.add_link(0, &["source"])),
    (LinkPartitionsStopped, "link dr", "2 partition(s)", |f| f.add_link(2, &[])),
    (LinkIncomplete, "link dr", "2 problem(s), such as topic t", |f| f.add_link(0, &["topic t", "ACLs"])),
];

#[test]
fn each_planted_fault_causes_exactly_its_finding() {
    assert_healthy(&after(|_| {}));
    for (id, object, part, plant) in CASES.iter().chain(tiering::CASES) {
        let Diagnosis { mut findings, .. } = after(*plant);
        // A setting that is planted on one node also differs from the others.
        findings.retain(|finding| finding.id != SettingDiffers || *id == SettingDiffers);
        let [finding] = &findings[..] else { panic!("{id:?} {part}: {findings:#?}") };
        assert_eq!((finding.id, finding.object.as_str()), (*id, *object));
        assert!(finding.cause.contains(part) || finding.next.contains(part), "{finding:#?}");
    }
}

#[test]
fn a_fenced_node_that_blocks_the_next_level_is_named() {
    let diagnosis = after(|facts| {
        facts.set_features(6, [7; 3]);
        facts.disconnect(true, Contact::Unreachable("x".into()));
    });
    let finding = diagnosis.findings.iter().find(|it| it.id == UpgradeNotFinalized).unwrap();
    assert_eq!(finding.object, "node 2");
    assert!(finding.cause.contains("stays at 6 instead of 7"), "{finding:#?}");
}

#[test]
fn every_fault_is_tested_and_documented() {
    let page = include_str!("../../../../../docs/reference/findings.md");
    for fault in Fault::value_variants() {
        assert!(
            CASES.iter().chain(tiering::CASES).any(|case| case.0 == *fault),
            "{fault:?} has no case"
        );
        assert_eq!(json!(fault), name(fault));
        let (check, severity) = fault.check_and_severity();
        let severity = json!(severity);
        let row =
            format!("| `{}` | `{}` | {} |", name(&check), name(fault), severity.as_str().unwrap());
        assert!(page.contains(&row), "docs/reference/findings.md lacks {row}");
    }
    let rows = page.matches("` | error |").count() + page.matches("` | warning |").count();
    assert_eq!(rows, Fault::value_variants().len(), "the page lists an unknown finding");
}

#[test]
fn a_single_node_on_loopback_needs_no_redundancy_or_security() {
    assert_healthy(&after(|facts| {
        facts.set("listeners", "PLAINTEXT://127.0.0.1:9092");
        facts.set("authorizer.class.name", "");
        facts.set("default.replication.factor", "1");
        facts.set("min.insync.replicas", "1");
        facts.directory().path = "/tmpfiles".to_owned();
        facts.keep_one_replica();
        facts.keep_one_node();
    }));
}

#[test]
fn nodes_may_differ_in_keys_of_their_host_in_units_and_in_keys_that_they_do_not_read() {
    assert_healthy(&after(|facts| {
        facts.set("log.dirs", "/data");
        facts.set("ssl.keystore.location", "/etc/ottla/2.pem");
        facts.set("log.retention.minutes", "10080");
        facts.set("ottla.registry.tls.enable", "true");
    }));
    assert_healthy(&after(|facts| {
        facts.nodes[1].roles = ProcessRoles::ControllerOnly;
        facts.set("log.retention.hours", "1");
    }));
}

#[test]
fn a_voter_target_above_the_number_of_nodes_is_an_upper_limit() {
    assert_healthy(&after(|facts| facts.set_everywhere("ottla.quorum.voters.target", "5")));
}

#[test]
fn a_voter_target_that_the_racks_do_not_allow_is_an_upper_limit() {
    assert_healthy(&after(|facts| {
        facts.nodes.extend([node(4), node(5)]);
        facts.set_racks("abcaa");
        facts.set_everywhere("ottla.quorum.voters.target", "5");
    }));
}

#[test]
fn the_votes_that_a_target_of_five_leaves_on_brokers_are_reported() {
    let Diagnosis { findings, .. } = after(|facts| {
        for broker in &mut facts.nodes {
            broker.roles = ProcessRoles::BrokerOnly;
        }
        let roles = ProcessRoles::ControllerOnly;
        facts.nodes.extend((101..=103).map(|id| Node { roles, ..node(id) }));
        let voters = [1, 3, 101, 102, 103].map(|node| Voter { node, is_active: true, lag: 0 });
        facts.quorum = Quorum::Voters(voters.into());
    });
    let steps: Vec<String> = findings.into_iter().map(|it| it.next).collect();
    assert_eq!(steps, [1, 3].map(|id| format!("run 'ottla quorum remove-voter {id}'")));
}

#[test]
fn a_follower_with_a_full_disk_is_not_taken_for_a_stopped_node() {
    let Diagnosis { findings, .. } = after(|facts| {
        facts.slow_down("disk_or_cpu");
        let path = facts.directory().path.clone();
        facts.nodes[1].health.full_directories.push((path, "no space".into()));
        facts.partition().isr = vec![1, 3];
    });
    let ids: Vec<_> = findings.iter().map(|finding| finding.id).collect();
    assert_eq!(ids, [DiskFull, NodeSlow, PartitionsUnderReplicated]);
    assert!(findings[1].cause.contains("full at /var/lib/ottla"), "{findings:#?}");
    assert!(findings[2].next.starts_with("node(s) 2 are running"), "{findings:#?}");
    assert!(!findings[2].next.contains("start or repair"), "{findings:#?}");
}

#[test]
fn a_replica_that_is_being_added_is_not_missing() {
    assert_healthy(&after(|facts| {
        facts.partition().replicas.push(4);
        facts.adding = Ok([(Partition::new("t", 1), vec![4])].into());
    }));
}

#[test]
fn network_delay_is_not_skew_and_the_outlier_of_two_clocks_is_blamed() {
    assert_eq!(
        ClockSample::new(1_000, 1_500, 1_200),
        ClockSample { offset_ms: 400, error_ms: 100 }
    );
    assert_healthy(&after(|facts| facts.set_clock(1, 1_800, 900)));
    for offset_ms in [-5_000, 5_000] {
        let diagnosis = after(|facts| {
            facts.nodes.truncate(2);
            facts.set_clock(1, offset_ms, 5);
        });
        let objects: Vec<_> = diagnosis.findings.iter().map(|it| it.object.as_str()).collect();
        assert_eq!(objects, ["node 2"]);
    }
}

#[test]
fn a_missing_fact_skips_the_checks_that_need_it() {
    use Check::{Addresses, Certificates, Clocks, Disks, Files, Nodes, Partitions, Udp, Upgrade};
    type Case = (&'static [Check], fn(&mut Facts));
    let cases: [Case; 17] = [
        (&[Check::Zones], |f| f.zones = Err(gap())),
        (&[Check::Damage], |f| f.damage = Err(gap())),
        (&[Check::Damage], |f| f.set_damage(json!({"unchecked_nodes": [{"node": 2}]}))),
        (&[Check::Damage], |f| f.set_damage(json!({"truncated": true}))),
        (&[Check::Damage], |f| f.set_damage(json!({"hidden_partitions": 1}))),
        (&[Check::Quorum], |f| f.quorum = Quorum::Unknown(gap())),
        (&[Check::Quorum, Nodes, Partitions], |f| f.quorum = Quorum::NoResponse),
        (&[Addresses, Disks, Files, Udp, Certificates, Check::Limits], |f| {
            f.nodes[1].report = Err(gap());
        }),
        (&[Disks, Check::Settings], |f| f.nodes[1].directories = Err(gap())),
        (&[Disks], |f| f.directory().usable_bytes = -1),
        (&[Files], |f| f.report().open_files = None),
        (&[Clocks], |f| f.set_clock(1, 9_000, 1_001)),
        (&[Check::Settings, Check::Limits], |f| f.nodes[1].settings = Err(gap())),
        (&[Partitions, Check::Settings], |f| f.topics = Err(gap())),
        (&[Partitions, Check::Settings], |f| f.topic().settings = Err(gap())),
        (&[Partitions, Check::Settings], |f| f.report().hidden_topics = 1),
        (&[Upgrade], |f| {
            f.set_features(2, [3; 3]);
            f.nodes[1].features = Err(gap());
        }),
    ];
    for (expected, plant) in cases {
        let diagnosis = after(plant);
        let skipped: Vec<_> = diagnosis.skipped.iter().map(|skip| skip.check).collect();
        assert_eq!(skipped, expected);
        assert!(diagnosis.findings.is_empty(), "{diagnosis:#?}");
        assert_eq!(diagnosis.verdict().exit_code(), 3);
    }
}

#[test]
fn a_volume_that_reports_no_size_is_not_taken_for_a_hung_disk() {
    for (disk_hangs, advice) in [(false, "ramfs"), (true, "whether the disk hangs")] {
        let diagnosis = after(|facts| {
            (facts.directory().usable_bytes, facts.directory().total_bytes) = (-1, -1);
            facts.report().disk_hangs = disk_hangs;
        });
        assert!(diagnosis.skipped[0].next.contains(advice), "{diagnosis:#?}");
    }
}

#[test]
fn a_node_without_the_listener_is_not_assumed_to_be_unfenced() {
    let diagnosis = after(|facts| facts.disconnect(false, Contact::NotAdvertised));
    assert_eq!(diagnosis.verdict_of(|check| check == Check::Nodes).exit_code(), 3);
}

#[test]
fn errors_outrank_skips_and_skips_outrank_warnings() {
    let mut diagnosis = after(|facts| facts.directory().usable_bytes = 70);
    assert_eq!(diagnosis.verdict().exit_code(), 4);
    diagnosis.skip(Check::Udp, "node 1", &gap());
    assert_eq!(diagnosis.verdict().exit_code(), 3);
    diagnosis.report(DiskHung, "node 3", "cause", "next");
    assert_eq!(diagnosis.verdict().exit_code(), 1);

    diagnosis.ignore(&[DiskHung]);
    let json = json!(print::Json::new(&diagnosis, &[Check::Disks, Check::Files, Check::Udp]));
    assert_eq!(json["status"], "incomplete");
    assert_eq!(json["checks"], json!({"disks": "warnings", "files": "passed", "udp": "skipped"}));
    assert_eq!(json["ignored"][0]["id"], "disk-hung");
}

#[test]
fn the_text_merges_repetitions_bounds_lists_and_escapes_control_characters() {
    let mut diagnosis = Diagnosis::default();
    for index in 0..12 {
        diagnosis.report(MinIsrLow, &format!("topic {index}"), "same", "fix");
        diagnosis.report(DiskFull, "node 1", format!("/{index:02}\u{1b}[2J"), "fix");
    }
    diagnosis.skip(Check::Files, "node 1", &gap());
    diagnosis.skip(Check::Udp, "node 2", &gap());
    let text = print::text(&diagnosis, 11, 2);
    assert!(text.starts_with("error [disk-full] node 1\n  cause: /00\\u{1b}[2J\n  next: fix\n"));
    for part in [
        "error [disk-full] 2 more;",
        "topic 8, topic 9 and 2 more\n  cause: same\n",
        "skipped [files, udp] node 1, node 2\n  reason: denied\n",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("No problems"), "{text}");
}
