//! Checks of the registry workload.
//!
//! The workload never registers in a subject after it has started to delete it, so a version exists
//! from its registration until its subject's deletion. A write without a response may take effect
//! at any later time, or never.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use super::{Anomaly, Kind};
use crate::history::{Number, Op, OpId, RegistryRequest, RegistrySummary, SubjectVersion, What};

/// A request and its times.
#[derive(Clone, Copy)]
struct Call<'a> {
    op: OpId,
    node: u32,
    began_us: u64,
    ended_us: u64,
    request: &'a RegistryRequest,
}

/// A response that showed a schema under a subject.
#[derive(Clone, Copy)]
struct Fact<'a> {
    call: Call<'a>,
    subject: &'a str,
    schema: Number,
    id: i32,
    /// Only reads report it.
    version: Option<i32>,
}

/// A history, indexed for the checks.
struct Index<'a> {
    /// In the order of their responses.
    calls: Vec<Call<'a>>,
    facts: Vec<Fact<'a>>,
    /// The earliest fact of each subject and schema.
    known: BTreeMap<&'a str, BTreeMap<Number, Fact<'a>>>,
    /// The earliest fact of each ID.
    ids: BTreeMap<i32, Fact<'a>>,
    /// The first deletion of each subject.
    deletions: BTreeMap<&'a str, Call<'a>>,
}

impl<'a> Call<'a> {
    /// The versions that a read returned.
    fn versions(&self) -> &'a [SubjectVersion] {
        match self.request {
            RegistryRequest::ReadSubject { versions, .. }
            | RegistryRequest::ReadAll { versions } => versions,
            _ => &[],
        }
    }

    fn facts(self) -> impl Iterator<Item = Fact<'a>> {
        let registered = match self.request {
            RegistryRequest::Register { subject, schema, id: Some(id) } => {
                Some(Fact { call: self, subject, schema: *schema, id: *id, version: None })
            }
            _ => None,
        };
        let read =
            self.versions().iter().map(move |SubjectVersion { subject, version, id, schema }| {
                Fact { call: self, subject, schema: *schema, id: *id, version: Some(*version) }
            });
        registered.into_iter().chain(read)
    }

    fn shows(&self, fact: &Fact<'_>) -> bool {
        self.versions().iter().any(|it| it.schema == fact.schema && it.subject == fact.subject)
    }

    const fn precedes(&self, other: &Self) -> bool {
        self.ended_us < other.began_us
    }
}

impl<'a> Index<'a> {
    fn new(ops: &'a [Op]) -> Self {
        let calls = ops.iter().enumerate().filter_map(|(id, op)| {
            let What::Registry { node, request } = &op.what else { return None };
            Some(Call {
                op: id,
                node: *node,
                began_us: op.began_us,
                ended_us: op.ended_us?,
                request,
            })
        });
        let mut calls: Vec<_> = calls.collect();
        calls.sort_by_key(|call| call.ended_us);
        let facts: Vec<_> = calls.iter().flat_map(|call| call.facts()).collect();
        let (mut known, mut ids, mut deletions) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for fact in &facts {
            known
                .entry(fact.subject)
                .or_insert_with(BTreeMap::new)
                .entry(fact.schema)
                .or_insert(*fact);
            ids.entry(fact.id).or_insert(*fact);
        }
        for call in &calls {
            if let RegistryRequest::Delete { subject, .. } = call.request {
                deletions.entry(subject.as_str()).or_insert(*call);
            }
        }
        Self { calls, facts, known, ids, deletions }
    }

    fn final_reads(&self) -> impl Iterator<Item = &Call<'a>> {
        self.calls.iter().filter(|call| matches!(call.request, RegistryRequest::ReadAll { .. }))
    }

    /// Whether `read` started after `fact` was known and ended before its deletion started.
    fn must_show(&self, read: &Call<'_>, fact: &Fact<'_>) -> bool {
        let deletion = self.deletions.get(fact.subject);
        fact.call.precedes(read) && deletion.is_none_or(|deletion| read.precedes(deletion))
    }
}

pub(super) fn check(ops: &[Op]) -> Vec<Anomaly> {
    let index = Index::new(ops);
    let checks = [reused_ids, changed, invented, lost, stale_reads, undeleted, diverged];
    checks.iter().flat_map(|check| check(&index)).collect()
}

/// Reports a run that did too little for its checks to mean anything.
pub(crate) fn idle(ops: &[Op]) -> Option<Anomaly> {
    let summary = RegistrySummary::of(ops);
    let says = format!("the run did too little work to check: {summary}");
    [summary.registered, summary.deleted, summary.reads]
        .contains(&0)
        .then(|| Anomaly::of_cluster(Kind::NoWork, says))
}

fn anomaly(kind: Kind, says: String, proof: &[OpId]) -> Anomaly {
    Anomaly { proof: proof.to_vec(), ..Anomaly::of_cluster(kind, says) }
}

/// Reports each key that has two values. `names` are the nouns for the key and for the values.
fn conflicts<K: Ord + Debug, V: PartialEq + Debug>(
    kind: Kind,
    names: [&str; 2],
    observations: impl Iterator<Item = (OpId, K, V)>,
) -> Vec<Anomaly> {
    let (mut first, mut found) = (BTreeMap::<K, (OpId, V)>::new(), BTreeMap::new());
    let [key_name, value_name] = names;
    for (op, key, value) in observations {
        match first.get(&key) {
            None => drop(first.insert(key, (op, value))),
            Some((_, earlier)) if *earlier == value => {}
            Some((earlier_op, earlier)) => {
                let says =
                    format!("{key_name} {key:?} has the {value_name} {earlier:?} and {value:?}");
                found.entry(key).or_insert(anomaly(kind, says, &[*earlier_op, op]));
            }
        }
    }
    found.into_values().collect()
}

fn reused_ids(index: &Index<'_>) -> Vec<Anomaly> {
    let in_subjects = index.facts.iter().map(|fact| (fact.call.op, fact.id, fact.schema));
    let by_id = index.calls.iter().filter_map(|call| match call.request {
        RegistryRequest::ReadId { id, schema } => Some((call.op, *id, (*schema)?)),
        _ => None,
    });
    conflicts(Kind::IdReused, ["ID", "schemas"], in_subjects.chain(by_id))
}

/// A schema keeps its ID and its version, and a version keeps its schema.
fn changed(index: &Index<'_>) -> Vec<Anomaly> {
    let kind = Kind::SchemaChanged;
    let versions = || index.facts.iter().filter_map(|fact| Some((fact, fact.version?)));
    let ids = index.facts.iter().map(|fact| (fact.call.op, fact.schema, fact.id));
    let schemas =
        versions().map(|(fact, version)| (fact.call.op, (fact.subject, version), fact.schema));
    let numbers =
        versions().map(|(fact, version)| (fact.call.op, (fact.subject, fact.schema), version));
    let mut anomalies = conflicts(kind, ["schema", "IDs"], ids);
    anomalies.extend(conflicts(kind, ["version", "schemas"], schemas));
    anomalies.extend(conflicts(kind, ["schema", "versions"], numbers));
    anomalies
}

fn invented(index: &Index<'_>) -> Vec<Anomaly> {
    let requested = index.calls.iter().filter_map(|call| match call.request {
        RegistryRequest::Register { subject, schema, .. } => Some((subject.as_str(), *schema)),
        _ => None,
    });
    let requested: BTreeSet<_> = requested.collect();
    let known = index.known.values().flat_map(BTreeMap::values);
    let invented = known.filter(|fact| !requested.contains(&(fact.subject, fact.schema)));
    let anomalies = invented.map(|Fact { call, subject, schema, .. }| {
        let says = format!("no client registered schema {schema} in subject {subject}");
        anomaly(Kind::Invented, says, &[call.op])
    });
    anomalies.collect()
}

fn lost(index: &Index<'_>) -> Vec<Anomaly> {
    let known = index.known.values().flat_map(BTreeMap::values);
    let anomalies = known.filter_map(|fact| {
        let read = index.final_reads().find(|it| index.must_show(it, fact) && !it.shows(fact))?;
        let Fact { subject, schema, .. } = fact;
        let says = format!("node {} has lost schema {schema} of subject {subject}", read.node);
        Some(anomaly(Kind::LostSchema, says, &[fact.call.op, read.op]))
    });
    anomalies.collect()
}

/// A read includes everything that a response on any node showed before the read started.
fn stale_reads(index: &Index<'_>) -> Vec<Anomaly> {
    let anomalies = index.calls.iter().filter_map(|read| {
        let missed = |fact: &&Fact<'_>| index.must_show(read, fact) && !read.shows(fact);
        let fact = match read.request {
            RegistryRequest::ReadId { id, schema: None } => index.ids.get(id).filter(missed),
            RegistryRequest::ReadSubject { subject, .. } => {
                index.known.get(subject.as_str())?.values().find(missed)
            }
            _ => None,
        };
        let Fact { call, subject, schema, id, .. } = fact?;
        let says = format!(
            "node {} did not return schema {schema} (ID {id}) of subject {subject}, which node {} \
             had returned before",
            read.node, call.node
        );
        Some(anomaly(Kind::StaleRead, says, &[call.op, read.op]))
    });
    anomalies.collect()
}

/// A read that starts after a deletion was acknowledged shows nothing of the subject.
fn undeleted(index: &Index<'_>) -> Vec<Anomaly> {
    let anomalies = index.facts.iter().filter_map(|Fact { call, subject, .. }| {
        let deletion = index.deletions.get(subject).filter(|deletion| deletion.precedes(call))?;
        let says = format!("node {} returned subject {subject} after its deletion", call.node);
        matches!(deletion.request, RegistryRequest::Delete { done: true, .. })
            .then(|| anomaly(Kind::StaleRead, says, &[deletion.op, call.op]))
    });
    anomalies.collect()
}

fn diverged(index: &Index<'_>) -> Vec<Anomaly> {
    let mut reads = index.final_reads();
    let Some(first) = reads.next() else { return Vec::new() };
    let anomalies = reads.filter(|read| read.versions() != first.versions()).map(|read| {
        let says = format!("the registries of nodes {} and {} differ", first.node, read.node);
        anomaly(Kind::Diverged, says, &[first.op, read.op])
    });
    anomalies.collect()
}

#[cfg(test)]
mod tests {
    //! Each check rejects a bad history, and accepts the legal one that is closest to it.

    use super::*;

    /// A version of subject `s`: its number, its ID and its schema.
    type Version = (i32, i32, Number);

    fn register(schema: Number, id: impl Into<Option<i32>>) -> RegistryRequest {
        RegistryRequest::Register { subject: "s".to_owned(), schema, id: id.into() }
    }

    fn delete(done: bool) -> RegistryRequest {
        RegistryRequest::Delete { subject: "s".to_owned(), done }
    }

    fn versions(versions: &[Version]) -> Vec<SubjectVersion> {
        let named = |&(version, id, schema): &Version| SubjectVersion {
            subject: "s".to_owned(),
            version,
            id,
            schema,
        };
        versions.iter().map(named).collect()
    }

    fn read(found: &[Version]) -> RegistryRequest {
        RegistryRequest::ReadSubject { subject: "s".to_owned(), versions: versions(found) }
    }

    fn read_all(found: &[Version]) -> RegistryRequest {
        RegistryRequest::ReadAll { versions: versions(found) }
    }

    /// The requests, one after the other and each through another node.
    fn sequential(requests: impl IntoIterator<Item = RegistryRequest>) -> Vec<Op> {
        let ops = (1..).zip(requests).map(|(node, request)| Op {
            process: node,
            began_us: u64::from(node) * 10,
            ended_us: Some(u64::from(node) * 10 + 5),
            what: What::Registry { node, request },
        });
        ops.collect()
    }

    fn kinds_of(ops: &[Op]) -> Vec<Kind> {
        let kinds = crate::check::check(ops).into_iter().map(|anomaly| anomaly.kind);
        kinds.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn kinds(requests: impl IntoIterator<Item = RegistryRequest>) -> Vec<Kind> {
        kinds_of(&sequential(requests))
    }

    #[test]
    fn a_correct_history_passes_and_survives_serialization() {
        let both = [(1, 1, 7), (2, 2, 8)];
        let ops = sequential([
            register(7, 1),
            register(8, None),
            register(7, 1),
            read(&both[..1]),
            read(&both),
            RegistryRequest::ReadId { id: 2, schema: Some(8) },
            delete(true),
            read_all(&[]),
            read_all(&[]),
        ]);
        assert_eq!((kinds_of(&ops), idle(&ops)), (vec![], None));
        assert_eq!(idle(&ops[..6]).unwrap().kind, Kind::NoWork);
        let json = serde_json::to_string(&ops).unwrap();
        assert_eq!(serde_json::from_str::<Vec<Op>>(&json).unwrap(), ops);
    }

    #[test]
    fn one_id_never_names_two_schemas() {
        assert_eq!(kinds([register(7, 1), register(8, 1)]), [Kind::IdReused]);
        let other = RegistryRequest::ReadId { id: 1, schema: Some(8) };
        assert_eq!(kinds([register(7, 1), delete(true), other]), [Kind::IdReused]);
    }

    #[test]
    fn a_schema_keeps_its_id_and_version() {
        assert_eq!(kinds([register(7, 1), register(7, 2)]), [Kind::SchemaChanged]);
        let renumbered = [register(7, 1), read(&[(1, 1, 7)]), read(&[(2, 1, 7)])];
        assert_eq!(kinds(renumbered), [Kind::SchemaChanged]);
        let shared = [register(7, 1), register(8, 2), read(&[(1, 1, 7), (1, 2, 8)])];
        assert_eq!(kinds(shared), [Kind::SchemaChanged]);
    }

    #[test]
    fn an_acknowledged_or_read_schema_is_not_lost() {
        assert_eq!(kinds([register(7, 1), read_all(&[])]), [Kind::LostSchema]);
        assert_eq!(
            kinds([register(7, None), read(&[(1, 1, 7)]), read_all(&[])]),
            [Kind::LostSchema]
        );
        assert_eq!(kinds([register(7, None), read_all(&[])]), []);
        assert_eq!(kinds([register(7, 1), delete(false), read_all(&[])]), []);
    }

    #[test]
    fn a_read_sees_what_was_acknowledged_before_it_started() {
        for missed in [read(&[]), RegistryRequest::ReadId { id: 1, schema: None }] {
            let mut ops = sequential([register(7, 1), missed, delete(true)]);
            assert_eq!(kinds_of(&ops), [Kind::StaleRead]);
            ops[1].began_us = ops[0].began_us;
            assert_eq!(kinds_of(&ops), []);
        }
    }

    #[test]
    fn a_read_sees_an_acknowledged_deletion() {
        assert_eq!(kinds([register(7, 1), delete(true), read(&[(1, 1, 7)])]), [Kind::StaleRead]);
        assert_eq!(kinds([register(7, 1), delete(false), read(&[(1, 1, 7)])]), []);
    }

    #[test]
    fn all_nodes_converge() {
        assert_eq!(
            kinds([register(7, None), read_all(&[]), read_all(&[(1, 1, 7)])]),
            [Kind::Diverged]
        );
    }

    #[test]
    fn every_schema_was_registered_by_a_client() {
        assert_eq!(kinds([read(&[(1, 1, 7)])]), [Kind::Invented]);
    }
}
