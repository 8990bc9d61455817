//! A broker and an HTTP server that record what a client sends, and that can misbehave.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    messages::{api_versions_response::ApiVersion, *},
    protocol::{Decodable as _, Encodable as _},
};
use ottla_client::Stream;
use ottla_core::{
    protocol::ResponseError,
    security::scram::{ClientFirst, ScramCredential, ScramHash, ServerExchange},
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

pub(super) const SCRAM_PASSWORD: &str = "pencil";

/// A server's `ssl.*` settings, if it uses TLS.
type Tls<'a> = Option<&'a [(&'a str, &'a str)]>;

/// Serves each connection with `serve` until the test ends.
async fn listen<F: Future<Output = io::Result<()>> + Send>(
    tls: Tls<'_>,
    serve: impl Fn(Box<dyn Stream>) -> F + Clone + Send + 'static,
) -> SocketAddr {
    let acceptor = tls.map(|settings| {
        let tls = ottla_core::tls::server_config(&settings.iter().copied().collect());
        TlsAcceptor::from(tls.unwrap().config)
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, serve) = (acceptor.clone(), serve.clone());
            tokio::spawn(async move {
                stream.set_nodelay(true)?;
                let stream: Box<dyn Stream> = match acceptor {
                    Some(acceptor) => Box::new(acceptor.accept(stream).await?),
                    None => Box::new(stream),
                };
                serve(stream).await
            });
        }
    });
    address
}

#[derive(Default)]
pub(super) struct BrokerState {
    pub(super) requests: Vec<ApiKey>,
    /// The user or the token of each login.
    pub(super) logins: Vec<String>,
    pub(super) rejected_token: Option<String>,
    pub(super) forges_signature: bool,
    pub(super) session_lifetime_ms: i64,
    pub(super) throttle_time_ms: i32,
}

/// Accepts SCRAM-SHA-512 and OAUTHBEARER, and lists no brokers.
pub(super) struct MockBroker {
    pub(super) address: SocketAddr,
    pub(super) state: Arc<Mutex<BrokerState>>,
}

impl MockBroker {
    pub(super) async fn start(tls: Tls<'_>) -> Self {
        let state = Arc::<Mutex<BrokerState>>::default();
        let shared = Arc::clone(&state);
        let address = listen(tls, move |stream| serve_kafka(stream, Arc::clone(&shared))).await;
        Self { address, state }
    }
}

async fn serve_kafka(
    mut stream: Box<dyn Stream>,
    state: Arc<Mutex<BrokerState>>,
) -> io::Result<()> {
    let mut scram = None;
    loop {
        let mut request = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut request).await?;
        let response = respond(request.into(), &mut state.lock(), &mut scram);
        stream.write_all(&[&(response.len() as u32).to_be_bytes(), &response[..]].concat()).await?;
        stream.flush().await?;
    }
}

fn respond(
    mut request: Bytes,
    state: &mut BrokerState,
    scram: &mut Option<ServerExchange>,
) -> BytesMut {
    let key = ApiKey::try_from(i16::from_be_bytes([request[0], request[1]])).unwrap();
    let version = i16::from_be_bytes([request[2], request[3]]);
    let header = RequestHeader::decode(&mut request, key.request_header_version(version)).unwrap();
    state.requests.push(key);
    let throttle = state.throttle_time_ms;
    let response: ResponseKind = match key {
        ApiKey::ApiVersions => {
            let apis = [(0, 9), (3, 12), (17, 1), (18, 3), (36, 2)];
            let api = |(key, max)| ApiVersion::default().with_api_key(key).with_max_version(max);
            ApiVersionsResponse::default().with_api_keys(apis.map(api).into()).into()
        }
        ApiKey::Produce => ProduceResponse::default().with_throttle_time_ms(throttle).into(),
        ApiKey::Metadata => MetadataResponse::default().with_throttle_time_ms(throttle).into(),
        ApiKey::SaslHandshake => SaslHandshakeResponse::default().into(),
        _ => {
            let request = SaslAuthenticateRequest::decode(&mut request, version).unwrap();
            let response = SaslAuthenticateResponse::default();
            match authenticate(&request.auth_bytes, state, scram) {
                Some(message) => response
                    .with_auth_bytes(message.into())
                    .with_session_lifetime_ms(state.session_lifetime_ms),
                None => response
                    .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                    .with_error_message(Some("invalid_token".into())),
            }
            .into()
        }
    };
    let mut bytes = BytesMut::new();
    let header = ResponseHeader::default().with_correlation_id(header.correlation_id);
    header.encode(&mut bytes, key.response_header_version(version)).unwrap();
    response.encode(&mut bytes, version).unwrap();
    bytes
}

fn authenticate(
    message: &[u8],
    state: &mut BrokerState,
    scram: &mut Option<ServerExchange>,
) -> Option<Vec<u8>> {
    if let Some(exchange) = scram.take() {
        let verifier = exchange.finish(message).ok()?;
        return Some(if state.forges_signature { b"v=AAAA".into() } else { verifier });
    }
    if let Some(rest) = message.strip_prefix(b"n,,\x01auth=Bearer ") {
        let token = str::from_utf8(rest).unwrap().strip_suffix("\x01\x01").unwrap();
        state.logins.push(token.to_owned());
        let is_rejected = state.rejected_token.as_deref() == Some(token);
        return Some(if is_rejected {
            br#"{"status":"invalid_token"}"#.into()
        } else {
            Vec::new()
        });
    }
    let (first, hash) = (ClientFirst::parse(message).ok()?, ScramHash::Sha512);
    state.logins.push(format!("{}{}", if first.is_token { "token " } else { "" }, first.user));
    let salted = hash.salted_password(SCRAM_PASSWORD, b"salt", 4096);
    let credential = ScramCredential::from_salted_password(hash, &salted, b"salt", 4096);
    let (exchange, challenge) = ServerExchange::start(hash, first, credential);
    *scram = Some(exchange);
    Some(challenge)
}

#[derive(Default)]
pub(super) struct HttpState {
    /// Each request's head and body.
    pub(super) requests: Vec<String>,
    status: String,
    body: String,
}

/// Gives every request the same response.
pub(super) struct MockHttp {
    pub(super) address: SocketAddr,
    pub(super) state: Arc<Mutex<HttpState>>,
}

impl MockHttp {
    pub(super) async fn start(tls: Tls<'_>) -> Self {
        let state = Arc::<Mutex<HttpState>>::default();
        let shared = Arc::clone(&state);
        let address = listen(tls, move |stream| serve_http(stream, Arc::clone(&shared))).await;
        Self { address, state }
    }

    /// `status` may be followed by header lines.
    pub(super) fn respond(&self, status: &str, body: &str) {
        let mut state = self.state.lock();
        (state.status, state.body) = (status.to_owned(), body.to_owned());
    }

    pub(super) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().requests)
    }
}

async fn serve_http(stream: Box<dyn Stream>, state: Arc<Mutex<HttpState>>) -> io::Result<()> {
    let (mut stream, mut request) = (BufReader::new(stream), String::new());
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await? > 0 {}
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.map_or(0, |length| length.parse().unwrap());
    (&mut stream).take(length).read_to_string(&mut request).await?;
    let response = {
        let HttpState { requests, status, body } = &mut *state.lock();
        requests.push(request);
        format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
