//! Reads the end of a topic.

use std::sync::Arc;

use bytes::Bytes;
use ottla_client::{Client, OffsetSpec};

use super::{
    fetcher::{self, Arrivals, Assignment},
    metadata::{self, Right},
};
use crate::model::Result;

/// The offsets that are read at the end of each partition.
const OFFSETS: i64 = 250;

/// The latest key and the latest value that are not null, by their timestamps.
pub(crate) async fn latest_parts(user: &Client, topic: &str) -> Result<[Option<Bytes>; 2]> {
    let client = super::fork(user, "ottla-sql-infer")?;
    let topic = metadata::describe_one(&client, topic, Some(Right::Read)).await?;
    let starts = metadata::topic_offsets(&client, &topic, OffsetSpec::Earliest).await?;
    let ends = metadata::topic_offsets(&client, &topic, OffsetSpec::Latest).await?;
    let assignments = (0..).zip(starts).zip(ends).map(|((partition, start), end)| Assignment {
        topic: topic.clone(),
        partition,
        offset: start.max(end - OFFSETS),
        end_offset: Some(end),
        skips_below: i64::MAX,
    });
    let arrivals = Arc::new(Arrivals::default());
    let (_fetcher, readers) = fetcher::spawn(client, assignments.collect(), &arrivals);
    let mut latest = [const { (i64::MIN, None) }; 2];
    for mut reader in readers {
        while !reader.is_finished() {
            arrivals.check()?;
            if !reader.has_data() {
                arrivals.changed().await;
            }
            for record in reader.read(OFFSETS as usize)? {
                for (latest, part) in latest.iter_mut().zip([&record.key, &record.value]) {
                    if part.is_some() && record.timestamp_ms >= latest.0 {
                        *latest = (record.timestamp_ms, part.clone());
                    }
                }
            }
        }
    }
    Ok(latest.map(|(_, part)| part))
}
