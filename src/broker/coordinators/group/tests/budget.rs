//! Classic groups and offsets at the limit of their budgets.

use super::*;

const REJECTED: i16 = ResponseError::PolicyViolation.code();

impl Sim {
    pub(super) fn limit(&self, kind: Kind, bytes: u64) {
        self.budgets.of(kind).set_limit(bytes);
    }

    pub(super) fn used(&self, kind: Kind) -> u64 {
        self.budgets.of(kind).used()
    }

    /// Commits partition 0 of each topic without a member, and returns the error codes.
    fn commit_topics(&mut self, group: &str, topics: &[&str]) -> Vec<i16> {
        let requests =
            topics.iter().map(|topic| match Self::commit_request(group, "", -1, topic, 5) {
                Request::CommitOffsets { request, .. } => request,
                other => panic!("{other:?}"),
            });
        let topics = requests.flat_map(|request| request.topics).collect();
        let request =
            OffsetCommitRequest::default().with_group_id(s(group).into()).with_topics(topics);
        match self.ask(Request::CommitOffsets { request, version: 9 }) {
            Response::CommitOffsets(response) => {
                response.topics.iter().map(|topic| topic.partitions[0].error_code).collect()
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn existing_offsets_are_committed_when_no_new_one_fits() {
    let mut sim = Sim::new();
    sim.limit(Kind::Offsets, 8_000);
    sim.user = Some("alice");
    let admitted = (0..200).filter(|n| sim.commit_topics("g", &[&n.to_string()]) == [0]).count();
    assert_eq!(admitted, 21);
    assert_eq!(sim.commit_topics("g", &["new", "0"]), [REJECTED, 0]);
    assert_eq!(sim.commit_topics("other", &["0"]), [REJECTED]);
    assert_eq!(sim.shard().groups.len(), 1);
    sim.user = Some("bob");
    assert_eq!(sim.commit_topics("other", &["0"]), [0]);

    sim.ask(Request::Delete { groups: vec![s("g").into(), s("other").into()] });
    assert_eq!([Kind::Offsets, Kind::Groups].map(|kind| sim.used(kind)), [0, 0]);
}

#[test]
fn a_rollback_releases_what_the_commit_was_charged() {
    let mut sim = Sim::new();
    sim.hold = true;
    sim.send(Sim::commit_request(GROUP, "", -1, "t", 1));
    assert!(sim.used(Kind::Offsets) > 0 && sim.used(Kind::Groups) > 0);
    sim.refuse();
    assert_eq!([Kind::Offsets, Kind::Groups].map(|kind| sim.used(kind)), [0, 0]);
}

#[test]
fn members_rebalance_and_commit_when_no_new_member_fits() {
    let mut sim = Sim::new();
    let (ids, generation) = sim.stable(2);
    assert_eq!(sim.commit_offset(&ids[0], generation, 1), 0);
    sim.limit(Kind::Groups, 0);
    sim.limit(Kind::Offsets, 0);
    let newcomer = sim.join(Join::dynamic());
    assert_eq!(sim.joined(newcomer).error_code, REJECTED);
    assert_eq!(sim.heartbeat(&ids[1], generation), 0);

    let join = Join { protocols: vec![("range", subscription(&["t", "u"]))], ..Join::dynamic() };
    let tokens = [0, 1].map(|index| sim.join(join.clone().member(&ids[index])));
    assert_eq!(tokens.map(|token| sim.joined(token).generation_id), [generation + 1; 2]);
    let sync = sim.sync(&ids[0], generation + 1, &[(&ids[0], "more parts"), (&ids[1], "rest")]);
    assert_eq!(sim.synced(sync).assignment, "more parts");
    assert_eq!(sim.commit_offset(&ids[0], generation + 1, 2), 0);
}

#[test]
fn an_assignment_that_exceeds_the_budget_is_not_stored() {
    let mut sim = Sim::new();
    sim.limit(Kind::Groups, 100_000);
    let (id, join) = sim.enter(Join::dynamic());
    sim.advance(10_000);
    let (generation, records) = (sim.joined(join).generation_id, sim.log.len());
    let sync = sim.sync(&id, generation, &[(&id, &"x".repeat(100_000))]);
    assert_eq!((sim.synced(sync).error_code, sim.log.len()), (REJECTED, records));
}

#[test]
fn pending_member_ids_are_charged_to_the_principal_that_requested_them() {
    let mut sim = Sim::new();
    sim.limit(Kind::Groups, 200_000);
    sim.user = Some("bob");
    sim.stable(1);
    let (idle, code) = (sim.used(Kind::Groups), |sim: &mut Sim| {
        let token = sim.join(Join { session_ms: 6_000, ..Join::dynamic() });
        sim.joined(token).error_code
    });
    sim.user = Some("alice");
    assert!((0..3_000).filter(|_| code(&mut sim) == REJECTED).count() > 2_700);
    sim.user = Some("bob");
    assert_eq!(code(&mut sim), ResponseError::MemberIdRequired.code());
    sim.advance(6_000);
    assert_eq!(sim.used(Kind::Groups), idle);
}
