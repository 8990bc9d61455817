//! Parses the binlog events of MySQL and MariaDB. No I/O.
//!
//! An event that is malformed or fails its checksum is an error, and is never skipped. So is an
//! unknown one, unless the server has marked it as ignorable.
//! The formats are in MySQL's "Replication Protocol" and MariaDB's pages of the same name.

mod compression;
mod cursor;
mod gtid;
mod rows;
mod table_map;
mod transaction;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use compression::Payload;
pub(super) use compression::inflate;
use cursor::name;
pub(super) use cursor::{Cursor, big_endian, little_endian};
pub(crate) use gtid::{Gtid, GtidSet};
use ottla_connect_api::{Error, Result};
pub(crate) use rows::{Rows, RowsKind};
pub(crate) use table_map::{MapColumn, Storage, TableMap, decimal_bytes};
pub(crate) use transaction::{GtidEvent, Query, Xid};

const HEADER_BYTES: usize = 19;
const CHECKSUM_BYTES: usize = 4;
/// The servers' limit, which also bounds what an event or a value decompresses to.
const MAX_EVENT_BYTES: usize = 1 << 30;
const MAX_CACHED_MAP_BYTES: usize = 1 << 20;

const FORMAT_DESCRIPTION: u8 = 15;
const INCIDENT: u8 = 26;
const TRANSACTION_PAYLOAD: u8 = 40;
/// `LOG_EVENT_IGNORABLE_F`: a replica that does not know the event's type may skip it.
const IGNORABLE: u16 = 0x80;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Header {
    /// Seconds since the Unix epoch.
    pub timestamp: u32,
    pub server_id: u32,
    pub size: u32,
    /// The position after the event, or 0 if the file does not contain it there.
    pub end: u32,
    pub flags: u16,
    /// Whether the event is part of a compressed transaction, whose `size` and `end` it then has.
    pub is_in_payload: bool,
}

impl Header {
    /// Also returns the event's type.
    fn read(event: &[u8]) -> Option<(u8, Self)> {
        let mut cursor = Cursor(event);
        let (timestamp, code, server_id) = (cursor.u32()?, cursor.u8()?, cursor.u32()?);
        let (size, end, flags) = (cursor.u32()?, cursor.u32()?, cursor.u16()?);
        let header = Self { timestamp, server_id, size, end, flags, is_in_payload: false };
        (usize::try_from(size) == Ok(event.len())).then_some((code, header))
    }

    pub(crate) fn start(&self) -> Option<u32> {
        (self.end != 0).then(|| self.end.wrapping_sub(self.size))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    pub header: Header,
    pub body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    Rotate {
        file: String,
        position: u64,
    },
    Heartbeat {
        file: String,
        position: u64,
    },
    Gtid(GtidEvent),
    /// The transactions before this point.
    PreviousGtids(GtidSet),
    Query(Query),
    /// A commit.
    Xid(u64),
    XaPrepare {
        is_one_phase: bool,
        xid: Xid,
    },
    /// The statement that caused the next rows events.
    RowsQuery(Bytes),
    /// An unchanged map is usually the same allocation.
    TableMap(Arc<TableMap>),
    Rows(Rows),
    /// A part of `LOAD DATA` in statement format.
    LoadData,
    /// An event that describes no change.
    Housekeeping,
}

/// Turns the packets of one binlog dump into events.
#[derive(Default)]
pub(crate) struct Decoder {
    has_checksum: bool,
    is_mariadb: bool,
    /// For messages.
    file: String,
    pushed: Option<Bytes>,
    payload: Payload,
    /// By their bytes. Each statement repeats the maps of its tables.
    maps: BTreeMap<Box<[u8]>, Arc<TableMap>>,
    map_bytes: usize,
}

impl Decoder {
    /// `has_checksum` applies until the first format description.
    pub(crate) fn new(has_checksum: bool) -> Self {
        Self { has_checksum, ..Self::default() }
    }

    /// Accepts an event, after [`Self::next`] has returned `None`.
    pub(crate) fn push(&mut self, event: Bytes) {
        debug_assert!(self.pushed.is_none() && self.payload.is_empty());
        self.pushed = Some(event);
    }

    /// Returns the pushed event, or the next one that it contains. An error ends the dump.
    pub(crate) fn next(&mut self) -> Result<Option<Event>> {
        if let Some(event) = self.pushed.take() {
            let (code, header) = Header::read(&event)
                .ok_or_else(|| self.damaged(&Header::default(), "a wrong size"))?;
            let body = self.verify(code, &header, &event)?;
            if code != TRANSACTION_PAYLOAD {
                return self.event(code, header, &body).map(Some);
            }
            let opened = self.payload.open(header, &body);
            opened.ok_or_else(|| self.damaged(&header, "an unknown compression"))?;
        }
        if self.payload.is_empty() {
            return Ok(None);
        }
        let outer = self.payload.header;
        let inner = self.payload.next().and_then(|event| Some((Header::read(&event)?, event)));
        let ((code, header), event) =
            inner.ok_or_else(|| self.damaged(&outer, "invalid compressed data"))?;
        let header = Header { size: outer.size, end: outer.end, is_in_payload: true, ..header };
        self.event(code, header, &event.slice(HEADER_BYTES..)).map(Some)
    }

    /// Checks the checksum, and returns the body without it.
    fn verify(&mut self, code: u8, header: &Header, event: &Bytes) -> Result<Bytes> {
        let is_description = code == FORMAT_DESCRIPTION;
        if is_description {
            let described = self.describe(&event[HEADER_BYTES..]);
            described.ok_or_else(|| self.damaged(header, "an unknown format description"))?;
        }
        if !self.has_checksum {
            return Ok(event.slice(HEADER_BYTES..));
        }
        let end = event.len() - CHECKSUM_BYTES;
        let mut checksum = flate2::Crc::new();
        if is_description {
            // The checksum excludes the flag that marks an open file.
            checksum.update(&event[..17]);
            checksum.update(&[event[17] & !1]);
            checksum.update(&event[18..end]);
        } else {
            checksum.update(&event[..end]);
        }
        if end < HEADER_BYTES || checksum.sum().to_le_bytes() != event[end..] {
            return Err(self.damaged(header, "a wrong checksum"));
        }
        Ok(event.slice(HEADER_BYTES..end))
    }

    /// Reads a format description, which ends with the checksum's algorithm and space for it.
    fn describe(&mut self, body: &[u8]) -> Option<()> {
        let mut cursor = Cursor(body);
        let (format, version, _created) = (cursor.u16()?, cursor.take(50)?, cursor.u32()?);
        let header_bytes = usize::from(cursor.u8()?);
        let [algorithm @ 0..=1, ..] = cursor.0.last_chunk::<5>()? else { return None };
        self.has_checksum = *algorithm == 1;
        self.is_mariadb = name(version).contains("MariaDB");
        (format == 4 && header_bytes == HEADER_BYTES).then_some(())
    }

    fn event(&mut self, code: u8, header: Header, body: &Bytes) -> Result<Event> {
        let cursor = Cursor(body);
        let body = match code {
            2 | 165 => Query::read(body, code == 165).map(Body::Query),
            4 => self.rotate(cursor),
            16 => Cursor(body).u64().map(Body::Xid),
            19 => self.table_map(body).map(Body::TableMap),
            23..=25 | 30..=32 | 39 | 166..=171 => Rows::read(code, body).map(Body::Rows),
            27 => Some(Body::Heartbeat { file: name(body), position: header.end.into() }),
            41 => heartbeat(cursor),
            // The first byte is a length, which overflows.
            29 => (!body.is_empty()).then(|| Body::RowsQuery(body.slice(1..))),
            160 => Some(Body::RowsQuery(body.clone())),
            33 | 34 => GtidEvent::mysql(cursor, code == 34).map(Body::Gtid),
            42 => GtidEvent::tagged(cursor).map(Body::Gtid),
            162 => GtidEvent::mariadb(cursor, header.server_id).map(Body::Gtid),
            35 => GtidSet::decode(cursor).map(Body::PreviousGtids),
            163 => GtidSet::decode_list(cursor).map(Body::PreviousGtids),
            38 => body.split_first().and_then(|(phase, rest)| {
                Some(Body::XaPrepare {
                    is_one_phase: *phase != 0,
                    xid: Xid::read(Cursor(rest), 4)?,
                })
            }),
            // Intvar, Rand and User_var have values for the statement that follows.
            5 | 13 | 14 => Some(Body::Housekeeping),
            6 | 8..=12 | 17 | 18 => Some(Body::LoadData),
            // Stop, Ignorable, Transaction_context, View_change, Binlog_checkpoint, Start_encryption.
            FORMAT_DESCRIPTION | 3 | 28 | 36 | 37 | 161 | 164 => Some(Body::Housekeeping),
            INCIDENT => {
                let message = name(body.get(3..).unwrap_or_default());
                return Err(Error::fatal(format!(
                    "{} reports that the server did not log some changes ({message:.255}); take a \
                     new snapshot",
                    self.place(&header)
                )));
            }
            _ if header.flags & IGNORABLE != 0 => Some(Body::Housekeeping),
            _ => {
                return Err(Error::fatal(format!(
                    "{} has the unknown type {code}, and may contain changes; find it with SHOW \
                     BINLOG EVENTS, turn off the feature that writes it, and take a new snapshot",
                    self.place(&header)
                )));
            }
        };
        let malformed = || self.damaged(&header, &format!("a malformed body of type {code}"));
        Ok(Event { header, body: body.ok_or_else(malformed)? })
    }

    fn rotate(&mut self, mut cursor: Cursor<'_>) -> Option<Body> {
        let position = cursor.u64()?;
        self.file = name(cursor.0);
        Some(Body::Rotate { file: self.file.clone(), position })
    }

    fn table_map(&mut self, body: &[u8]) -> Option<Arc<TableMap>> {
        if let Some(map) = self.maps.get(body) {
            return Some(map.clone());
        }
        let map = Arc::new(TableMap::read(Cursor(body), self.is_mariadb)?);
        if self.map_bytes > MAX_CACHED_MAP_BYTES {
            (self.maps, self.map_bytes) = Default::default();
        }
        self.map_bytes += body.len();
        self.maps.insert(body.into(), map.clone());
        Some(map)
    }

    fn place(&self, header: &Header) -> String {
        let position = header.start().map(|start| format!(" at position {start}"));
        format!("the event{} of the binlog '{:.512}'", position.unwrap_or_default(), self.file)
    }

    fn damaged(&self, header: &Header, defect: &str) -> Error {
        Error::fatal(format!(
            "{} has {defect}; restart the task, and if that fails too, check the file with \
             mysqlbinlog and take a new snapshot",
            self.place(header)
        ))
    }
}

/// The second version, whose position has 64 bits.
fn heartbeat(mut cursor: Cursor<'_>) -> Option<Body> {
    let (mut file, mut position) = (None, None);
    while let Some(field @ 1..) = cursor.packed() {
        let value = cursor.counted()?;
        match field {
            1 => file = Some(name(value)),
            2 => position = Cursor(value).packed(),
            _ => {}
        }
    }
    Some(Body::Heartbeat { file: file?, position: position? })
}

#[cfg(test)]
mod tests {
    //! Framing and limits. `types::tests::servers` decodes the events of real servers.

    use std::io::Write;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn event(code: u8, body: &[u8], has_checksum: bool) -> Vec<u8> {
        let size = (HEADER_BYTES + body.len() + usize::from(has_checksum) * CHECKSUM_BYTES) as u32;
        let sizes = [size.to_le_bytes(), (size + 100).to_le_bytes()].concat();
        let mut event = [&[0, 0, 0, 0, code, 1, 0, 0, 0][..], &sizes, &[0, 0], body].concat();
        let mut checksum = flate2::Crc::new();
        checksum.update(&event);
        event.extend(checksum.sum().to_le_bytes().into_iter().filter(|_| has_checksum));
        event
    }

    fn decode(decoder: &mut Decoder, event: Vec<u8>) -> Result<Vec<Body>> {
        decoder.push(event.into());
        std::iter::from_fn(|| decoder.next().transpose()).map(|event| Ok(event?.body)).collect()
    }

    fn failure(code: u8, body: &[u8]) -> String {
        decode(&mut Decoder::new(true), event(code, body, true)).unwrap_err().to_string()
    }

    #[test]
    fn every_changed_bit_fails_the_checksum() {
        let commit = event(16, &7_u64.to_le_bytes(), true);
        assert_eq!(decode(&mut Decoder::new(true), commit.clone()), Ok(vec![Body::Xid(7)]));
        for bit in 0..commit.len() * 8 {
            let mut damaged = commit.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&mut Decoder::new(true), damaged).is_err(), "{bit}");
        }
    }

    #[test]
    fn a_format_description_switches_checksums() {
        let mut decoder = Decoder::new(true);
        let description = [&[4, 0][..], &[0; 54], &[19], &[0; 40], &[0], &[0; 4]].concat();
        assert_eq!(
            decode(&mut decoder, event(15, &description, false)),
            Ok(vec![Body::Housekeeping])
        );
        assert_eq!(
            decode(&mut decoder, event(160, b"DO 1", false)),
            Ok(vec![Body::RowsQuery("DO 1".into())])
        );
    }

    #[test]
    fn unknown_events_and_incidents_are_errors() {
        assert!(
            failure(100, &[]).contains("at position 100 of the binlog '' has the unknown type 100")
        );
        assert!(failure(26, b"\x01\0\x04lost").contains("did not log some changes (lost)"));
        assert!(failure(16, &[1]).contains("malformed body of type 16"));
    }

    #[test]
    fn an_unknown_event_with_the_ignorable_flag_is_skipped() {
        let flagged = |code| {
            let mut event = event(code, b"\x01\0\x04lost", false);
            event[17] = 0x80;
            decode(&mut Decoder::new(false), event)
        };
        assert_eq!(flagged(100), Ok(vec![Body::Housekeeping]));
        assert!(flagged(INCIDENT).is_err());
    }

    #[test]
    fn an_unknown_column_type_fails_only_its_table() {
        let map = [&[1, 0, 0, 0, 0, 0, 0, 0][..], b"\x01d\0\x01t\0", &[2, 3, 99, 0, 0]].concat();
        let bodies = decode(&mut Decoder::new(false), event(19, &map, false)).unwrap();
        let [Body::TableMap(map)] = &bodies[..] else { panic!("{bodies:?}") };
        assert!(
            map.check_types()
                .unwrap_err()
                .to_string()
                .contains("column 2 of d.t has the unknown binlog type 99")
        );
    }

    #[test]
    fn heartbeats_have_a_position() {
        let heartbeat = |position| Ok(vec![Body::Heartbeat { file: "b.1".to_owned(), position }]);
        assert_eq!(decode(&mut Decoder::new(false), event(27, b"b.1", false)), heartbeat(122));
        let wide = [&b"\x01\x03b.1\x02\x09\xfe"[..], &(1_u64 << 33).to_le_bytes(), &[0]].concat();
        assert_eq!(decode(&mut Decoder::new(false), event(41, &wide, false)), heartbeat(1 << 33));
    }

    #[test]
    fn compressed_data_must_have_its_declared_size() {
        let payload = |events: &[u8], size: u8| {
            [&[2, 1, 0, 3, 1, size, 0][..], &zstd::encode_all(events, 0).unwrap()].concat()
        };
        let two = event(16, &[0; 8], false).repeat(2);
        let bodies = decode(&mut Decoder::new(true), event(40, &payload(&two, 54), true));
        assert_eq!(bodies, Ok(vec![Body::Xid(0); 2]));
        let mut huge = two.clone();
        huge[12] = 0x7f;
        for body in [payload(&two, 53), payload(&two, 55), payload(&huge, 54)] {
            assert!(failure(40, &body).contains("invalid compressed data"));
        }

        let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        zlib.write_all(&[7; 200]).unwrap();
        let zlib = zlib.finish().unwrap();
        let inflated = |head: &[u8]| inflate(&[head, &zlib].concat());
        assert_eq!(inflated(&[0x81, 200]), Some(vec![7; 200]));
        for head in [&[0x81, 199][..], &[0x81, 201], &[0x84, 0xff, 0, 0, 0], &[0x91, 200]] {
            assert_eq!(inflated(head), None);
        }
    }

    proptest! {
        #[test]
        fn any_body_decodes_or_fails(body in vec(prop_oneof![0..4_u8, any::<u8>()], 0..80)) {
            for code in 0..=u8::MAX {
                let result = decode(&mut Decoder::new(false), event(code, &body, false));
                prop_assert!(matches!(result, Ok(_) | Err(Error::Fatal(_))));
            }
        }
    }
}
