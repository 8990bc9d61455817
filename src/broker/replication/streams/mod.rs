//! Streams between replicas: those that this node opens to the leaders of what it follows
//! ([`Upstream`]), and those that its followers open ([`Downstream`]).
//!
//! A follower opens one stream per class and bulk connection to each leader. A subscription stays on
//! one of them, so its batches stay in order. Replicas that catch up from disk use the second class.
//!
//! Memory is bounded per stream: by the transport's window, one frame being read, one write being
//! collected, a few log reads per directory, and an entry per subscription.

mod down;
mod queue;
mod reads;
mod up;
mod writer;

use ottla_transport::StreamError;

pub use self::up::Opener;
pub(super) use self::{
    down::{Downstream, Permit, serve},
    queue::Priority,
    up::{Upstream, Upstreams},
};
use super::wire::WireError;

/// Why a stream has ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    /// The other node or the connection ended it.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The other node said what it should not.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The other node closed it.
    #[error("the stream was closed")]
    Closed,
    /// The first frame was another one.
    #[error("the stream starts with an unexpected frame")]
    NotOpened,
    /// It is opened anew, as this process has another registration.
    #[error("this broker has re-registered")]
    Registered,
    /// The other node does not read its answers.
    #[error("the other node is not reading its subscription responses")]
    Unread,
}

#[cfg(test)]
mod tests {
    //! What a leader writes to a stream.

    use std::{sync::Arc, time::Duration};

    use bytes::{Buf as _, Bytes};
    use ottla_core::{
        base::{Blocking, BrokerEpoch, FurtherDelay, LeaderEpoch, NodeId, Offset},
        config::TopicConfig,
    };
    use ottla_log::SimDir;
    use ottla_transport::StreamClass;
    use tokio::time::sleep;

    use super::{
        Downstream,
        down::Next,
        reads::READS_MAX,
        writer::{Filled, Writer},
    };
    use crate::{
        Metrics, Partition,
        leader::Registration,
        partition::Assignment,
        subscription::{Session, Subscribe},
        tests::{NODE, append, registration, replica},
        throttle::Throttles,
        wire::Reply,
    };

    const FOLLOWER: NodeId = NodeId(2);

    fn stream() -> Arc<Downstream> {
        Arc::new(Downstream::new(FOLLOWER, StreamClass::Replica, Throttles::new(&Metrics::new())))
    }

    /// A leader in a directory of its own, whose follower is not in the ISR.
    fn leader(blocking: Blocking) -> Arc<Partition> {
        let partition = replica(&SimDir::new(), TopicConfig::default(), blocking);
        let registration =
            Registration { replicas: [NODE, FOLLOWER].into(), ..registration(0, &[NODE]) };
        partition.assign(Assignment::Lead(registration, Vec::new()), partition.state().config());
        partition
    }

    fn subscribe(partition: &Arc<Partition>, stream: &Arc<Downstream>, session: u64) {
        let subscribe = Subscribe {
            session: Session(session),
            broker_epoch: BrokerEpoch(1),
            leader_epoch: LeaderEpoch(0),
            log_end_offset: Offset::ZERO,
            last_epoch: LeaderEpoch::NONE,
        };
        partition.subscribe(stream, &subscribe);
    }

    /// Fills and takes one write. Returns its chunk count, and the sessions that received records.
    fn write(writer: &mut Writer<'_>) -> (usize, Vec<u64>) {
        assert!(matches!(writer.fill().unwrap(), Filled::Idle(_)));
        let chunks = writer.batch.chunks().to_vec();
        writer.batch.clear();
        let (mut bytes, mut sessions) = (Bytes::from(chunks.concat()), Vec::new());
        while !bytes.is_empty() {
            let length = bytes.get_u32() as usize;
            if let Reply::Push(pushed) = Reply::decode(bytes.split_to(length)).unwrap()
                && !pushed.records.is_empty()
            {
                sessions.push(pushed.session.0);
            }
        }
        (chunks.len(), sessions)
    }

    #[tokio::test(start_paused = true)]
    async fn small_batches_of_many_partitions_share_one_write() {
        let stream = stream();
        let mut writer = Writer::new(&stream);
        let partitions: Vec<_> = (0..200).map(|_| leader(Blocking::inline())).collect();
        for (partition, session) in partitions.iter().zip(0..) {
            subscribe(partition, &stream, session);
        }
        write(&mut writer);
        for partition in &partitions {
            append(partition).await;
        }
        let (chunks, mut sessions) = write(&mut writer);
        sessions.sort_unstable();
        assert_eq!(sessions, Vec::from_iter(0..200));
        assert!(chunks <= 2, "{chunks} chunks");
    }

    #[tokio::test(start_paused = true)]
    async fn high_watermark_changes_share_one_delayed_turn() {
        let (stream, mut round) = (stream(), None);
        for _ in 0..2 {
            (0..3).for_each(|_| stream.queue_later(Session(1), &mut round));
            let Next::Wait(Some(at)) = stream.next() else { panic!("the turn is not delayed") };
            tokio::time::sleep_until(at).await;
            assert!(matches!(stream.next(), Next::Push(Session(1))));
            assert!(matches!(stream.next(), Next::Wait(None)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_delays_only_its_own_partitions() {
        let (stream, delay) = (stream(), FurtherDelay::default());
        let slow = leader(Blocking::slowed(1, Duration::ZERO, delay.clone()));
        let healthy = leader(Blocking::inline());
        // Appended before the subscriptions, so both are read from the log.
        append(&slow).await;
        append(&healthy).await;
        delay.set(Duration::from_secs(2));
        let mut writer = Writer::new(&stream);
        // Each new subscription supersedes the previous one, whose read keeps its place.
        let last = READS_MAX as u64 + 1;
        for session in 1..=last {
            subscribe(&slow, &stream, session);
            assert_eq!(write(&mut writer).1, [0; 0]);
        }
        subscribe(&healthy, &stream, 100);
        assert_eq!([write(&mut writer).1, write(&mut writer).1].concat(), [100]);
        append(&healthy).await;
        assert_eq!(write(&mut writer).1, [100]);

        // The last subscription's read starts only when an earlier one has finished.
        sleep(Duration::from_secs(3)).await;
        assert_eq!([write(&mut writer).1, write(&mut writer).1].concat(), [0; 0]);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(write(&mut writer).1, [last]);
    }
}
