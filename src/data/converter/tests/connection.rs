//! Authentication, TLS, the sandbox, and the classes of a registry's errors.

use ottla_core::tls;
use serde_json::json;

use super::{mock::Server, *};

fn number() -> Data {
    Data::new(required(Type::Int32), Value::Int32(1))
}

async fn write(url: &str, settings: Settings<'_>) -> Result<Option<Bytes>> {
    with_registry("Avro", url, settings).serialize("t", &number()).await
}

/// The error of a converter that is created but never used.
fn rejection(settings: Settings<'_>, sandbox: Sandbox) -> String {
    let settings = [&[("schema.registry.url", "http://127.0.0.1:1")], settings].concat();
    match try_create("Avro", &settings, Part::Value, sandbox) {
        Err(Error::Fatal(message)) => message,
        other => panic!("{:?}", other.map(drop)),
    }
}

#[tokio::test]
async fn only_errors_about_one_schema_are_data_errors() {
    for (status, code, expected) in [
        (409, 409, "Data"),
        (422, 42201, "Data"),
        (401, 401, "Fatal"),
        (403, 40301, "Fatal"),
        (422, 42205, "Fatal"),
        (404, 404, "Fatal"),
        (500, 50001, "Retriable"),
        (429, 429, "Retriable"),
    ] {
        let respond =
            move |_: &str, _: &str| (status, json!({"error_code": code, "message": "no"}));
        let server = Server::start(None, respond).await;
        let timeout = if expected == "Retriable" { "150" } else { "30000" };
        let error = write(&server.url, &[("http.read.timeout.ms", timeout)]).await.unwrap_err();
        assert!(format!("{error:?}").starts_with(expected), "{code}: {error:?}");
        assert!(error.to_string().contains("'t-value'"), "{error}");
    }
    let registry = Server::registry(vec![json!({"schemaType": "JSON", "schema": "{}"})]).await;
    let mut converter = with_registry("Avro", &registry.url, &[]);
    for (payload, message) in
        [(&b"{}"[..], "magic byte"), (b"\0\0\0\0\x09", "40403"), (b"\0\0\0\0\x01", "type is JSON")]
    {
        assert_data_error(converter.deserialize("t", Some(payload.into())).await, message);
    }
}

#[tokio::test]
async fn an_unreachable_node_is_retriable_and_the_next_one_is_tried() {
    // The port is bound, but accepts no connection.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let down = format!("http://{}", socket.local_addr().unwrap());
    let result = write(&down, &[("http.read.timeout.ms", "100")]).await;
    assert!(matches!(result, Err(Error::Retriable(_))), "{result:?}");
    let up = Server::registry(Vec::new()).await;
    let written = write(&format!("{down},{}", up.url), &[]).await;
    assert_eq!(written.unwrap().unwrap(), b"\0\0\0\0\x01\x02"[..]);
}

#[tokio::test]
async fn a_schema_with_transforming_rules_fails_the_task() {
    let rules = json!({"domainRules": [{"kind": "TRANSFORM", "type": "ENCRYPT"}]});
    let registry = Server::registry(vec![json!({"schema": "\"int\"", "ruleSet": rules})]).await;
    let mut converter = with_registry("Avro", &registry.url, &[]);
    let result = converter.deserialize("t", Some(b"\0\0\0\0\x01\x02"[..].into())).await;
    assert!(matches!(result, Err(Error::Fatal(text)) if text.contains("rules")));
}

#[tokio::test]
async fn credentials_reach_the_registry() {
    let issuer = Server::start(None, |head, body| {
        let is_known =
            head.contains("Basic YTpi") && body == "grant_type=client_credentials&scope=s";
        if is_known { (200, json!({"access_token": "issued"})) } else { (401, json!({})) }
    });
    let (issuer, registry) = (issuer.await, Server::registry(Vec::new()).await);
    let oauth = |secret| {
        vec![
            ("bearer.auth.credentials.source", "OAUTHBEARER"),
            ("bearer.auth.issuer.endpoint.url", &*issuer.url),
            ("bearer.auth.client.id", "a"),
            ("bearer.auth.client.secret", secret),
            ("bearer.auth.scope", "s"),
        ]
    };
    for (settings, header) in [
        (vec![("basic.auth.user.info", "a:b")], "authorization: Basic YTpi"),
        (vec![("bearer.auth.token", "fixed")], "authorization: Bearer fixed"),
        (vec![("bearer.auth.logical.cluster", "c")], "target-sr-cluster: c"),
        (oauth("b"), "authorization: Bearer issued"),
    ] {
        let mut converter = with_registry("Avro", &registry.url, &settings);
        for topic in ["one", "two"] {
            converter.serialize(topic, &number()).await.unwrap();
            assert!(registry.requests.lock().pop().unwrap().contains(header), "{header}");
        }
    }
    assert_eq!(issuer.requests.lock().len(), 1);
    let result = write(&registry.url, &oauth("hunter2")).await;
    assert!(
        matches!(result, Err(Error::Fatal(text)) if text.contains("401") && !text.contains("hunter2"))
    );
}

#[tokio::test]
async fn tls_verifies_the_registry() {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (certificate, key) = (identity.cert.pem(), identity.signing_key.serialize_pem());
    let settings = [("ssl.keystore.certificate.chain", &*certificate), ("ssl.keystore.key", &key)];
    let tls = tls::server_config(&settings.into_iter().collect()).unwrap().config;
    let server = Server::start(Some(tls.into()), |_, _| (200, json!({"id": 1}))).await;
    let trusted = [("schema.registry.ssl.truststore.certificates", &*certificate)];
    assert!(write(&server.url, &trusted).await.is_ok());
    assert!(matches!(write(&server.url, &[]).await, Err(Error::Fatal(_))));
}

#[test]
fn unsafe_and_unsupported_settings_are_rejected() {
    let no_hosts = Sandbox { hosts: Some(Vec::new()), ..Sandbox::default() };
    assert!(rejection(&[], no_hosts).contains("ottla.connect.allowed.hosts"));
    let file = tempfile::NamedTempFile::new().unwrap();
    for (key, value, message) in [
        (
            "schema.registry.ssl.truststore.location",
            file.path().to_str().unwrap(),
            "allowed.directories",
        ),
        ("schema.registry.url", "http://a:hunter2@127.0.0.1:1", "may not contain credentials"),
        ("basic.auth.user.info", "hunter2", "USER:PASSWORD"),
        ("basic.auth.credentials.source", "USER_INFO", "requires basic.auth.user.info"),
        ("value.subject.name.strategy", "com.example.Custom", "must be one of"),
        ("rule.executors", "encrypt", "not supported"),
    ] {
        let error = rejection(&[(key, value)], Sandbox::default());
        assert!(error.contains(message) && !error.contains("hunter2"), "{error}");
    }
}
