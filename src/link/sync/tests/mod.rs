//! Whole rounds, with real clients and in virtual time.

mod broker;
pub(crate) mod fixtures;
mod group_types;
mod node;

use std::sync::atomic::Ordering::Relaxed;

use kafka_protocol::messages::ApiKey;
use ottla_client::{Committed, Partition};
use ottla_core::{
    base::{LeaderEpoch, Offset},
    link::{
        AdminHandler as _, Change, LinkSpec, SealedSecrets, Secrets, Truncation, admin::Command,
    },
};

use self::{broker::Topic, node::Node};
use super::*;
use crate::{admin::Admin, mirror::Mirrors};
use fixtures::{acl, topic_id};

const LINK: LinkId = LinkId(1);
const INTERVAL: Duration = Duration::from_secs(5);

struct Rig {
    node: Arc<Node>,
    synchronizer: Arc<Synchronizer>,
}

impl Rig {
    /// Starts a link with the prefix `dr.`. Its first round runs at the caller's next `await`.
    fn start(topics: &[&str]) -> Self {
        let node = Node::new();
        let spec = LinkSpec {
            name: "dr".to_owned(),
            bootstrap_servers: vec!["b:1".to_owned()],
            prefix: "dr.".to_owned(),
            ..LinkSpec::default()
        };
        let link = Link {
            id: LINK,
            version: 1,
            spec,
            source_cluster_id: "source".to_owned(),
            secret_keys: Vec::new(),
            secrets: SealedSecrets::default(),
            is_paused: false,
            is_cut_over: false,
            created_ms: 0,
        };
        node.links.send_modify(|links| drop(links.links.insert(LINK, Arc::new(link))));
        let environment =
            Environment { host: node.clone(), node: node.clone(), connect: node.clone() };
        let rig = Self { node, synchronizer: Synchronizer::start(environment) };
        rig.synchronizer.set_partition_states(Arc::downgrade(&rig.node) as _);
        topics.iter().for_each(|name| rig.source_topic(name, |_| {}));
        rig
    }

    fn source_topic(&self, name: &str, change: impl FnOnce(&mut Topic)) {
        let new = Topic { id: topic_id(name), partitions: 1, end: 100, ..Topic::default() };
        change(self.node.source.lock().topics.entry(name.to_owned()).or_insert(new));
    }

    fn set_local_end(&self, end: i64) {
        self.node.local.lock().topics.values_mut().for_each(|topic| topic.end = end);
    }

    fn commit(&self, is_local: bool, group: &str, topic: &str, offset: i64) {
        let mut broker = if is_local { &self.node.local } else { &self.node.source }.lock();
        let committed = Committed { offset, leader_epoch: 3, metadata: "note".to_owned() };
        let group = broker.groups.entry(group.to_owned()).or_default();
        group.offsets.insert(Partition::new(topic, 0), committed);
    }

    fn local_offset(&self, group: &str) -> Option<i64> {
        Some(self.node.local.lock().groups.get(group)?.offsets.values().next()?.offset)
    }

    /// Waits for one periodic round, and returns the subjects of its problems.
    async fn round(&self) -> Vec<String> {
        sleep(INTERVAL + Duration::from_millis(1)).await;
        let problems = self.synchronizer.status(LINK).unwrap().problems;
        problems.into_iter().map(|problem| problem.subject).collect()
    }

    async fn final_round(&self, topic: &str) -> Result<FinalRound, AdminError> {
        let link = self.node.links.borrow().links[&LINK].clone();
        let topics = [self.node.local.lock().topics[topic].id];
        self.synchronizer.final_round(&link, &topics, Instant::now() + INTERVAL).await
    }

    fn truncate(&self, topic: &str, offset: i64) {
        self.node.links.send_modify(|links| {
            let mirror = links.mirrors.get_mut(&topic_id(&format!("local {topic}"))).unwrap();
            Arc::make_mut(mirror).partitions[0].truncation =
                Some(Truncation { offset: Offset(offset), epoch: LeaderEpoch(4) });
        });
    }

    #[track_caller]
    fn assert_blocker(outcome: Result<FinalRound, AdminError>, expected: &str) {
        let blockers = outcome.unwrap().blockers;
        assert!(matches!(&*blockers, [one] if one.message.contains(expected)), "{blockers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_unchanged_source_takes_few_requests_and_causes_no_writes() {
    let rig = Rig::start(&[]);
    for index in 0..1_000 {
        rig.source_topic(&format!("t{index}"), |_| {});
        rig.commit(false, &format!("g{index}"), &format!("t{index}"), 0);
    }
    rig.node.source.lock().acls = vec![acl("+t:*"), acl("-t:t7"), acl("+g:*")];
    assert_eq!(rig.round().await, [""; 0]);
    assert_eq!(rig.node.links.borrow().acls.len(), 3);
    assert_eq!(rig.node.local.lock().groups.len(), 1_000);

    rig.node.changes.lock().clear();
    let brokers = [&rig.node.source, &rig.node.local];
    brokers.iter().for_each(|broker| broker.lock().requests.clear());
    rig.round().await;
    let requests = brokers.map(|broker| broker.lock().requests.clone()).concat();
    assert!((1..30).contains(&requests.len()), "{requests:?}");
    assert!(!requests.contains(&ApiKey::OffsetCommit));
    assert_eq!(*rig.node.changes.lock(), []);
}

#[tokio::test(start_paused = true)]
async fn topics_follow_the_source_despite_each_others_problems() {
    let rig = Rig::start(&["denied", "grows", "recreated", "taken"]);
    rig.source_topic("denied", |topic| topic.denies_configs = true);
    rig.node.source.lock().denies_acls = true;
    rig.node.local.lock().topics.insert("dr.taken".to_owned(), Topic::default());
    assert_eq!(rig.round().await, ["topic dr.taken", "topic dr.denied", "ACLs"]);
    assert!(rig.node.local.lock().topics.keys().eq(["dr.grows", "dr.recreated", "dr.taken"]));

    let configs = BTreeMap::from([("retention.ms".to_owned(), "-1".to_owned())]);
    rig.source_topic("grows", |topic| (topic.partitions, topic.configs) = (3, configs.clone()));
    rig.source_topic("recreated", |topic| (topic.partitions, topic.id) = (3, topic_id("new")));
    rig.commit(false, "g", "recreated", 0);
    assert_eq!(rig.round().await[0], "topic dr.recreated");
    let topics = rig.node.local.lock().topics.clone();
    assert_eq!((topics["dr.grows"].partitions, &topics["dr.grows"].configs), (3, &configs));
    assert_eq!((topics["dr.recreated"].partitions, rig.local_offset("g")), (1, None));

    rig.node.source.lock().cluster_id = "another";
    rig.source_topic("foreign", |_| {});
    assert_eq!(rig.round().await, ["source"]);
    assert_eq!(rig.node.local.lock().topics.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_longer_delete_retention_waits_until_the_mirror_has_caught_up_or_was_emptied() {
    let rig = Rig::start(&[]);
    let follow = async |retention_ms: &str, end| {
        let configs = [("cleanup.policy", "compact"), ("delete.retention.ms", retention_ms)];
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned()));
        rig.source_topic("t", |topic| (topic.configs, topic.end) = (configs.into(), end));
        assert_eq!(rig.round().await, [""; 0]);
        rig.node.local.lock().topics["dr.t"].configs["delete.retention.ms"].clone()
    };
    assert_eq!(follow("5000", 100).await, "5000");
    assert_eq!(follow("4000", 100).await, "4000");
    assert_eq!(follow("9000", 100).await, "4000");
    rig.set_local_end(99);
    assert_eq!(follow("9000", 150).await, "4000");
    rig.set_local_end(100);
    assert_eq!(follow("9000", 200).await, "9000");

    assert_eq!(follow("20000", 200).await, "9000");
    rig.truncate("dr.t", 0);
    rig.set_local_end(0);
    assert_eq!(follow("20000", 200).await, "20000");
    assert_eq!(follow("30000", 200).await, "20000", "an earlier truncation counts");
}

#[tokio::test(start_paused = true)]
async fn offsets_are_copied_only_as_far_as_the_verified_records() {
    for is_old in [false, true] {
        let rig = Rig::start(&["t"]);
        rig.node.source.lock().is_old = is_old;
        rig.commit(false, "g", "t", 70);
        rig.node.is_verified.store(false, Relaxed);
        rig.round().await;
        assert_eq!(rig.local_offset("g"), None);
        rig.node.is_verified.store(true, Relaxed);
        for (local_end, expected) in [(40, 40), (101, 40), (100, 70)] {
            rig.set_local_end(local_end);
            rig.round().await;
            assert_eq!(rig.local_offset("g"), Some(expected));
        }
        let copy = Committed { offset: 70, leader_epoch: -1, metadata: "note".to_owned() };
        assert_eq!(rig.node.local.lock().groups["g"].offsets[&Partition::new("dr.t", 0)], copy);

        rig.node.local.lock().groups.get_mut("g").unwrap().has_members = true;
        assert_eq!(rig.round().await, [""; 0]);
        rig.commit(false, "g", "t", 80);
        assert_eq!(rig.round().await, ["group g"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_final_round_reports_each_blocker_until_it_clears() {
    let rig = Rig::start(&["t"]);
    rig.round().await;
    rig.commit(false, "g", "t", 70);
    Rig::assert_blocker(rig.final_round("dr.t").await, "beyond the copied records");
    rig.set_local_end(100);
    for (state, expected) in [((true, false), "members"), ((false, true), "open transaction")] {
        for group in rig.node.source.lock().groups.values_mut() {
            (group.has_members, group.is_unstable) = state;
        }
        Rig::assert_blocker(rig.final_round("dr.t").await, expected);
    }
    rig.node.source.lock().groups.get_mut("g").unwrap().is_unstable = false;
    rig.source_topic("t", |topic| topic.partitions = 2);
    Rig::assert_blocker(rig.final_round("dr.t").await, "2 partitions");
    rig.source_topic("new", |_| {});
    Rig::assert_blocker(rig.final_round("dr.t").await, "dr.new");
    rig.commit(false, "g", "t", 100);
    assert_eq!(rig.final_round("dr.t").await.unwrap().blockers, []);
    assert_eq!(rig.local_offset("g"), Some(100));

    rig.node.is_controller.store(false, Relaxed);
    assert_eq!(rig.final_round("dr.t").await.unwrap_err().kind, ErrorKind::Unavailable);
    assert!(rig.synchronizer.status(LINK).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_failed_listing_removes_no_acl_and_exposes_no_topic() {
    let rig = Rig::start(&["t"]);
    rig.node.source.lock().acls = vec![acl("+t:*")];
    rig.round().await;
    rig.node.source.lock().denies_acls = true;
    rig.node.source.lock().acls.push(acl("-t:secret"));
    rig.source_topic("secret", |_| {});
    assert_eq!(rig.round().await, ["ACLs", "topic dr.secret"]);
    assert_eq!(rig.node.links.borrow().acls.len(), 1);

    rig.node.changes.lock().clear();
    rig.node.source.lock().denies_acls = false;
    rig.round().await;
    let changes = rig.node.changes.lock().clone();
    assert!(matches!(*changes, [Change::SetAcls { .. }, Change::CreateMirrors { .. }]));
    rig.node.source.lock().acls.clear();
    rig.round().await;
    assert!(rig.node.links.borrow().acls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn without_acls_a_pattern_that_was_copied_earlier_exposes_no_topic() {
    let rig = Rig::start(&["t"]);
    rig.node.source.lock().acls = vec![acl("+t:*")];
    rig.round().await;
    rig.node.alter(|link| link.spec.sync_acls = false);
    rig.source_topic("secret", |_| {});
    assert_eq!(rig.round().await, ["topic dr.secret"]);
    assert!(rig.node.local.lock().topics.keys().eq(["dr.t"]));
    rig.node.links.send_modify(|links| links.acls.clear());
    assert_eq!(rig.round().await, [""; 0]);
    assert!(rig.node.local.lock().topics.contains_key("dr.secret"));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_creation_adds_the_deny_acls_before_the_mirror() {
    let rig = Rig::start(&["t"]);
    rig.node.source.lock().acls = vec![acl("+t:*")];
    rig.round().await;
    let environment = rig.synchronizer.environment.clone();
    let mirrors = Mirrors::start(environment.clone());
    mirrors.stop().await;
    let admin = Admin::new(environment, mirrors, Arc::clone(&rig.synchronizer));
    let create = || {
        let (spec, secrets) =
            (rig.node.links.borrow().links[&LINK].spec.clone(), Secrets::default());
        let command =
            Command::Create { spec, secrets, dry_run: false, failback: false, truncate: false };
        admin.handle(command, Instant::now() + INTERVAL)
    };
    rig.node.source.lock().acls.push(acl("-t:secret"));
    rig.source_topic("secret", |_| {});
    rig.node.changes.lock().clear();
    create().await.unwrap();
    let changes = rig.node.changes.lock().clone();
    assert!(matches!(*changes, [Change::SetAcls { .. }, Change::CreateMirrors { .. }]));

    rig.node.alter(|link| link.is_paused = true);
    rig.source_topic("later", |_| {});
    assert!(create().await.unwrap_err().message.contains("cannot create dr.later"));
    assert!(!rig.node.local.lock().topics.contains_key("dr.later"));
}

#[tokio::test(start_paused = true)]
async fn a_truncation_rewinds_local_groups_without_the_source() {
    let rig = Rig::start(&["t"]);
    rig.round().await;
    rig.node.source.lock().cluster_id = "another";
    for (group, offset) in [("ahead", 90), ("behind", 50), ("running", 90)] {
        rig.commit(true, group, "dr.t", offset);
    }
    rig.node.local.lock().groups.get_mut("running").unwrap().has_members = true;
    rig.truncate("dr.t", 80);
    assert_eq!(rig.round().await, ["source", "group running"]);
    assert_eq!((rig.local_offset("ahead"), rig.local_offset("behind")), (Some(80), Some(50)));
    rig.node.local.lock().groups.get_mut("running").unwrap().has_members = false;
    assert_eq!(rig.round().await, ["source"]);
    assert_eq!(rig.local_offset("running"), Some(80));
}

#[tokio::test(start_paused = true)]
async fn a_paused_link_only_reseals_and_resumes_immediately() {
    let rig = Rig::start(&["t"]);
    rig.node.alter(|link| (link.is_paused, link.secrets) = (true, SealedSecrets("old key".into())));
    rig.round().await;
    assert_eq!(rig.node.source.lock().requests, []);
    assert!(matches!(**rig.node.changes.lock(), [Change::AlterLink { .. }]));
    rig.node.alter(|link| link.is_paused = false);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(rig.node.local.lock().topics.len(), 1);

    rig.synchronizer.stop().await;
    rig.node.source.lock().requests.clear();
    sleep(INTERVAL * 2).await;
    assert_eq!(rig.node.source.lock().requests, []);
}

#[tokio::test(start_paused = true)]
async fn a_survey_lists_what_would_be_copied_and_changes_nothing() {
    let rig = Rig::start(&["denied", "t"]);
    rig.synchronizer.stop().await;
    let tiered = BTreeMap::from([("remote.storage.enable".to_owned(), "true".to_owned())]);
    rig.source_topic("t", |topic| (topic.partitions, topic.configs) = (2, tiered.clone()));
    rig.source_topic("denied", |topic| topic.denies_configs = true);
    rig.commit(false, "g", "t", 1);
    rig.commit(false, "unrelated", "other", 1);
    rig.node.source.lock().acls = vec![acl("+t:t"), acl("+t:other")];

    let (environment, link) =
        (&rig.synchronizer.environment, rig.node.links.borrow().links[&LINK].clone());
    let source = crate::source::open(environment, &link).await.unwrap();
    let deadline = Instant::now() + INTERVAL;
    let (plan, mirrors) = survey(environment, &source, &link.spec, deadline).await.unwrap();
    let [topic] = &*plan.topics else { panic!("{plan:?}") };
    assert_eq!((&*topic.name, topic.offsets, topic.size_bytes), ("dr.t", 200, None));
    assert_eq!((&topic.unsupported_configs, mirrors[0].configs.len()), (&tiered, 0));
    assert_eq!((plan.groups, plan.acl_count), (vec!["g".to_owned()], 1));
    assert_eq!(plan.blockers[0].subject, "topic dr.denied");
    assert_eq!(*rig.node.changes.lock(), []);
}
