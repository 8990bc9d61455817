//! The creation, reset and deletion of share partitions.

use ottla_limits::budget::Owner;

use super::*;

const IN_PROGRESS: Option<ResponseError> = Some(ResponseError::CoordinatorLoadInProgress);

#[test]
fn a_partition_is_initialized_after_the_commit_and_assigned_after_that() {
    let mut shares = Shares::new();
    (shares.sim.hold, shares.sim.user) = (true, Some("alice"));
    let token = shares.sim.send(Request::ShareHeartbeat(validated(joining("a", "t")).unwrap()));
    assert!(shares.effect().is_none());
    shares.sim.refuse();
    assert_eq!(shares.sim.poll(token), Some(Err(Failure::CoordinatorNotAvailable)));
    assert!(shares.effect().is_none() && shares.sim.listed().is_empty());

    shares.sim.hold = false;
    shares.step(joining("a", "t"));
    let first = shares.effect().unwrap();
    assert_ne!(first.owner, Owner::UNKNOWN);
    shares.sim.send(timed_out(&first));
    assert_eq!(shares.step(beat("a", 2)), (2, None));
    assert!(shares.effect().is_none());
    shares.sim.advance(100);
    shares.work();
    assert_eq!(shares.step(beat("a", 2)), (3, Some(of('t', 0..2))));
    assert_eq!(shares.stored.offsets(), [-1, -1]);
}

#[test]
fn added_partitions_start_at_their_first_record_also_after_a_failover() {
    let mut shares = Shares::consuming();
    shares.sim.grow('t', 1);
    shares.sim.grow('u', 1);
    assert_eq!(shares.step(subscribing(beat("a", 3), "tu")), (4, Some(of('t', 0..2))));
    shares.sim.resign();
    shares.work();
    assert_eq!(shares.stored.offsets(), [-1, -1, 0, -1]);
    assert_eq!(shares.step(beat("a", 4)).1.unwrap().len(), 4);
}

#[test]
fn a_deleted_topic_is_forgotten_only_once_the_image_is_confirmed() {
    let mut shares = Shares::consuming();
    shares.sim.delete_topic('t');
    assert_eq!(shares.step(beat("a", 3)), (4, Some(Owned::new())));
    assert_eq!(shares.initialized().len(), 2);
    let Response::Committed(snapshot) = shares.sim.ask(Request::Committed) else { panic!() };
    assert_eq!(snapshot.stale_topics(), ["t"].into());
    shares.sim.ask(Request::TopicsDeleted(vec![s("t").into()]));
    assert!(shares.initialized().is_empty());
}

#[test]
fn offsets_are_altered_and_deleted_only_in_an_empty_group() {
    let mut shares = Shares::consuming();
    assert_eq!(shares.alter('t', &[(0, 7)]).unwrap_err().code, ResponseError::NonEmptyGroup);
    assert_eq!(shares.delete_offsets("t").unwrap_err().code, ResponseError::NonEmptyGroup);
    assert_eq!(shares.delete_group(), Some(ResponseError::NonEmptyGroup));
    shares.step(beat("a", -1));
    let codes =
        [0, code(ResponseError::UnknownTopicOrPartition), code(ResponseError::InvalidRequest)];
    assert_eq!(shares.alter('t', &[(0, 7), (2, 7), (1, -2)]).unwrap(), codes);
    // The partition is withheld until it is reset.
    assert_eq!(shares.step(joining("a", "t")).1, Some(of('t', [1])));
    shares.step(beat("a", -1));
    shares.sim.restart();
    shares.work();
    assert_eq!(shares.stored.offsets(), [7, -1]);

    assert_eq!(shares.delete_offsets("u"), Err(Rejection::unknown_partition()));
    assert_eq!(shares.delete_offsets("t"), Ok(topic_id('t')));
    shares.work();
    assert_eq!(shares.stored, Stored::default());
    let message = shares.delete_offsets("t").unwrap_err().message;
    assert_eq!(message, "There is no offset information to delete.");
}

#[test]
fn a_waiter_learns_of_a_failure_of_success_and_of_a_resignation() {
    let (mut shares, topic) = (Shares::new(), topic_id('t'));
    let wait = || Request::AwaitShareState(s(GROUP).into());
    let unfinished =
        |sim: &mut Sim, token| response_of!(sim.poll(token).unwrap(), AwaitShareState).unwrap();
    shares.alter('t', &[(0, 7)]).unwrap();
    assert_eq!(shares.sim.listed(), ["share Empty"]);
    let (waiter, work) = (shares.sim.send(wait()), shares.effect().unwrap());
    shares.sim.send(timed_out(&work));
    let error = unfinished(&mut shares.sim, waiter).initialization(topic, 0);
    assert_eq!(error, Some(ResponseError::RequestTimedOut));
    let token = shares.sim.send(wait());
    shares.sim.resign();
    assert_eq!(shares.sim.poll(token), Some(Err(Failure::NotCoordinator)));
    let waiter = shares.sim.send(wait());
    shares.work();
    assert_eq!(unfinished(&mut shares.sim, waiter).initialization(topic, 0), None);

    shares.delete_offsets("t").unwrap();
    let (waiter, work) = (shares.sim.send(wait()), shares.effect().unwrap());
    shares.sim.send(timed_out(&work));
    assert_eq!(
        unfinished(&mut shares.sim, waiter).deletion(topic),
        Some(ResponseError::RequestTimedOut)
    );
}

#[test]
fn a_group_is_deleted_after_its_state_even_if_the_coordinator_fails_in_between() {
    let mut shares = Shares::idle();
    assert_eq!(shares.delete_group(), IN_PROGRESS);
    shares.sim.resign();
    assert_eq!(shares.delete_group(), IN_PROGRESS);
    shares.work();
    assert_eq!((shares.delete_group(), &shares.stored), (None, &Stored::default()));
    shares.sim.restart();
    assert_eq!(shares.delete_group(), Some(ResponseError::GroupIdNotFound));
    assert_eq!(shares.sim.commit_offset("", -1, 5), 0);
}

#[test]
fn late_operations_leave_a_group_alone_that_was_recreated_after_a_failover() {
    let mut shares = Shares::idle();
    let mut late = vec![];
    let mut delay = |shares: &mut Shares| {
        let work = shares.effect().unwrap();
        shares.sim.send(timed_out(&work));
        late.push(work);
        shares.sim.advance(100);
        shares.work();
    };
    for offset in 0..5 {
        shares.alter('t', &[(0, offset)]).unwrap();
        delay(&mut shares);
    }
    shares.delete_group();
    delay(&mut shares);
    assert_eq!(shares.delete_group(), None);
    // The new coordinator's clock is behind.
    shares.sim.now_ms = 0;
    shares.sim.resign();
    assert!(shares.sim.listed().is_empty());
    shares.alter('t', &[(0, 70), (1, 80)]).unwrap();
    shares.work();
    for work in &late {
        shares.stored.apply(work);
        assert_eq!(shares.stored.offsets(), [70, 80]);
    }
}

#[test]
fn work_that_is_superseded_in_flight_is_done_again() {
    let mut shares = Shares::idle();
    shares.alter('t', &[(0, 1)]).unwrap();
    shares.alter('t', &[(0, 2)]).unwrap();
    shares.work();
    assert_eq!(shares.stored.offsets(), [2, -1]);
    shares.alter('t', &[(0, 3), (1, 3)]).unwrap();
    shares.delete_offsets("t").unwrap();
    shares.alter('t', &[(0, 3)]).unwrap();
    shares.work();
    assert_eq!((shares.stored.offsets(), shares.initialized().len()), (vec![3], 1));
}

#[test]
fn leftover_state_with_a_higher_epoch_is_replaced() {
    let mut shares = Shares::new();
    shares.stored.0.insert((topic_id('t'), 0), (2_100_000_000, 9));
    shares.step(joining("a", "t"));
    shares.work();
    assert_eq!((shares.stored.offsets(), shares.initialized().len()), (vec![-1, -1], 2));
}
