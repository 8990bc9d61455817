//! Reads the server's greeting, negotiates TLS and authenticates.

use std::sync::Arc;

use mysql_common::{
    auth::plugins::{AuthProc, ChallengeResponsePlugin as _, Context},
    constants::CapabilityFlags as Flags,
    crypto::der::pem_to_der,
    io::ParseBuf,
    packets::{AuthPlugin, AuthSwitchRequest, HandshakePacket, HandshakeResponse, SslRequest},
    proto::MySerialize,
};
use ottla_connect_api::Error;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use x509_parser::{
    prelude::{FromDer as _, SubjectPublicKeyInfo},
    public_key::PublicKey,
};

use super::{
    Failure, Settings, SslMode,
    packets::{MAX_PACKET_BYTES, Packets},
};
use crate::{postgres::Stream, transport::start_tls};

const MAX_HANDSHAKE_BYTES: usize = 16 << 10;
const MAX_ROUNDS: usize = 8;
const UTF8MB4_GENERAL_CI: u8 = 45;
const REQUIRED: Flags = Flags::CLIENT_PROTOCOL_41
    .union(Flags::CLIENT_SECURE_CONNECTION)
    .union(Flags::CLIENT_PLUGIN_AUTH);
/// Neither local files nor several statements in one query.
const OPTIONAL: Flags = Flags::CLIENT_LONG_PASSWORD
    .union(Flags::CLIENT_LONG_FLAG)
    .union(Flags::CLIENT_FOUND_ROWS)
    .union(Flags::CLIENT_TRANSACTIONS)
    .union(Flags::CLIENT_CONNECT_ATTRS)
    .union(Flags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    MySql,
    MariaDb,
}

/// What a server's greeting reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub flavor: Flavor,
    pub version: (u16, u16, u16),
    pub version_text: String,
    pub connection_id: u32,
}

impl Server {
    pub(super) fn new(text: &str, connection_id: u32) -> Self {
        let flavor = if text.contains("MariaDB") { Flavor::MariaDb } else { Flavor::MySql };
        // MariaDB 10 puts a version for old replicas before its own.
        let text = text.strip_prefix("5.5.5-").unwrap_or(text);
        let mut numbers = text.split(|c: char| !c.is_ascii_digit());
        let mut next = || numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0);
        Self {
            flavor,
            version: (next(), next(), next()),
            version_text: text.to_owned(),
            connection_id,
        }
    }

    pub fn is_mariadb(&self) -> bool {
        self.flavor == Flavor::MariaDb
    }
}

pub(super) fn serialize(packet: &impl MySerialize) -> Vec<u8> {
    let mut payload = Vec::new();
    packet.serialize(&mut payload);
    payload
}

fn parse_greeting(packet: &[u8]) -> Option<HandshakePacket<'_>> {
    // The library's arithmetic overflows on a nonce of 128 bytes or more.
    let nonce_length = *packet.get(packet.iter().position(|byte| *byte == 0)? + 21)?;
    if packet[0] != 10 || nonce_length >= 128 {
        return None;
    }
    let greeting: HandshakePacket<'_> = ParseBuf(packet).parse(()).ok()?;
    greeting.capabilities().contains(REQUIRED).then_some(greeting)
}

pub(super) async fn run(
    tcp: TcpStream,
    tls: Option<Arc<ClientConfig>>,
    settings: &Settings,
) -> Result<(Packets<Stream>, Server), Failure> {
    let mut plain = Packets::new(tcp, 0, MAX_HANDSHAKE_BYTES);
    let packet = plain.read().await?;
    let greeting = parse_greeting(&packet).ok_or_else(|| Failure::malformed("greeting"))?;
    let server = Server::new(&greeting.server_version_str(), greeting.connection_id());
    let tls = tls.filter(|_| greeting.capabilities().contains(Flags::CLIENT_SSL));
    let is_tls = tls.is_some();
    if !is_tls && !matches!(settings.ssl_mode, SslMode::Disable | SslMode::Allow | SslMode::Prefer)
    {
        let message = "the server does not offer TLS; configure it there, or change the SSL mode";
        return Err(Error::fatal(message).into());
    }
    let mut flags = REQUIRED | (OPTIONAL & greeting.capabilities());
    flags.set(Flags::CLIENT_SSL, is_tls);
    flags.set(Flags::CLIENT_CONNECT_WITH_DB, settings.database.is_some());
    let max_bytes = MAX_PACKET_BYTES as u32;
    let (stream, sequence): (Stream, _) = if let Some(tls) = tls {
        plain.write(&serialize(&SslRequest::new(flags, max_bytes, UTF8MB4_GENERAL_CI))).await?;
        let keys = "the SSL mode, the truststore";
        (Box::new(start_tls(plain.into_stream()?, tls, &settings.host, keys).await?), 2)
    } else {
        (Box::new(plain.into_stream()?), 1)
    };
    let mut packets = Packets::new(stream, sequence, MAX_HANDSHAKE_BYTES);

    // The server switches to the user's plugin if it is another one.
    let plugin = match greeting.auth_plugin() {
        Some(AuthPlugin::CachingSha2Password) => AuthPlugin::CachingSha2Password,
        _ => AuthPlugin::MysqlNativePassword,
    };
    let mut login = Login { settings, is_tls, nonce: greeting.nonce() };
    let (mut method, proof) = login.start(&plugin)?;
    let attributes = [("program_name".to_owned(), "ottla-connect".to_owned())].into();
    let response = serialize(&HandshakeResponse::new(
        proof,
        (8, 0, 0),
        Some(settings.user.as_bytes()),
        settings.database.as_ref().map(String::as_bytes),
        Some(plugin),
        flags,
        flags.contains(Flags::CLIENT_CONNECT_ATTRS).then_some(attributes),
        max_bytes,
    ));
    packets.write(&response).await?;
    login.finish(&mut method, &mut packets).await?;
    packets.max_bytes = MAX_PACKET_BYTES;
    Ok((packets, server))
}

struct Login<'a> {
    settings: &'a Settings,
    is_tls: bool,
    nonce: Vec<u8>,
}

impl Login<'_> {
    /// Returns the plugin's state and its first response.
    fn start(&self, plugin: &AuthPlugin<'_>) -> Result<(AuthProc, Option<Vec<u8>>), Failure> {
        let is_supported = match plugin {
            AuthPlugin::MysqlNativePassword
            | AuthPlugin::CachingSha2Password
            | AuthPlugin::Sha256Password => true,
            AuthPlugin::MysqlClearPassword => {
                matches!(self.settings.ssl_mode, SslMode::VerifyCa | SslMode::VerifyFull)
            }
            _ => false,
        };
        let mut method = plugin.init().ok().filter(|_| is_supported).ok_or_else(|| {
            Error::fatal(format!(
                "the user's authentication plugin {} is not supported; use caching_sha2_password or \
                 mysql_native_password, or a clear-text plugin with an SSL mode that verifies the server",
                String::from_utf8_lossy(plugin.as_bytes())
            ))
        })?;
        let response = self.respond(&mut method, &self.nonce)?;
        Ok((method, response))
    }

    fn respond(&self, method: &mut AuthProc, challenge: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let response = (method.run(self, challenge))
            .map_err(|error| Error::fatal(format!("authentication failed: {error}")))?;
        Ok(response.data().map(<[u8]>::to_vec))
    }

    async fn finish(
        &mut self,
        method: &mut AuthProc,
        packets: &mut Packets<Stream>,
    ) -> Result<(), Failure> {
        for _ in 0..MAX_ROUNDS {
            let packet = packets.read().await?;
            let response = match &*packet {
                [0, ..] => return Ok(()),
                [0xfe, ..] => {
                    let request: AuthSwitchRequest<'_> = ParseBuf(&packet)
                        .parse(())
                        .map_err(|_| Failure::malformed("authentication"))?;
                    self.nonce = request.plugin_data().to_vec();
                    let response;
                    (*method, response) = self.start(&request.auth_plugin())?;
                    response
                }
                [1, status] if matches!(status, 3 | 4) => self.respond(method, &[*status])?,
                [1, key @ ..] => {
                    self.check_key(key)?;
                    self.respond(method, key)?
                }
                _ => break,
            };
            if let Some(response) = response {
                packets.write(&response).await?;
            }
        }
        Err(Failure::malformed("authentication"))
    }

    /// The library's own parser panics on a malformed key.
    fn check_key(&self, pem: &[u8]) -> Result<(), Failure> {
        if !self.settings.allow_public_key_retrieval {
            return Err(Failure::Other(Error::fatal(
                "without TLS, the server needs the password encrypted with its public key; use an \
                 SSL mode that encrypts, or set allowPublicKeyRetrieval=true",
            )));
        }
        let is_rsa = |der: &[u8]| {
            SubjectPublicKeyInfo::from_der(der).is_ok_and(|(_, info)| {
                matches!(info.parsed(), Ok(PublicKey::RSA(key))
                    if (128..=1025).contains(&key.modulus.len())
                        && key.modulus[..2] != [0, 0]
                        && key.exponent.len() <= 8)
            })
        };
        let is_valid = pem.starts_with(b"-----BEGIN PUBLIC KEY-----")
            && !pem.windows(4).any(|word| word == b"RSA ")
            && pem_to_der(pem).is_ok_and(|(der, _)| is_rsa(&der));
        if is_valid { Ok(()) } else { Err(Failure::malformed("public key")) }
    }
}

impl Context for &Login<'_> {
    fn pass(&self) -> &[u8] {
        self.settings.password.as_ref().map_or(&[], |password| password.expose().as_bytes())
    }

    fn is_ipc_transport(&self) -> bool {
        false
    }

    fn is_tls_transport(&self) -> bool {
        self.is_tls
    }

    fn scramble(&self) -> &[u8] {
        &self.nonce
    }

    fn server_key_pem(&self) -> Option<&[u8]> {
        None
    }
}
