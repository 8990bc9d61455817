//! Transactional ids and open transactions at the limit of their budgets.

use ResponseError::PolicyViolation;
use ottla_core::security::Principal;
use ottla_limits::budget::Kind;

use super::*;

impl Harness {
    fn init_as(&mut self, user: &str, id: &str) -> Outcome {
        self.pipeline.shard_mut().set_sender(Principal::user(user));
        self.init_without_sender(id)
    }

    fn init_without_sender(&mut self, id: &str) -> Outcome {
        let unused_id = Some(ProducerId(self.next as i64));
        let token =
            self.request(Request::Change { id: id.into(), operation: init(None), unused_id });
        self.commit();
        self.outcome(token).expect("the request waits")
    }
}

#[test]
fn existing_ids_and_other_principals_work_when_no_new_id_fits() {
    let mut shard = Harness::new();
    let budget = Arc::clone(shard.budgets.of(Kind::TransactionalIds));
    budget.set_limit(10_000);
    shard.init_as("alice", ID).unwrap();
    let admitted = (0..300).filter(|n| shard.init_as("alice", &n.to_string()).is_ok()).count();
    assert_eq!((admitted, budget.rejected(), shard.log.len()), (22, 278, 23));

    let producer = shard.init_as("alice", ID).unwrap();
    shard.call(add(producer, &[0], Protocol::V2)).unwrap();
    shard.call(end(producer, true, Protocol::V2)).unwrap();
    shard.write_markers();
    shard.init_as("bob", "other").unwrap();

    shard.advance(Duration::from_secs(120));
    assert_eq!(budget.used(), 0);
    shard.init_as("alice", "new").unwrap();
}

#[test]
fn ids_without_a_stored_owner_load_above_the_limit() {
    let mut shard = Harness::new();
    for n in 0..100 {
        shard.init_without_sender(&n.to_string()).unwrap();
    }
    let budget = Arc::clone(shard.budgets.of(Kind::TransactionalIds));
    budget.set_limit(10_000);
    shard.fail_over();
    assert!(budget.used() > 3 * budget.limit());
    assert_eq!(shard.init_as("alice", "7").unwrap().epoch.0, 1);
    shard.init_as("bob", "new").unwrap();
}

#[test]
fn a_transaction_that_cannot_grow_can_still_commit() {
    let (mut shard, producer) = Harness::at_epoch(0);
    let budget = Arc::clone(shard.budgets.of(Kind::OpenTransactions));
    budget.set_limit(10_000);
    shard.call(add(producer, &[0], Protocol::V2)).unwrap();
    let many: Vec<i32> = (0..2_000).collect();
    shard.assert_rejected(add(producer, &many, Protocol::V2), PolicyViolation);
    budget.set_limit(0);
    shard.call(add(producer, &[0], Protocol::V2)).unwrap();
    shard.call(end(producer, true, Protocol::V2)).unwrap();
    assert_eq!(shard.write_markers().partitions, partitions(&[0]));
    assert_eq!(budget.used(), 0);
}
