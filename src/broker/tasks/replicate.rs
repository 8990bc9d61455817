//! Starts replication: inbound replica streams, deadlines, and the leaders' requests to the controller.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use ottla_cluster::{Cluster, Controllers};
use ottla_controller::{Request, Response};
use ottla_metadata::{ResignRequest, ResignResponse};
use ottla_replication::Partitions;
use tokio::{task::JoinSet, time::Instant};

/// How long the controller may take for one answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// Serves replica streams and spawns the replication tasks, which run until they are aborted.
pub fn start(cluster: &Cluster, partitions: &Arc<Partitions>, tasks: &mut JoinSet<()>) {
    // Weak, because the partitions hold the cluster to open streams.
    let weak = Arc::downgrade(partitions);
    cluster.serve_replicas(Box::new(move |class, stream| {
        if let Some(partitions) = weak.upgrade() {
            tokio::spawn(partitions.serve(class, stream));
        }
    }));
    let manager = Arc::clone(partitions);
    tasks.spawn(async move { manager.keep_deadlines().await });
    let manager = Arc::clone(partitions);
    tasks.spawn(async move { manager.log_isr_changes().await });
    let (manager, controllers) = (Arc::clone(partitions), cluster.controllers.clone());
    tasks.spawn(async move {
        let alter = |request| alter_partition(controllers.clone(), request).boxed();
        let resign = |request| resign(controllers.clone(), request).boxed();
        manager.ask_controller(&alter, &resign).await;
    });
}

async fn alter_partition(
    controllers: Controllers,
    request: AlterPartitionRequest,
) -> Option<AlterPartitionResponse> {
    let deadline = Instant::now() + PATIENCE;
    let request = Request::AlterPartition(request);
    // A copy that the leader's core does not know of could be acted on after a refusal.
    match controllers.request_once(request, deadline).await {
        Ok((Response::AlterPartition(response), _)) => Some(response),
        _ => None,
    }
}

async fn resign(controllers: Controllers, request: ResignRequest) -> Option<ResignResponse> {
    controllers.resign(request, Instant::now() + PATIENCE).await.ok()
}
