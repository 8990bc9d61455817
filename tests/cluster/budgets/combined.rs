//! Two principals fill all default budgets of one node.

use super::*;

/// One kind of state for each budget, with the size of its requests. Those that also need another
/// budget come first.
const STATES: [(State, usize); 8] = [
    (PendingOffsets, 100),
    (Offsets, 100),
    (Producers, 100),
    (TransactionalIds, 32_000),
    (Subscriptions, 2_000),
    (Acls, 100),
    (Partitions, 200),
    (Series, 200),
];

/// Sends a budget's worth of requests as each principal, or fewer if one is rejected.
async fn fill(server: &Server, state: State, size: usize) -> u64 {
    let budget = state.budget();
    let limit = server.metric("limit_bytes", budget).await;
    let requests = limit as usize / state.bytes(size) + 1;
    for (index, user) in ["alice", "bob"].into_iter().enumerate() {
        let mut stream = server.connect(user).await;
        // Several kinds of state create groups and producers, which must not collide.
        let first = (2 * state as usize + index + 1) << 20;
        for id in first..first + requests {
            if let Err(error) = state.create(&mut stream, id, size).await {
                assert_eq!(error, ResponseError::PolicyViolation);
                break;
            }
        }
    }
    let used = server.metric("used_bytes", budget).await;
    eprintln!("{budget}: {used} of {limit} bytes; {}", server.memory());
    // ACLs have a single share.
    assert!(used > limit / 100 * if state == Acls { 70 } else { 85 });
    used
}

async fn assert_another_principal_works(server: &Server, first_id: usize) {
    for (index, (state, _)) in STATES.into_iter().enumerate() {
        state.assert_another_principal_works(server, first_id + index).await;
    }
    eprintln!("all budgets: {}", server.memory());
}

pub(super) async fn fill_all_budgets_and_restart() {
    let server = Server::start(&[]).await;
    PendingOffsets.prepare(&mut server.connect("admin").await, 100).await;
    let mut usage = Vec::new();
    for (state, size) in STATES {
        usage.push(fill(&server, state, size).await);
    }
    assert_another_principal_works(&server, OTHER).await;

    let server = server.restart().await;
    for ((state, size), used) in STATES.into_iter().zip(usage) {
        if state == Series {
            fill(&server, state, size).await;
        } else {
            server.wait_for_usage(state.budget(), used).await;
        }
    }
    assert_another_principal_works(&server, OTHER + STATES.len()).await;
}
