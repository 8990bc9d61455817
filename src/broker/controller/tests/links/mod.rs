//! Cluster links. Every change passes the wire encoding, and the store is read back after it.

mod acls;
mod mirrors;
mod phases;

use ResponseError as E;
use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    link::{
        Change, ChangeError, Link, LinkId, LinkSpec, MirrorState, MirrorTopic, NewMirror, Phase,
        Released, SealedSecrets,
    },
};

use super::*;
use crate::{links::LINKS_MAX, wire};

const SEALED: &[u8] = b"sealed-password";

impl World {
    fn decide_link(&mut self, change: Change) -> (Vec<Batch>, Result<(), ChangeError>) {
        let bytes = wire::encode_request(&Request::LinkChange(change.into()), None).unwrap();
        let (request, _) = wire::decode_request(bytes).unwrap();
        let decision =
            self.controller.decide(&self.image, request.clone(), self.now_ms, &mut self.rng);
        let bytes = wire::encode_response(&decision.response).unwrap();
        match wire::decode_response(&request, bytes).unwrap() {
            Response::LinkChange(response) => (decision.batches, response.into()),
            other => panic!("{other:?}"),
        }
    }

    fn try_change(&mut self, change: Change) -> Result<(), ChangeError> {
        let (batches, result) = self.decide_link(change);
        self.apply(&batches);
        self.check_store();
        result
    }

    #[track_caller]
    fn change(&mut self, change: Change) {
        self.try_change(change).unwrap();
    }

    /// Asserts that a change succeeds without a record.
    #[track_caller]
    fn assert_no_op(&mut self, change: Change) {
        assert_eq!(self.decide_link(change), (Vec::new(), Ok(())));
    }

    #[track_caller]
    fn assert_rejected(&mut self, change: Change, code: E, message: &str) {
        let (batches, result) = self.decide_link(change);
        let error = result.unwrap_err();
        assert!(error.code == code && error.message.contains(message), "{error:?}");
        assert_eq!(batches, []);
    }

    fn create_link(&mut self, name: &str) -> LinkId {
        self.change(create_link(spec(name), "source"));
        self.link(name).id
    }

    fn link(&self, name: &str) -> Link {
        Link::clone(self.image.links().named(name).unwrap())
    }

    fn create_mirror(&mut self, link: LinkId, name: &str, partitions: i32) -> TopicId {
        self.change(create_mirror(link, new_mirror(name, partitions, &[])));
        self.mirror(name).id
    }

    fn mirror(&self, name: &str) -> MirrorTopic {
        MirrorTopic::clone(&self.image.links().mirrors[&self.at(name, 0).topic])
    }

    /// The report of the partition's current leader, whose copy ends at offset 100.
    fn released(&self, name: &str, partition: i32) -> Released {
        Released {
            partition: self.at(name, partition),
            leader_epoch: self.partition(name, partition).leader_epoch,
            copied_end: Offset(100),
            aborted_transactions: 2,
        }
    }

    fn make_writable(&mut self, name: &str) {
        let MirrorTopic { id, link, partitions, .. } = self.mirror(name);
        self.change(Change::Promote { link, topics: Some(vec![id]) });
        let partitions = (0..partitions.len() as i32).map(|index| self.released(name, index));
        self.change(Change::Release { partitions: partitions.collect() });
    }

    fn delete_topic(&mut self, name: &str) {
        let request = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(text(name))]);
        self.submit(Request::DeleteTopics(request));
        assert!(self.image.topic_by_name(name).is_none());
        self.check_store();
    }
}

fn spec(name: &str) -> LinkSpec {
    let bootstrap_servers = vec!["source:9092".to_owned()];
    LinkSpec { name: name.to_owned(), bootstrap_servers, ..LinkSpec::default() }
}

fn create_link(spec: LinkSpec, source_cluster_id: &str) -> Change {
    Change::CreateLink {
        spec,
        source_cluster_id: source_cluster_id.to_owned(),
        secret_keys: vec!["sasl.jaas.config".to_owned()],
        secrets: SealedSecrets(Bytes::from_static(SEALED)),
        now_ms: 1_000,
    }
}

fn alter_link(link: &Link, change: impl FnOnce(&mut LinkSpec)) -> Change {
    let Link { id, version, mut spec, secret_keys, secrets, .. } = link.clone();
    change(&mut spec);
    Change::AlterLink { link: id, version, spec, secret_keys, secrets }
}

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn new_mirror(name: &str, partitions: i32, configs: &[(&str, &str)]) -> NewMirror {
    NewMirror {
        name: name.to_owned(),
        source_name: format!("source-{name}"),
        source_id: TopicId(Uuid::from_u128(77)),
        partitions,
        configs: map(configs),
    }
}

fn create_mirror(link: LinkId, mirror: NewMirror) -> Change {
    Change::CreateMirrors { link, mirrors: vec![mirror] }
}

#[test]
fn every_setting_is_stored_and_no_debug_output_has_the_secrets() {
    let mut world = World::with_brokers(1);
    let mut spec = LinkSpec {
        properties: map(&[("security.protocol", "SASL_SSL")]),
        prefix: "east.".to_owned(),
        throttle_bytes_per_second: Some(1 << 20),
        sync_acls: false,
        schemas_topic: None,
        sync_interval_ms: 250,
        ..spec("dr")
    };
    spec.topics.exclude.push("tmp*".to_owned());
    spec.groups = ottla_core::link::Filter { include: vec!["a".into()], exclude: vec!["b".into()] };
    let change = create_link(spec.clone(), "source");
    let request = Request::LinkChange(change.clone().into());
    let (batches, _) = world.decide_link(change.clone());
    world.change(change);
    world.fail_over();
    let expected = Link {
        id: LinkId(1),
        version: 0,
        spec,
        source_cluster_id: "source".to_owned(),
        secret_keys: vec!["sasl.jaas.config".to_owned()],
        secrets: SealedSecrets(Bytes::from_static(SEALED)),
        is_paused: false,
        is_cut_over: false,
        created_ms: 1_000,
    };
    assert_eq!(world.link("dr"), expected);
    let shown = format!("{request:?} {batches:?} {:?}", world.image);
    let as_numbers = format!("{SEALED:?}");
    assert!(!shown.contains("sealed-password") && !shown.contains(&as_numbers), "{shown}");
}

#[test]
fn invalid_links_are_rejected() {
    let mut world = World::with_brokers(1);
    world.create_link("dr");
    let own = world.image.cluster_id().unwrap().to_string();
    world.assert_rejected(create_link(spec("dr"), "other"), E::DuplicateResource, "'dr'");
    world.assert_rejected(create_link(spec("loop"), &own), E::InvalidRequest, "this cluster");
    world.assert_rejected(create_link(spec("a b"), "other"), E::InvalidRequest, "name");
    let Link { id: link, version, spec: current, secret_keys, .. } = world.link("dr");
    let secrets = SealedSecrets(vec![0; 768 << 10].into());
    let large = Change::AlterLink { link, version, spec: current, secret_keys, secrets };
    world.assert_rejected(large, E::PolicyViolation, "768 KiB");
    for number in 1..LINKS_MAX {
        world.create_link(&format!("link-{number}"));
    }
    world.assert_rejected(create_link(spec("more"), "other"), E::PolicyViolation, "64 links");
}

#[test]
fn an_alteration_needs_the_current_version_and_keeps_the_name_and_prefix() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    let first = world.link("dr");
    world.assert_no_op(alter_link(&first, |_| ()));
    let renamed = alter_link(&first, |spec| spec.name = "other".to_owned());
    world.assert_rejected(renamed, E::InvalidRequest, "cannot change");
    let prefixed = alter_link(&first, |spec| spec.prefix = "east.".to_owned());
    world.assert_rejected(prefixed, E::InvalidRequest, "cannot change");

    world.change(Change::SetPaused { link, is_paused: true });
    world.assert_no_op(Change::SetPaused { link, is_paused: true });
    let stale = alter_link(&first, |spec| spec.sync_acls = false);
    world.assert_rejected(stale, E::InvalidUpdateVersion, "try again");
    world.change(alter_link(&world.link("dr"), |spec| spec.sync_acls = false));
    let altered = world.link("dr");
    assert_eq!((altered.version, altered.is_paused, altered.spec.sync_acls), (2, true, false));
}

#[test]
fn a_deleted_link_leaves_its_topics_and_its_id_is_not_reused() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    world.create_mirror(link, "a", 1);
    world.create_mirror(link, "b", 1);
    world.assert_rejected(Change::DeleteLink { link }, E::PolicyViolation, "2 topic(s)");
    world.delete_topic("b");
    world.change(Change::Promote { link, topics: None });
    world.assert_rejected(Change::DeleteLink { link }, E::PolicyViolation, "such as 'a'");
    world.make_writable("a");
    world.change(Change::DeleteLink { link });
    world.assert_no_op(Change::DeleteLink { link });
    assert_eq!(world.mirror("a").source_cluster_id, "source");

    world.delete_topic("a");
    assert_eq!(*world.image.links(), ottla_core::link::Links::default());
    world.fail_over();
    assert_eq!(world.create_link("dr"), LinkId(link.0 + 1));
    let stale = Change::SetPaused { link, is_paused: true };
    world.assert_rejected(stale, E::ResourceNotFound, "deleted");
}

#[test]
fn merged_deltas_report_link_changes_and_update_the_store() {
    let mut world = World::with_brokers(1);
    let link = world.create_link("dr");
    world.create_mirror(link, "a", 3);
    let mut store = world.store.clone();
    let (_, mut merged) = world.image.apply(world.image.applied_index() + 1, &Batch::new(vec![]));
    assert!(!merged.has_link_changes() && merged.is_empty());
    world.image = merged.after().clone();
    let changes = [
        Change::SetPaused { link, is_paused: true },
        create_mirror(link, new_mirror("b", 2, &[])),
        Change::Promote { link, topics: None },
    ];
    for change in changes {
        for batch in world.decide_link(change).0 {
            let (image, delta) = world.image.apply(world.image.applied_index() + 1, &batch);
            assert!(delta.has_link_changes() && !delta.is_empty());
            (world.image, merged) = (image, merged.then(delta));
        }
    }
    for (key, value) in merged.writes() {
        store.insert(key, value.unwrap());
    }
    assert_eq!(MetadataImage::load(&store).unwrap(), world.image);
}

#[test]
fn a_store_that_lacks_a_link_key_is_rejected() {
    let mut world = World::with_brokers(3);
    let before = world.store.clone();
    let link = world.create_link("dr");
    world.create_mirror(link, "a", 3);
    let added: Vec<_> = world.store.keys().filter(|key| !before.contains_key(*key)).collect();
    // The last ID, the link, the topic and its mirror, and two keys per partition.
    assert_eq!(added.len(), 10);
    for missing in added {
        let damaged = world.store.iter().filter(|(key, _)| *key != missing);
        assert!(MetadataImage::load(damaged).is_err(), "{missing:?}");
    }
}
