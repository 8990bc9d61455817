//! The `SELECT` list: wildcards, generated column names, and the columns that become keys.

use std::collections::BTreeSet;

use sqlparser::ast::{BinaryOperator, Value};

use super::{
    Purpose, error_at,
    flow::Key,
    names::{Aliased, Names, WINDOW_BOUNDS, as_column, column},
};
use crate::{
    expression::{Expression, Scope},
    model::{
        Column, Error, Position, Result, SqlType,
        ast::{Expr, Query, SelectItem},
        limits::{COLUMNS, STATEMENT_BYTES},
    },
    syntax::{self, TYPE_DEPTH, quote},
};

const PSEUDO_COLUMNS: [&str; 5] =
    ["ROWTIME", "ROWPARTITION", "ROWOFFSET", "WINDOWSTART", "WINDOWEND"];

/// A resolved item.
pub(super) struct Item {
    pub expr: Expr,
    naming: Naming,
    position: Option<Position>,
}

impl Item {
    /// Whether it stands for all fields of its expression.
    pub(super) const fn expands(&self) -> bool {
        matches!(self.naming, Naming::Fields)
    }
}

enum Naming {
    Given(String),
    Generated,
    /// `KSQL_COL_n`, although it is a column.
    Numbered,
    /// `expr->*`, which can be expanded only when the expression's type is known.
    Fields,
}

/// The result's columns, and the expressions that compute its values.
#[derive(Default)]
pub(super) struct Selection {
    pub keys: Vec<Column>,
    pub values: Vec<Column>,
    pub expressions: Vec<Expression>,
    /// The values as text.
    pub labels: Vec<String>,
}

/// Resolves the items and expands `*`. `new_key` is the resolved `PARTITION BY`, if there is one.
pub(super) fn items(
    query: &Query,
    names: &Names,
    new_key: Option<&[Expr]>,
    purpose: Purpose,
) -> Result<Vec<Item>> {
    let mut written = query.items.clone();
    for item in &mut written {
        if let SelectItem::Expression(expr, alias @ None) = item {
            *alias = syntax::split_alias(expr, &|name| names.count(name) > 0);
        }
    }
    let mut explicit = Vec::new();
    for item in &written {
        explicit.push(match item {
            SelectItem::Wildcard(_) => None,
            SelectItem::Fields(expr) | SelectItem::Expression(expr, _) => {
                Some(names.output(expr, query)?)
            }
        });
    }
    // `*` includes a key that no source has, unless the list names it.
    let synthetic_key = names.synthetic_key.as_ref().map(|name| column(None, name, None));
    let mut computed_keys = new_key.map_or_else(|| Vec::from_iter(synthetic_key), <[Expr]>::to_vec);
    // A stored key cannot have a pseudo-column's name.
    let is_pseudo = |key: &Expr| {
        let is_stored = purpose == Purpose::Persistent && !names.is_join();
        is_stored && as_column(key).is_some_and(|(_, name)| PSEUDO_COLUMNS.contains(&name))
    };
    computed_keys.retain(|key| {
        (matches!(as_column(key), Some((Some(_), _))) && !is_pseudo(key))
            || !explicit.iter().flatten().any(|e| e == key)
    });

    let mut items = Vec::new();
    for (item, expr) in written.iter().zip(explicit) {
        if let Some(expr) = expr {
            let (naming, position) = match item {
                SelectItem::Expression(_, Some(alias)) => {
                    (Naming::Given(alias.text.clone()), Some(alias.position))
                }
                SelectItem::Fields(_) => (Naming::Fields, syntax::position(&expr)),
                _ => (Naming::Generated, syntax::position(&expr)),
            };
            items.push(Item { expr, naming, position });
        } else if let SelectItem::Wildcard(qualifier) = item {
            let position = Some(qualifier.as_ref().map_or(query.position, |name| name.position));
            let sources = match qualifier {
                Some(name) => std::slice::from_ref(names.source(name)?),
                None => &names.sources,
            };
            let mut all = Vec::new();
            if sources.len() == names.sources.len() {
                all = std::mem::take(&mut computed_keys);
            }
            let leading = all.len();
            for source in sources {
                let shows_window = purpose == Purpose::Push || names.is_join();
                let moves_keys = new_key.is_some() && !names.is_join();
                for name in wildcard_columns(source, shows_window, moves_keys) {
                    let expr = column(Some(&source.alias), name, position);
                    if !all[..leading].contains(&expr) {
                        all.push(expr);
                    }
                }
            }
            items.extend(all.into_iter().map(|expr| {
                let naming = match as_column(&expr) {
                    Some((Some(alias), name)) if names.is_join() => {
                        Naming::Given(format!("{alias}_{name}"))
                    }
                    _ if is_pseudo(&expr) => Naming::Numbered,
                    _ => Naming::Generated,
                };
                Item { expr, naming, position }
            }));
        }
        check_width(items.len())?;
    }
    Ok(items)
}

/// With `moves_keys`, the source's keys become values and come last.
fn wildcard_columns(aliased: &Aliased, shows_window: bool, moves_keys: bool) -> Vec<&str> {
    let source = &aliased.source;
    let mut names: Vec<&str> = source.columns().map(|column| column.name.as_str()).collect();
    let mut keys = source.keys.len();
    if moves_keys {
        names.rotate_left(std::mem::take(&mut keys));
    }
    if shows_window && source.window.is_some() {
        names.splice(keys..keys, WINDOW_BOUNDS);
    }
    names
}

fn check_width(columns: usize) -> Result<()> {
    if columns > COLUMNS {
        let message = format!("the result has more than {COLUMNS} columns; select fewer");
        return Err(Error::statement(message));
    }
    Ok(())
}

/// Generates ksqlDB's column names, which avoid those of the sources.
struct Namer<'a> {
    names: &'a Names,
    generated: BTreeSet<String>,
    next_number: usize,
}

impl Namer<'_> {
    fn name(&mut self, expr: &Expr) -> String {
        match (as_column(expr), syntax::field(expr)) {
            (Some((Some(alias), name)), _) if self.names.count(name) > 1 => {
                format!("{alias}_{name}")
            }
            (Some((_, name)), _) => name.to_owned(),
            (_, Some((_, field))) => self.unique(field),
            _ => self.numbered(),
        }
    }

    fn numbered(&mut self) -> String {
        loop {
            let name = format!("KSQL_COL_{}", self.next_number);
            self.next_number += 1;
            if self.claim(&name) {
                return name;
            }
        }
    }

    /// `base`, or else `base_1`, `base_2` and so on.
    fn unique(&mut self, base: &str) -> String {
        let (mut name, mut number) = (base.to_owned(), 0);
        while !self.claim(&name) {
            number += 1;
            name = format!("{base}_{number}");
        }
        name
    }

    fn claim(&mut self, name: &str) -> bool {
        self.names.count(name) == 0 && self.generated.insert(name.to_owned())
    }
}

struct Named {
    expr: Expr,
    name: String,
    position: Option<Position>,
}

/// Compiles the items over `scope`, for events that have `keys`.
pub(super) fn compile(
    items: &[Item],
    keys: &[Key],
    scope: &Scope,
    names: &Names,
    purpose: Purpose,
) -> Result<Selection> {
    let mut namer = Namer { names, generated: BTreeSet::new(), next_number: 0 };
    let named = name_all(items, scope, &mut namer)?;
    let is_persistent = purpose == Purpose::Persistent;
    let mut selection = Selection::default();
    let mut key_items = BTreeSet::new();
    for key in keys {
        let name = match find_key(key, &named, is_persistent)? {
            Some(index) => {
                key_items.insert(index);
                named[index].name.clone()
            }
            None => {
                // The name must not suggest that a selected column is the key.
                let mut name = key.selectors.first().map(|e| namer.name(e)).unwrap_or_default();
                while named.iter().any(|item| item.name == name) {
                    name = namer.unique(&name);
                }
                name
            }
        };
        selection.keys.push(Column::new(name, key.sql_type.clone()));
    }
    check_distinct(&named)?;
    for (index, Named { expr, name, position }) in named.into_iter().enumerate() {
        let expression =
            scope.compile(without_as_value(&expr, scope)).map_err(|e| e.at(position))?;
        let target =
            names.sink_types.get(selection.values.len()).filter(|_| !key_items.contains(&index));
        // The caller reports the columns that do not fit.
        let coerced = target.and_then(|target| expression.clone().coerce(target).ok());
        let expression = coerced.unwrap_or(expression);
        let sql_type = expression.column_type().map_err(|error| error.at(position))?;
        if is_persistent {
            check_storable(&name, &sql_type).map_err(|error| error.at(position))?;
            if key_items.contains(&index) {
                continue;
            }
        }
        selection.labels.push(match as_column(&expr) {
            Some((_, own)) if own == name => syntax::text(&expr),
            _ => format!("{} AS {}", syntax::text(&expr), quote(&name)),
        });
        selection.values.push(Column::new(name, sql_type));
        selection.expressions.push(expression);
    }
    if selection.values.is_empty() {
        return Err(Error::statement(
            "the result has no value columns; select one, or copy a key with AS_VALUE",
        ));
    }
    Ok(selection)
}

fn name_all(items: &[Item], scope: &Scope, namer: &mut Namer<'_>) -> Result<Vec<Named>> {
    let mut named = Vec::new();
    let mut expanded_bytes = 0;
    for Item { expr, naming, position } in items {
        let mut push = |expr, name| named.push(Named { expr, name, position: *position });
        match naming {
            Naming::Given(name) => push(expr.clone(), name.clone()),
            Naming::Generated => push(expr.clone(), namer.name(expr)),
            Naming::Numbered => push(expr.clone(), namer.numbered()),
            Naming::Fields => {
                let compiled = scope.compile(expr)?;
                let Some(SqlType::Struct(fields)) = compiled.sql_type() else {
                    let message =
                        format!("->* needs a STRUCT, and {} is not one", syntax::text(expr));
                    return Err(error_at(expr, message));
                };
                check_width(fields.len())?;
                // Each field gets its own copy of the expression.
                expanded_bytes += syntax::text(expr).len() * fields.len();
                if expanded_bytes > STATEMENT_BYTES {
                    return Err(error_at(
                        expr,
                        format!(
                            "with ->* expanded, the query exceeds {STATEMENT_BYTES} bytes; select \
                             the struct in one query, and its fields in another"
                        ),
                    ));
                }
                for field in fields {
                    let name = Expr::value(Value::SingleQuotedString(field.name.clone()));
                    let (left, right) = (Box::new(expr.clone()), Box::new(name));
                    let access = Expr::BinaryOp { left, op: BinaryOperator::Arrow, right };
                    push(access, namer.unique(&field.name));
                }
            }
        }
        check_width(named.len())?;
    }
    Ok(named)
}

/// The item that selects a key. A persistent query must have exactly one.
fn find_key(key: &Key, named: &[Named], is_persistent: bool) -> Result<Option<usize>> {
    for selector in &key.selectors {
        let mut matches = named.iter().enumerate().filter(|(_, item)| item.expr == *selector);
        let Some((index, _)) = matches.next() else { continue };
        if let Some((_, again)) = matches.next().filter(|_| is_persistent) {
            return Err(Error::statement(format!(
                "the key {0} is selected more than once; to copy it into the value, write \
                 AS_VALUE({0})",
                syntax::text(selector)
            ))
            .at(again.position));
        }
        return Ok(Some(index));
    }
    if is_persistent {
        let choices: Vec<String> = key.selectors.iter().map(syntax::text).collect();
        return Err(Error::statement(format!(
            "the result's key is missing from the SELECT list; add {}",
            choices.join(" or ")
        )));
    }
    Ok(None)
}

fn check_distinct(named: &[Named]) -> Result<()> {
    let mut seen = BTreeSet::new();
    match named.iter().find(|item| !seen.insert(&item.name)) {
        Some(Named { name, position, .. }) => {
            let message =
                format!("the result has two columns named {}; rename one with AS", quote(name));
            Err(Error::statement(message).at(*position))
        }
        None => Ok(()),
    }
}

fn check_storable(name: &str, sql_type: &SqlType) -> Result<()> {
    if PSEUDO_COLUMNS.contains(&name) {
        return Err(Error::statement(format!(
            "{name} is reserved for a pseudo-column of the result; rename it with AS, or remove it"
        )));
    }
    if syntax::type_depth(sql_type) > TYPE_DEPTH {
        return Err(Error::statement(format!(
            "the type of column {} is nested more than {TYPE_DEPTH} levels deep; flatten it",
            quote(name)
        )));
    }
    Ok(())
}

/// `AS_VALUE(x)` is `x`, except that it does not select a key.
fn without_as_value<'a>(expr: &'a Expr, scope: &Scope) -> &'a Expr {
    match syntax::call(expr) {
        // `GROUP BY` may list the call itself.
        _ if scope.position_of(expr).is_some() => expr,
        Some(("AS_VALUE", arguments)) if arguments.len() == 1 => arguments[0],
        _ => expr,
    }
}
