//! Functions that select among their arguments.

use std::cmp::Ordering;

use super::{
    Body, Function,
    arguments::{Arguments, Outcome, Stop, integer},
    order::{Ordered, extreme},
    pure,
};
use crate::model::Value;

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("AS_VALUE", "key T -> T", "Copies a key column into the value.", Body::Identity),
    pure("COALESCE", "values T... -> T", "The first argument that is not null.", coalesce),
    pure("ELT", "position INTEGER, values STRING... -> STRING",
        "The value at a position, or null.", elt),
    pure("FIELD", "text STRING, values STRING... -> INTEGER",
        "The position of the text among the values, or 0.", field),
    pure("GREATEST", "values P... -> P", "The greatest argument that is not null.",
        |a| Ok(extreme(a.values, Ordering::Greater))),
    pure("IFNULL", "value T, otherwise T? -> T",
        "The value, or the second argument if the value is null.", coalesce),
    pure("LEAST", "values P... -> P", "The least argument that is not null.",
        |a| Ok(extreme(a.values, Ordering::Less))),
    pure("NULLIF", "value T, other T -> T",
        "Null if the arguments are equal, and otherwise the first.", null_if),
];

fn coalesce(a: &mut Arguments<'_>) -> Outcome {
    a.values.iter().find(|value| !value.is_null()).cloned().ok_or(Stop::Null)
}

fn elt(a: &mut Arguments<'_>) -> Outcome {
    match a.integer(0)? {
        position @ 1.. => a.value(position as usize).cloned(),
        _ => Ok(Value::Null),
    }
}

fn field(a: &mut Arguments<'_>) -> Outcome {
    let position = a.value(0).ok().and_then(|text| a.values[1..].iter().position(|it| it == text));
    Ok(integer(position.map_or(0, |position| position + 1)))
}

fn null_if(a: &mut Arguments<'_>) -> Outcome {
    let value = a.value(0)?;
    Ok(if Ordered(value) == Ordered(&a.values[1]) { Value::Null } else { value.clone() })
}
