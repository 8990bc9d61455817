//! Functions of arrays and maps, and the table functions. Positions start at 1.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Body, Function,
    adapter::size,
    arguments::{Arguments, Outcome, Stop, check_length, fail, integer, string},
    json::plain_text,
    order::{Ordered, extreme},
    pure,
};
use crate::model::{SqlType, Value};

const TWO_ARRAYS: &str = "left ARRAY<T>, right ARRAY<T> -> ARRAY<T>";
/// The size of all rows that `CUBE_EXPLODE` creates from one.
const CUBE_BYTES: usize = 32 << 20;

#[rustfmt::skip]
pub(super) const ARRAY_FUNCTIONS: &[Function] = &[
    pure("ARRAY_CONCAT", TWO_ARRAYS, "Appends one array to another. A null array counts as empty.",
        concat),
    pure("ARRAY_CONTAINS", "array ARRAY<T>, value T -> BOOLEAN",
        "Whether the array has the value.", contains),
    pure("ARRAY_DISTINCT", "array ARRAY<T> -> ARRAY<T>", "The distinct elements, in order.",
        |a| Ok(distinct(a.array(0)?))),
    pure("ARRAY_EXCEPT", TWO_ARRAYS, "The distinct elements that only the first array has.",
        |a| select(a, false)),
    pure("ARRAY_INTERSECT", TWO_ARRAYS, "The distinct elements that both arrays have.",
        |a| select(a, true)),
    pure("ARRAY_JOIN", "array ARRAY<P>, delimiter STRING? -> STRING",
        "Joins the elements with a delimiter, by default a comma.", join),
    pure("ARRAY_LENGTH", "array ARRAY<T> -> INTEGER", "The number of elements.",
        |a| Ok(integer(a.array(0)?.len()))),
    pure("ARRAY_MAX", "array ARRAY<P> -> P", "The greatest element that is not null.",
        |a| Ok(extreme(a.array(0)?, Ordering::Greater))),
    pure("ARRAY_MIN", "array ARRAY<P> -> P", "The least element that is not null.",
        |a| Ok(extreme(a.array(0)?, Ordering::Less))),
    pure("ARRAY_REMOVE", "array ARRAY<T>, value T -> ARRAY<T>",
        "Removes every element that equals the value.", remove),
    pure("ARRAY_SORT", "array ARRAY<P>, direction STRING? -> ARRAY<P>",
        "Sorts the elements, ASC (the default) or DESC. Nulls are last.", sort),
    pure("ARRAY_UNION", TWO_ARRAYS, "The distinct elements of both arrays.",
        |a| Ok(distinct(a.array(0)?.iter().chain(a.array(1)?)))),
    pure("GENERATE_SERIES",
        "start INTEGER, end INTEGER, step INTEGER? -> ARRAY<INTEGER> \
        | start BIGINT, end BIGINT, step INTEGER? -> ARRAY<BIGINT>",
        "The numbers from start to end, inclusive.", generate_series),
    pure("SLICE", "array ARRAY<T>, from INTEGER, to INTEGER -> ARRAY<T>",
        "The elements between two positions, inclusive.", slice),
];

#[rustfmt::skip]
pub(super) const MAP_FUNCTIONS: &[Function] = &[
    pure("AS_MAP", "keys ARRAY<K>, values ARRAY<V> -> MAP<K,V>", "Pairs keys with values.",
        |a| Ok(map_of(a.array(0)?.iter().zip(a.array(1)?)))),
    pure("ENTRIES", "map MAP<K,V>, sorted BOOLEAN -> ARRAY<ENTRY>",
        "The entries as structs with the fields K and V, optionally sorted by key.", entries),
    pure("MAP_KEYS", "map MAP<K,V> -> ARRAY<K>", "The keys of a map.",
        |a| Ok(array_of(a.map(0)?.iter().map(|entry| &entry.0)))),
    pure("MAP_UNION", "left MAP<K,V>, right MAP<K,V> -> MAP<K,V>",
        "The entries of both maps. The second map wins, and a null map counts as empty.", union),
    pure("MAP_VALUES", "map MAP<K,V> -> ARRAY<V>", "The values of a map.",
        |a| Ok(array_of(a.map(0)?.iter().map(|entry| &entry.1)))),
];

#[rustfmt::skip]
pub(super) const TABLE_FUNCTIONS: &[Function] = &[
    pure("CUBE_EXPLODE", "array ARRAY<T> -> ARRAY<T>",
        "One row for each way to replace elements with null.", cube),
    Function::new("EXPLODE", "array ARRAY<T> -> T", "One row for each element.", Body::Identity),
];

fn array_of<'a, I: IntoIterator<Item = &'a Value>>(items: I) -> Value {
    Value::Array(items.into_iter().cloned().collect())
}

/// A repeated key keeps its first position and its last value. A null key is dropped.
pub(super) fn map_of<'a>(pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Value {
    let (mut entries, mut positions) = (Vec::new(), BTreeMap::new());
    for (key, value) in pairs.filter(|(key, _)| !key.is_null()) {
        let position = *positions.entry(Ordered(key)).or_insert_with(|| {
            entries.push((key.clone(), Value::Null));
            entries.len() - 1
        });
        entries[position].1 = value.clone();
    }
    Value::Map(entries)
}

fn distinct<'a, I: IntoIterator<Item = &'a Value>>(items: I) -> Value {
    let mut seen = BTreeSet::new();
    array_of(items.into_iter().filter(|item| seen.insert(Ordered(item))))
}

fn concat(a: &mut Arguments<'_>) -> Outcome {
    a.value(0).or_else(|_| a.value(1))?;
    let (left, right) = (a.array(0).unwrap_or_default(), a.array(1).unwrap_or_default());
    check_length(left.len() + right.len())?;
    Ok(array_of(left.iter().chain(right)))
}

fn contains(a: &mut Arguments<'_>) -> Outcome {
    let items = a.array(0).unwrap_or_default();
    Ok(Value::Boolean(items.iter().any(|item| Ordered(item) == Ordered(&a.values[1]))))
}

fn select(a: &mut Arguments<'_>, is_in_right: bool) -> Outcome {
    let right: BTreeSet<_> = a.array(1)?.iter().map(Ordered).collect();
    Ok(distinct(a.array(0)?.iter().filter(|item| right.contains(&Ordered(item)) == is_in_right)))
}

fn join(a: &mut Arguments<'_>) -> Outcome {
    let delimiter = a.text_or(1, ",").unwrap_or_default();
    let mut joined = String::new();
    for (index, item) in a.array(0)?.iter().enumerate() {
        joined.extend([if index == 0 { "" } else { delimiter }, &plain_text(item)?]);
        check_length(joined.len())?;
    }
    Ok(string(joined))
}

fn remove(a: &mut Arguments<'_>) -> Outcome {
    Ok(array_of(a.array(0)?.iter().filter(|item| Ordered(item) != Ordered(&a.values[1]))))
}

fn sort(a: &mut Arguments<'_>) -> Outcome {
    let mut items = a.array(0)?.to_vec();
    let is_descending = match &*a.text_or(1, "ASC")?.to_ascii_uppercase() {
        "ASC" | "ASCENDING" => false,
        "DESC" | "DESCENDING" => true,
        _ => return fail("the direction must be ASC or DESC"),
    };
    items.sort_by(|left, right| {
        let order = Ordered(left).cmp(&Ordered(right));
        let order = if is_descending { order.reverse() } else { order };
        left.is_null().cmp(&right.is_null()).then(order)
    });
    Ok(Value::Array(items))
}

fn generate_series(a: &mut Arguments<'_>) -> Outcome {
    let (start, end) = (i128::from(a.integer(0)?), i128::from(a.integer(1)?));
    let step = i128::from(a.integer_or(2, if end < start { -1 } else { 1 })?);
    if step == 0 || (end - start).signum() == -step.signum() {
        return fail("the step must lead from the start toward the end");
    }
    let count = (end - start) / step + 1;
    check_length(count.try_into().unwrap_or(usize::MAX))?;
    let numbers = (0..count).map(|index| start + index * step);
    Ok(Value::Array(match a.types[0] {
        SqlType::Integer => numbers.map(|number| Value::Integer(number as i32)).collect(),
        _ => numbers.map(|number| Value::Bigint(number as i64)).collect(),
    }))
}

fn slice(a: &mut Arguments<'_>) -> Outcome {
    let items = a.array(0)?;
    let (from, to) = (a.integer(1).unwrap_or(1), a.integer(2).unwrap_or(items.len() as i64));
    let range = usize::try_from(from - 1).ok().zip(usize::try_from(to).ok());
    range.and_then(|(start, end)| items.get(start..end)).map(array_of).ok_or(Stop::Null)
}

fn entries(a: &mut Arguments<'_>) -> Outcome {
    let mut entries = a.map(0)?.to_vec();
    if *a.value(1)? == Value::Boolean(true) {
        entries.sort_by(|left, right| Ordered(&left.0).cmp(&Ordered(&right.0)));
    }
    let structs = entries.into_iter().map(|(key, value)| Value::Struct(vec![key, value]));
    Ok(Value::Array(structs.collect()))
}

fn union(a: &mut Arguments<'_>) -> Outcome {
    a.value(0).or_else(|_| a.value(1))?;
    let entries = a.map(0).unwrap_or_default().iter().chain(a.map(1).unwrap_or_default());
    Ok(map_of(entries.map(|(key, value)| (key, value))))
}

/// The row of only nulls is first. A null element has one choice, so no row is duplicated.
fn cube(a: &mut Arguments<'_>) -> Outcome {
    let items = a.array(0)?;
    let choices = items.iter().filter(|item| !item.is_null()).count();
    let rows = 1_usize << choices.min(31);
    if rows.saturating_mul(size(a.value(0)?)) > CUBE_BYTES {
        return fail(format_args!("the rows would exceed {CUBE_BYTES} bytes; use fewer elements"));
    }
    let row = |kept: usize| {
        let mut bits = (0..choices).rev().map(|bit| (kept >> bit) & 1 == 1);
        let keep = |item: &Value| {
            let is_kept = !item.is_null() && bits.next() == Some(true);
            if is_kept { item.clone() } else { Value::Null }
        };
        Value::Array(items.iter().map(keep).collect())
    };
    Ok(Value::Array((0..rows).map(row).collect()))
}
