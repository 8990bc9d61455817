//! Compares what a snapshot and the binlog of a real server deliver for the same rows.

mod long;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_connect_api::{ConfigDef, Key, KeyType, Sandbox, Schema, Value};
use ottla_connect_database::mysql::{
    Client, Settings, connect,
    testing::{self, new_database, run},
};

use crate::mysql::binlog::{Body, Decoder, Event, Rows, TableMap};
use crate::mysql::types::*;

type Cells = Vec<Result<Value, Inexact>>;

fn modes(keys: &[(&str, &str)]) -> Modes {
    let choice = |name, choices| Key::new(name, KeyType::String, "").choices(choices);
    let shared = [
        choice("decimal.handling.mode", &["string", "double"]),
        choice("binary.handling.mode", &["hex"]),
        choice("time.precision.mode", &["connect", "isostring", "nanoseconds"]),
        choice("event.converting.failure.handling.mode", &["warn"]),
        choice("include.unknown.datatypes", &[]),
    ];
    let raw = keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    Modes::new(&define(ConfigDef::default().group("", shared)).parse(raw).unwrap()).unwrap()
}

/// A new database, and the binlog's position before it.
struct Bench {
    server: Settings,
    database: String,
    client: Client,
    catalog: Catalog,
    file: String,
    position: u32,
}

impl Bench {
    async fn new(server: Settings) -> Self {
        let (database, mut client) = new_database(&server).await;
        let is_old = client.server().is_mariadb() || client.server().version < (8, 2, 0);
        let status = if is_old { "SHOW MASTER STATUS" } else { "SHOW BINARY LOG STATUS" };
        let row = client.query(status).await.unwrap().remove(0);
        let (file, position) = (row.string(0), row.parse(1).unwrap());
        Self { server, database, client, catalog: Catalog::default(), file, position }
    }

    async fn run(&mut self, script: &str) {
        run(&mut self.client, script).await;
    }

    async fn with_samples(server: Settings) -> Self {
        let mut bench = Self::new(server).await;
        bench.run(include_str!("tables.sql")).await;
        bench.run(include_str!("rows.sql")).await;
        bench
    }

    /// The binlog's events since the start, including those of other tests.
    async fn packets(&self) -> Vec<Bytes> {
        let mut client = connect(&self.server, &Sandbox::default()).await.unwrap();
        run(&mut client, "SET @master_binlog_checksum = 'CRC32', @mariadb_slave_capability = 4")
            .await;
        // The flags end the dump at the last event, and request MariaDB's annotations.
        let flags = if client.server().is_mariadb() { 3 } else { 1 };
        let dump = [
            &[0x12][..],
            &self.position.to_le_bytes(),
            &[flags, 0, 0, 0, 0, 0],
            self.file.as_bytes(),
        ];
        client.send_command(&dump.concat()).await.unwrap();
        let mut packets = Vec::new();
        while let packet = client.read_packet().await.unwrap()
            && packet[0] == 0
        {
            packets.push(packet.slice(1..));
        }
        packets
    }

    async fn events(&self) -> Vec<Event> {
        let (mut decoder, mut events) = (Decoder::new(true), Vec::new());
        for packet in self.packets().await {
            decoder.push(packet);
            events.extend(std::iter::from_fn(|| decoder.next().unwrap()));
        }
        events
    }

    /// The rows events of this database, by table.
    async fn changes(&self) -> BTreeMap<String, Vec<(Arc<TableMap>, Rows)>> {
        let (mut maps, mut changes) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for event in self.events().await {
            match event.body {
                Body::TableMap(map) => drop(maps.insert(map.id, map)),
                Body::Rows(rows)
                    if !rows.is_empty() && maps[&rows.table_id].database == self.database =>
                {
                    let map = &maps[&rows.table_id];
                    changes.entry(map.table.clone()).or_default().push((map.clone(), rows));
                }
                _ => {}
            }
        }
        changes
    }

    fn resolve(
        &self,
        table: &str,
        definition: &Definition,
        modes: &Modes,
    ) -> (Vec<Codec>, Vec<Schema>) {
        let visible = definition.columns.iter().filter(|column| !column.is_hidden);
        visible.map(|column| column.resolve(&self.database, table, modes).unwrap()).unzip()
    }

    async fn snapshot(&mut self, table: &str, modes: &Modes) -> (Definition, Vec<Cells>) {
        let definition =
            self.catalog.table(&mut self.client, &self.database, table).await.unwrap().unwrap();
        let (codecs, _) = self.resolve(table, &definition, modes);
        let list: Vec<_> = definition.columns.iter().map(Column::select).collect();
        self.run(SESSION).await;
        let rows = self
            .client
            .query(&format!("SELECT {} FROM {table} ORDER BY id", list.join(", ")))
            .await;
        let convert = |row: &ottla_connect_database::mysql::Row| {
            codecs.iter().zip(row.values()).map(|(it, cell)| it.from_text(cell)).collect()
        };
        (definition, rows.unwrap().iter().map(convert).collect())
    }

    async fn stream(
        &mut self,
        changes: &[(Arc<TableMap>, Rows)],
        modes: &Modes,
    ) -> (Definition, Vec<Cells>) {
        let map = &changes[0].0;
        let definition = self.catalog.mapped(&mut self.client, map).await.unwrap();
        let (codecs, _) = self.resolve(&map.table, &definition, modes);
        let mut images = Vec::new();
        for (map, rows) in changes {
            let (mut reader, mut cells) = (rows.reader(map).unwrap(), Vec::new());
            while reader.next(&mut cells).unwrap() {
                images.push(
                    codecs
                        .iter()
                        .zip(&cells)
                        .map(|(codec, cell)| codec.from_binlog(*cell))
                        .collect(),
                );
            }
        }
        (definition, images)
    }

    /// Asserts that the inserts equal the snapshot. Returns the values by `table.column`.
    async fn compare(&mut self, modes: &Modes) -> BTreeMap<String, Cells> {
        let mut values = BTreeMap::<_, Cells>::new();
        for (table, changes) in self.changes().await {
            let (current, rows) = self.snapshot(&table, modes).await;
            let (mapped, images) = self.stream(&changes, modes).await;
            assert_eq!((&current.key, rows.len()), (&mapped.key, images.len()), "{table}");
            assert_eq!(
                self.resolve(&table, &current, modes).1,
                self.resolve(&table, &mapped, modes).1
            );
            for (row, image) in rows.into_iter().zip(images) {
                for ((column, text), binary) in current.columns.iter().zip(row).zip(image) {
                    let name = format!("{table}.{}", column.name);
                    assert_eq!(text, binary, "{name} in {}", self.client.server().version_text);
                    values.entry(name).or_default().push(text);
                }
            }
        }
        values
    }

    async fn finish(mut self) {
        self.run(&format!("DROP DATABASE {}", self.database)).await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_snapshot_and_the_stream_agree_for_every_type_with_debeziums_keys() {
    for server in testing::servers() {
        let mut bench = Bench::with_samples(server).await;
        let values = bench
            .compare(&modes(&[
                ("bigint.unsigned.handling.mode", "long"),
                ("enable.time.adjuster", "true"),
                ("event.converting.failure.handling.mode", "warn"),
            ]))
            .await;
        for (name, row, expected) in [
            ("integers.i24", 3, Value::Int32(-1)),
            ("integers.u64", 3, Value::Int64(-1)),
            ("integers.b17", 3, Value::Bytes(vec![2, 1, 0].into())),
            ("fractions.price", 4, Value::Bytes(vec![0x80].into())),
            ("fractions.f", 4, Value::Float32(1.234_567_8)),
            ("times.t2", 5, Value::Int64(-120_000)),
            ("dates.dt3", 3, Value::Int64(-877)),
            ("dates.d", 4, Value::Int32(36_222)),
            ("dates.ts6", 2, "2038-01-19T03:14:07.4Z".into()),
            ("zero_dates.dd", 1, Value::Int32(11_356)),
            ("zero_dates.ots", 0, Value::Null),
            ("charsets.sj", 1, "日本語ｱ".into()),
            ("labels.e", 5, "x\\y".into()),
            ("strings.b", 2, Value::Bytes(vec![b'a', 0, 0, 0].into())),
        ] {
            assert_eq!(values[name][row], Ok(expected), "{name}");
        }
        assert!(values.values().flatten().all(Result::is_ok));
        bench.finish().await;
    }
}
