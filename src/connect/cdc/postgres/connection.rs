//! A PostgreSQL connection that speaks the simple query protocol and CopyBoth.
//!
//! `tokio-postgres` has no replication mode. The connection reads only when its owner does, so TCP
//! provides backpressure and memory is bounded by the longest message.

use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_database::postgres::{
    self, SESSION_SETTINGS, Stream, classify_code, connect_stream,
};
use postgres_protocol::{
    authentication::{
        md5_hash,
        sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256},
    },
    message::frontend,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};

use super::{
    pgoutput::{self, Cell, POSTGRES_EPOCH_US, malformed},
    position::Lsn,
    settings::Settings,
};

const MAX_MESSAGE_BYTES: usize = 256 << 20;
const MAX_RESULT_BYTES: usize = 64 << 20;
const MAX_SCRAM_ITERATIONS: u32 = 1_000_000;
const READ_BYTES: usize = 128 << 10;
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Objects in a user's schema cannot shadow the catalog functions and operators that queries use.
pub(super) const PIN_SEARCH_PATH: &str = "SET search_path = pg_catalog, pg_temp";

/// Override what a role or a database sets.
const STARTUP_SETTINGS: &[(&str, &str)] = &[
    ("client_encoding", "UTF8"),
    ("statement_timeout", "0"),
    ("lock_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    ("wal_sender_timeout", "60s"),
    // A policy then fails the snapshot instead of hiding rows.
    ("row_security", "off"),
    // The planner overestimates recursive catalog queries, and compiling one takes up to a second.
    ("jit", "off"),
];

/// These exist from versions 17 and 14, and an unknown name in the startup message is an error.
const DISABLE_NEWER_TIMEOUTS: &str = "
    SELECT set_config(name, '0', false)
    FROM unnest(ARRAY['transaction_timeout', 'idle_session_timeout']) name
    WHERE current_setting(name, true) <> '0'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Sql,
    /// Accepts replication commands as well as SQL.
    Replication,
}

/// A message from the server.
pub(super) struct Frame {
    pub tag: u8,
    pub body: BytesMut,
}

pub(super) struct Connection {
    /// The SQLSTATE and the message of the server's last error.
    pub last_error: Option<(String, String)>,
    /// Whether the connector has made the transaction read-only. No failover then allows a write.
    pub is_read_only: bool,
    stream: Stream,
    input: BytesMut,
    query_timeout: Duration,
}

impl Connection {
    pub(super) async fn open(settings: &Settings, sandbox: &Sandbox, mode: Mode) -> Result<Self> {
        let server = &settings.server;
        let stream = connect_stream(server, sandbox).await?;
        let mut connection = Self {
            last_error: None,
            is_read_only: false,
            stream,
            input: BytesMut::new(),
            query_timeout: settings.query_timeout,
        };
        let started = timeout(server.connect_timeout, connection.start(server, mode)).await;
        match started.unwrap_or_else(|_| Err(Error::retriable("authentication timed out"))) {
            Ok(()) => Ok(connection),
            Err(error) => Err(error.context(format_args!(
                "cannot connect to {server} as '{}'{}",
                server.user,
                if mode == Mode::Replication { " for replication" } else { "" }
            ))),
        }
    }

    async fn start(&mut self, server: &postgres::Settings, mode: Mode) -> Result<()> {
        let mut parameters = vec![
            ("user", &*server.user),
            ("database", &*server.database),
            ("application_name", &*server.application_name),
        ];
        parameters.extend(SESSION_SETTINGS.iter().chain(STARTUP_SETTINGS));
        parameters.extend((mode == Mode::Replication).then_some(("replication", "database")));
        self.send(|out| frontend::startup_message(parameters, out)).await?;
        self.authenticate(server).await?;
        while self.next().await?.tag != b'Z' {}
        self.execute(&format!("{PIN_SEARCH_PATH}; {DISABLE_NEWER_TIMEOUTS}")).await
    }

    async fn authenticate(&mut self, server: &postgres::Settings) -> Result<()> {
        let password = server.password.as_ref().map(|password| password.expose().as_bytes());
        let password = password
            .ok_or_else(|| Error::fatal("the server requires a password; set database.password"));
        match self.authentication_request().await? {
            (0, _) => return Ok(()),
            (3, _) => {
                let password = password?;
                self.send(|out| frontend::password_message(password, out)).await?;
            }
            (5, salt) => {
                let salt = salt[..].try_into().map_err(|_| malformed())?;
                let hash = md5_hash(server.user.as_bytes(), password?, salt);
                self.send(|out| frontend::password_message(hash.as_bytes(), out)).await?;
            }
            (10, names) if names[..].split(|b| *b == 0).any(|n| n == SCRAM_SHA_256.as_bytes()) => {
                self.scram(password?).await?;
            }
            _ => {
                return Err(Error::fatal(
                    "the server requires an unsupported authentication method; use \
                     scram-sha-256, md5, password or cert in pg_hba.conf",
                ));
            }
        }
        self.expect_authentication(0).await.map(drop)
    }

    async fn scram(&mut self, password: &[u8]) -> Result<()> {
        let failed = |error| Error::fatal(format!("SCRAM authentication failed: {error}"));
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        self.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out))
            .await?;
        let challenge = self.expect_authentication(11).await?;
        let is_too_costly = |field: &str| {
            let count = field.strip_prefix("i=").and_then(|count| count.parse::<u32>().ok());
            count.is_some_and(|count| count > MAX_SCRAM_ITERATIONS)
        };
        if String::from_utf8_lossy(&challenge).split(',').any(is_too_costly) {
            return Err(Error::fatal(format!(
                "the password has more than {MAX_SCRAM_ITERATIONS} SCRAM iterations; set it again \
                 with a lower scram_iterations"
            )));
        }
        scram.update(&challenge).map_err(failed)?;
        self.send(|out| frontend::sasl_response(scram.message(), out)).await?;
        scram.finish(&self.expect_authentication(12).await?).map_err(failed)
    }

    async fn authentication_request(&mut self) -> Result<(u32, BytesMut)> {
        let Frame { tag: b'R', mut body } = self.next().await? else { return Err(malformed()) };
        Ok((body.try_get_u32().map_err(|_| malformed())?, body))
    }

    async fn expect_authentication(&mut self, expected: u32) -> Result<BytesMut> {
        let (kind, body) = self.authentication_request().await?;
        if kind == expected { Ok(body) } else { Err(malformed()) }
    }

    /// Runs statements, and returns their rows as text. Null is the empty string.
    pub(super) async fn query<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let collect = |body: &[u8]| {
            bytes += body.len();
            if bytes > MAX_RESULT_BYTES {
                return Err(Error::fatal("a catalog query returned more than 64 MiB"));
            }
            let text = |cell| if let Cell::Text(text) = cell { text.into() } else { String::new() };
            let row: Vec<_> = pgoutput::data_row(body)?.into_iter().map(text).collect();
            rows.push(row.try_into().map_err(|_| malformed())?);
            Ok(())
        };
        self.run(sql, collect).await?;
        Ok(rows)
    }

    pub(super) async fn query_one<const N: usize>(&mut self, sql: &str) -> Result<[String; N]> {
        self.query(sql).await?.pop().ok_or_else(malformed)
    }

    /// Returns the last row of a query, with its nulls.
    pub(super) async fn query_row(&mut self, sql: &str) -> Result<Option<Vec<Option<String>>>> {
        let mut last = None;
        let keep = |body: &[u8]| {
            let text = |cell| if let Cell::Text(text) = cell { Some(text.into()) } else { None };
            last = Some(pgoutput::data_row(body)?.into_iter().map(text).collect());
            Ok(())
        };
        self.run(sql, keep).await?;
        Ok(last)
    }

    /// Runs statements, or a command that starts CopyBoth. After an error, drop the connection.
    pub(super) async fn execute(&mut self, sql: &str) -> Result<()> {
        self.run(sql, |_| Ok(())).await
    }

    /// Makes the connection usable again after the server has rejected a statement.
    pub(super) async fn roll_back(&mut self) -> Result<()> {
        let deadline = Instant::now() + self.query_timeout;
        while self.next_before(deadline).await?.tag != b'Z' {}
        self.execute("ROLLBACK").await
    }

    /// Runs statements, and passes the body of each DataRow message to `row`.
    pub(super) async fn run(
        &mut self,
        sql: &str,
        mut row: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        self.send_query(sql).await?;
        let deadline = Instant::now() + self.query_timeout;
        while Instant::now() < deadline {
            let frame = self.next_before(deadline).await?;
            match frame.tag {
                b'D' => row(&frame.body)?,
                b'Z' | b'W' => return Ok(()),
                _ => {}
            }
        }
        Err(query_timed_out())
    }

    /// Starts a query whose messages the caller reads.
    pub(super) async fn send_query(&mut self, sql: &str) -> Result<()> {
        self.send(|out| frontend::query(sql, out)).await
    }

    /// Sends a standby status update. The server may remove the WAL before `flushed`.
    pub(super) async fn send_status(
        &mut self,
        received: Lsn,
        flushed: Lsn,
        now_ms: i64,
        wants_reply: bool,
    ) -> Result<()> {
        self.send(|out| {
            let mut body = vec![b'r'];
            for lsn in [received, flushed, flushed] {
                body.put_u64(lsn.0);
            }
            body.put_i64(now_ms.saturating_mul(1000).saturating_sub(POSTGRES_EPOCH_US));
            body.put_u8(wants_reply.into());
            frontend::CopyData::new(&body[..]).map(|message| message.write(out))
        })
        .await
    }

    async fn send(
        &mut self,
        encode: impl FnOnce(&mut BytesMut) -> std::io::Result<()>,
    ) -> Result<()> {
        let mut out = BytesMut::new();
        encode(&mut out).map_err(|error| Error::fatal(format!("invalid request: {error}")))?;
        let write = async {
            self.stream.write_all(&out).await?;
            self.stream.flush().await
        };
        timeout(WRITE_TIMEOUT, write).await.unwrap_or_else(|late| Err(late.into())).map_err(lost)
    }

    async fn next(&mut self) -> Result<Frame> {
        self.next_before(Instant::now() + self.query_timeout).await
    }

    async fn next_before(&mut self, deadline: Instant) -> Result<Frame> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(frame);
            }
            if !self.fill(deadline).await? {
                return Err(query_timed_out());
            }
        }
    }

    /// Returns the next complete message in the buffer. An ErrorResponse is an error.
    pub(super) fn buffered(&mut self) -> Result<Option<Frame>> {
        while let Some(&[tag, a, b, c, d]) = self.input.first_chunk() {
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            if length < 4 {
                return Err(malformed());
            }
            if length > MAX_MESSAGE_BYTES {
                return Err(Error::fatal(
                    "a row or change is larger than 256 MiB; remove its table or its large column \
                     from the publication and the include lists",
                ));
            }
            if self.input.len() <= length {
                break;
            }
            self.input.advance(5);
            let body = self.input.split_to(length - 4);
            if length > 8 * READ_BYTES {
                // Releases the allocation that the large message needed.
                self.input = BytesMut::from(&self.input[..]);
            }
            match tag {
                b'E' => return Err(self.server_error(&body)),
                // Notices and parameter changes can arrive at any time.
                b'N' | b'S' => {}
                _ => return Ok(Some(Frame { tag, body })),
            }
        }
        Ok(None)
    }

    /// Reads more input. Returns false if none arrives before `deadline`.
    pub(super) async fn fill(&mut self, deadline: Instant) -> Result<bool> {
        match timeout_at(deadline, self.read()).await {
            Ok(result) => result.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    /// Reads more input. Cancel-safe.
    pub(super) async fn read(&mut self) -> Result<()> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 8 {
            self.input.reserve(READ_BYTES);
        }
        match self.stream.read_buf(&mut self.input).await.map_err(lost)? {
            0 => Err(lost(std::io::ErrorKind::UnexpectedEof.into())),
            _ => Ok(()),
        }
    }

    /// Waits briefly for the server process to exit, which releases its slot.
    pub(super) async fn close(mut self) {
        let close = async {
            self.stream.write_all(b"X\0\0\0\x04").await?;
            self.stream.flush().await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        let _ = timeout(CLOSE_TIMEOUT, close).await;
    }

    fn server_error(&mut self, body: &[u8]) -> Error {
        let field = |kind: u8| {
            let found = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[kind]));
            String::from_utf8_lossy(found.unwrap_or_default())
                .chars()
                .take(1000)
                .collect::<String>()
        };
        let (code, message) = self.last_error.insert((field(b'C'), field(b'M')));
        match classify_code(code, message) {
            // A snapshot's filter that writes fails as a statement on a standby does.
            Error::Retriable(message) if self.is_read_only && code == "25006" => {
                Error::Fatal(message)
            }
            // The connector cannot skip a failed statement as it can a record.
            Error::Data(message) => Error::Fatal(message),
            error => error,
        }
    }
}

fn lost(error: std::io::Error) -> Error {
    Error::retriable(format!("lost the connection to PostgreSQL: {error}"))
}

pub(super) fn query_timed_out() -> Error {
    Error::retriable(
        "PostgreSQL did not respond within database.query.timeout.ms; check pg_stat_activity for \
         locks and long transactions",
    )
}

#[cfg(test)]
mod tests {
    use ottla_core::security::Secret;
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// A connection whose server has already sent `input`.
    async fn scripted(input: &[u8]) -> (Connection, DuplexStream) {
        let (client, mut server) = duplex(1 << 16);
        server.write_all(input).await.unwrap();
        let query_timeout = Duration::from_secs(5);
        (
            Connection {
                last_error: None,
                is_read_only: false,
                stream: Box::new(client),
                input: BytesMut::new(),
                query_timeout,
            },
            server,
        )
    }

    async fn authenticate(requests: &[&[u8]]) -> (Result<()>, Vec<u8>) {
        let frame = |body: &&[u8]| [b"R\0\0\0", &[body.len() as u8 + 4][..], body].concat();
        let (mut connection, mut server) =
            scripted(&requests.iter().flat_map(frame).collect::<Vec<_>>()).await;
        let password = Some(Secret::new("secret"));
        let settings = postgres::Settings { password, ..postgres::Settings::new("h", 1, "d", "u") };
        let result = connection.authenticate(&settings).await;
        drop(connection);
        let mut sent = Vec::new();
        server.read_to_end(&mut sent).await.unwrap();
        (result, sent)
    }

    #[tokio::test]
    async fn authenticates_with_cleartext_and_md5() {
        let (result, sent) = authenticate(&[&[0, 0, 0, 3], &[0; 4]]).await;
        assert_eq!((result, &sent[5..]), (Ok(()), &b"secret\0"[..]));
        let (result, sent) = authenticate(&[b"\0\0\0\x05salt", &[0; 4]]).await;
        assert_eq!(
            (result, &sent[5..40]),
            (Ok(()), md5_hash(b"u", b"secret", *b"salt").as_bytes())
        );
    }

    #[tokio::test]
    async fn a_server_cannot_skip_its_scram_proof() {
        let (result, _) = authenticate(&[b"\0\0\0\x0aSCRAM-SHA-256\0\0", &[0; 4]]).await;
        assert_eq!(result, Err(malformed()));
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_messages_and_silence_are_errors() {
        let (mut connection, _server) = scripted(b"D\x7f\0\0\0").await;
        assert!(connection.execute("").await.unwrap_err().to_string().contains("256 MiB"));
        let (mut connection, _server) = scripted(b"D\0\0").await;
        assert_eq!(connection.execute("").await, Err(query_timed_out()));
    }
}
