//! The cost of 200 groups among 10,000 ACLs, compared with a user who has the same rights itself.
//!
//! A measured Metadata request authorizes its topics, and builds and encodes the response. A real one
//! does more, so the ratio is an upper bound. Produce and Fetch decide a topic only once for each
//! change of the metadata, and then cost the same for every caller.

use std::{hint::black_box, time::Duration};

use kafka_protocol::{
    messages::{
        MetadataResponse, TopicName,
        metadata_response::{MetadataResponsePartition, MetadataResponseTopic},
    },
    protocol::Encodable as _,
};

use crate::security::acl::*;

const GROUPS: usize = 200;
const TOPICS: usize = 10_000;
const ROUNDS: usize = 200;

/// As long as an object ID of Entra ID.
fn group(index: usize) -> String {
    format!("{:08x}-0000-4000-8000-000000000000", (index as u32).wrapping_mul(0x9e37_79b9))
}

fn allow(principal: &str, pattern_type: PatternType, name: &str) -> Acl {
    let acl = Acl::membership(name, principal.parse().unwrap());
    Acl { resource_type: ResourceType::Topic, pattern_type, operation: Operation::Read, ..acl }
}

struct Side {
    acls: AclSet,
    caller: CallerIdentity,
    session: Session,
    fastest: Duration,
}

impl Side {
    fn new(acls: impl Iterator<Item = Acl>, groups: usize) -> Self {
        let mut acls: AclSet = acls.collect();
        acls.set_roles(true);
        assert!(acls.len() >= TOPICS);
        let caller = CallerIdentity::new(
            Principal::user("alice"),
            Groups::new((0..groups).map(group)).unwrap(),
        );
        Self { acls, caller, session: Session::default(), fastest: Duration::MAX }
    }

    #[expect(clippy::disallowed_methods, reason = "a measurement")]
    fn metadata(&mut self, topics: &[String]) -> Duration {
        let (started, authorizer) = (std::time::Instant::now(), Authorizer::default());
        let partition = MetadataResponsePartition::default()
            .with_replica_nodes([1, 2, 3].map(Into::into).into())
            .with_isr_nodes([1, 2, 3].map(Into::into).into());
        let described = topics.iter().map(|name| {
            let mut access =
                self.session.access(&authorizer, &self.acls, &self.caller, Source::Unknown);
            assert!(access.allows(Operation::Describe, Resource::topic(name)));
            MetadataResponseTopic::default()
                .with_name(Some(TopicName(name.clone().into())))
                .with_partitions(vec![partition.clone(); 3])
        });
        let mut bytes = Vec::new();
        MetadataResponse::default()
            .with_topics(described.collect())
            .encode(&mut bytes, 12)
            .unwrap();
        black_box(bytes);
        let elapsed = started.elapsed();
        self.fastest = self.fastest.min(elapsed);
        elapsed
    }
}

#[test]
#[ignore = "a benchmark, which needs an optimized build and an idle machine"]
fn the_cost_of_two_hundred_groups() {
    use PatternType::{Literal, Prefixed};
    let topics =
        Vec::from_iter((0..TOPICS).map(|index| format!("team{:02}.topic{index}", index % 50)));
    let holder = |kind: &str, index: usize| format!("{kind}:{}", group(index % GROUPS));
    let each_topic = |kind: &'static str| {
        topics.iter().enumerate().map(move |(index, name)| match kind {
            USER => allow("User:alice", Literal, name),
            _ => allow(&holder(kind, index), Literal, name),
        })
    };
    let each_prefix = |kind: &'static str| {
        (0..TOPICS).map(move |index| {
            let is_own = kind == USER && index % GROUPS == 0;
            let holder = if is_own { "User:alice".to_owned() } else { holder(kind, index) };
            allow(&holder, Prefixed, &format!("team{:02}.", index / GROUPS))
        })
    };
    let members =
        (0..GROUPS).map(|at| Acl::membership(&group(at), holder(GROUP, at).parse().unwrap()));
    for (layout, mut plain, mut grouped) in [
        ("a group per topic", Side::new(each_topic(USER), 0), Side::new(each_topic(GROUP), GROUPS)),
        (
            "a role per topic",
            Side::new(each_topic(USER), 0),
            Side::new(each_topic(ROLE).chain(members), GROUPS),
        ),
        (
            "200 groups per prefix",
            Side::new(each_prefix(USER), 0),
            Side::new(each_prefix(GROUP), GROUPS),
        ),
    ] {
        let first = [&mut plain, &mut grouped].map(|side| side.metadata(&topics[..1]));
        (plain.fastest, grouped.fastest) = (Duration::MAX, Duration::MAX);
        for _ in 0..ROUNDS {
            plain.metadata(&topics);
            grouped.metadata(&topics);
        }
        let (plain, grouped) = (plain.fastest, grouped.fastest);
        let percent = 100.0 * (grouped.as_secs_f64() / plain.as_secs_f64() - 1.0);
        println!(
            "{layout}: {plain:.2?} plain, {grouped:.2?} with groups ({percent:+.1} %); the first \
             decision after a change of the ACLs: {first:.0?}"
        );
    }
}
