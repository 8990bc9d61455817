//! Requests the binlog as a replica does, and reads its events.

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_connect_database::mysql::{Client, Failure, quote_literal};
use ottla_core::security::random_bytes;

use crate::mysql::{
    binlog::{Decoder, Event, GtidSet},
    position::Coordinates,
    server::{self, Facts},
    settings::Settings,
};

const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;
const NON_BLOCKING: u16 = 1;
const MARIADB_ANNOTATIONS: u16 = 2;
const THROUGH_GTID: u16 = 4;
/// A heartbeat also tells a stream that started by GTIDs where it is.
const HEARTBEAT_NS: u64 = 250_000_000;
const SILENCE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(90);

pub(in crate::mysql) enum Start<'a> {
    /// Follows the binlog from a place in a file.
    At(&'a Coordinates),
    /// Follows it with all transactions but these.
    After(&'a GtidSet),
    /// Reads it up to its present end, without displacing the connector's stream.
    Once(&'a Coordinates),
}

pub(in crate::mysql) struct Dump {
    client: Client,
    decoder: Decoder,
}

impl Dump {
    /// Fails unless it connects to the server of `facts`.
    pub(in crate::mysql) async fn open(
        settings: &Settings,
        sandbox: &Sandbox,
        facts: &Facts,
        start: Start<'_>,
    ) -> Result<Self> {
        let mut client = server::connect(settings, sandbox).await?;
        let own = Facts::read(&mut client).await?;
        facts.check_identity(Some(&own.identity))?;
        let (is_mariadb, checksum) = (own.is_mariadb, own.get("binlog_checksum"));
        // MySQL identifies a replica by its UUID, and MariaDB by its ID.
        let uuid = uuid::Builder::from_random_bytes(random_bytes()).into_uuid();
        let mut sql = format!(
            "SET @master_binlog_checksum = {0}, @source_binlog_checksum = {0},
                 @master_heartbeat_period = {HEARTBEAT_NS},
                 @source_heartbeat_period = {HEARTBEAT_NS},
                 @slave_uuid = '{uuid}', @replica_uuid = '{uuid}', @mariadb_slave_capability = 4",
            quote_literal(checksum)
        );
        let flags = if is_mariadb && settings.includes_query { MARIADB_ANNOTATIONS } else { 0 };
        let id = settings.replica_id;
        let command = match start {
            Start::At(at) => by_file(at, flags, id)?,
            Start::Once(at) => by_file(at, flags | NON_BLOCKING, 0)?,
            Start::After(gtids) if is_mariadb => {
                sql += &format!(", @slave_connect_state = '{gtids}', @slave_gtid_strict_mode = 0");
                by_file(&Coordinates::new("", 4), flags, id)?
            }
            Start::After(gtids) => {
                let data = gtids.encode();
                let size = u32::try_from(data.len()).map_err(Error::fatal)?.to_le_bytes();
                let head =
                    [&[COM_BINLOG_DUMP_GTID][..], &THROUGH_GTID.to_le_bytes(), &id.to_le_bytes()];
                // The file's name is empty.
                [&head.concat()[..], &[0; 4], &4_u64.to_le_bytes(), &size, &data].concat()
            }
        };
        client.execute(&sql).await?;
        client.send_command(&command).await?;
        client.set_read_timeout(Some(SILENCE_TIMEOUT));
        let mut dump = Self { client, decoder: Decoder::new(checksum != "NONE") };
        match dump.client.read_packet().await {
            Err(failure) if matches!(failure.code(), Some(1045 | 1227)) => {
                let mut client = server::connect(settings, sandbox).await?;
                return Err(server::denied(&mut client, failure, "REPLICATION SLAVE").await);
            }
            packet => dump.accept(&packet.map_err(classify)?)?,
        }
        Ok(dump)
    }

    /// The next event, if it has arrived.
    pub(super) fn buffered(&mut self) -> Result<Option<Event>> {
        loop {
            if let Some(event) = self.decoder.next()? {
                return Ok(Some(event));
            }
            let Some(packet) = self.client.buffered_packet().map_err(classify)? else {
                return Ok(None);
            };
            self.accept(&packet)?;
        }
    }

    /// Cancel-safe. The end of the dump is an error.
    pub(in crate::mysql) async fn next(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.buffered()? {
                return Ok(event);
            }
            let packet = self.client.read_packet().await.map_err(classify)?;
            self.accept(&packet)?;
        }
    }

    fn accept(&mut self, packet: &bytes::Bytes) -> Result<()> {
        if packet.first() != Some(&0) {
            return Err(Error::retriable("the server ended the binlog stream"));
        }
        self.decoder.push(packet.slice(1..));
        Ok(())
    }
}

fn by_file(at: &Coordinates, flags: u16, replica_id: u32) -> Result<Vec<u8>> {
    let position = u32::try_from(at.position.max(4))
        .map_err(|_| server::cannot_resume(&format!("no dump can start at {at}, after 4 GiB")))?;
    let head = [&[COM_BINLOG_DUMP][..], &position.to_le_bytes(), &flags.to_le_bytes()];
    Ok([&head.concat()[..], &replica_id.to_le_bytes(), at.file.as_bytes()].concat())
}

fn classify(failure: Failure) -> Error {
    let text = failure.to_string();
    match failure.code() {
        Some(1236 | 4052) if text.contains("same server_") => Error::retriable(format!(
            "{text}; if this repeats, set a database.server.id that no other replica has"
        )),
        // The next start finds out what is missing.
        Some(1236) if text.contains("purged") || text.contains("not find next log") => {
            Error::Retriable(text)
        }
        Some(1236) => server::cannot_resume(&format!("the server cannot send its binlog: {text}")),
        _ => failure.into(),
    }
}
