//! A source broker with one topic, fetch sessions and long polls, reached over in-memory streams.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use kafka_protocol::{
    messages::{
        api_versions_response::ApiVersion,
        describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult},
        fetch_request::FetchPartition,
        fetch_response::{FetchableTopicResponse, PartitionData},
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
        metadata_response::{
            MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
        },
        *,
    },
    protocol::{Decodable, Encodable, StrBytes},
};
use ottla_client::{Connect, Stream};
use ottla_core::{base::TopicId, protocol::ResponseError};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::mirror::tests::sim::Log;

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) cluster_id: &'static str,
    /// `NONE` selects the API versions of Kafka 2.1.
    pub(super) topic_id: TopicId,
    pub(super) logs: Vec<Log>,
    pub(super) leader_epoch: i32,
    pub(super) is_down: bool,
    /// `DescribeConfigs` is denied while this is empty.
    pub(super) configs: Vec<(&'static str, &'static str)>,
    /// Suppresses the next fetch response, as a quota does.
    pub(super) throttle_time_ms: i32,
    pub(super) connections: usize,
    pub(super) logins: usize,
    /// When each fetch arrived, and how many partitions it named.
    pub(super) fetches: Vec<(Instant, usize)>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Broker(Arc<(Mutex<State>, Notify)>);

/// Each partition in the order of service, with the offsets that were reported last.
type Session = Vec<(FetchPartition, Option<(i64, i64)>)>;

impl Connect for Broker {
    fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            self.state().connections += 1;
            if self.state().is_down {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (near, far) = tokio::io::duplex(1 << 20);
            tokio::spawn(self.clone().serve(far));
            Ok(Box::new(near) as _)
        })
    }
}

impl Broker {
    pub(super) fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.0.lock()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.0.1.notify_waiters();
    }

    async fn serve(self, mut stream: DuplexStream) -> io::Result<()> {
        let mut session = Session::new();
        loop {
            let mut frame = vec![0; stream.read_u32().await? as usize];
            stream.read_exact(&mut frame).await?;
            let api = ApiKey::try_from(i16::from_be_bytes([frame[0], frame[1]])).unwrap();
            let version = i16::from_be_bytes([frame[2], frame[3]]);
            let mut frame = Bytes::from(frame);
            let header =
                RequestHeader::decode(&mut frame, api.request_header_version(version)).unwrap();
            let response = match RequestKind::decode(api, &mut frame, version).unwrap() {
                RequestKind::Fetch(request) => self.fetch(request, &mut session).await.into(),
                request => self.state().respond(request),
            };
            if self.state().is_down {
                return Ok(());
            }
            let mut out = BytesMut::new();
            let header = ResponseHeader::default().with_correlation_id(header.correlation_id);
            header.encode(&mut out, api.response_header_version(version)).unwrap();
            ResponseKind::encode(&response, &mut out, version).unwrap();
            stream.write_u32(out.len() as u32).await?;
            stream.write_all(&out).await?;
        }
    }

    async fn fetch(&self, request: FetchRequest, session: &mut Session) -> FetchResponse {
        if request.session_epoch == 0 {
            session.clear();
        }
        let named: Vec<_> = request.topics.into_iter().flat_map(|topic| topic.partitions).collect();
        self.state().fetches.push((Instant::now(), named.len()));
        for partition in named {
            match session.iter_mut().find(|(known, _)| known.partition == partition.partition) {
                Some((known, _)) => *known = partition,
                None => session.push((partition, None)),
            }
        }
        for topic in request.forgotten_topics_data {
            session.retain(|(known, _)| !topic.partitions.contains(&known.partition));
        }
        let response = FetchResponse::default().with_session_id(7);
        let throttle_time_ms = std::mem::take(&mut self.state().throttle_time_ms);
        if throttle_time_ms > 0 {
            return response.with_throttle_time_ms(throttle_time_ms);
        }
        let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms as u64);
        loop {
            let changed = self.0.1.notified();
            let has_news = {
                let state = self.state();
                let is_at_end =
                    |p: &FetchPartition| p.fetch_offset == state.logs[p.partition as usize].end();
                state.is_down
                    || !session.iter().all(|(p, _)| is_at_end(p) && state.error(p).is_none())
            };
            if has_news || timeout_at(deadline, changed).await.is_err() {
                break;
            }
        }
        let state = self.state();
        let topic = FetchableTopicResponse::default()
            .with_topic(TopicName(StrBytes::from_static_str("orders")))
            .with_topic_id(state.topic_id.0)
            .with_partitions(state.read(session, request.max_bytes as usize));
        response.with_responses(vec![topic])
    }
}

impl State {
    fn error(&self, partition: &FetchPartition) -> Option<ResponseError> {
        let log = &self.logs[partition.partition as usize];
        if partition.current_leader_epoch != self.leader_epoch {
            return Some(ResponseError::FencedLeaderEpoch);
        }
        let is_in_range = (log.start..=log.end()).contains(&partition.fetch_offset);
        (!is_in_range).then_some(ResponseError::OffsetOutOfRange)
    }

    fn read(&self, session: &mut Session, max_bytes: usize) -> Vec<PartitionData> {
        let (mut news, mut used_bytes, mut served) = (Vec::new(), 0, Vec::new());
        for (partition, reported) in session.iter_mut() {
            let data = PartitionData::default().with_partition_index(partition.partition);
            if let Some(error) = self.error(partition) {
                *reported = None;
                news.push(data.with_error_code(error.code()));
                continue;
            }
            let (log, mut records) = (&self.logs[partition.partition as usize], Vec::new());
            for entry in log.from(partition.fetch_offset) {
                let size = entry.batch.size_bytes();
                let fits = records.len() + size <= partition.partition_max_bytes as usize;
                if used_bytes > 0 && !(fits && used_bytes + size <= max_bytes) {
                    break;
                }
                records.extend_from_slice(entry.batch.bytes());
                used_bytes += size;
            }
            served.extend((!records.is_empty()).then_some(partition.partition));
            let offsets = (log.start, log.end());
            if reported.replace(offsets) != Some(offsets) || !records.is_empty() {
                let data = data.with_log_start_offset(offsets.0).with_high_watermark(offsets.1);
                news.push(data.with_records(Some(records.into())));
            }
        }
        session.sort_by_key(|(partition, _)| served.contains(&partition.partition));
        news
    }

    fn respond(&mut self, request: RequestKind) -> ResponseKind {
        let text = StrBytes::from_static_str;
        match request {
            RequestKind::ApiVersions(_) => {
                let is_old = self.topic_id == TopicId::NONE;
                let [fetch, list, metadata] = if is_old { [10, 4, 7] } else { [17, 9, 12] };
                let apis =
                    [(1, fetch), (2, list), (3, metadata), (17, 1), (18, 2), (32, 2), (36, 1)];
                let api =
                    |(key, max)| ApiVersion::default().with_api_key(key).with_max_version(max);
                ApiVersionsResponse::default().with_api_keys(apis.map(api).to_vec()).into()
            }
            RequestKind::SaslHandshake(_) => SaslHandshakeResponse::default().into(),
            RequestKind::SaslAuthenticate(_) => {
                self.logins += 1;
                let rejected = ResponseError::SaslAuthenticationFailed.code();
                SaslAuthenticateResponse::default().with_error_code(rejected).into()
            }
            RequestKind::Metadata(_) => {
                let partition = |index| {
                    MetadataResponsePartition::default()
                        .with_partition_index(index as i32)
                        .with_leader_epoch(self.leader_epoch)
                };
                let topic = MetadataResponseTopic::default()
                    .with_name(Some(TopicName(text("orders"))))
                    .with_topic_id(self.topic_id.0)
                    .with_partitions((0..self.logs.len()).map(partition).collect());
                let broker =
                    MetadataResponseBroker::default().with_host(text("source")).with_port(1);
                let response =
                    MetadataResponse::default().with_cluster_id(Some(text(self.cluster_id)));
                response.with_brokers(vec![broker]).with_topics(vec![topic]).into()
            }
            RequestKind::DescribeConfigs(_) => {
                let configs = self.configs.iter().map(|&(key, value)| {
                    DescribeConfigsResourceResult::default()
                        .with_name(text(key))
                        .with_value(Some(text(value)))
                });
                let denied = ResponseError::TopicAuthorizationFailed.code();
                let result = DescribeConfigsResult::default()
                    .with_resource_name(text("orders"))
                    .with_error_code(if self.configs.is_empty() { denied } else { 0 })
                    .with_configs(configs.collect());
                DescribeConfigsResponse::default().with_results(vec![result]).into()
            }
            RequestKind::ListOffsets(request) => {
                let partitions = request.topics[0].partitions.iter().map(|partition| {
                    let log = &self.logs[partition.partition_index as usize];
                    ListOffsetsPartitionResponse::default()
                        .with_partition_index(partition.partition_index)
                        .with_offset(if partition.timestamp == -2 { log.start } else { log.end() })
                });
                let topic =
                    ListOffsetsTopicResponse::default().with_name(TopicName(text("orders")));
                let topic = topic.with_partitions(partitions.collect());
                ListOffsetsResponse::default().with_topics(vec![topic]).into()
            }
            other => panic!("unexpected request: {other:?}"),
        }
    }
}
