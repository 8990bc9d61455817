//! TLS 1.3 and QUIC's settings.
//!
//! Both sides show certificates, and each verifies that the cluster's CA signed the other's. Host
//! names are not compared: a node is who its certificate says by node id and cluster id, wherever
//! it is reached. That comparison follows the handshake (`handshake`), where a refusal can be
//! explained. Sessions are never resumed, so that every connection stands on certificates that are
//! valid when it is made, and there is no 0-RTT.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ottla_core::base::Clock;
use quinn::{
    AckFrequencyConfig, Dir, EndpointConfig, IdleTimeout, ServerConfig, TimeSource,
    TransportConfig, VarInt,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use quinn_proto::HashedConnectionIdGenerator;
use rustls::{
    CipherSuite, DigitallySignedStruct, RootCertStore, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier},
    sign::SingleCertAndKey,
    time_provider::TimeProvider,
};

use super::{
    cause::explain_unknown_issuer,
    congestion,
    error::TlsError,
    hello::Lane,
    mtu::{self, MtuLimits},
    quic::Connection,
};
use crate::cert::Credentials;

const ALPN: &[u8] = b"ottla/1";
/// Sent as the server's name, which nobody looks at.
pub(super) const SERVER_NAME: &str = "ottla";

const MIB: u32 = 1 << 20;
/// What one stream may send ahead of its reader.
const STREAM_WINDOW_BYTES: u32 = MIB;
/// A stream gets this fraction of a bulk connection's window, so one that is not read blocks no other.
const BULK_STREAMS_PER_WINDOW: u32 = 4;
/// Streams of a peer at a time: requests, or replicas and snapshots.
pub(super) const PEER_STREAMS_MAX: u32 = 32;
/// Streams of Raft messages, with room for classes to come.
const PEER_MESSAGE_STREAMS_MAX: u32 = 4;
/// Room for all streams of a control connection at once: no stream waits for the window of another.
const CONTROL_WINDOW_BYTES: u32 =
    (PEER_STREAMS_MAX + PEER_MESSAGE_STREAMS_MAX) * STREAM_WINDOW_BYTES;
/// Streams of a peer's services at a time. Services open at most 1,024; the rest is for closed
/// streams, which QUIC returns to the peer in batches.
const SERVICE_STREAMS_MAX: u32 = 1_280;
/// No stream of a service waits for the window of another, such as that of a throttled caller.
const SERVICE_WINDOW_BYTES: u32 = SERVICE_STREAMS_MAX * STREAM_WINDOW_BYTES;
/// QUIC datagrams carry only the reports of `congestion`. An empty one is a keep-alive packet.
const DATAGRAM_BUFFER_BYTES: usize = 1024;
/// A handshake's first packet is retransmitted after three times this. The default of 333 ms is slow
/// after a loss, and a LAN's round-trip time floods a peer that is busy with other handshakes.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// How much later the accepting side sends a keep-alive packet. `incarnations` allows for it.
const KEEP_ALIVE_LAG: Duration = Duration::from_millis(50);

/// Connections whose handshake has not begun, and what they may have sent.
const INCOMING_MAX: usize = 64;
const INCOMING_BUFFER_BYTES: u64 = 64 << 10;
const INCOMING_BUFFERS_BYTES: u64 = 8 << 20;

/// How long connections live without a sign of life.
#[derive(Debug, Clone, Copy)]
pub(super) struct Liveness {
    pub(super) keep_alive: Duration,
    pub(super) idle: Duration,
}

/// The kind of connection to dial.
#[derive(Debug, Clone, Copy)]
pub(super) struct Profile {
    pub(super) lane: Lane,
    /// What the peer may send ahead of all readers.
    pub(super) window_bytes: u32,
}

impl Profile {
    /// For a lane whose window needs no reservation.
    pub(super) const fn of(lane: Lane) -> Self {
        Self { lane, window_bytes: CONTROL_WINDOW_BYTES }
    }
}

/// What connections are made with, from one set of credentials.
pub(super) struct Tls {
    server: Arc<QuicServerConfig>,
    client: Arc<QuicClientConfig>,
    clock: Arc<dyn Clock>,
    liveness: Liveness,
    mtu: MtuLimits,
}

impl Tls {
    pub(super) fn new(
        credentials: &Credentials,
        clock: &Arc<dyn Clock>,
        liveness: Liveness,
        mtu: MtuLimits,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(provider());
        let time: Arc<dyn TimeProvider> = Arc::new(WallTime(Arc::clone(clock)));
        let key = Arc::new(SingleCertAndKey::from(credentials.key()));
        let versions = &[&rustls::version::TLS13];

        let clients =
            WebPkiClientVerifier::builder_with_provider(credentials.roots(), Arc::clone(&provider));
        let mut server =
            rustls::ServerConfig::builder_with_details(Arc::clone(&provider), Arc::clone(&time))
                .with_protocol_versions(versions)?
                .with_client_cert_verifier(clients.build()?)
                .with_cert_resolver(Arc::clone(&key) as _);
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.max_early_data_size = 0;

        let servers = ClusterVerifier {
            roots: credentials.roots(),
            secret_fingerprints: credentials.secret_fingerprints(),
            provider: Arc::clone(&provider),
        };
        let mut client = rustls::ClientConfig::builder_with_details(provider, time)
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers))
            .with_client_cert_resolver(key);
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.resumption = Resumption::disabled();
        client.enable_early_data = false;

        Ok(Self {
            server: Arc::new(server.try_into()?),
            client: Arc::new(client.try_into()?),
            clock: Arc::clone(clock),
            liveness,
            mtu,
        })
    }

    /// For a connection from `remote`. `slowdown` is as for [`Self::client`].
    pub(super) fn server(&self, remote: SocketAddr, slowdown: u32) -> ServerConfig {
        let mut config = ServerConfig::with_crypto(Arc::clone(&self.server) as _);
        // With equal intervals both sides would ping at the same time. The dialer's ping suffices.
        let keep_alive = self.liveness.keep_alive + KEEP_ALIVE_LAG;
        let mut transport =
            transport(Profile::of(Lane::Control), Liveness { keep_alive, ..self.liveness });
        transport.initial_rtt(INITIAL_RTT * slowdown);
        self.mtu.apply(&mut transport, remote, None);
        config
            .transport_config(Arc::new(transport))
            // A dialer's kernel selects the source address of each datagram separately (RFC 9000, 9).
            .migration(true)
            .max_incoming(INCOMING_MAX)
            .incoming_buffer_size(INCOMING_BUFFER_BYTES)
            .incoming_buffer_size_total(INCOMING_BUFFERS_BYTES)
            .time_source(Arc::new(WallTime(Arc::clone(&self.clock))));
        config
    }

    /// For a connection to `remote`, whose first packet is retransmitted `slowdown` times later than
    /// usual.
    pub(super) fn client(
        &self,
        remote: SocketAddr,
        profile: Profile,
        slowdown: u32,
    ) -> quinn::ClientConfig {
        let mut config = quinn::ClientConfig::new(Arc::clone(&self.client) as _);
        let mut transport = transport(profile, self.liveness);
        transport.initial_rtt(INITIAL_RTT * slowdown);
        if profile.lane == Lane::Control {
            // The response to a Raft message uses the peer's own connection, so no packet would carry
            // a delayed acknowledgement. Its timer would only wake both nodes once more. quinn does not
            // repeat this request if it is lost, which costs only those wake-ups.
            let mut immediately = AckFrequencyConfig::default();
            immediately.ack_eliciting_threshold(VarInt::from_u32(0));
            transport.ack_frequency_config(Some(immediately));
        }
        self.mtu.apply(&mut transport, remote, Some(profile.lane));
        config.transport_config(Arc::new(transport));
        config
    }
}

/// Prefers AES-128-GCM, which has 10 rounds to AES-256's 14 and matches the strength of the X25519 key
/// exchange. The dialing node's order decides, and every release accepts both.
fn provider() -> CryptoProvider {
    let mut provider = ottla_core::tls::crypto_provider();
    provider.cipher_suites.sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

/// For the whole endpoint. Its keys come from the private key, so that a node that was killed and
/// started again can tell its peers at once that their connections are gone.
///
/// `index` is 0 for the listener. Every endpoint has its own keys, or one could be made to reset the
/// connections of another (RFC 9000, 21.11).
pub(super) fn endpoint(credentials: &Credentials, index: usize, seed: [u8; 32]) -> EndpointConfig {
    let derive = |purpose: &str| match index {
        0 => credentials.derive(purpose),
        _ => credentials.derive(&format!("{purpose} {index}")),
    };
    let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &derive("ottla stateless reset"));
    let ids = derive("ottla connection ids");
    let ids = ids.iter().take(8).fold(0u64, |all, byte| all << 8 | u64::from(*byte));
    let mut config = EndpointConfig::new(Arc::new(reset));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config.rng_seed(Some(seed));
    config.max_udp_payload_size(mtu::JUMBO).expect("within what QUIC allows");
    // Several peers may write to what this node was before, and each has to be told. Only ids that
    // this node gave are answered, with less than what came.
    config.min_reset_interval(Duration::ZERO);
    config
}

/// Raises the limits of a connection of the service lane. The accepting side learns the lane only
/// from the first frame.
pub(super) fn widen_for_services(connection: &Connection) {
    connection.configure(|proto| {
        proto.set_receive_window(VarInt::from_u32(SERVICE_WINDOW_BYTES));
        if proto.side().is_server() {
            proto.set_max_concurrent_streams(Dir::Bi, VarInt::from_u32(SERVICE_STREAMS_MAX));
        }
    });
}

fn transport(profile: Profile, liveness: Liveness) -> TransportConfig {
    let window = profile.window_bytes;
    let stream_window = match profile.lane {
        Lane::Control | Lane::Service | Lane::Probe => STREAM_WINDOW_BYTES,
        Lane::Bulk => window / BULK_STREAMS_PER_WINDOW,
    };
    let mut config = TransportConfig::default();
    config
        .stream_receive_window(VarInt::from_u32(stream_window))
        .receive_window(VarInt::from_u32(window))
        .send_window(u64::from(window))
        .max_concurrent_bidi_streams(VarInt::from_u32(PEER_STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(PEER_MESSAGE_STREAMS_MAX))
        .keep_alive_interval(Some(liveness.keep_alive))
        .max_idle_timeout(IdleTimeout::try_from(liveness.idle).ok())
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .congestion_controller_factory(Arc::new(congestion::Factory::new()));
    config
}

/// The node's clock, as TLS and QUIC want it.
#[derive(Debug)]
struct WallTime(Arc<dyn Clock>);

impl WallTime {
    fn since_epoch(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.0.wall_ms()).unwrap_or(0))
    }
}

impl TimeProvider for WallTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.since_epoch()))
    }
}

impl TimeSource for WallTime {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.since_epoch()
    }
}

/// Accepts a server whose certificate the CA signed, whatever host it names.
#[derive(Debug)]
struct ClusterVerifier {
    roots: Arc<RootCertStore>,
    secret_fingerprints: Vec<String>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ClusterVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )
        .map_err(|error| {
            let chain = [end_entity].into_iter().chain(intermediates);
            explain_unknown_issuer(error, &self.secret_fingerprints, chain)
        })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // QUIC has no TLS 1.2.
        Err(rustls::Error::PeerIncompatible(rustls::PeerIncompatible::Tls13RequiredForQuic))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
