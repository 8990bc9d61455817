//! The HTTP layer that all services share: TLS, limits, authentication and errors.
//!
//! A service implements [`Guard`], lists its [`Routes`] with an [`Access`] rule for each, and
//! passes them to [`Server::serve`].
//!
//! Invariants:
//! - A handler runs only after its access rule has passed, and no route exists without a rule.
//! - A browser cannot be made to change anything with credentials that it holds for the service.
//! - Connections, request heads and bodies are bounded, and every wait for a client has a deadline.
//! - Passwords and tokens appear in no log line, event or response.
//!
//! It knows no users and no ACLs; those belong to the service.
//!
//! References: RFC 9110 section 11 (authentication), RFC 7617 (Basic), RFC 6750 (Bearer), Fetch
//! Metadata Request Headers.

mod credentials;
mod cross_site;
mod deadlines;
mod error;
mod guard;
mod routes;
mod server;
mod streaming;
mod tls;
mod unread;

pub use credentials::Credentials;
pub use cross_site::{is_cross_site, unlisted_host};
pub use deadlines::Duplex;
pub use error::HttpError;
pub use guard::{Access, Caller, Event, Guard, LoginError, Outcome, Policy};
pub use routes::{AuditNote, Routes, SessionUser, identify_sender, log_in, run_guarded};
pub use server::{Accept, Limits, Peer, Server};
pub use streaming::Streaming;
pub use tls::{Tls, TlsLoadError};

#[cfg(test)]
mod tests {
    //! The server over in-memory pipes, in simulated time.

    use std::{
        future::pending,
        io,
        net::{Ipv4Addr, SocketAddr},
        sync::Arc,
        time::Duration,
    };

    use axum::{
        Extension,
        body::{Body, to_bytes},
        extract::Request,
        middleware::Next,
        response::Response,
        routing::MethodFilter,
    };
    use futures::{StreamExt as _, stream};
    use hyper::client::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use parking_lot::Mutex;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
        sync::mpsc,
        time::{Instant, sleep},
    };

    use super::*;
    use crate::security::{CallerIdentity, Principal, Properties};

    const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
    const HOUR: Duration = Duration::from_secs(3600);
    const ADMIN: &str = "authorization: Bearer admin\r\n";
    const STREAMING: Streaming =
        Streaming { streams: 4, stall_timeout: Duration::from_secs(300), open_bodies: &["/open"] };

    struct Pipes(mpsc::UnboundedReceiver<DuplexStream>);

    impl Accept for Pipes {
        type Stream = DuplexStream;

        async fn accept(&mut self) -> io::Result<(DuplexStream, SocketAddr)> {
            match self.0.recv().await {
                Some(stream) => Ok((stream, PEER)),
                None => pending().await,
            }
        }
    }

    /// A token is its user's name, and only `admin` has the right.
    struct Tokens {
        policy: Policy,
        events: Mutex<Vec<Event>>,
    }

    impl Guard for Tokens {
        type Right = ();

        async fn policy(&self, (): ()) -> Result<Policy, HttpError> {
            Ok(self.policy)
        }

        async fn authenticate(
            &self,
            credentials: &Credentials,
        ) -> Result<CallerIdentity, LoginError> {
            match credentials {
                Credentials::Bearer(token) => Ok(CallerIdentity::user(token.expose())),
                Credentials::Basic { .. } => Err(LoginError {
                    message: "wrong password".into(),
                    cause: "no such user".into(),
                }),
            }
        }

        fn authorize(&self, caller: &Caller, (): ()) -> Result<(), HttpError> {
            if caller.principal.name() == "admin" {
                Ok(())
            } else {
                Err(HttpError::forbidden("no"))
            }
        }

        fn audit(&self, event: Event) {
            self.events.lock().push(event);
        }
    }

    /// Any cookie is a session of `admin`.
    async fn resume_session(mut request: Request, next: Next) -> Response {
        if request.headers().contains_key("cookie") {
            request.extensions_mut().insert(SessionUser(CallerIdentity::user("admin")));
        }
        next.run(request).await
    }

    async fn host(request: Request) -> String {
        format!("{:?} {:?}", request.version(), request.headers().get("host"))
    }

    async fn mirror(Extension(duplex): Extension<Duplex>, request: Request) -> Body {
        duplex.enable();
        request.into_body()
    }

    /// A body with a pause before each kibibyte.
    fn chunks(pause: Duration, count: usize) -> Body {
        Body::from_stream(stream::iter(0..count).then(move |_| async move {
            sleep(pause).await;
            io::Result::Ok(vec![b'x'; 1024])
        }))
    }

    struct Served {
        guard: Arc<Tokens>,
        pipes: mpsc::UnboundedSender<DuplexStream>,
    }

    impl Served {
        fn start(policy: Policy) -> Self {
            Self::with(policy, None)
        }

        fn with(policy: Policy, streaming: Option<Streaming>) -> Self {
            let guard = Arc::new(Tokens { policy, events: Mutex::default() });
            let echo = async |Extension(caller): Extension<Caller>, body: String| {
                format!("{} {body}", caller.principal)
            };
            let slow = async |Extension(note): Extension<AuditNote>| {
                note.set("a slow change".to_owned());
                sleep(HOUR).await;
            };
            let routes = Routes::new(Arc::clone(&guard))
                .route(MethodFilter::GET, "/health", Access::Public, async || "ok")
                .route(MethodFilter::GET, "/echo", Access::Needs(()), echo)
                .route(MethodFilter::PUT, "/echo", Access::Needs(()), echo)
                .route(MethodFilter::POST, "/slow", Access::Needs(()), slow)
                .route(MethodFilter::GET, "/host", Access::Public, host)
                .route(MethodFilter::GET, "/hourly", Access::Public, async || chunks(HOUR, 3))
                .route(MethodFilter::GET, "/flood", Access::Public, async || {
                    chunks(Duration::ZERO, 1 << 20)
                })
                .route(MethodFilter::PUT, "/open", Access::Needs(()), echo)
                .route(MethodFilter::PUT, "/mirror", Access::Public, mirror)
                .wrap(resume_session);
            let (pipes, accepted) = mpsc::unbounded_channel();
            let (server, listener) = (Server::default(), Pipes(accepted));
            match streaming {
                None => tokio::spawn(server.serve(listener, routes, pending())),
                Some(it) => tokio::spawn(server.serve_streaming(listener, routes, it, pending())),
            };
            Self { guard, pipes }
        }

        async fn send(&self, text: &str) -> DuplexStream {
            let (mut near, far) = duplex(1 << 17);
            self.pipes.send(far).unwrap();
            near.write_all(text.as_bytes()).await.unwrap();
            near
        }

        async fn request(&self, route: &str, headers: &str) -> String {
            let request = format!("{route} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n");
            until_closed(self.send(&request).await).await.0
        }

        fn outcomes(&self) -> Vec<Outcome> {
            self.guard.events.lock().drain(..).map(|event| event.outcome).collect()
        }
    }

    /// What the server sends, and how long it takes to close the connection.
    async fn until_closed(mut stream: DuplexStream) -> (String, Duration) {
        let (started, mut text) = (Instant::now(), String::new());
        stream.read_to_string(&mut text).await.unwrap();
        (text, started.elapsed())
    }

    fn status(response: &str) -> &str {
        response.split(' ').nth(1).unwrap_or_default()
    }

    #[tokio::test(start_paused = true)]
    async fn a_handler_runs_only_for_a_caller_with_the_right() {
        let served = Served::start(Policy::Authenticated);
        assert_eq!(status(&served.request("GET /health", "authorization: ?\r\n").await), "200");
        for route in ["GET /echo", "HEAD /echo", "PUT /echo"] {
            let response = served.request(route, "").await;
            assert_eq!(status(&response), "401");
            assert!(response.contains("www-authenticate: Basic realm"), "{response}");
            let response = served.request(route, "authorization: Bearer guest\r\n").await;
            assert_eq!(status(&response), "403");
            assert_eq!(served.outcomes(), [Outcome::Denied; 2]);
        }
        assert!(served.request("GET /echo", ADMIN).await.ends_with("User:admin "));
        assert_eq!(served.outcomes(), []);
        let cross_site = format!("{ADMIN}sec-fetch-site: cross-site\r\n");
        assert_eq!(status(&served.request("PUT /echo", &cross_site).await), "403");
        assert_eq!(status(&served.request("PUT /echo", ADMIN).await), "200");
        assert_eq!(served.outcomes(), [Outcome::Denied, Outcome::Changed]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_identifies_the_caller_unless_there_is_an_authorization_header() {
        let served = Served::start(Policy::Authenticated);
        assert!(served.request("GET /echo", "cookie: a\r\n").await.ends_with("User:admin "));
        for other in ["authorization: Bearer guest", "sec-fetch-site: cross-site"] {
            let response = served.request("PUT /echo", &format!("cookie: a\r\n{other}\r\n")).await;
            assert_eq!(status(&response), "403", "{other}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_service_ignores_credentials() {
        let served = Served::start(Policy::Open);
        let response = served.request("PUT /echo", "authorization: ?\r\n").await;
        assert!(response.ends_with("User:ANONYMOUS "), "{response}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_login_is_delayed_and_closes_the_connection() {
        let served = Served::start(Policy::Authorized);
        // alice:secret
        let request = "GET /echo HTTP/1.1\r\nauthorization: Basic YWxpY2U6c2VjcmV0\r\n\r\n";
        let (response, took) = until_closed(served.send(request).await).await;
        assert!(response.ends_with(r#"{"error":"wrong password"}"#), "{response}");
        assert_eq!((status(&response), took), ("401", served.guard.failure_delay()));
        let event = served.guard.events.lock().remove(0);
        assert_eq!((event.outcome, &*event.detail), (Outcome::LoginFailed, "no such user"));
        assert_eq!(
            (event.principal, &*event.action),
            (Some(Principal::user("alice")), "GET /echo")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_announces_the_close_that_an_unread_body_causes() {
        let (missing, whole) = ("content-length: 2\r\n\r\n", "content-length: 2\r\n\r\nhi");
        let chunked = "transfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n";
        for streaming in [None, Some(STREAMING)] {
            let served = Served::with(Policy::Authorized, streaming);
            for (route, login, body, expected) in [
                ("PUT /echo", "", missing, ("401", true)),
                ("PUT /unknown", ADMIN, missing, ("404", true)),
                ("PUT /echo", ADMIN, whole, ("200", false)),
                ("PUT /echo", ADMIN, chunked, ("200", false)),
                ("GET /echo", "", "\r\n", ("401", false)),
            ] {
                let request = format!("{route} HTTP/1.1\r\n{login}{body}");
                let (response, took) = until_closed(served.send(&request).await).await;
                assert_eq!((status(&response), response.contains("connection: close")), expected);
                assert_eq!(took.is_zero(), expected.1, "{request}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_audited_even_if_its_client_disconnects() {
        let served = Served::start(Policy::Authenticated);
        let stream = served.send(&format!("POST /slow HTTP/1.1\r\n{ADMIN}\r\n")).await;
        sleep(Duration::from_secs(1)).await;
        drop(stream);
        sleep(Duration::from_secs(1)).await;
        let event = served.guard.events.lock().remove(0);
        assert_eq!(event.outcome, Outcome::ChangeUnknown);
        assert!(event.detail.starts_with("a slow change: the connection closed"), "{event:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn every_wait_for_a_client_has_a_deadline_but_a_handler_has_none() {
        let (served, limits) = (Served::start(Policy::Open), Limits::default());
        let health = "GET /health HTTP/1.1\r\n\r\n";
        assert_eq!(until_closed(served.send("").await).await.1, limits.head_timeout);
        assert_eq!(until_closed(served.send(health).await).await.1, limits.idle_timeout);

        let mut trickling = served.send(health).await;
        sleep(limits.idle_timeout / 2).await;
        trickling.write_all(b"GET /he").await.unwrap();
        sleep(limits.head_timeout / 2).await;
        trickling.write_all(b"alth").await.unwrap();
        assert_eq!(until_closed(trickling).await.1, limits.head_timeout / 2);

        let partial = served.send("PUT /echo HTTP/1.1\r\ncontent-length: 9\r\n\r\nab").await;
        let (response, took) = until_closed(partial).await;
        assert_eq!((status(&response), took), ("400", limits.body_timeout));

        assert_eq!(status(&served.request("POST /slow", "").await), "200");
    }

    #[tokio::test(start_paused = true)]
    async fn a_duplex_body_stays_open_until_its_connection_is_idle() {
        let (served, idle) = (Served::start(Policy::Open), Limits::default().idle_timeout);
        let mut stream =
            served.send("PUT /mirror HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n").await;
        for _ in 0..5 {
            sleep(idle / 2).await;
            stream.write_all(b"4\r\nping\r\n").await.unwrap();
        }
        let (response, waited) = until_closed(stream).await;
        assert_eq!((response.matches("ping").count(), waited), (5, idle));
    }

    #[tokio::test(start_paused = true)]
    async fn heads_and_bodies_are_bounded() {
        let (served, limits) = (Served::start(Policy::Open), Limits::default());
        let header = format!("padding: {}\r\n", "x".repeat(2 * limits.head_bytes));
        assert_eq!(status(&served.request("GET /health", &header).await), "431");
        let body = "x".repeat(limits.body_bytes + 1);
        let request = format!("content-length: {}\r\n\r\n{body}", body.len());
        assert_eq!(status(&served.request("PUT /echo", &request).await), "413");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_give_up_their_slots() {
        let (served, limits) = (Served::start(Policy::Open), Limits::default());
        let mut idle = Vec::new();
        for _ in 0..limits.connections {
            idle.push(served.send("GET /health HTTP/1.1\r\n\r\n").await);
        }
        let started = Instant::now();
        assert_eq!(status(&served.request("GET /health", "").await), "200");
        assert_eq!(started.elapsed(), Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn http2_requests_overlap_stay_open_and_keep_their_limits() {
        let (served, limits) =
            (Served::with(Policy::Authenticated, Some(STREAMING)), Limits::default());
        let stream = TokioIo::new(served.send("").await);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        let connection = tokio::spawn(connection);
        let call = async |method: &str, path: &str, body: Body| {
            let request = Request::builder().method(method).uri(format!("http://a.test:1{path}"));
            let request = request.header("authorization", "Bearer admin").body(body).unwrap();
            let (head, body) = sender.clone().send_request(request).await.unwrap().into_parts();
            (head.status.as_u16(), to_bytes(Body::new(body), usize::MAX).await.unwrap())
        };
        sleep(2 * limits.head_timeout).await;
        assert_eq!(call("GET", "/host", Body::empty()).await.1, r#"HTTP/2.0 Some("a.test:1")"#);
        let pause = limits.idle_timeout / 2;
        let (hourly, open, slow, large) = tokio::join!(
            call("GET", "/hourly", Body::empty()),
            call("PUT", "/open", chunks(pause, 3)),
            call("PUT", "/echo", chunks(pause, 3)),
            call("PUT", "/echo", chunks(Duration::ZERO, 5)),
        );
        assert_eq!((hourly.1.len(), open.0, slow.0, large.0), (3072, 200, 400, 413));
        let started = Instant::now();
        let _ = connection.await.unwrap();
        assert_eq!(started.elapsed(), limits.idle_timeout);
    }

    #[tokio::test(start_paused = true)]
    async fn a_streaming_server_closes_silent_stalled_and_rejected_connections() {
        let (served, limits) =
            (Served::with(Policy::Authorized, Some(STREAMING)), Limits::default());
        for start in ["", "GET /he"] {
            assert_eq!(until_closed(served.send(start).await).await.1, limits.head_timeout);
        }
        assert!(served.request("GET /hourly", "").await.ends_with("x\r\n0\r\n\r\n"));

        let stalled = served.send("GET /flood HTTP/1.1\r\n\r\n").await;
        sleep(STREAMING.stall_timeout + Duration::from_secs(10)).await;
        assert_eq!(until_closed(stalled).await.1, Duration::ZERO);

        let stream = TokioIo::new(served.send("").await);
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        let (connection, started) = (tokio::spawn(connection), Instant::now());
        let request = Request::builder().uri("http://a.test/echo");
        let request = request.header("authorization", "Basic YTpi").body(Body::empty()).unwrap();
        assert_eq!(sender.send_request(request).await.unwrap().status(), 401);
        let _ = connection.await.unwrap();
        assert!(started.elapsed() < limits.idle_timeout);
    }

    #[test]
    fn tls_files_are_reloaded_once_they_have_settled_and_only_if_they_are_valid() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.pem");
        let replace = |text: &str| {
            // A new inode, because the change time may be too coarse to differ.
            let new = directory.path().join("new");
            std::fs::write(&new, text).unwrap();
            std::fs::rename(new, &path).unwrap();
        };
        let issue = |year| {
            let key = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            replace(&(key.serialize_pem() + &params.self_signed(&key).unwrap().pem()));
            Some(params.not_after.unix_timestamp())
        };
        let first = issue(2100);
        let settings = [("ssl.keystore.location", path.to_str().unwrap())];
        let tls =
            Tls::load(Properties::from_iter(settings), crate::tls::FileValues::default()).unwrap();
        let now = Instant::now();
        let polls = || [(); 3].map(|()| tls.poll(now).map(|reloaded| reloaded.is_ok()));
        assert_eq!((polls(), tls.expiry_seconds()), ([None; 3], first));
        replace("not a key");
        assert_eq!((polls(), tls.expiry_seconds()), ([None, Some(false), None], first));
        issue(2001);
        assert_eq!((polls(), tls.expiry_seconds()), ([None, Some(false), None], first));
        let second = issue(2101);
        assert_eq!((polls(), tls.expiry_seconds()), ([None, Some(true), None], second));
    }

    #[test]
    fn tls_files_that_could_not_be_read_are_retried_although_they_have_not_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        std::fs::write(&path, "").unwrap();
        let issued = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let chain = params.self_signed(&issued).unwrap().pem();
        let key = issued.serialize_pem();
        let settings =
            [("ssl.keystore.type", "PEM"), ("ssl.keystore.certificate.chain", chain.as_str())];
        // The second and third reads fail.
        let reads = std::sync::atomic::AtomicU8::new(0);
        let mut values = crate::tls::FileValues::default();
        values.insert("ssl.keystore.key", vec![path.clone()], move || {
            match reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
                1 | 2 => Err(io::Error::other("too many open files")),
                _ => Ok(key.clone()),
            }
        });
        let tls = Tls::load(Properties::from_iter(settings), values).unwrap();
        std::fs::write(path, "changed").unwrap();
        let start = Instant::now();
        let polls = [0, 0, 1, 1, 2].map(|retries| {
            let reloaded = tls.poll(start + crate::base::reload::RETRY * retries);
            (reloaded.map(|outcome| outcome.is_ok()), tls.has_rejected_files())
        });
        let rejected = (None, true);
        assert_eq!(
            polls,
            [(None, false), (Some(false), true), rejected, rejected, (Some(true), false)]
        );
    }
}
