//! Opens a TCP connection to a server, and negotiates TLS on it.

use std::sync::Arc;

use bytes::BytesMut;
use ottla_connect_api::{Error, Result, Sandbox};
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{Settings, SslMode, tls};
use crate::transport::{connect_tcp, start_tls};

pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

/// A plaintext or TLS connection. Flush it after writing.
pub type Stream = Box<dyn Io>;

/// Returns a connection that is ready for the startup message.
pub async fn connect_stream(settings: &Settings, sandbox: &Sandbox) -> Result<Stream> {
    let connect = async {
        let tcp = connect_tcp(&settings.host, settings.port, settings.connect_timeout, sandbox);
        if settings.ssl_mode == SslMode::Disable {
            return Ok(Box::new(tcp.await?) as Stream);
        }
        let config = tls::config(settings, sandbox).await?;
        timeout(settings.connect_timeout, negotiate(tcp.await?, config, settings))
            .await
            .map_err(|_| Error::retriable("the TLS negotiation timed out"))?
    };
    connect.await.map_err(|error| error.context(format_args!("cannot connect to {settings}")))
}

async fn negotiate(
    mut tcp: TcpStream,
    config: Arc<ClientConfig>,
    settings: &Settings,
) -> Result<Stream> {
    let mut request = BytesMut::new();
    postgres_protocol::message::frontend::ssl_request(&mut request);
    tcp.write_all(&request).await.map_err(Error::retriable)?;
    // Reading exactly one byte keeps injected plaintext out of the session (CVE-2021-23222).
    match tcp.read_u8().await.map_err(Error::retriable)? {
        b'S' => {}
        b'N' if matches!(settings.ssl_mode, SslMode::Allow | SslMode::Prefer) => {
            return Ok(Box::new(tcp));
        }
        b'N' => {
            return Err(Error::fatal(
                "the server does not offer TLS; set ssl=on there, or change sslmode",
            ));
        }
        b'E' => return Err(Error::retriable("the server cannot start a session; see its log")),
        _ => return Err(Error::fatal("the server is not PostgreSQL; check the host and port")),
    }
    Ok(Box::new(start_tls(tcp, config, &settings.host, "sslmode, sslrootcert").await?))
}
