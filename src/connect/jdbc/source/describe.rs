//! Describes the columns of a table or a query. In a transaction, that also locks them.

use mysql_common::constants::{ColumnFlags, ColumnType};
use ottla_connect_database::{mysql, postgres::Client};
use tokio_postgres::types::Type as SqlType;

use super::{
    columns::{Column, Decoder, numeric},
    options::Options,
};
use crate::{
    connection::Database,
    session::{Fault, Session},
};

/// MySQL's number for the character set of bytes.
const BINARY: u16 = 63;

/// Also returns whether row-level security applies. A query's columns are all nullable.
pub(super) async fn columns(
    session: &Session,
    from: &str,
    is_table: bool,
    options: &Options,
) -> Result<(Vec<Column>, bool), Fault> {
    match session {
        Session::Postgres(client) => postgres(client, from, is_table, options).await,
        Session::MySql(session) => {
            let sql = format!("SELECT * FROM {from} t LIMIT 0");
            let found = session.client.lock().await.start_query(&sql).await?;
            Ok((found.iter().map(|it| mysql_column(it, is_table, options)).collect(), false))
        }
    }
}

async fn postgres(
    client: &Client,
    from: &str,
    is_table: bool,
    options: &Options,
) -> Result<(Vec<Column>, bool), Fault> {
    const SQL: &str = "
        SELECT attname::text, attnotnull, pg_get_serial_sequence($1, attname) IS NOT NULL,
               row_security_active(attrelid)
        FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped";
    // Preparing accepts only one statement.
    let statement = client.prepare(&format!("SELECT * FROM {from} t")).await?;
    let describe = |column: &tokio_postgres::Column| Column {
        name: column.name().to_owned(),
        type_name: column.type_().name().to_owned(),
        decoder: Decoder::new(column, options),
        is_decimal: *column.type_() == SqlType::NUMERIC,
        is_integer: [SqlType::INT2, SqlType::INT4, SqlType::INT8].contains(column.type_()),
        is_not_null: false,
        is_generated: false,
    };
    let mut columns: Vec<_> = statement.columns().iter().map(describe).collect();
    let mut has_policies = false;
    if is_table {
        for row in client.query_typed(SQL, &[(&from, SqlType::TEXT)]).await? {
            let name: &str = row.try_get(0)?;
            if let Some(column) = columns.iter_mut().find(|column| column.name == name) {
                (column.is_not_null, column.is_generated) = (row.try_get(1)?, row.try_get(2)?);
            }
            has_policies = row.try_get(3)?;
        }
    }
    Ok((columns, has_policies))
}

/// Follows the table "MySQL Types and Return Values" of Connector/J's guide.
fn mysql_column(column: &mysql::Column, is_table: bool, options: &Options) -> Column {
    use ColumnType::*;
    let (reads_booleans, reads_years_as_dates) = match &options.database {
        Database::MySql(database) => {
            (database.reads_booleans != Some(false), database.reads_years_as_dates)
        }
        Database::Postgres { .. } => (false, false),
    };
    let (kind, flags, length) = (column.column_type(), column.flags(), column.column_length());
    let (is_unsigned, digits) =
        (flags.contains(ColumnFlags::UNSIGNED_FLAG), column.decimals().into());
    let decoder = match (kind, is_unsigned) {
        (MYSQL_TYPE_TINY, false) if length == 1 && reads_booleans => Decoder::Boolean,
        (MYSQL_TYPE_BIT, _) if length == 1 => Decoder::Bit,
        (MYSQL_TYPE_YEAR, _) if reads_years_as_dates => Decoder::Year,
        (MYSQL_TYPE_TINY, false) => Decoder::Int8,
        (MYSQL_TYPE_TINY | MYSQL_TYPE_YEAR, _) | (MYSQL_TYPE_SHORT, false) => Decoder::Int16,
        (MYSQL_TYPE_SHORT | MYSQL_TYPE_INT24, _) | (MYSQL_TYPE_LONG, false) => Decoder::Int32,
        (MYSQL_TYPE_LONG, _) | (MYSQL_TYPE_LONGLONG, false) => Decoder::Int64,
        (MYSQL_TYPE_LONGLONG, _) => Decoder::Decimal { precision: 20, scale: 0 },
        (MYSQL_TYPE_FLOAT, _) => Decoder::Float32,
        (MYSQL_TYPE_DOUBLE, _) => Decoder::Float64,
        (MYSQL_TYPE_NEWDECIMAL, _) => {
            // The length includes the point and the sign.
            let scale = i32::from(column.decimals());
            let precision =
                length.min(255).cast_signed() - i32::from(scale > 0) - i32::from(!is_unsigned);
            numeric(precision, scale, options.config.choice("numeric.mapping"))
        }
        (MYSQL_TYPE_DATE, _) => Decoder::Date,
        (MYSQL_TYPE_TIME, _) => Decoder::time(false, options),
        (MYSQL_TYPE_DATETIME, _) => Decoder::timestamp(false, digits, options),
        (MYSQL_TYPE_TIMESTAMP, _) => Decoder::timestamp(true, digits, options),
        (MYSQL_TYPE_JSON | MYSQL_TYPE_NULL, _) => Decoder::Text,
        _ if column.character_set() == BINARY => Decoder::Raw,
        _ => Decoder::Text,
    };
    Column {
        name: column.name_str().into_owned(),
        type_name: format!("{kind:?}").trim_start_matches("MYSQL_TYPE_").to_ascii_lowercase(),
        decoder,
        is_decimal: kind == MYSQL_TYPE_NEWDECIMAL,
        is_integer: matches!(
            kind,
            MYSQL_TYPE_TINY
                | MYSQL_TYPE_SHORT
                | MYSQL_TYPE_INT24
                | MYSQL_TYPE_LONG
                | MYSQL_TYPE_LONGLONG
        ),
        is_not_null: is_table && flags.contains(ColumnFlags::NOT_NULL_FLAG),
        is_generated: is_table && flags.contains(ColumnFlags::AUTO_INCREMENT_FLAG),
    }
}
