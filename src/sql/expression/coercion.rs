//! ksqlDB's rules for implicit coercion.
//!
//! A number widens from `INTEGER` over `BIGINT` and `DECIMAL` to `DOUBLE`, and a collection widens
//! with its contents. Any literal also fits a `STRING`, and a string literal fits what it spells.

use super::{Term, cast, constructors, text};
use crate::model::{Error, Result, SqlType, Value, limits};

pub(crate) const fn is_numeric(sql_type: &SqlType) -> bool {
    matches!(
        sql_type,
        SqlType::Integer | SqlType::Bigint | SqlType::Decimal { .. } | SqlType::Double
    )
}

pub(super) const fn is_temporal(sql_type: &SqlType) -> bool {
    matches!(sql_type, SqlType::Date | SqlType::Time | SqlType::Timestamp)
}

pub(crate) const fn is_nested(sql_type: &SqlType) -> bool {
    matches!(sql_type, SqlType::Array(_) | SqlType::Map(..) | SqlType::Struct(_))
}

/// Whether `<` applies.
pub(super) const fn is_ordered(sql_type: &SqlType) -> bool {
    !is_nested(sql_type) && !matches!(sql_type, SqlType::Boolean)
}

/// Whether `matches` holds for the type or for any type inside it.
pub(super) fn contains(sql_type: &SqlType, matches: &mut impl FnMut(&SqlType) -> bool) -> bool {
    matches(sql_type)
        || match sql_type {
            SqlType::Array(element) => contains(element, matches),
            SqlType::Map(key, value) => contains(key, matches) || contains(value, matches),
            SqlType::Struct(fields) => fields.iter().any(|each| contains(&each.sql_type, matches)),
            _ => false,
        }
}

/// The digits before and after the decimal point, for an exact numeric type.
pub(super) const fn digits(sql_type: &SqlType) -> Option<(u8, u8)> {
    match sql_type {
        SqlType::Integer => Some((10, 0)),
        SqlType::Bigint => Some((19, 0)),
        SqlType::Decimal { precision, scale } => Some((precision.saturating_sub(*scale), *scale)),
        _ => None,
    }
}

/// The decimal with these digits before and after the point. If they exceed the maximum precision,
/// the scale shrinks first, down to 6.
pub(super) fn decimal(whole: u8, scale: u8) -> SqlType {
    let most = limits::DECIMAL_PRECISION;
    let scale = scale.min(most.saturating_sub(whole).max(6));
    SqlType::Decimal { precision: whole.saturating_add(scale).clamp(1, most), scale }
}

/// The narrowest type that both types widen to.
#[must_use]
pub(crate) fn common_type(left: &SqlType, right: &SqlType) -> Option<SqlType> {
    use SqlType::{Array, Bigint, Double, Integer, Map, Struct};
    Some(match (left, right) {
        _ if left == right => left.clone(),
        (Integer, Bigint) | (Bigint, Integer) => Bigint,
        (Double, other) | (other, Double) if is_numeric(other) => Double,
        (Array(left), Array(right)) => Array(Box::new(common_type(left, right)?)),
        (Map(left_key, left), Map(right_key, right)) => {
            Map(Box::new(common_type(left_key, right_key)?), Box::new(common_type(left, right)?))
        }
        (Struct(left), Struct(right)) => {
            let mut fields = left.clone();
            for other in right {
                match fields.iter_mut().find(|field| field.name == other.name) {
                    Some(field) => field.sql_type = common_type(&field.sql_type, &other.sql_type)?,
                    None => fields.push(other.clone()),
                }
            }
            (fields.len() <= limits::COLUMNS).then_some(Struct(fields))?
        }
        _ => {
            let (left, right) = (digits(left)?, digits(right)?);
            decimal(left.0.max(right.0), left.1.max(right.1))
        }
    })
}

/// Whether `to` holds every value of `from`.
pub(super) fn widens(from: &SqlType, to: &SqlType) -> bool {
    use SqlType::{Array, Bigint, Decimal, Double, Integer, Map, Struct};
    match (from, to) {
        _ if from == to => true,
        (Integer, Bigint) => true,
        (_, Double) => is_numeric(from),
        (_, Decimal { .. }) => {
            digits(from).zip(digits(to)).is_some_and(|(from, to)| from.0 <= to.0 && from.1 <= to.1)
        }
        (Array(from), Array(to)) => widens(from, to),
        (Map(from_key, from), Map(to_key, to)) => widens(from_key, to_key) && widens(from, to),
        (Struct(from), Struct(to)) => from.iter().all(|from| {
            to.iter().any(|to| to.name == from.name && widens(&from.sql_type, &to.sql_type))
        }),
        _ => false,
    }
}

impl Term {
    /// Applies the general rules only. `what` names the operand in the error.
    pub(super) fn expect(self, target: &SqlType, what: &str) -> Result<Self> {
        if self.sql_type.as_ref().is_none_or(|actual| widens(actual, target)) {
            return self.convert(target);
        }
        Err(self.error(format!("{what} must be {target}, but it is {}", self.type_name())))
    }

    /// Applies the general rules and those for literals.
    pub(super) fn coerce(self, target: &SqlType) -> Result<Self> {
        let Some(actual) = &self.sql_type else { return self.convert(target) };
        if widens(actual, target) || (self.literal.is_some() && *target == SqlType::String) {
            return self.convert(target);
        }
        let term = self.read_as(target)?;
        match (&term.literal, &term.sql_type) {
            (_, Some(actual)) if actual == target => Ok(term),
            (None, Some(actual)) if widens(actual, target) => term.convert(target),
            (Some(value), Some(actual)) if is_numeric(actual) && is_numeric(target) => {
                let exact = cast::exactly(value.clone(), actual, target);
                let value = exact.map_err(|error| term.error(error.message))?;
                Ok(Self { position: term.position, ..Self::literal(value, target.clone())? })
            }
            _ => {
                let actual = term.type_name();
                let hint = match &term.sql_type {
                    Some(actual) if cast::is_allowed(actual, target) => "; add a CAST",
                    _ => "",
                };
                Err(term.error(format!("expected {target}, but the value is {actual}{hint}")))
            }
        }
    }

    /// Parses a string literal as the boolean, time or number that `like` calls for. A number gets
    /// the type that it has as a literal. It also reads the literals in a constructor.
    pub(super) fn read_as(self, like: &SqlType) -> Result<Self> {
        let Some(Value::String(literal)) = &self.literal else {
            return constructors::read_as(self, like);
        };
        let parsed = match like {
            SqlType::Boolean => text::parse_boolean(literal)
                .map(|flag| (Value::Boolean(flag), SqlType::Boolean))
                .ok_or_else(|| Error::statement("the text is not true, false, yes or no")),
            _ if is_numeric(like) => text::parse_number(literal.trim()),
            _ if is_temporal(like) => text::parse(literal, like).map(|time| (time, like.clone())),
            _ => return Ok(self),
        };
        let (value, sql_type) = parsed.map_err(|error| {
            self.error(format!("cannot convert the string literal to {like}: {}", error.message))
        })?;
        Ok(Self { position: self.position, ..Self::literal(value, sql_type)? })
    }
}

/// Coerces a list to one type. Its first element with a type decides which kind of type that is.
/// `what` names the list in errors.
pub(super) fn unify(terms: Vec<Term>, what: &str) -> Result<(Vec<Term>, SqlType)> {
    let Some(mut common) = terms.iter().find_map(|term| term.sql_type.clone()) else {
        return Err(Error::statement(format!(
            "cannot infer a type for {what}; give at least one value that is not NULL, or add a CAST"
        )));
    };
    let mut read = Vec::with_capacity(terms.len());
    for term in terms {
        let term = term.read_as(&common)?;
        if let Some(actual) = &term.sql_type
            && (common != SqlType::String || term.literal.is_none())
        {
            common = common_type(&common, actual).ok_or_else(|| {
                term.error(format!(
                    "{what} need a common type, but {common} and {actual} have none"
                ))
            })?;
        }
        read.push(term);
    }
    let terms = read.into_iter().map(|term| term.convert(&common)).collect::<Result<_>>()?;
    Ok((terms, common))
}
