//! Records over HTTP: the API of Confluent's REST Proxy, range reads and tails.
//!
//! Invariants:
//! - Every Kafka request is sent as the HTTP caller, so the broker applies its ACLs and quotas.
//! - Request bodies and records are parsed, encoded and decoded on the blocking pool.
//!
//! Reference: Confluent's "API Reference for Confluent REST Proxy".

mod admin;
mod call;
mod consumers;
mod encode;
mod failure;
mod framing;
mod memory;
mod produce_batch;
mod produce_stream;
mod produce_v2;
mod produce_v3;
mod range;
mod reader;
mod render;
mod sessions;
mod slots;
mod tail;
mod text;
mod topics;

use std::sync::Arc;

use axum::{
    extract::Request,
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
    routing::MethodFilter,
};
use futures::future::BoxFuture;
use ottla_core::http::{Access, Guard, Routes};
use tokio::sync::watch;

use crate::{catalog::Catalog, warnings::Warnings};
use call::{Call, Reply};
use consumers::Instances;
pub(crate) use encode::STRUCTURED_BYTES;
pub(crate) use failure::TOO_MANY_REQUESTS;
pub(crate) use render::DECODED_BYTES;
use sessions::Sessions;
use slots::Slots;

/// The concurrent range reads of a node, and of one principal.
const READS: usize = 128;
const READS_PER_PRINCIPAL: usize = 64;
/// The concurrent tails of a node, and of one principal.
const TAILS: usize = 128;
const TAILS_PER_PRINCIPAL: usize = 32;
/// The open produce streams of a node, and of one principal.
const STREAMS: usize = 512;
const STREAMS_PER_PRINCIPAL: usize = 256;

/// The state that all requests share.
struct Gateway {
    catalog: Catalog,
    sessions: Sessions,
    reads: Slots,
    tails: Slots,
    streams: Slots,
    instances: Arc<Instances>,
    is_encrypted: bool,
    stopping: watch::Receiver<bool>,
}

type Handler = fn(Call) -> BoxFuture<'static, Reply>;

macro_rules! table {
    ($($method:ident $path:literal $handler:path;)*) => {
        &[$((MethodFilter::$method, $path, |call| Box::pin($handler(call)))),*]
    };
}

const TABLE: &[(MethodFilter, &str, Handler)] = table! {
    GET "/topics" topics::list;
    GET "/topics/{topic}" topics::describe;
    POST "/topics/{topic}" produce_v2::produce;
    GET "/topics/{topic}/tail" tail::start;
    GET "/topics/{topic}/partitions" topics::partitions;
    GET "/topics/{topic}/partitions/{partition}" topics::partition;
    POST "/topics/{topic}/partitions/{partition}" produce_v2::produce;
    GET "/topics/{topic}/partitions/{partition}/offsets" topics::offsets;
    GET "/topics/{topic}/partitions/{partition}/records" range::read;
    GET "/brokers" topics::brokers;
    POST "/consumers/{group}" consumers::create;
    DELETE "/consumers/{group}/instances/{instance}" consumers::delete;
    POST "/consumers/{group}/instances/{instance}/subscription" consumers::subscribe;
    GET "/consumers/{group}/instances/{instance}/subscription" consumers::subscription;
    DELETE "/consumers/{group}/instances/{instance}/subscription" consumers::unsubscribe;
    POST "/consumers/{group}/instances/{instance}/assignments" consumers::assign;
    GET "/consumers/{group}/instances/{instance}/assignments" consumers::assignments;
    POST "/consumers/{group}/instances/{instance}/positions" consumers::seek;
    POST "/consumers/{group}/instances/{instance}/positions/beginning" consumers::seek_to_beginning;
    POST "/consumers/{group}/instances/{instance}/positions/end" consumers::seek_to_end;
    POST "/consumers/{group}/instances/{instance}/offsets" consumers::commit;
    GET "/consumers/{group}/instances/{instance}/offsets" consumers::committed;
    GET "/consumers/{group}/instances/{instance}/records" consumers::records;
};

/// The routes under `/v3/clusters`.
const VERSION_3: &[(MethodFilter, &str, Handler)] = table! {
    GET "" admin::clusters;
    GET "/{cluster}" admin::cluster;
    GET "/{cluster}/brokers" admin::brokers;
    GET "/{cluster}/brokers/{broker}" admin::brokers;
    GET "/{cluster}/brokers/{broker}/partition-replicas" admin::topics::broker_replicas;
    GET "/{cluster}/topics" admin::topics::list;
    POST "/{cluster}/topics" admin::topics::create;
    GET "/{cluster}/topics/{topic}" admin::topics::get;
    PATCH "/{cluster}/topics/{topic}" admin::topics::add_partitions;
    DELETE "/{cluster}/topics/{topic}" admin::topics::delete;
    POST "/{cluster}/topics/{topic}/records" produce_v3::produce;
    POST "/{cluster}/topics/{topic}/records:batch" produce_batch::produce;
    GET "/{cluster}/topics/{topic}/partitions" admin::topics::partitions;
    GET "/{cluster}/topics/{topic}/partitions/{partition}" admin::topics::partitions;
    GET "/{cluster}/topics/{topic}/partitions/{partition}/replicas" admin::topics::replicas;
    GET "/{cluster}/topics/{topic}/partitions/{partition}/replicas/{broker}" admin::topics::replicas;
    GET "/{cluster}/topics/-/partitions/-/reassignment" admin::topics::reassignments;
    GET "/{cluster}/topics/{topic}/partitions/-/reassignment" admin::topics::reassignments;
    GET "/{cluster}/topics/{topic}/partitions/{partition}/reassignment" admin::topics::reassignments;
    GET "/{cluster}/broker-configs" admin::configs::get;
    POST "/{cluster}/broker-configs:alter" admin::configs::alter;
    GET "/{cluster}/broker-configs/{name}" admin::configs::get;
    PUT "/{cluster}/broker-configs/{name}" admin::configs::set;
    DELETE "/{cluster}/broker-configs/{name}" admin::configs::reset;
    GET "/{cluster}/brokers/{broker}/configs" admin::configs::get;
    POST "/{cluster}/brokers/{broker}/configs:alter" admin::configs::alter;
    GET "/{cluster}/brokers/{broker}/configs/{name}" admin::configs::get;
    PUT "/{cluster}/brokers/{broker}/configs/{name}" admin::configs::set;
    DELETE "/{cluster}/brokers/{broker}/configs/{name}" admin::configs::reset;
    GET "/{cluster}/topics/{topic}/configs" admin::configs::get;
    POST "/{cluster}/topics/{topic}/configs:alter" admin::configs::alter;
    GET "/{cluster}/topics/{topic}/configs/{name}" admin::configs::get;
    PUT "/{cluster}/topics/{topic}/configs/{name}" admin::configs::set;
    DELETE "/{cluster}/topics/{topic}/configs/{name}" admin::configs::reset;
    GET "/{cluster}/brokers/-/configs" admin::configs::of_all_brokers;
    GET "/{cluster}/topics/-/configs" admin::configs::of_all_topics;
    GET "/{cluster}/consumer-groups" admin::groups::list;
    GET "/{cluster}/consumer-groups/{group}" admin::groups::get;
    GET "/{cluster}/consumer-groups/{group}/consumers" admin::groups::consumers;
    GET "/{cluster}/consumer-groups/{group}/consumers/{consumer}" admin::groups::consumers;
    GET "/{cluster}/consumer-groups/{group}/consumers/{consumer}/assignments" admin::groups::assignments;
    GET "/{cluster}/consumer-groups/{group}/consumers/{consumer}/assignments/{topic}/partitions/{partition}" admin::groups::assignments;
    GET "/{cluster}/consumer-groups/{group}/lags" admin::groups::lags;
    GET "/{cluster}/consumer-groups/{group}/lags/{topic}/partitions/{partition}" admin::groups::lags;
    GET "/{cluster}/consumer-groups/{group}/lag-summary" admin::groups::lag_summary;
};

/// Adds the routes for records. Tails and streams end when `stopping` becomes true. The future closes
/// the consumer instances, and is awaited after the last request.
pub(crate) fn add_routes<G: Guard<Right = ()>>(
    mut routes: Routes<G>,
    catalog: Catalog,
    is_encrypted: bool,
    stopping: watch::Receiver<bool>,
) -> (Routes<G>, impl Future<Output = ()> + use<G>) {
    let gateway = Arc::new(Gateway {
        sessions: Sessions::new(Arc::clone(catalog.host())),
        reads: Slots::new("reads", READS, READS_PER_PRINCIPAL),
        tails: Slots::new("tails", TAILS, TAILS_PER_PRINCIPAL),
        streams: Slots::new("produce streams", STREAMS, STREAMS_PER_PRINCIPAL),
        instances: Instances::start(),
        catalog,
        is_encrypted,
        stopping,
    });
    let tables = [("", TABLE), ("/v3/clusters", VERSION_3), ("/kafka/v3/clusters", VERSION_3)];
    for (prefix, table) in tables {
        for &(method, path, handler) in table {
            for path in [format!("{prefix}{path}"), format!("{prefix}{path}/")] {
                let gateway = Arc::clone(&gateway);
                let handler =
                    move |request: Request| respond(handler, Arc::clone(&gateway), request);
                routes = routes.route(method, &path, Access::Needs(()), handler);
            }
        }
    }
    (routes, async move { gateway.instances.close_all().await })
}

async fn respond(handler: Handler, gateway: Arc<Gateway>, request: Request) -> Response {
    let warnings = Warnings::default();
    let reply = async { handler(Call::new(gateway, request, warnings.clone()).await?).await };
    let mut response = reply.await.unwrap_or_else(|error| {
        let json = [(header::CONTENT_TYPE, HeaderValue::from_static(call::JSON))];
        (json, error).into_response()
    });
    warnings.attach(&mut response);
    let headers = response.headers_mut();
    // Records are user input, which a browser must neither take for a page nor store.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use bytes::Bytes;
    use ottla_core::{base::Offset, protocol::batch::Record, security::Principal};
    use ottla_schema::{
        format::{Format, Schema},
        wire::{self, SchemaId::Id},
    };
    use serde_json::{Value, json};

    use super::{
        render::{Renderer, Schemas, View, without_excess},
        sessions::Sessions,
        slots::Slots,
        tail::Cursor,
        text::{compact_json, format_time, parse_time},
    };
    use crate::tests::support::{FakeHost, caller};

    #[test]
    fn compact_json_keeps_strings_numbers_and_order() {
        let json = "{ \"z\" : \"a \\\" b\\\\\" ,\r\n\t\"a\": [ 1.10, 123456789012345678901234 ] }";
        assert_eq!(compact_json(json), r#"{"z":"a \" b\\","a":[1.10,123456789012345678901234]}"#);
    }

    #[test]
    fn times_follow_rfc_3339() {
        let noon = 1_769_860_800_000;
        for (text, expected) in [
            ("2026-01-31T12:00:00Z", noon),
            ("2026-01-31t13:30:00.5+01:30", noon + 500),
            ("2026-01-31T11:00:00.123456789-01:00", noon + 123),
        ] {
            assert_eq!(parse_time(text), Some(expected), "{text}");
        }
        assert_eq!(format_time(noon + 5).unwrap(), "2026-01-31T12:00:00.005Z");
        for time in ["12:00:00", "24:00:00Z", "12:00Z", "12:00:00.Z", "12:00:00+9999:00", "é:0:0Zé"]
        {
            assert_eq!(parse_time(&format!("2026-01-31T{time}")), None, "{time}");
        }
        for date in ["2026-02-30", "1969-12-31", "60000-01-01", ""] {
            assert_eq!(parse_time(&format!("{date}T12:00:00Z")), None, "{date}");
        }
    }

    #[test]
    fn an_event_id_parses_to_itself() {
        assert_eq!(Cursor::parse("id/0:5,2:0").unwrap().to_string(), "id/0:5,2:0");
        for text in ["", "id", "id/", "id/0", "id/0:x", "id/0:1,"] {
            assert_eq!(Cursor::parse(text), None, "{text}");
        }
    }

    #[test]
    fn slots_are_bounded_for_each_principal_and_in_total() {
        let slots = Slots::new("tails", 3, 2);
        let take = |name| slots.take(&Principal::user(name));
        let mut held = vec![take("a").unwrap(), take("a").unwrap()];
        assert!(take("a").unwrap_err().message.starts_with("User:a has 2"));
        held.push(take("b").unwrap());
        assert!(take("c").unwrap_err().message.starts_with("This node has 3"));
        held.remove(0);
        take("a").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_are_separate_bounded_and_expire() {
        let sessions = Sessions::new(Arc::new(FakeHost::default()));
        let of = |name: &str| {
            let mut caller = caller();
            caller.identity.principal = Principal::user(name);
            Arc::downgrade(&sessions.of(&caller).unwrap())
        };
        let first = of("first");
        assert!(first.ptr_eq(&of("first")));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let others: Vec<_> = (0..128).map(|number| of(&number.to_string())).collect();
        assert_eq!(first.strong_count(), 0);
        assert!(others.iter().all(|other| other.strong_count() == 1));
        tokio::time::sleep(Duration::from_secs(80)).await;
        assert!(others.iter().all(|other| other.strong_count() == 0));
    }

    fn render(view: View, value: &[u8]) -> Value {
        let schema = Arc::new(Schema::parse(Format::Avro, r#""int""#, &[]).unwrap());
        let schemas = Schemas::from([(Id(1), Ok((1, schema))), (Id(2), Err("denied".to_owned()))]);
        let record = without_excess(Record {
            offset: Offset(7),
            offset_delta: 0,
            timestamp_ms: 9,
            key: None,
            value: Some(Bytes::copy_from_slice(value)),
            headers: Default::default(),
            size_bytes: value.len(),
        });
        let line =
            Renderer { topic: "t".into(), key: view, value: view }.render(3, &record, &schemas);
        assert!(!line.contains(['\n', '\r']), "{line}");
        serde_json::from_str(&line).unwrap()
    }

    #[test]
    fn each_view_renders_one_line() {
        let expected = json!({
            "topic": "t", "partition": 3, "offset": 7, "timestamp": 9,
            "key": null, "value": "YQ==", "headers": [],
        });
        assert_eq!(render(View::Binary, b"a"), expected);
        assert_eq!(render(View::Text, b"a\n\ndata: b")["value"], "a\n\ndata: b");
        assert_eq!(render(View::Json, b"{\r\n\"a\": 1}\n")["value"], json!({ "a": 1 }));
        let decoded = render(View::Schema, &wire::join(1, &[4]));
        assert_eq!((&decoded["value"], &decoded["value_schema_id"]), (&json!(2), &json!(1)));
    }

    #[test]
    fn a_record_that_does_not_fit_is_reported() {
        for (view, value, cause) in [
            (View::Text, &b"\xff"[..], "not UTF-8"),
            (View::Json, br#"1,"offset":8"#, "not JSON"),
            (View::Schema, b"text", "zero byte"),
            (View::Schema, &wire::join(1, &[]), ""),
            (View::Schema, &wire::join(2, &[4]), "denied"),
        ] {
            let record = render(view, value);
            assert!(record["value_error"].as_str().unwrap().contains(cause), "{record}");
            assert_eq!(record["value_base64"], render(View::Binary, value)["value"]);
        }
        let large = render(View::Binary, &vec![0; 9 << 20]);
        assert!(large["error"].is_string() && large.get("value").is_none());
    }
}
