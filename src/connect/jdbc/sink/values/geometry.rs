//! Reads Debezium's geometries, which have a spatial reference ID and well-known binary (WKB).

use ottla_connect_api::{Result, Schema, Value};

use super::{mismatch, part};

/// In the type of PostGIS's extended WKB: a reference ID follows.
const HAS_SRID: u32 = 0x2000_0000;

/// The reference ID, which is 0 if there is none.
pub(in crate::sink) fn srid(schema: &Schema, value: &Value) -> u32 {
    part(schema, value, "srid").as_i64().and_then(|srid| srid.try_into().ok()).unwrap_or(0)
}

/// Returns the reference ID and the WKB.
pub(in crate::sink) fn parts(schema: &Schema, value: &Value) -> Result<(u32, Vec<u8>)> {
    let wkb = match ["wkb", "x", "y"].map(|name| part(schema, value, name)) {
        [Value::Bytes(wkb), ..] => wkb.to_vec(),
        [_, Value::Float64(x), Value::Float64(y)] => {
            [&[1, 1, 0, 0, 0][..], &x.to_le_bytes(), &y.to_le_bytes()].concat()
        }
        _ => return Err(mismatch()),
    };
    Ok((srid(schema, value), wkb))
}

/// Extended WKB, which equals the WKB if there is no reference ID.
pub(in crate::sink) fn extended(schema: &Schema, value: &Value) -> Result<Vec<u8>> {
    let (srid, mut wkb) = parts(schema, value)?;
    let [order, a, b, c, d, ..] = wkb[..] else { return Err(mismatch()) };
    let ordered = |number: u32| if order == 0 { number.swap_bytes() } else { number };
    let kind = ordered(u32::from_le_bytes([a, b, c, d]));
    if srid != 0 && kind & HAS_SRID == 0 {
        wkb.splice(
            1..5,
            [kind | HAS_SRID, srid].into_iter().flat_map(|it| ordered(it).to_le_bytes()),
        );
    }
    Ok(wkb)
}
