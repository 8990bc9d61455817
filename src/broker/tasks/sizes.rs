//! Tells the controller how large the partitions are that this node leads, and what the node can still
//! store, while the balancer is on: so it spreads bytes as well, and fills no disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_cluster::{
    Controllers,
    view::{DynamicConfig, Published},
};
use ottla_controller::{DirectoryRoom, ReplicaSizesRequest, Request, TopicSizes};
use ottla_core::base::{NodeId, TopicId};
use ottla_log::{LogDirectory, Space};
use ottla_replication::Partitions;
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::debug;

/// Partitions that one request names: about 60 KiB.
const REQUEST_MAX: usize = 5_000;
/// How long the controller may take for one answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// A report is at most so old when the balancer looks.
const REPORTS_PER_LOOK: u32 = 2;

/// Reports sizes periodically until the node stops.
pub async fn run(
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    published: Published,
    controllers: Controllers,
    mut stop: watch::Receiver<bool>,
) {
    let node = config.node_id();
    let mut changes = config.subscribe();
    loop {
        let config = config.current();
        let seconds = config.ottla_balancer_check_interval_seconds;
        let every = Duration::from_secs(u64::try_from(seconds).unwrap_or(1).max(1));
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            Ok(()) = changes.changed() => continue,
            () = time::sleep(every / REPORTS_PER_LOOK) => {}
        }
        if config.ottla_balancer_enable {
            report(node, &partitions, &published, &controllers).await;
        }
    }
}

async fn report(
    node: NodeId,
    partitions: &Arc<Partitions>,
    published: &Published,
    controllers: &Controllers,
) {
    let Some(broker_epoch) = published.image().broker(node).map(|broker| broker.epoch.0) else {
        return;
    };
    let directories = rooms(partitions).await;
    let led = partitions.all().into_iter().filter(|one| one.state().leader_epoch().is_some());
    let mut led: Vec<_> = led.map(|one| (one.id(), one.log().segments().size_bytes())).collect();
    // A request then names few topics, and the controller reads its table in order.
    led.sort_unstable();
    // A node that leads nothing has room all the same.
    let chunks = led.chunks(REQUEST_MAX).chain(led.is_empty().then_some(&[][..]));
    for chunk in chunks {
        let mut topics = BTreeMap::<TopicId, TopicSizes>::new();
        for (at, bytes) in chunk {
            let topic = topics.entry(at.topic).or_insert_with(|| TopicSizes {
                topic_id: at.topic.into(),
                ..TopicSizes::default()
            });
            topic.partitions.push(at.partition.0);
            topic.bytes.push(*bytes);
        }
        let topics = topics.into_values().collect();
        let (broker_id, directories) = (node.wire(), directories.clone());
        let request = ReplicaSizesRequest { broker_id, broker_epoch, topics, directories };
        let request = Request::ReplicaSizes(request);
        let deadline = Instant::now() + PATIENCE;
        if let Err(error) = controllers.request(request, None, deadline).await {
            // It is told anew soon; until then it goes by what it knows.
            debug!(%error, "cannot report partition sizes to the controller");
            return;
        }
    }
}

/// The balancer moves no replica to a node that reports no directory.
async fn rooms(partitions: &Partitions) -> Vec<DirectoryRoom> {
    partitions.space_limits().await.into_iter().filter_map(room).collect()
}

/// The free space of a log directory, unless it has failed or is stalled.
fn room((directory, space): (Arc<LogDirectory>, Option<Space>)) -> Option<DirectoryRoom> {
    Some(DirectoryRoom {
        directory_id: directory.ownership().meta()?.directory_id.into(),
        logs: directory.logs().len() as u64,
        bytes: space?
            .room_bytes()
            .min(space?.usable_bytes.saturating_sub(directory.volume().reserve_bytes())),
    })
}

#[cfg(test)]
mod tests {
    use ottla_log::SimDir;
    use ottla_replication::simulated::{image, opened};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_volume_that_reports_no_size_has_room_for_the_balancer() {
        let dirs = [SimDir::named("-a"), SimDir::named("-b")];
        dirs[1].hide_size();
        let partitions = opened(&dirs, &image(TopicId(uuid::Uuid::from_u128(7)), 1)).await;
        let rooms = rooms(&partitions).await;
        assert_eq!(rooms.len(), 2);
        assert!(rooms[1].bytes > rooms[0].bytes, "{rooms:?}");
    }
}
