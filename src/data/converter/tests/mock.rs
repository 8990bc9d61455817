//! HTTP servers on loopback: one with scripted responses, and a minimal Schema Registry.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader,
    },
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

/// Receives a request's head and body, and returns the status and the body of the response.
type Handler = dyn Fn(&str, &str) -> (u16, Json) + Send + Sync;

pub(super) struct Server {
    pub(super) url: String,
    /// The heads of the requests so far.
    pub(super) requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    pub(super) async fn start(
        tls: Option<TlsAcceptor>,
        handler: impl Fn(&str, &str) -> (u16, Json) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let handler = move |head: &str, body: &str| {
            log.lock().push(head.to_owned());
            handler(head, body)
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = match &tls {
                    Some(tls) => match tls.accept(stream).await {
                        Ok(stream) => respond(stream, &handler).await,
                        Err(error) => Err(error),
                    },
                    None => respond(stream, &handler).await,
                };
            }
        });
        Self { url, requests }
    }

    /// A registry that accepts every schema. Its first IDs, from 1, are those of `schemas`.
    pub(super) async fn registry(schemas: Vec<Json>) -> Self {
        let schemas = Mutex::new(schemas);
        Self::start(None, move |head, body| {
            let mut schemas = schemas.lock();
            if head.starts_with("POST") {
                schemas.push(serde_json::from_str(body).unwrap());
                return (200, json!({"id": schemas.len()}));
            }
            let id = head.split(['/', '?']).nth(3).and_then(|id| id.parse::<usize>().ok());
            match id.and_then(|id| schemas.get(id.checked_sub(1)?)) {
                Some(schema) => (200, schema.clone()),
                None => (404, json!({"error_code": 40403, "message": "Schema not found"})),
            }
        })
        .await
    }
}

async fn respond(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    handler: &Handler,
) -> std::io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).await?;
    let (status, body) = handler(&head, &String::from_utf8_lossy(&body));
    let body = body.to_string();
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
