use ottla_core::{config::BrokerLayers, protocol::compression::Codec};
use ottla_metadata::{Batch, ConfigResourceType, records::ConfigRecord};
use proptest::prelude::*;
use prost::Message as _;
use tokio::time::advance;

use super::*;

/// The parts of OpenTelemetry's schema that clients use.
mod proto {
    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct MetricsData {
        #[prost(message, repeated, tag = "1")]
        pub(super) resources: Vec<ResourceMetrics>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct ResourceMetrics {
        #[prost(message, optional, tag = "1")]
        pub(super) resource: Option<Resource>,
        #[prost(message, repeated, tag = "2")]
        pub(super) scopes: Vec<ScopeMetrics>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Resource {
        #[prost(message, repeated, tag = "1")]
        pub(super) attributes: Vec<KeyValue>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct ScopeMetrics {
        #[prost(message, repeated, tag = "2")]
        pub(super) metrics: Vec<Metric>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Metric {
        #[prost(string, tag = "1")]
        pub(super) name: String,
        #[prost(message, optional, tag = "5")]
        pub(super) gauge: Option<Data>,
        #[prost(message, optional, tag = "7")]
        pub(super) sum: Option<Data>,
        #[prost(message, optional, tag = "9")]
        pub(super) histogram: Option<Data>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Data {
        #[prost(message, repeated, tag = "1")]
        pub(super) points: Vec<Point>,
        #[prost(int32, tag = "2")]
        pub(super) temporality: i32,
        #[prost(bool, tag = "3")]
        pub(super) is_monotonic: bool,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct Point {
        #[prost(double, optional, tag = "4")]
        pub(super) as_double: Option<f64>,
        #[prost(sfixed64, optional, tag = "6")]
        pub(super) as_int: Option<i64>,
        #[prost(message, repeated, tag = "7")]
        pub(super) attributes: Vec<KeyValue>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct KeyValue {
        #[prost(string, tag = "1")]
        pub(super) key: String,
        #[prost(message, optional, tag = "2")]
        pub(super) value: Option<AnyValue>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(super) struct AnyValue {
        #[prost(string, optional, tag = "1")]
        pub(super) text: Option<String>,
        #[prost(int64, optional, tag = "3")]
        pub(super) number: Option<i64>,
    }
}

const ID: Uuid = Uuid::from_u128(7);
const IDENTITY: &str =
    r#"client_id="app",client_instance_id="AAAAAAAAAAAAAAAAAAAABw",principal="User:alice""#;
const INTERVAL: Duration = Duration::from_secs(1);

fn attributes(pairs: &[(&str, &str)]) -> Vec<proto::KeyValue> {
    let pairs = pairs.iter().map(|(key, text)| {
        let number = text.parse().ok();
        let value = proto::AnyValue { text: number.is_none().then(|| (*text).to_owned()), number };
        proto::KeyValue { key: (*key).to_owned(), value: Some(value) }
    });
    pairs.collect()
}

fn gauge(name: &str, labels: &[(&str, &str)], value: f64) -> proto::Metric {
    let point =
        proto::Point { as_double: Some(value), as_int: None, attributes: attributes(labels) };
    let data = proto::Data { points: vec![point], ..Default::default() };
    proto::Metric { name: name.to_owned(), gauge: Some(data), ..Default::default() }
}

fn counter(name: &str, is_delta: bool, value: i64) -> proto::Metric {
    let points = vec![proto::Point { as_int: Some(value), ..Default::default() }];
    let data =
        proto::Data { points, temporality: if is_delta { 1 } else { 2 }, is_monotonic: true };
    proto::Metric { name: name.to_owned(), sum: Some(data), ..Default::default() }
}

fn payload(resource: &[(&str, &str)], metrics: Vec<proto::Metric>) -> Vec<u8> {
    let resource = Some(proto::Resource { attributes: attributes(resource) });
    let scopes = vec![proto::ScopeMetrics { metrics }];
    proto::MetricsData { resources: vec![proto::ResourceMetrics { resource, scopes }] }
        .encode_to_vec()
}

/// A node with one connected client.
struct Fixture {
    telemetry: Arc<Telemetry>,
    registry: Registry,
    image: MetadataImage,
    software: Arc<ClientSoftware>,
    principal: Principal,
    budgets: Budgets,
}

impl Fixture {
    fn new() -> Self {
        let config = TelemetryConfig::resolve(BrokerLayers::DEFAULTS);
        let (budgets, registry) = (Budgets::default(), Registry::new());
        let telemetry = Arc::new(Telemetry::new(&config, &budgets, 1));
        telemetry.register(&registry);
        let software = Arc::new(ClientSoftware::default());
        software.set("librdkafka", "2.16.1");
        let image = MetadataImage::default();
        Self { telemetry, registry, image, software, principal: Principal::user("alice"), budgets }
    }

    fn subscribed(metrics: &str) -> Self {
        let mut fixture = Self::new();
        fixture.configure("main", &[("metrics", metrics), ("interval.ms", "1000")]);
        fixture
    }

    fn configure(&mut self, subscription: &str, settings: &[(&str, &str)]) {
        let records = settings.iter().map(|(name, value)| {
            ConfigRecord {
                resource_type: i32::from(ConfigResourceType::ClientMetrics.wire()),
                resource_name: subscription.to_owned(),
                name: (*name).to_owned(),
                value: Some((*value).to_owned()),
            }
            .into()
        });
        let index = self.image.applied_index() + 1;
        self.image = self.image.apply(index, &Batch::new(records.collect())).0;
    }

    fn client(&self) -> Client<'_> {
        let address = "[::1]:5000".parse().unwrap();
        Client { principal: &self.principal, id: "app", address, software: &self.software }
    }

    fn get(&self, id: Uuid) -> Result<GetTelemetrySubscriptionsResponse, ResponseError> {
        self.telemetry.subscribe(&self.image, self.client(), id)
    }

    /// Requests the subscription of an instance, and returns an empty push for it.
    fn start(&self, id: Uuid) -> PushTelemetryRequest {
        let subscription = self.get(id).unwrap().subscription_id;
        PushTelemetryRequest::default()
            .with_client_instance_id(id)
            .with_subscription_id(subscription)
    }

    async fn push(
        &self,
        request: &PushTelemetryRequest,
        bytes: &[u8],
    ) -> Result<(), ResponseError> {
        let request = request.clone().with_metrics(bytes.to_vec().into());
        self.telemetry.push(&self.image, self.client(), request).await
    }

    /// The exported samples, with the labels of the client [`ID`] abbreviated.
    fn exported(&self) -> Vec<String> {
        let text = self.registry.render();
        let lines = text.lines().filter_map(|line| line.strip_prefix("kafka_client_"));
        lines.map(|line| line.replace(IDENTITY, "ID")).collect()
    }

    fn metric(&self, name: &str) -> usize {
        let (text, name) = (self.registry.render(), format!("ottla_telemetry_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_without_a_subscription_gets_an_id_and_leaves_no_state() {
    let node = Fixture::new();
    let response = node.get(Uuid::nil()).unwrap();
    assert!(response.requested_metrics.is_empty());
    assert_eq!(response.push_interval_ms, 300_000);
    assert_ne!(response.client_instance_id, node.get(Uuid::nil()).unwrap().client_instance_id);
    node.push(&node.start(ID), &payload(&[], vec![gauge("a", &[], 1.0)])).await.unwrap();
    assert_eq!((node.metric("instances"), node.exported()), (0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn matching_subscriptions_are_merged() {
    let mut node = Fixture::new();
    for (name, selector, interval) in [
        ("a", "client_id=a.*,client_software_name=librdkafka", "9000"),
        ("b", r"client_software_version=2\..*", "8000"),
        ("c", "client_source_address=0:0:0:0:0:0:0:1,client_source_port=5000", "7000"),
        ("d", "client_instance_id=A+Bw", "400000"),
        ("partial", "client_id=ap", "100"),
        ("one of two", "client_id=app,client_source_port=1", "100"),
        ("invalid", "host=a", "100"),
    ] {
        node.configure(name, &[("metrics", name), ("match", selector), ("interval.ms", interval)]);
    }
    let names = |response: &GetTelemetrySubscriptionsResponse| -> Vec<String> {
        response.requested_metrics.iter().map(ToString::to_string).collect()
    };
    let merged = node.get(ID).unwrap();
    assert_eq!(names(&merged), ["a", "b", "c", "d"]);
    assert_eq!(merged.push_interval_ms, 7000);
    node.configure("all", &[("metrics", "x,*")]);
    let all = node.get(ID).unwrap();
    assert_eq!(names(&all), ["*"]);
    assert_ne!(all.subscription_id, merged.subscription_id);
}

#[tokio::test(start_paused = true)]
async fn requests_are_throttled_except_for_the_first_and_the_terminating_push() {
    use ResponseError::{InvalidRequest, ThrottlingQuotaExceeded};
    let mut node = Fixture::subscribed("*");
    let push = node.start(ID);
    assert_eq!(node.get(ID), Err(ThrottlingQuotaExceeded));
    assert_eq!(node.push(&push, &[]).await, Ok(()));
    advance(INTERVAL / 2).await;
    assert_eq!(node.push(&push, &[]).await, Err(ThrottlingQuotaExceeded));
    advance(INTERVAL / 2).await;
    assert_eq!(node.push(&push, &[]).await, Ok(()));
    let last = push.with_terminating(true);
    assert_eq!(node.push(&last, &[]).await, Ok(()));
    assert_eq!(node.push(&last, &[]).await, Err(InvalidRequest));
    assert_eq!(node.metric("pushes_total{result=\"rejected\"}"), 2);

    // Neither another principal nor the next connection inherits that state.
    node.principal = Principal::user("bob");
    assert!(node.get(ID).is_ok());
    node.software = Arc::default();
    assert!(node.get(ID).is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_changed_subscription_sends_the_client_back_to_request_it() {
    let mut node = Fixture::subscribed("a");
    let old = node.start(ID);
    node.configure("main", &[("metrics", "b")]);
    assert_eq!(node.push(&old, &[]).await, Err(ResponseError::UnknownSubscriptionId));
    let new = node.start(ID);
    advance(INTERVAL).await;
    assert_eq!(node.push(&new, &[]).await, Ok(()));

    let other_node = Fixture::subscribed("b");
    assert_eq!(other_node.push(&new, &[]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn invalid_pushes_are_rejected() {
    use ResponseError::*;
    let node = Fixture::subscribed("*");
    let push = node.start(ID);
    let large = payload(&[], vec![gauge(&"a".repeat(1 << 20), &[], 1.0)]);
    let compressed = Codec::from(Compression::Zstd).compress(&large).unwrap().unwrap();
    for (request, bytes, error) in [
        (push.clone().with_client_instance_id(Uuid::nil()), &[][..], InvalidRequest),
        (push.clone().with_compression_type(-1), &[][..], UnsupportedCompressionType),
        (push.clone(), &large[..], TelemetryTooLarge),
        (push.clone().with_compression_type(4), &compressed[..], InvalidRecord),
        (push.clone().with_compression_type(1), &b"not gzip"[..], InvalidRecord),
        (push, &large[..100], InvalidRecord),
    ] {
        assert_eq!(node.push(&request, bytes).await, Err(error));
        advance(INTERVAL).await;
    }
    assert!(node.exported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn requested_metrics_are_exported_with_every_codec_and_deltas_add_up() {
    let node = Fixture::subscribed("org.apache.kafka.producer.");
    let push = node.start(ID);
    let metrics = vec![
        gauge("org.apache.kafka.producer.latency.avg", &[("node.id", "-1")], 2.5),
        counter("org.apache.kafka.producer.send.total", true, 3),
        counter("org.apache.kafka.producer.errors", false, 4),
        gauge("org.apache.kafka.consumer.lag", &[], 1.0),
    ];
    let bytes = payload(&[("client_rack", "a")], metrics);
    for codec in Compression::ALL {
        let compressed = Codec::from(codec).compress(&bytes).unwrap();
        let request = push.clone().with_compression_type(codec.id().cast_signed());
        node.push(&request, compressed.as_ref().unwrap_or(&bytes)).await.unwrap();
        advance(INTERVAL).await;
    }
    let expected = [
        r#"producer_errors_total{ID,client_rack="a"} 4"#,
        r#"producer_latency_avg{ID,client_rack="a",node_id="-1"} 2.5"#,
        r#"producer_send_total{ID,client_rack="a"} 15"#,
    ];
    assert_eq!(node.exported(), expected);
    assert_eq!(node.metric("dropped_samples_total"), 0);
}

#[tokio::test(start_paused = true)]
async fn names_and_labels_cannot_break_the_text_format_or_claim_another_identity() {
    let node = Fixture::subscribed("*");
    let mut histogram = gauge("histogram", &[], 1.0);
    histogram.histogram = histogram.gauge.take();
    let metrics = vec![
        gauge("a 1\nb", &[("k\"", "x\"}\n\\"), ("__name__", "up"), ("principal", "User:bob")], 1.0),
        counter("same.total", false, 1),
        gauge("same.total", &[], 2.0),
        gauge("twice", &[("empty", "")], 3.0),
        gauge("twice", &[], 4.0),
        gauge(&"long".repeat(128), &[], 1.0),
        gauge("wide", &[("k", "v"); 17], 1.0),
        histogram,
    ];
    node.push(&node.start(ID), &payload(&[], metrics)).await.unwrap();
    let expected = [
        r#"a_1_b{ID,k_="x\"}?\\"} 1"#,
        "same_total{ID} 1",
        "same_total_value{ID} 2",
        "twice{ID} 3",
    ];
    assert_eq!(node.exported(), expected);
    assert_eq!(node.metric("dropped_samples_total"), 4);
}

#[tokio::test(start_paused = true)]
async fn samples_expire_after_three_intervals_or_a_minute_after_the_connection() {
    let mut node = Fixture::new();
    node.configure("main", &[("metrics", "*"), ("interval.ms", "100000")]);
    let bytes = payload(&[], vec![gauge("a", &[], 1.0)]);
    for (disconnects, lifetime_s) in [(false, 300), (true, 60)] {
        node.push(&node.start(ID), &bytes).await.unwrap();
        if disconnects {
            node.software = Arc::default();
        }
        assert_eq!(node.metric("series"), 1);
        advance(Duration::from_secs(lifetime_s - 1)).await;
        assert_eq!(node.exported(), ["a{ID} 1"]);
        advance(Duration::from_secs(1)).await;
        assert_eq!((node.metric("instances"), node.metric("series")), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_principal_at_its_limit_loses_only_its_own_series_and_instances() {
    let mut node = Fixture::subscribed("*");
    let budget = Arc::clone(node.budgets.of(Kind::Telemetry));
    budget.set_limit(4 << 20);
    let metrics = (0..=samples::POINTS_MAX).map(|n| gauge(&n.to_string(), &[], 1.0));
    let bytes = payload(&[], metrics.collect());
    node.principal = Principal::user("bob");
    let waiting = node.start(ID);
    node.principal = Principal::user("alice");
    for n in 0..2_000 {
        let push = node.start(Uuid::from_u128(n + 100));
        if n < 3 {
            node.push(&push, &bytes).await.unwrap();
        }
    }
    let series = node.metric("series");
    assert!((1_500..1_536).contains(&series), "{series}");
    assert_eq!(node.metric("dropped_samples_total"), 3 * (samples::POINTS_MAX + 1) - series);
    assert_eq!(node.metric("instances") as u64 + budget.evicted(), 2_001);
    assert!(budget.used() <= budget.limit() / 8 * 7 + 8_192);

    node.principal = Principal::user("bob");
    assert_eq!(node.get(ID).unwrap_err(), ResponseError::ThrottlingQuotaExceeded);
    node.push(&waiting, &payload(&[], vec![gauge("a", &[], 1.0)])).await.unwrap();
    assert_eq!(node.metric("series"), series + 1);
    advance(Duration::from_secs(60)).await;
    assert_eq!((node.metric("instances"), budget.used()), (0, 0));
}

proptest! {
    #[test]
    fn a_damaged_payload_is_rejected_or_renders_one_line_per_series(
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let metrics = vec![gauge("a", &[("k", "v"), ("n", "1")], 1.0), counter("b", true, 1)];
        let mut bytes = payload(&[("rack", "r")], metrics);
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Ok(samples) = Samples::decode(&bytes, |_| true) {
            let (registry, series) = (Registry::new(), samples.len());
            let [client_id, instance_id, principal] = ["c", "i", "p"].map(str::to_owned);
            let identity = samples::Identity { client_id, instance_id, principal };
            registry.on_render(Box::new(move |render| samples.render(&identity, render)));
            let text = registry.render();
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            // The registry adds `ottla_build_info`.
            prop_assert_eq!(lines.count(), series + 1);
        }
    }
}
