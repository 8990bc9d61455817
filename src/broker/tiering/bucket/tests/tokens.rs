//! Each source of credentials, against a mock of its service. Every test names that mock's endpoint,
//! so that none can reach a metadata address.

use std::fs;

use jiff::{SignedDuration, Timestamp};
use ottla_core::tls::FileValues;
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

use super::{mock::*, *};

const S3: &str = "s3://b/p?region=r1&";
const AZURE: &str = "az://a/b/p?";
const GOOGLE: &str = "gs://b/p?";

/// A store, a token service, and a directory for files.
struct World {
    store: Mock,
    endpoint: String,
    service: Mock,
    url: String,
    files: TempDir,
}

type Variables = Vec<(&'static str, String)>;

impl World {
    async fn start() -> Self {
        let ((store, endpoint), (service, url)) = (Mock::start().await, Mock::start().await);
        Self { store, endpoint, service, url, files: tempfile::tempdir().unwrap() }
    }

    fn file(&self, name: &str, text: impl ToString) -> String {
        let path = self.files.path().join(name);
        fs::write(&path, text.to_string()).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn settings(&self, location: &str, keys: &[(&str, &str)], variables: &Variables) -> Store {
        let variables = Vec::from_iter(variables.iter().map(|(name, value)| (*name, &**value)));
        store(&format!("{location}endpoint={}", self.endpoint), keys, &variables).unwrap()
    }

    fn open(&self, location: &str, source: &str, variables: &Variables) -> SharedBucket {
        self.settings(location, &[("credentials", source)], variables).open().unwrap()
    }

    /// The signature of a write.
    async fn signature(&self, bucket: &SharedBucket) -> Result<String, BucketError> {
        bucket.put("k", body("x"), Condition::Absent).await?;
        Ok(self.store.last_header("authorization").unwrap())
    }

    fn web_identity(&self) -> Variables {
        vec![
            ("AWS_WEB_IDENTITY_TOKEN_FILE", self.file("token", "jwt\n")),
            ("AWS_ROLE_ARN", "arn:own".into()),
            ("AWS_ENDPOINT_URL_STS", self.url.clone()),
        ]
    }

    fn application(&self, proof: (&'static str, String)) -> Variables {
        let (client, tenant) = (("AZURE_CLIENT_ID", "c".into()), ("AZURE_TENANT_ID", "t".into()));
        vec![proof, client, tenant, ("AZURE_AUTHORITY_HOST", self.url.clone())]
    }

    fn external_account(&self, name: &str, source: serde_json::Value, acts_as: bool) -> Variables {
        let account = json!({
            "type": "external_account", "audience": "pool", "subject_token_type": "urn:jwt",
            "token_url": format!("{}/v1/token", self.url), "credential_source": source,
            "service_account_impersonation_url": acts_as.then(|| format!("{}/act", self.url)),
        });
        vec![("GOOGLE_APPLICATION_CREDENTIALS", self.file(name, account))]
    }

    /// Every source with a token service: its store, its name in `ottla.remote.credentials`, its
    /// variables, its service's name, and the parts of its requests.
    fn sources(&self) -> Vec<(&'static str, &'static str, Variables, &'static str, &'static str)> {
        let (url, token) = (|name| (name, self.url.clone()), self.file("token", "jwt\n"));
        let container = url("AWS_CONTAINER_CREDENTIALS_FULL_URI");
        let by_value = vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "Basic v".into())];
        let by_file = [&by_value[..], &[("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.clone())]];
        let ec2 = vec![url("AWS_EC2_METADATA_SERVICE_ENDPOINT")];
        let federated = self.application(("AZURE_FEDERATED_TOKEN_FILE", token.clone()));
        let secret = self.application(("AZURE_CLIENT_SECRET", "s&1".into()));
        let managed = vec![url("IDENTITY_ENDPOINT"), ("IDENTITY_HEADER", "h".into())];
        let gce = vec![("GCE_METADATA_HOST", self.url.replace("http://", ""))];
        let user = json!({
            "type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "r",
            "token_uri": self.url,
        });
        let user = vec![("GOOGLE_APPLICATION_CREDENTIALS", self.file("user", user))];
        let from_file = self.external_account("a", json!({"file": token}), false);
        let format = json!({"type": "json", "subject_token_field_name": "access_token"});
        let source = json!({"url": self.url, "headers": {"Metadata": "True"}, "format": format});
        let from_url = self.external_account("b", source, true);
        let (own, host) = ("environment", "instance");
        vec![
            (S3, own, self.web_identity(), "AWS STS", "RoleArn=arn%3Aown WebIdentityToken=jwt;"),
            (S3, host, by_file.concat(), "container's", "authorization=jwt;"),
            (S3, host, by_value, "container's", "authorization=Basic"),
            (
                S3,
                host,
                ec2,
                "EC2",
                "/latest/api/token credentials/role ec2-metadata-token=session;",
            ),
            (AZURE, own, federated, "Entra ID", "/t/oauth2/v2.0/token client_assertion=jwt;"),
            (AZURE, own, secret, "Entra ID", "client_id=c client_secret=s%261;"),
            (AZURE, host, managed, "managed identity", "metadata=true; x-identity-header=h;"),
            (GOOGLE, host, gce, "metadata server", "default/token metadata-flavor=Google;"),
            (GOOGLE, own, user, "Google OAuth", "refresh_token=r;"),
            (GOOGLE, own, from_file, "Google STS", "/v1/token subject_token=jwt&audience=pool"),
            (GOOGLE, own, from_url, "token source", "metadata=True; subject_token=one& /act 3600s"),
        ]
    }

    /// Makes the service issue the token `name`, in the format of the service that a request is for.
    fn issue(&self, name: &'static str, seconds: i64) {
        self.service.handle(move |request| {
            let at = Timestamp::now() + SignedDuration::from_secs(seconds);
            let expiry = format!("{at:.0}").replace('Z', ".5Z");
            let is_aws = header(request, "authorization").or(header(request, "x-aws-ec2-metadata-token"));
            let text = match request.uri().path() {
                "/latest/api/token" => "session".to_owned(),
                "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
                "/act" => json!({"accessToken": name, "expireTime": expiry}).to_string(),
                _ if request.body().starts_with("Action=") => format!(
                    "<Response><Result><Credentials>\n<SessionToken>\n {name}-session\n</SessionToken>\
                     <SecretAccessKey>s</SecretAccessKey><Expiration>{expiry}</Expiration>\
                     <AccessKeyId>{name}</AccessKeyId></Credentials></Result></Response>"
                ),
                _ if is_aws.is_some() => json!({
                    "AccessKeyId": name, "SecretAccessKey": "s", "Token": "t", "Expiration": expiry,
                })
                .to_string(),
                _ if header(request, "x-identity-header").is_some() => {
                    json!({"access_token": name, "expires_on": at.as_second().to_string()}).to_string()
                }
                _ => json!({"access_token": name, "expires_in": seconds}).to_string(),
            };
            respond(200, &[], &text)
        });
    }
}

/// The mock's requests as text.
fn transcript(mock: &Mock) -> String {
    let describe = |request: &Seen| {
        let header = |name: &axum::http::HeaderName| {
            format!("{name}={};", header(request, name.as_str()).unwrap())
        };
        let headers: String = request.headers().keys().map(header).collect();
        format!("{} {headers} {};\n", request.uri(), request.body())
    };
    mock.requests.lock().iter().map(describe).collect()
}

/// The clock runs during requests, because a paused one would skip to their timeouts.
async fn advance(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn every_token_is_renewed_early_and_used_until_it_expires() {
    let world = World::start().await;
    for (location, source, variables, name, parts) in world.sources() {
        let bucket = world.open(location, source, &variables);
        world.issue("one", 3_600);
        assert_mentions(&world.signature(&bucket).await.unwrap(), &["one"]);
        assert_mentions(&transcript(&world.service), &Vec::from_iter(parts.split(' ')));

        world.issue("two", 290);
        advance(3_000).await;
        assert_mentions(&world.signature(&bucket).await.unwrap(), &["one"]);
        advance(310).await;
        assert_mentions(&world.signature(&bucket).await.unwrap(), &["two"]);

        world.service.reply(503, "");
        advance(200).await;
        for _ in 0..2 {
            assert_mentions(&world.signature(&bucket).await.unwrap(), &["two"]);
        }
        assert_eq!(world.service.count(), 1, "{name}");
        advance(100).await;
        let error = world.signature(&bucket).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unavailable, "{error}");
        assert_mentions(&error, &["cannot get credentials", name, "returned 503"]);

        world.issue("three", 3_600);
        advance(1).await;
        assert_mentions(&world.signature(&bucket).await.unwrap(), &["three"]);
    }
}

#[tokio::test]
async fn an_error_of_a_token_service_is_never_taken_for_the_stores() {
    use ErrorKind::{Denied, Unavailable};
    let world = World::start().await;
    let entra = json!({"error": "invalid_client", "error_description": "AADSTS700213: hunter2"});
    let xml = |code| failure(400, code).into_body();
    for (status, text, code, expected) in [
        (400, entra.to_string(), "AADSTS700213", Denied),
        (400, json!({"error": "invalid_grant"}).to_string(), "invalid_grant", Denied),
        (
            403,
            json!({"error": {"status": "PERMISSION_DENIED"}}).to_string(),
            "PERMISSION_DENIED",
            Denied,
        ),
        (404, xml("NoSuchKey"), "NoSuchKey", Denied),
        (412, xml("PreconditionFailed"), "PreconditionFailed", Denied),
        (400, xml("Throttling"), "Throttling", Unavailable),
    ] {
        world.service.reply(status, text);
        for (location, source, variables, name, _) in world.sources() {
            let bucket = world.open(location, source, &variables);
            let put = world.signature(&bucket).await.unwrap_err();
            for error in [put, bucket.delete("k").await.unwrap_err()] {
                assert_eq!((error.kind, error.code.as_deref()), (expected, Some(code)), "{error}");
                assert_mentions(&error, &[name, &format!("returned {status} ({code})")]);
                assert!(!error.message.contains("hunter2"), "{error}");
            }
        }
    }
    world.service.reply(200, json!({"access_token": "a\nb", "expires_in": 1}));
    let bucket = world.open(AZURE, "instance", &vec![("IDENTITY_ENDPOINT", world.url.clone())]);
    assert_mentions(&world.signature(&bucket).await.unwrap_err(), &["returned no valid token"]);
    assert_eq!(world.store.count(), 0);
}

#[tokio::test]
async fn a_key_or_a_role_assumes_the_role_in_the_url() {
    let world = World::start().await;
    let location = format!("{S3}role_arn=arn:other&external_id=a%2Bb&");
    let variables = world.web_identity();
    for (keys, signer) in
        [(KEYS, "Credential=id/"), (&[("credentials", "environment")][..], "Credential=one/")]
    {
        world.issue("one", 3_600);
        let bucket = world.settings(&location, keys, &variables).open().unwrap();
        assert_mentions(&world.signature(&bucket).await.unwrap(), &["Credential=one/", "/r1/s3/"]);
        assert_eq!(world.store.last_header("x-amz-security-token").unwrap(), "one-session");
        let request = world.service.request(world.service.count() - 1);
        assert_mentions(request.body(), &["Action=AssumeRole&", "arn%3Aother", "ExternalId=a%2Bb"]);
        assert_mentions(&header(&request, "authorization").unwrap(), &[signer, "/r1/sts/"]);
    }
}

#[tokio::test]
async fn a_rotated_key_is_read_again_and_a_broken_file_keeps_the_last() {
    let world = World::start().await;
    let mut files = FileValues::default();
    for name in ["access.key.id", "access.key"] {
        let path = world.file(name, "");
        files.insert(&format!("ottla.remote.{name}"), vec![path.clone().into()], move || {
            fs::read_to_string(&path)
        });
    }
    let bucket = world.settings(S3, KEYS, &vec![]).reloading(&files).open().unwrap();
    for (id, expected) in
        [("", "id"), ("second\n", "second"), ("a b", "second"), ("third", "third")]
    {
        world.file("access.key.id", id);
        world.file("access.key", "new");
        advance(10).await;
        assert_mentions(
            &world.signature(&bucket).await.unwrap(),
            &[&format!("Credential={expected}/")],
        );
    }
    let only_id = files.select(|key| key.ends_with(".id").then_some(key));
    let bucket = world.settings(S3, KEYS, &vec![]).reloading(&only_id).open().unwrap();
    advance(10).await;
    assert_mentions(&world.signature(&bucket).await.unwrap(), &["Credential=id/"]);

    // Azure's signature names no key, so it is computed again.
    let bucket = world.settings(AZURE, &[("access.key", "b2xk")], &vec![]).reloading(&files);
    let bucket = bucket.open().unwrap();
    world.file("access.key", "bmV3");
    advance(10).await;
    let signature = world.signature(&bucket).await.unwrap();
    let request = world.store.request(world.store.count() - 1);
    let date = header(&request, "date").unwrap();
    let version = header(&request, "x-ms-version").unwrap();
    let text = format!(
        "PUT\n\n\n1\n\n\n{date}\n\n\n*\n\n\nx-ms-blob-type:BlockBlob\nx-ms-version:{version}\n/a/b/p/k"
    );
    let mac =
        ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, b"new"), text.as_bytes());
    let mac = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, mac);
    assert_eq!(signature, format!("SharedKey a:{mac}"));
}

#[tokio::test]
async fn a_proxy_is_opt_in_and_gets_no_request_for_a_metadata_service() {
    let (world, (proxy, url)) = (World::start().await, Mock::start().await);
    let password = ("http_proxy", url.replace("://", "://u:hunter2@"));
    let ec2 = vec![("AWS_EC2_METADATA_SERVICE_ENDPOINT", world.url.clone()), password.clone()];
    let excepted = [&ec2[..], &[("NO_PROXY", "other.invalid, 127.0.0.0/8".into())]].concat();
    let (named, environment) = (format!("{S3}proxy={url}&"), format!("{S3}proxy=environment&"));
    for (location, variables, proxied) in [
        (S3, &ec2, 0),
        (&*named, &excepted, 0),
        (&*environment, &excepted, 0),
        (&*named, &ec2, 1),
        (&*environment, &ec2, 1),
    ] {
        proxy.reply(200, "");
        world.issue("one", 3_600);
        let bucket = world.open(location, "instance", variables);
        bucket.put("k", body("x"), Condition::Absent).await.unwrap();
        assert_eq!((proxy.count(), world.service.count()), (proxied, 3), "{location}");
    }
    assert_eq!(proxy.request(0).uri().to_string(), format!("{}/b/p/k", world.endpoint));
    assert_eq!(proxy.last_header("proxy-authorization").unwrap(), "Basic dTpodW50ZXIy");

    proxy.reply(407, "");
    let variables = [world.web_identity(), vec![password]].concat();
    let error =
        world.signature(&world.open(&environment, "environment", &variables)).await.unwrap_err();
    assert_mentions(&error, &["AWS STS", "407"]);
    assert!(!error.message.contains("hunter2"), "{error}");
}

/// Puts TLS in front of a mock. Returns its URL and its certificate.
async fn with_tls(url: &str) -> (String, String) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let config =
        rustls::ServerConfig::builder_with_provider(ottla_core::tls::crypto_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![made.cert.der().clone()], key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (listener, mock) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), url.replace("http://", ""));
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut outer) = acceptor.accept(stream).await else { continue };
            let mut inner = TcpStream::connect(&mock).await.unwrap();
            tokio::spawn(
                async move { tokio::io::copy_bidirectional(&mut outer, &mut inner).await },
            );
        }
    });
    (url, made.cert.pem())
}

#[tokio::test]
async fn a_token_service_may_have_the_systems_ca_and_the_store_only_its_own() {
    let mut world = World::start().await;
    let (store, service) = (with_tls(&world.endpoint).await, with_tls(&world.url).await);
    (world.endpoint, world.url) = (store.0, service.0);
    let (own, other) = (world.file("own", &store.1), world.file("other", &service.1));
    let both = world.file("both", store.1 + &service.1);
    world.issue("one", 3_600);
    for (ca, system, failure) in [
        (&own, &other, None),
        (&both, &own, None),
        (&own, &own, Some("no response from AWS STS")),
        (&other, &both, Some("in the object store: cannot connect")),
    ] {
        let keys = [("credentials", "environment")];
        let mut store = world.settings(&format!("{S3}ca={ca}&"), &keys, &world.web_identity());
        store.credentials.system_ca = Some(system.clone());
        match (world.signature(&store.open().unwrap()).await, failure) {
            (Err(error), Some(failure)) => assert_mentions(&error, &[failure]),
            (result, _) => assert_eq!(result.is_ok(), failure.is_none(), "{result:?}"),
        }
    }
}
