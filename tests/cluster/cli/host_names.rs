//! Commands whose host name does not resolve yet.

use std::time::Duration;

use futures::future::join_all;
use tempfile::TempDir;
use tokio::time::{Instant, timeout};

use super::Shell;

/// The resolver rejects so long a label without sending a query.
fn unresolvable() -> String {
    format!("{}.invalid:1", "x".repeat(70))
}

#[tokio::test]
async fn every_kind_of_command_retries_a_name_until_its_timeout() {
    let address = unresolvable();
    let shell = &Shell { bootstrap: address.clone(), directory: TempDir::new().unwrap() };
    let commands = [
        "connect list --url http://@",
        "connect delete orders --url http://@",
        "schema list --registry http://@",
        "sql --url http://@ -e 'SHOW STREAMS;'",
        "cluster status --http @",
        "cluster bootstrap --voters 1 --http @",
        "quorum describe --http @ --bootstrap-server @",
        "topic list",
        "consume orders",
    ];
    join_all(commands.map(|command| {
        let script = format!("exec ottla --timeout 4s {}", command.replace('@', &address));
        async move {
            let started = Instant::now();
            shell.run(&script).await.reports(3, ".invalid:1");
            // A command does not start a pause that would end after its timeout.
            assert!(started.elapsed() > Duration::from_secs(2), "{script}");
        }
    }))
    .await;
}

#[tokio::test]
async fn a_group_consumer_retries_beyond_its_timeout() {
    let shell = Shell { bootstrap: unresolvable(), directory: TempDir::new().unwrap() };
    let mut child = shell.spawn("exec ottla --timeout 500ms consume orders --group g");
    // Joining a group may also take the rebalance timeout, which is a minute.
    let exited = timeout(Duration::from_secs(3), child.wait()).await;
    assert!(exited.is_err(), "{exited:?}");
}
