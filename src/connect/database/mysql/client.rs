//! A session with pinned settings, which runs one command at a time.

use std::{fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use mysql_common::{
    constants::{CapabilityFlags, Command},
    io::ParseBuf,
    packets::{
        ComStmtClose, ComStmtExecuteRequestBuilder, ComStmtSendLongData, CommonOkPacket,
        OkPacketDeserializer, StmtPacket,
    },
};
use ottla_connect_api::{Error, Sandbox};
use tokio::time::timeout;

use super::{
    Column, Failure, Param, Row, Server, Settings,
    handshake::{self, serialize},
    packets::Packets,
};
use crate::{
    postgres::Stream,
    transport::{ConnectCause, ConnectFailure, connect_tcp},
};

/// The settings that determine the text form of values and the meaning of statements.
const SESSION: &str = "SET NAMES utf8mb4, time_zone = '+00:00', autocommit = 1, \
    sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', sql_select_limit = 18446744073709551615";
const MAX_BUFFERED_BYTES: usize = 256 << 20;
const MAX_COLUMN_BYTES: usize = 4096;

type Result<T, E = Failure> = std::result::Result<T, E>;

/// Dropping a client closes its connection, even with a statement in flight.
pub struct Client {
    packets: Packets<Stream>,
    server: Server,
    state: State,
}

#[derive(Debug)]
enum State {
    Idle,
    Rows {
        columns: Arc<[Column]>,
        is_binary: bool,
    },
    /// A command is in flight. If its future was dropped or failed, the session is unusable.
    Busy,
}

/// The outcome of a statement. An update counts the rows that it matched.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Done {
    pub affected_rows: u64,
    pub warnings: u16,
}

/// A prepared statement, which the server keeps until [`Client::close`].
#[derive(Debug)]
pub struct Statement {
    id: u32,
    parameters: usize,
}

/// Connects, authenticates and pins the session's settings. Never returns [`Error::Data`].
pub async fn connect(settings: &Settings, sandbox: &Sandbox) -> Result<Client, Error> {
    try_connect(settings, sandbox).await.map_err(Error::from)
}

/// As [`connect`], for a caller that needs the cause of a failure.
pub async fn try_connect(settings: &Settings, sandbox: &Sandbox) -> Result<Client, ConnectFailure> {
    let connect = async {
        if settings.user.contains('\0') || settings.database.iter().any(|it| it.contains('\0')) {
            let error = Error::fatal("the name of the user or the database contains NUL");
            return Err(Failure::Other(error));
        }
        let tls = settings.tls(sandbox)?;
        let tcp =
            connect_tcp(&settings.host, settings.port, settings.connect_timeout, sandbox).await?;
        let start = async {
            let (packets, server) = handshake::run(tcp, tls, settings).await?;
            let mut client = Client { packets, server, state: State::Idle };
            client.execute(SESSION).await?;
            client.set_read_timeout(settings.read_timeout);
            Ok(client)
        };
        (timeout(settings.connect_timeout, start).await).unwrap_or_else(|_| {
            Err(Failure::Other(Error::retriable(
                "the handshake timed out; check the host and port",
            )))
        })
    };
    connect.await.map_err(|failure: Failure| {
        let cause = match failure.code() {
            Some(1045) => ConnectCause::Password,
            Some(1049) => ConnectCause::MissingDatabase,
            _ => ConnectCause::Other,
        };
        let error = match Error::from(failure) {
            Error::Data(message) => Error::Fatal(message),
            error => error,
        };
        let error =
            error.context(format_args!("cannot connect to {settings} as '{}'", settings.user));
        ConnectFailure { error, cause }
    })
}

impl Client {
    pub fn server(&self) -> &Server {
        &self.server
    }

    pub fn set_read_timeout(&mut self, limit: Option<Duration>) {
        self.packets.read_timeout = limit;
    }

    /// Runs one statement. Its rows are discarded.
    pub async fn execute(&mut self, sql: &str) -> Result<Done> {
        self.send_text(Command::COM_QUERY, sql).await?;
        let done = self.read_response(false).await?;
        self.drain().await.map(|()| done)
    }

    /// Returns all rows of a query, up to 256 MiB.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Row>> {
        self.start_query(sql).await?;
        self.collect().await
    }

    /// The first column of the first row, unless it is NULL.
    pub async fn query_value(&mut self, sql: &str) -> Result<Option<String>> {
        let rows = self.query(sql).await?;
        Ok(rows.first().filter(|row| row.bytes(0).is_some()).map(|row| row.string(0)))
    }

    /// Starts a query, whose rows [`Self::next_row`] returns. The next command discards the rest.
    pub async fn start_query(&mut self, sql: &str) -> Result<Arc<[Column]>> {
        self.send_text(Command::COM_QUERY, sql).await?;
        self.read_response(false).await.map(|_| self.columns())
    }

    /// Returns `None` after the last row. Cancel-safe.
    pub async fn next_row(&mut self) -> Result<Option<Row>> {
        let (columns, is_binary) = match &self.state {
            State::Rows { columns, is_binary } => (columns, *is_binary),
            State::Idle => return Ok(None),
            State::Busy => return Err(interrupted()),
        };
        let row = self.packets.read().await.and_then(|packet| {
            let row = match *packet {
                [0xfe, ..] if packet.len() < 9 => return Ok(None),
                _ if is_binary => Row::from_binary(&packet, columns),
                _ => Row::from_text(packet, columns.len()),
            };
            row.map(Some).ok_or_else(|| Failure::malformed("row"))
        });
        match &row {
            Ok(Some(_)) => {}
            Ok(None) | Err(Failure::Server(_)) => self.state = State::Idle,
            Err(Failure::Other(_)) => self.state = State::Busy,
        }
        row
    }

    pub async fn prepare(&mut self, sql: &str) -> Result<Statement> {
        self.send_text(Command::COM_STMT_PREPARE, sql).await?;
        let packet = self.read_packet().await?;
        let header: StmtPacket =
            ParseBuf(&packet).parse(()).map_err(|_| Failure::malformed("statement"))?;
        let parameters = self.read_columns(header.num_params()).await?.len();
        self.read_columns(header.num_columns()).await?;
        self.state = State::Idle;
        Ok(Statement { id: header.statement_id(), parameters })
    }

    /// Like [`Self::start_query`], with a parameter for each `?`. The rows have the text form too.
    pub async fn start_prepared(
        &mut self,
        statement: &Statement,
        parameters: &[Param],
    ) -> Result<Arc<[Column]>> {
        self.send_execute(statement, parameters).await?;
        self.read_response(true).await.map(|_| self.columns())
    }

    pub async fn close(&mut self, statement: Statement) -> Result<()> {
        self.send_command(&serialize(&ComStmtClose::new(statement.id))).await
    }

    /// Sends a command that starts with its code. The caller reads the whole response, if any.
    pub async fn send_command(&mut self, payload: &[u8]) -> Result<()> {
        self.drain().await?;
        self.state = State::Busy;
        self.packets.sequence = 0;
        self.packets.write(payload).await?;
        self.state = State::Idle;
        Ok(())
    }

    /// Returns a whole payload. An error packet becomes [`Failure::Server`]. Cancel-safe.
    pub async fn read_packet(&mut self) -> Result<Bytes> {
        let packet = self.packets.read().await;
        if matches!(packet, Err(Failure::Server(_))) {
            self.state = State::Idle;
        }
        packet
    }

    /// Like [`Self::read_packet`], but returns `None` instead of waiting.
    pub fn buffered_packet(&mut self) -> Result<Option<Bytes>> {
        self.packets.buffered()
    }

    async fn send_text(&mut self, command: Command, sql: &str) -> Result<()> {
        self.send_command(&[&[command as u8], sql.as_bytes()].concat()).await?;
        self.state = State::Busy;
        Ok(())
    }

    async fn send_execute(&mut self, statement: &Statement, parameters: &[Param]) -> Result<()> {
        if parameters.len() != statement.parameters {
            let (expected, given) = (statement.parameters, parameters.len());
            let message = format!("the statement has {expected} parameters instead of {given}");
            return Err(Error::fatal(message).into());
        }
        let (request, is_long) = ComStmtExecuteRequestBuilder::new(statement.id).build(parameters);
        let request = serialize(&request);
        for (index, parameter) in (0..=u16::MAX).zip(parameters).filter(|_| is_long) {
            if let Param::Bytes(bytes) = parameter {
                let data = serialize(&ComStmtSendLongData::new(statement.id, index, &bytes[..]));
                self.send_command(&data).await?;
            }
        }
        self.send_command(&request).await?;
        self.state = State::Busy;
        Ok(())
    }

    /// Reads a response up to its first row.
    async fn read_response(&mut self, is_binary: bool) -> Result<Done> {
        let packet = self.read_packet().await?;
        let malformed = || Failure::malformed("result");
        match packet.first() {
            Some(0) => {
                let ok: OkPacketDeserializer<'_, CommonOkPacket> = ParseBuf(&packet)
                    .parse(CapabilityFlags::CLIENT_PROTOCOL_41)
                    .map_err(|_| malformed())?;
                let ok = ok.into_inner();
                self.state = State::Idle;
                Ok(Done { affected_rows: ok.affected_rows(), warnings: ok.warnings() })
            }
            Some(0xfb) => {
                Err(Error::fatal("the server requested a local file, which is never sent").into())
            }
            _ => {
                let count = ParseBuf(&packet).checked_eat_lenenc_int().ok_or_else(malformed)?;
                let columns = self.read_columns(count.try_into().map_err(|_| malformed())?).await?;
                self.state = State::Rows { columns, is_binary };
                Ok(Done::default())
            }
        }
    }

    async fn read_columns(&mut self, count: u16) -> Result<Arc<[Column]>> {
        let mut columns = Vec::new();
        for _ in 0..count {
            let packet = self.read_packet().await?;
            let column =
                ParseBuf(&packet).parse(()).ok().filter(|_| packet.len() <= MAX_COLUMN_BYTES);
            columns.push(column.ok_or_else(|| Failure::malformed("column"))?);
        }
        if count > 0 && self.read_packet().await?.first() != Some(&0xfe) {
            return Err(Failure::malformed("column"));
        }
        Ok(columns.into())
    }

    fn columns(&self) -> Arc<[Column]> {
        match &self.state {
            State::Rows { columns, .. } => Arc::clone(columns),
            _ => Arc::default(),
        }
    }

    async fn collect(&mut self) -> Result<Vec<Row>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(row) = self.next_row().await? {
            bytes += row.size() + size_of::<Row>();
            if bytes > MAX_BUFFERED_BYTES {
                self.state = State::Busy;
                return Err(
                    Error::fatal("a query's result exceeds 256 MiB; select fewer rows").into()
                );
            }
            rows.push(row);
        }
        Ok(rows)
    }

    async fn drain(&mut self) -> Result<()> {
        while self.next_row().await?.is_some() {}
        Ok(())
    }
}

fn interrupted() -> Failure {
    Error::retriable("the connection is unusable after an interrupted command").into()
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("server", &self.server).finish_non_exhaustive()
    }
}
