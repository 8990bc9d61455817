//! Groups that change their protocol, and classic members of consumer groups.

use ResponseError::*;

use super::*;

/// A classic group in generation 1, whose one member has all partitions. Returns its id.
fn classic_group(sim: &mut Sim, join: Join) -> String {
    let token = if join.instance.is_some() { sim.join(join) } else { sim.enter(join).1 };
    sim.advance(3_000);
    let id = sim.joined(token).member_id.to_string();
    sim.ask(classic_sync(&id, 1, &[(&id, vec![0, 1, 2, 3])]));
    id
}

/// Joins and syncs as a member of a consumer group. Returns its id, epoch and partitions.
fn rejoin(sim: &mut Sim, join: Join) -> (String, i32, Owned) {
    let token = sim.join(join);
    let joined = sim.joined(token);
    assert_eq!((joined.error_code, joined.leader.as_str()), (0, ""));
    let token = sim.sync(&joined.member_id, joined.generation_id, &[]);
    let partitions = classic_partitions(&sim.synced(token).assignment);
    (joined.member_id.to_string(), joined.generation_id, partitions)
}

#[test]
fn a_group_is_upgraded_and_downgraded_with_its_members_and_offsets() {
    let mut sim = Sim::consumers(|_| ());
    let old = classic_group(&mut sim, Join::dynamic());
    assert_eq!(sim.commit_offset(&old, 1, 7), 0);
    assert_eq!(sim.step(joining("new", "t")), (2, Some(Owned::new())));
    sim.restart();
    let types: Vec<_> = sim.described().members.iter().map(|one| one.member_type).collect();
    assert_eq!(types, [0, 1]);
    let described = sim.ask(Request::Describe { groups: vec![s(GROUP).into()], version: 6 });
    let Response::Describe(described) = described else { panic!() };
    assert_eq!(described.groups[0].error_code, code(GroupIdNotFound));

    assert_eq!(sim.heartbeat(&old, 1), code(RebalanceInProgress));
    let (_, epoch, kept) = rejoin(&mut sim, Join::dynamic().member(&old));
    assert_eq!((epoch, kept.len(), sim.heartbeat(&old, 2)), (2, 2, 0));
    assert_eq!(sim.step(beat("new", 2)), (2, Some(&of('t', 0..4) - &kept)));
    assert_eq!(sim.commit_offset(&old, 3, 8), code(IllegalGeneration));

    sim.step(beat("new", -1));
    assert_eq!(sim.listed(), ["classic PreparingRebalance"]);
    // The rebalance that reassigns the freed partitions survives a failover.
    sim.restart();
    assert_eq!(sim.heartbeat(&old, 2), code(RebalanceInProgress));
    let token = sim.join(Join::dynamic().member(&old));
    let joined = sim.joined(token);
    assert_eq!((joined.generation_id, joined.leader.as_str()), (3, &*old));
    assert_eq!(sim.fetch(GROUP, "t"), 7);
}

#[test]
fn a_static_member_changes_its_protocol_without_a_rebalance() {
    let mut sim = Sim::consumers(|_| ());
    classic_group(&mut sim, Join::fixed("i"));
    let fixed = |request: Beat| request.with_instance_id(Some(s("i")));
    assert_eq!(sim.step(fixed(joining("new", "t"))), (1, Some(of('t', 0..4))));
    sim.step(fixed(beat("new", -2)));
    let (id, generation, partitions) = rejoin(&mut sim, Join::fixed("i"));
    assert_eq!((generation, partitions), (1, of('t', 0..4)));
    assert_eq!((sim.heartbeat(&id, 1), sim.listed()), (0, vec!["classic Stable".to_owned()]));
}

#[test]
fn a_conversion_that_the_log_rejects_is_undone() {
    let mut sim = Sim::consumers(|_| ());
    let old = classic_group(&mut sim, Join::dynamic());
    sim.hold = true;
    sim.send(request(joining("new", "t"), None));
    sim.send(request(beat("new", -1), None));
    sim.refuse();
    assert_eq!((sim.heartbeat(&old, 1), sim.listed()), (0, vec!["classic Stable".to_owned()]));

    sim.send(request(joining("new", "t"), None));
    sim.commit();
    sim.send(request(beat("new", -1), None));
    sim.refuse();
    assert_eq!(sim.listed(), ["consumer Reconciling"]);
    sim.hold = false;
    sim.advance(45_000);
    assert_eq!(sim.listed(), ["consumer Empty"]);
}

#[test]
fn the_policy_applies_only_to_groups_with_members() {
    let mut sim = Sim::consumers(|config| config.migration_policy = "DISABLED".into());
    let old = classic_group(&mut sim, Join::dynamic());
    assert_eq!(sim.commit_offset(&old, 1, 7), 0);
    assert_eq!(sim.rejected(joining("new", "t")), GroupIdNotFound);
    sim.leave(&[(&old, None)]);
    assert_eq!(sim.step(joining("new", "t")), (2, Some(of('t', 0..4))));
    let token = sim.join(Join::dynamic());
    assert_eq!(sim.joined(token).error_code, code(InconsistentGroupProtocol));
    assert_eq!(sim.leave(&[("new", None)]).members[0].error_code, 0);
    classic_group(&mut sim, Join::dynamic());
    sim.restart();
    assert_eq!((sim.fetch(GROUP, "t"), sim.listed()), (7, vec!["classic Stable".to_owned()]));
}

#[test]
fn classic_members_take_over_partitions_if_a_downgrade_is_not_allowed() {
    let mut sim = Sim::consumers(|config| config.migration_policy = "upgrade".into());
    let old = classic_group(&mut sim, Join::dynamic());
    sim.step(joining("new", "t"));
    assert_eq!(rejoin(&mut sim, Join::dynamic().member(&old)).2.len(), 2);
    sim.step(beat("new", -1));
    assert_eq!(sim.heartbeat(&old, 2), code(RebalanceInProgress));
    assert_eq!(rejoin(&mut sim, Join::dynamic().member(&old)).2, of('t', 0..4));
    assert_eq!(sim.listed(), ["consumer Stable"]);
}

#[test]
fn only_a_group_of_consumers_is_upgraded() {
    let malformed = vec![("range", Bytes::from_static(b"\0\x01\x7f\xff\xff\xff"))];
    for join in [
        Join { protocol_type: "connect", ..Join::dynamic() },
        Join { protocols: malformed, ..Join::dynamic() },
    ] {
        let mut sim = Sim::consumers(|_| ());
        let old = classic_group(&mut sim, join);
        assert_eq!(sim.rejected(joining("new", "t")), GroupIdNotFound);
        assert_eq!(sim.heartbeat(&old, 1), 0);
    }
}

#[test]
fn an_upgrade_waits_for_a_cooperative_member_that_is_still_revoking() {
    let mut sim = Sim::consumers(|_| ());
    let owning = |indexes: &[i32]| {
        let assignment = classic_assignment(indexes);
        let owned = &assignment[2..assignment.len() - 4];
        let subscription = [&b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff"[..], owned].concat();
        Join { protocols: vec![("cooperative-sticky", subscription.into())], ..Join::dynamic() }
    };
    let token = sim.enter(owning(&[0, 1, 2, 3])).1;
    sim.advance(3_000);
    let old = sim.joined(token).member_id.to_string();
    sim.ask(classic_sync(&old, 1, &[(&old, vec![0, 1])]));

    assert_eq!(sim.step(joining("new", "t")), (2, Some(Owned::new())));
    assert_eq!(sim.heartbeat(&old, 1), code(RebalanceInProgress));
    assert_eq!(rejoin(&mut sim, owning(&[0, 1]).member(&old)).2, of('t', 0..2));
    assert_eq!(sim.step(beat("new", 2)), (2, Some(of('t', 2..4))));
}
