//! `ARRAY[...]`, `MAP(...)` and `STRUCT(...)`, also with a type that the context gives.

use std::collections::BTreeSet;

use sqlparser::ast::{DictionaryField, MapEntry};

use super::{
    Term, cast,
    coercion::{self, unify},
    compiler::Compiler,
    kernels,
};
use crate::{
    model::{Error, Field, Result, SqlType, Value, ast::Expr},
    syntax::{self, quote},
};

/// The most types inside one constructed type. Each lambda in a chain could double them.
const TYPE_SIZE: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conversion {
    Cast,
    /// As `INSERT VALUES` does: no value may change or be dropped.
    Assignment,
}

impl Compiler<'_> {
    pub(super) fn array(&mut self, elements: &[Expr]) -> Result<Term> {
        array(self.compile_all(elements)?)
    }

    pub(super) fn map(&mut self, entries: &[MapEntry]) -> Result<Term> {
        let keys = self.compile_all(entries.iter().map(|entry| &*entry.key))?;
        let values = self.compile_all(entries.iter().map(|entry| &*entry.value))?;
        map(self.map_keys(unify(keys, "the keys of MAP")?)?, unify(values, "the values of MAP")?)
    }

    pub(super) fn structure(&mut self, fields: &[DictionaryField]) -> Result<Term> {
        check_distinct(fields)?;
        let members = self.compile_all(fields.iter().map(|field| &*field.value))?;
        structure(fields.iter().map(|field| field.key.value.as_str()).collect(), members)
    }

    /// Compiles `expr` as a `target`. A constructor passes the types on to its operands, so it may
    /// be empty or hold only nulls.
    pub(super) fn converted(
        &mut self,
        expr: &Expr,
        target: &SqlType,
        conversion: Conversion,
    ) -> Result<Term> {
        match (expr, target) {
            _ if self.column(expr)?.is_some() => self.convert(expr, target, conversion),
            (Expr::Array(array), SqlType::Array(_)) if array.elem.is_empty() => {
                Term::literal(Value::Array(Vec::new()), target.clone())
            }
            (Expr::Array(array), SqlType::Array(element)) => {
                let (elements, element) = self.all_converted(&array.elem, element, conversion)?;
                Ok(kernels::array(elements, element))
            }
            (Expr::Map(map), SqlType::Map(..)) if map.entries.is_empty() => {
                Term::literal(Value::Map(Vec::new()), target.clone())
            }
            (Expr::Map(literal), SqlType::Map(key, value)) => {
                let keys = literal.entries.iter().map(|entry| &*entry.key);
                let values = literal.entries.iter().map(|entry| &*entry.value);
                let keys = self.all_converted(keys, key, conversion)?;
                map(self.map_keys(keys)?, self.all_converted(values, value, conversion)?)
            }
            (Expr::Dictionary(given), SqlType::Struct(fields)) => {
                check_distinct(given)?;
                let mut members = (fields.iter())
                    .map(|field| Term::null().convert(&field.sql_type))
                    .collect::<Result<Vec<_>>>()?;
                for DictionaryField { key, value } in given {
                    if let Some(at) = fields.iter().position(|field| field.name == key.value) {
                        members[at] = self.converted(value, &fields[at].sql_type, conversion)?;
                    } else if conversion == Conversion::Assignment {
                        let message = format!("{target} has no field {}", quote(&key.value));
                        return Err(Error::statement(message).at(syntax::position(value)));
                    } else {
                        self.compile(value)?;
                    }
                }
                Ok(kernels::structure(members, target.clone()))
            }
            _ => self.convert(expr, target, conversion),
        }
    }

    /// ksqlDB keeps an entry with a null key, and writes that key as `null`. Arrow's maps cannot
    /// have a null key, so it becomes that text here.
    fn map_keys(&self, (keys, key_type): (Vec<Term>, SqlType)) -> Result<(Vec<Term>, SqlType)> {
        if !self.scope.semantics.matches_ksqldb || key_type != SqlType::String {
            return Ok((keys, key_type));
        }
        let null = Term::literal("null".into(), SqlType::String)?;
        let named = |key: Term| match key.literal {
            Some(Value::String(_)) => key,
            _ => kernels::coalesce(vec![key, null.clone()], SqlType::String),
        };
        Ok((keys.into_iter().map(named).collect(), key_type))
    }

    fn all_converted<'e, I: IntoIterator<Item = &'e Expr>>(
        &mut self,
        exprs: I,
        target: &SqlType,
        conversion: Conversion,
    ) -> Result<(Vec<Term>, SqlType)> {
        let terms = exprs.into_iter().map(|expr| self.converted(expr, target, conversion));
        Ok((terms.collect::<Result<_>>()?, target.clone()))
    }

    fn convert(&mut self, expr: &Expr, target: &SqlType, conversion: Conversion) -> Result<Term> {
        let (term, matches_ksqldb) = (self.compile(expr)?, self.scope.semantics.matches_ksqldb);
        match (term.sql_type.clone(), conversion) {
            (Some(actual), Conversion::Cast) if !cast::is_allowed(&actual, target) => {
                let hint = match (&actual, target) {
                    (SqlType::Bytes, _) => "; use FROM_BYTES",
                    (_, SqlType::Bytes) => "; use TO_BYTES",
                    (SqlType::Bigint, SqlType::Timestamp) => "; use FROM_UNIXTIME",
                    (SqlType::Timestamp, SqlType::Bigint) => "; use UNIX_TIMESTAMP",
                    _ => "",
                };
                Err(term.error(format!("cannot cast {actual} to {target}{hint}")))
            }
            (_, Conversion::Cast) if matches_ksqldb => term.convert_with(cast::like_java, target),
            (_, Conversion::Cast) => term.convert(target),
            (Some(actual), _) if actual != *target && cast::is_assignable(&actual, target) => {
                let assign = if matches_ksqldb { cast::exactly } else { cast::with_all_digits };
                let Some(literal) = term.literal.clone() else {
                    let to = target.clone();
                    let assign = move |value| assign(value, &actual, &to);
                    return Ok(kernels::map_values("assign", term, target.clone(), assign));
                };
                let coerced = term.coerce(target)?;
                assign(literal, &actual, target).map_err(|error| coerced.error(error.message))?;
                Ok(coerced)
            }
            _ => term.coerce(target),
        }
    }
}

fn map(keys: (Vec<Term>, SqlType), values: (Vec<Term>, SqlType)) -> Result<Term> {
    let sql_type = map_type(keys.1.clone(), values.1.clone())?;
    let operands = Some(keys.0.iter().chain(&values.0).cloned().collect());
    let map =
        kernels::map(kernels::array(keys.0, keys.1), kernels::array(values.0, values.1), sql_type);
    Ok(Term { operands, ..map })
}

fn array(elements: Vec<Term>) -> Result<Term> {
    let (elements, element_type) = unify(elements, "the elements of ARRAY")?;
    Ok(Term { operands: Some(elements[..].into()), ..kernels::array(elements, element_type) })
}

fn structure(names: Vec<&str>, members: Vec<Term>) -> Result<Term> {
    let fields = names
        .into_iter()
        .zip(&members)
        .map(|(name, member)| Ok(Field::new(name, member.known_type()?)));
    let sql_type = bounded(SqlType::Struct(fields.collect::<Result<_>>()?))?;
    Ok(Term { operands: Some(members[..].into()), ..kernels::structure(members, sql_type) })
}

/// Rebuilds a constructor, with its literals read as the types that `like` has at their places.
pub(super) fn read_as(term: Term, like: &SqlType) -> Result<Term> {
    let (Some(operands), Some(actual)) = (&term.operands, &term.sql_type) else { return Ok(term) };
    let read = |operand: &Term, like: &SqlType| match like {
        SqlType::String if operand.literal.is_some() => operand.clone().convert(like),
        _ => operand.clone().read_as(like),
    };
    let read_all = |all: &[Term], like: &SqlType| {
        all.iter().map(|it| read(it, like)).collect::<Result<Vec<_>>>()
    };
    let rebuilt = match (actual, like) {
        _ if coercion::common_type(actual, like).is_some() => return Ok(term),
        (SqlType::Array(_), SqlType::Array(element)) => array(read_all(operands, element)?)?,
        (SqlType::Map(..), SqlType::Map(key, value)) => {
            let (keys, values) = operands.split_at(operands.len() / 2);
            let keys = unify(read_all(keys, key)?, "the keys of MAP")?;
            map(keys, unify(read_all(values, value)?, "the values of MAP")?)?
        }
        (SqlType::Struct(fields), SqlType::Struct(others)) => {
            let members = fields.iter().zip(operands.iter()).map(|(field, member)| {
                let other = others.iter().find(|other| other.name == field.name);
                read(member, &other.unwrap_or(field).sql_type)
            });
            structure(
                fields.iter().map(|field| field.name.as_str()).collect(),
                members.collect::<Result<_>>()?,
            )?
        }
        _ => return Ok(term),
    };
    Ok(Term { position: term.position, ..rebuilt })
}

pub(super) fn map_type(key: SqlType, value: SqlType) -> Result<SqlType> {
    if coercion::contains(&key, &mut |each| matches!(each, SqlType::Map(..))) {
        return Err(Error::statement("the key of a MAP cannot be or contain a MAP"));
    }
    bounded(SqlType::Map(Box::new(key), Box::new(value)))
}

fn bounded(sql_type: SqlType) -> Result<SqlType> {
    let mut size = 0;
    let is_too_large = coercion::contains(&sql_type, &mut |_| {
        size += 1;
        size > TYPE_SIZE
    });
    if is_too_large {
        return Err(Error::statement(format!("the type has more than {TYPE_SIZE} nested types")));
    }
    Ok(sql_type)
}

fn check_distinct(fields: &[DictionaryField]) -> Result<()> {
    let mut names = BTreeSet::new();
    match fields.iter().find(|field| !names.insert(&field.key.value)) {
        Some(field) => {
            let message = format!("STRUCT has two fields named {}", quote(&field.key.value));
            Err(Error::statement(message).at(syntax::position(&field.value)))
        }
        None => Ok(()),
    }
}
