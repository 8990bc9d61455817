//! Reads one Iceberg table and its source tables once, and leaves out the keys in flight.
//!
//! The steps have this order:
//!
//! 1. It reads the offsets of the sink's group. A sink commits them after its tables.
//! 2. It loads the table, which therefore has every record below those offsets.
//! 3. It starts the source's snapshot, which therefore has every change that the table has.
//! 4. It waits until the capture has written every change that this snapshot has.
//! 5. It reads the topics from the offsets of step 1.
//!
//! Each change that one side has and the other lacks is then among the records of step 5. A key
//! without such a record must have the same row on both sides, however the source is being written.
//! If step 4 times out, equal rows are still equal, but a difference proves nothing.

use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

use bigdecimal::BigDecimal;
use ottla_connect_api::{Error, Reading, Result, SinkOffsets, SinkRecord};
use ottla_core::base::HashSet;
use tokio::time::{Instant, sleep};

use super::{
    Comparison, Source,
    tally::{Focus, KEY_BYTES, Side, Tally},
};
use crate::{
    rows::{Key, Leaf, Listing, Reader, cells, head},
    sink::{Converted, Mirrored},
    spec::{Literal, Type},
};

const CAPTURE_POLL: Duration = Duration::from_millis(200);
/// Their hashes take 18 MiB.
const MAX_IN_FLIGHT: usize = 1_500_000;

pub(super) struct Pass {
    pub(super) tally: Tally,
    pub(super) in_flight: usize,
    /// Whether step 4 has succeeded.
    pub(super) is_captured: bool,
    /// The source's rows for which the table can have no key.
    pub(super) keyless: u64,
    pub(super) key: Key,
    /// For each of the key's leaves, whether the user may see its values.
    is_shown: Vec<bool>,
    pub(super) notes: Vec<String>,
}

/// The state of a pass while it reads.
struct Scan {
    table: Mirrored,
    tally: Tally,
    /// The hashes of the keys in flight.
    in_flight: HashSet<u64>,
    /// For each leaf, whether it is compared, and its hash in the current row.
    is_compared: Vec<bool>,
    hashes: Vec<u64>,
    keyless: u64,
    notes: Vec<String>,
}

impl Pass {
    /// `None` if the Iceberg table does not exist.
    pub(super) async fn run(
        comparison: &mut Comparison,
        name: &str,
        sources: &[Source],
        focus: Focus,
        wait: Duration,
    ) -> Result<Option<Self>> {
        let starts = comparison.pair.sink_offsets().await?;
        let Some(table) = comparison.sink_tables.load(name).await? else { return Ok(None) };
        let names = Vec::from_iter(sources.iter().map(|it| it.table.name.clone()));
        let mut reading = comparison.pair.read_tables(&names).await?;
        let deadline = Instant::now() + wait;
        let is_captured = loop {
            let offsets = comparison.pair.source_offsets().await?;
            let is_captured = reading.is_captured(&offsets)?;
            if is_captured || Instant::now() >= deadline {
                break is_captured;
            }
            sleep(CAPTURE_POLL).await;
        };

        let mut is_compared = vec![true; table.leaves().len()];
        for name in
            comparison.sink_tables.record_columns.iter().chain(&comparison.options.ignored_columns)
        {
            is_compared[table.find(name)].fill(false);
        }
        let (tally, hashes) = (Tally::new(focus, KEY_BYTES), vec![0; is_compared.len()]);
        let (in_flight, keyless, notes) = Default::default();
        let mut scan = Scan { table, tally, in_flight, is_compared, hashes, keyless, notes };
        let may_read = scan.read_topics(comparison, sources, &starts).await?;
        scan.read_source(comparison, sources, &mut *reading).await?;
        drop(reading);
        let key = scan.table.key(&sources[0].table.key);
        scan.read_table(comparison, &key).await?;

        // A key is shown only if each source has its column, and hides no column of that name.
        let is_shown = |leaf: &Leaf| {
            let is_own = |name: &str| scan.table.find(name).any(|it| key.leaves[it].id == leaf.id);
            let shows = |source: &Source| {
                let after = |name| comparison.pair.field_after(name);
                let fields = || source.table.fields.iter();
                fields().any(|(name, is_hidden)| !is_hidden && after(name).is_some_and(is_own))
                    && !fields().any(|(name, is_hidden)| {
                        (*is_hidden || after(name).is_none()) && is_own(name)
                    })
            };
            may_read && sources.iter().all(shows)
        };
        let is_shown = key.columns().map(is_shown).collect();
        let Scan { tally, in_flight, keyless, notes, .. } = scan;
        Ok(Some(Self {
            tally,
            in_flight: in_flight.len(),
            is_captured,
            keyless,
            key,
            is_shown,
            notes,
        }))
    }

    pub(super) fn is_equal(&self) -> bool {
        self.tally.is_equal() && self.keyless == 0
    }

    /// `key` has the cells of the key's leaves.
    pub(super) fn describe_key(&self, key: &[u8]) -> String {
        let parts = self.key.numbers.iter().zip(&self.is_shown).map(|(number, is_shown)| {
            let leaf = &self.key.leaves[*number];
            let cell = cells(&self.key.leaves, key).find(|cell| cell.leaf == *number);
            let value = cell.and_then(|cell| leaf.literal(cell.value?));
            let text = match value {
                _ if !is_shown => "[hidden]".to_owned(),
                None => "null".to_owned(),
                Some(value) => describe(&leaf.kind, value),
            };
            format!("{}={text:.200}", leaf.path)
        });
        Vec::from_iter(parts).join(", ")
    }
}

fn describe(kind: &Type, value: Literal) -> String {
    let time = |micros: Option<i64>, format: &str| {
        Some(jiff::Timestamp::from_microsecond(micros?).ok()?.strftime(format).to_string())
    };
    match (kind, value) {
        (_, Literal::Boolean(it)) => it.to_string(),
        (Type::Date, Literal::Int(days)) => time(i64::from(days).checked_mul(86_400_000_000), "%F")
            .unwrap_or_else(|| days.to_string()),
        (Type::Timestamp | Type::Timestamptz, Literal::Long(micros)) => {
            time(Some(micros), "%FT%T%.f").unwrap_or_else(|| micros.to_string())
        }
        (_, Literal::Int(it)) => it.to_string(),
        (_, Literal::Long(it)) => it.to_string(),
        (_, Literal::Float(it)) => it.to_string(),
        (_, Literal::Double(it)) => it.to_string(),
        (Type::Decimal { scale, .. }, Literal::Decimal(it)) => {
            BigDecimal::new(it.into(), (*scale).into()).to_plain_string()
        }
        (_, Literal::Decimal(it)) => it.to_string(),
        (_, Literal::String(it)) => format!("{it:?}"),
        (_, Literal::Bytes(bytes)) => match uuid::Uuid::from_slice(&bytes) {
            Ok(uuid) if *kind == Type::Uuid => uuid.to_string(),
            _ => bytes.iter().take(100).fold("0x".to_owned(), |mut text, byte| {
                let _ = write!(text, "{byte:02x}");
                text
            }),
        },
    }
}

impl Scan {
    /// Finds the keys in flight. Returns whether all topics exist, which shows that the user may
    /// read the rows.
    async fn read_topics(
        &mut self,
        Comparison { pair, sink_tables, .. }: &mut Comparison,
        sources: &[Source],
        starts: &SinkOffsets,
    ) -> Result<bool> {
        let mut visit = |record: SinkRecord| match self.table.convert(sink_tables, record, true) {
            Ok(Converted::Truncate) => Err(Error::fatal("a truncate is in flight")),
            Ok(Converted::Change | Converted::Unfit(_))
                if self.in_flight.len() >= MAX_IN_FLIGHT =>
            {
                Err(Error::fatal(format!("more than {MAX_IN_FLIGHT} keys have changes in flight")))
            }
            Ok(Converted::Change | Converted::Unfit(_)) => {
                let keys = self.table.keys().into_iter().filter(|key| !key.is_empty());
                self.in_flight.extend(keys.map(|key| self.tally.hash(key)));
                Ok(())
            }
            Ok(Converted::Skipped) | Err(Error::Data(_)) => Ok(()),
            Err(error) => Err(error),
        };
        let mut all_exist = true;
        for topic in BTreeSet::from_iter(sources.iter().map(|it| &it.topic)) {
            all_exist &= pair.read_topic(topic, starts, &mut visit).await?;
        }
        // A record in flight may have a column that the source has dropped since.
        self.table.is_filled.fill(false);
        self.table.lacking.clear();
        Ok(all_exist)
    }

    async fn read_source(
        &mut self,
        Comparison { pair, sink_tables, progress, .. }: &mut Comparison,
        sources: &[Source],
        reading: &mut dyn Reading,
    ) -> Result<()> {
        let (mut unfit, mut dropped, mut first_error) = (0_u64, 0_u64, None);
        let (mut is_last, mut key) = (false, None);
        while !is_last {
            let records;
            (records, is_last) = reading.next().await?;
            progress.add(records.len());
            for record in records {
                let converted = match pair.deliver(record).await {
                    Ok(Some(record)) => {
                        let topic = &*record.origin.partition.topic;
                        let targets = sink_tables
                            .routes_by_value()
                            .then(|| sink_tables.targets(topic, &record.record.value));
                        let targets = targets.transpose()?;
                        let fits = |it: &Source| {
                            it.topic == topic && targets.iter().all(|own| *own == it.targets)
                        };
                        if !sources.iter().any(fits) {
                            return Err(Error::fatal(
                                "the rows of a source table go to different topics or tables, which \
                                 a comparison cannot follow",
                            ));
                        }
                        self.table.convert(sink_tables, record, false)
                    }
                    other => other.map(|_| Converted::Skipped),
                };
                let error = match converted {
                    Ok(Converted::Change) => None,
                    Ok(Converted::Unfit(error)) => Some(error),
                    Ok(Converted::Skipped | Converted::Truncate) => {
                        dropped += 1;
                        continue;
                    }
                    Err(error @ Error::Data(_)) => {
                        (self.keyless, unfit) = (self.keyless + 1, unfit + 1);
                        first_error.get_or_insert(error);
                        continue;
                    }
                    Err(error) => return Err(error),
                };
                if self.in_flight.contains(&self.tally.hash(self.table.keys()[0])) {
                    continue;
                }
                let key = key.get_or_insert_with(|| self.table.key(&[]));
                let Self { table, tally, is_compared, hashes, .. } = self;
                let label = digest(tally, key, table.cells(), is_compared, hashes);
                table.lost.iter().filter(|it| is_compared[**it]).for_each(|it| hashes[*it] = 1);
                if let Some(error) = error {
                    hashes.fill(1);
                    first_error.get_or_insert(error);
                    unfit += 1;
                }
                tally.add(Side::Source, &label, hashes);
            }
            tokio::task::yield_now().await;
        }

        self.notes.extend(reading.report().problems().into_values());
        if dropped > 0 {
            self.notes
                .push(format!("the connectors drop {dropped} row(s), which were not compared"));
        }
        self.notes
            .extend(first_error.map(|it| format!("{unfit} row(s) do not fit the table: {it}")));
        if !self.table.lacking.is_empty() {
            self.notes.push(format!(
                "the Iceberg table lacks these columns of the source: {:.2000}. The sink adds them \
                 with the table's next change. If older rows have values in them, request a \
                 snapshot of the table, as docs/connect/signals.md describes",
                Vec::from_iter(std::mem::take(&mut self.table.lacking)).join(", ")
            ));
        }
        Ok(())
    }

    async fn read_table(&mut self, comparison: &mut Comparison, key: &Key) -> Result<()> {
        let Self { table: mirrored, tally, in_flight, is_compared, hashes, notes, .. } = self;
        is_compared
            .iter_mut()
            .zip(&mirrored.is_filled)
            .for_each(|(it, is_filled)| *it &= is_filled);
        let left_out =
            key.leaves.iter().zip(&*is_compared).filter(|(_, is_compared)| !**is_compared);
        let left_out = Vec::from_iter(left_out.map(|(leaf, _)| &*leaf.path));
        if !left_out.is_empty() && tally.compared > 0 {
            notes.push(format!("these columns were not compared: {:.2000}", left_out.join(", ")));
        }
        let is_read = |number: &usize| is_compared[*number] || key.numbers.contains(number);
        let (numbers, table) = (Vec::from_iter((0..hashes.len()).filter(is_read)), &mirrored.table);
        let listing = Listing::read(table, mirrored.snapshot(), 0, |_| true).await?;
        if key.numbers.is_empty() && !listing.files.is_empty() {
            return Err(Error::fatal("the source has no row that shows which columns are the key"));
        }
        let mut encoded = Vec::new();
        for file in &listing.files {
            let deleted = listing.deletes.positions(table, file).await?;
            let mut reader = Reader::open(table, file, &key.leaves, &numbers).await?;
            while let Some(rows) = reader.next(&deleted).await? {
                let mut count = 0;
                for (_, row) in rows.iter() {
                    count += 1;
                    if !key.encode(row, &mut encoded) || !in_flight.contains(&tally.hash(&encoded))
                    {
                        let label = digest(tally, key, row, is_compared, hashes);
                        tally.add(Side::Table, &label, hashes);
                    }
                }
                comparison.progress.add(count);
            }
        }
        Ok(())
    }
}

/// Sets the hash of each leaf, and returns the cells of the key. The hash is 0 if the leaf is not
/// compared or its column is null, so that it does not matter which columns a record has.
fn digest(
    tally: &Tally,
    key: &Key,
    row: &[u8],
    is_compared: &[bool],
    hashes: &mut [u64],
) -> Vec<u8> {
    hashes.fill(0);
    for cell in cells(&key.leaves, row).filter(|cell| is_compared[cell.leaf]) {
        if cell.bytes != head(cell.leaf, 0, 0) {
            hashes[cell.leaf] = tally.hash((hashes[cell.leaf], cell.bytes));
        }
    }
    let cell = |number: &usize| cells(&key.leaves, row).find(|cell| cell.leaf == *number);
    key.numbers.iter().filter_map(cell).flat_map(|cell| cell.bytes).copied().collect()
}
