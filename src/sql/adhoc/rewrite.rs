//! Translates a statement from ksqlDB's conventions to what DataFusion's planner expects.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::LazyLock,
};

use datafusion::execution::SessionStateDefaults;
use sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, BinaryOperator, CastKind, CeilFloorKind, DataType, DateTimeField,
    DuplicateTreatment, ExcludeSelectItem, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArguments, Ident, JoinConstraint, JoinOperator, ObjectName, ObjectNamePart, Query,
    Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, Statement, TableFactor, Value,
    VisitMut as _, VisitorMut, WildcardAdditionalOptions,
};

use super::{
    errors::position, ksql_function, names::Names, numeric::literals, tables::Table, using,
};
use crate::{
    expression::text::parse_timestamp,
    functions,
    model::{Error, Result},
    syntax,
};

/// The `BIGINT` columns that can be compared with a date string.
const TIME_COLUMNS: [&str; 3] = ["ROWTIME", "WINDOWSTART", "WINDOWEND"];

/// The name of each of DataFusion's scalar functions by its aliases. The planner labels a call of an
/// alias with the text of its arguments, so the labels of nested calls would double at each level.
static ALIASES: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let mut names = BTreeMap::new();
    for function in SessionStateDefaults::default_scalar_functions() {
        names.extend(function.aliases().iter().map(|it| (it.clone(), function.name().to_owned())));
    }
    names
});

/// Returns the functions with two meanings that the statement calls.
pub(super) fn rewrite(
    statement: &mut Statement,
    names: &Names,
    tables: &[Table],
    matches_ksqldb: bool,
) -> Result<BTreeSet<String>> {
    let statement = match statement {
        Statement::Explain { statement, .. } => &mut **statement,
        other => other,
    };
    if let Statement::Query(query) = statement {
        name_columns(&mut query.body);
    }
    let mut rewriter = Rewriter {
        names,
        tables,
        matches_ksqldb,
        ctes: BTreeSet::new(),
        ambiguous: BTreeSet::new(),
    };
    statement.visit(&mut rewriter).break_value().map_or(Ok(rewriter.ambiguous), Err)
}

/// Gives ksqlDB's generated names to the result's expressions.
fn name_columns(body: &mut SetExpr) {
    match body {
        SetExpr::Query(query) => name_columns(&mut query.body),
        SetExpr::SetOperation { left, .. } => name_columns(left),
        SetExpr::Select(select) => {
            let mut count = 0;
            for item in &mut select.projection {
                if let SelectItem::UnnamedExpr(expr) = item
                    && !matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                {
                    let alias = Ident::new(format!("KSQL_COL_{count}"));
                    *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
                    count += 1;
                }
            }
        }
        _ => {}
    }
}

struct Rewriter<'a> {
    names: &'a Names,
    tables: &'a [Table],
    matches_ksqldb: bool,
    ctes: BTreeSet<String>,
    ambiguous: BTreeSet<String>,
}

impl VisitorMut for Rewriter<'_> {
    type Break = Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        self.ctes.extend(ctes.map(|cte| self.names.spelling(&cte.alias.name)));
        ControlFlow::Continue(())
    }

    fn pre_visit_ident(&mut self, ident: &mut Ident) -> ControlFlow<Error> {
        ident.value = self.names.spelling(ident);
        ident.quote_style = Some('"');
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Error> {
        if let TableFactor::Table { name, args: Some(_), .. } = factor
            && let Some(name) = only_part(name)
        {
            set_function_name(name, &name.value.to_lowercase());
        }
        if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
            using::nest(table_with_joins);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        self.hide_pseudo_columns(select);
        select.from.iter_mut().for_each(using::nest);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        self.select_meaning(expr);
        let result = match expr {
            Expr::Function(function) => rewrite_call(function),
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right } => {
                convert_dates(vec![left, right])
            }
            Expr::Between { expr, low, high, .. } => convert_dates(vec![expr, low, high]),
            Expr::InList { expr, list, .. } => {
                convert_dates([&mut **expr].into_iter().chain(list).collect())
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                quote_fields(root, access_chain);
                Ok(())
            }
            _ => Ok(()),
        };
        literals::make_exact(expr);
        make_signed(expr);
        result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

impl Rewriter<'_> {
    /// Notes a call of a function with two meanings, and redirects it if ksqlDB's applies.
    fn select_meaning(&mut self, expr: &mut Expr) {
        const WHOLE: CeilFloorKind = CeilFloorKind::DateTimeField(DateTimeField::NoDateTime);
        // sqlparser has nodes of their own for some functions.
        let (name, operands) = match expr {
            Expr::Function(function) => {
                let Some(ident) = only_part(&mut function.name) else { return };
                let name = ident.value.to_uppercase();
                if ksql_function::has_two_meanings(&name) {
                    if self.matches_ksqldb {
                        set_function_name(ident, &ksql_function::registered_name(&name));
                    }
                    self.ambiguous.insert(name);
                }
                return;
            }
            Expr::Substring {
                expr,
                substring_from: Some(from),
                substring_for,
                special: true,
                shorthand: false,
            } => ("SUBSTRING", [&*expr, &*from].into_iter().chain(&*substring_for).collect()),
            Expr::Trim { expr, trim_where: None, trim_what: None, trim_characters: None } => {
                ("TRIM", vec![&*expr])
            }
            Expr::Ceil { expr, field } if *field == WHOLE => ("CEIL", vec![&*expr]),
            Expr::Floor { expr, field } if *field == WHOLE => ("FLOOR", vec![&*expr]),
            _ => return,
        };
        self.ambiguous.insert(name.to_owned());
        if self.matches_ksqldb {
            let arguments = operands.into_iter().map(|operand| Expr::clone(operand)).collect();
            *expr = syntax::call_of(Ident::new(ksql_function::registered_name(name)), arguments);
        }
    }

    /// Excludes from each wildcard the pseudo-columns that the query uses elsewhere.
    fn hide_pseudo_columns(&self, select: &mut Select) {
        let joins = || select.from.iter().flat_map(|from| &from.joins);
        let factors = select.from.iter().flat_map(|from| {
            [&from.relation].into_iter().chain(from.joins.iter().map(|join| &join.relation))
        });
        let relations: Vec<_> = factors.map(|factor| self.relation(factor)).collect();
        if relations.iter().flatten().all(|(_, hidden)| hidden.is_empty()) {
            return;
        }
        // An exclusion needs a qualifier if there are several tables.
        let can_qualify = relations.iter().all(Option::is_some)
            && joins().all(|join| keeps_all_columns(&join.join_operator));
        let mut items = Vec::new();
        for mut item in std::mem::take(&mut select.projection) {
            match (&mut item, &relations[..]) {
                (SelectItem::Wildcard(options), [Some((_, hidden))]) => exclude(options, hidden),
                (SelectItem::Wildcard(options), _)
                    if can_qualify && options.to_string().is_empty() =>
                {
                    for (name, hidden) in relations.iter().flatten() {
                        let mut options = options.clone();
                        exclude(&mut options, hidden);
                        let table = SelectItemQualifiedWildcardKind::ObjectName(quoted(name));
                        items.push(SelectItem::QualifiedWildcard(table, options));
                    }
                    continue;
                }
                (
                    SelectItem::QualifiedWildcard(
                        SelectItemQualifiedWildcardKind::ObjectName(table),
                        options,
                    ),
                    _,
                ) => {
                    let named = relations.iter().flatten().find(|(name, _)| quoted(name) == *table);
                    exclude(options, named.map_or(&[], |(_, hidden)| hidden));
                }
                _ => {}
            }
            items.push(item);
        }
        select.projection = items;
    }

    /// The qualifier of a table's columns, and its pseudo-columns.
    fn relation(&self, factor: &TableFactor) -> Option<(String, Vec<String>)> {
        let (name, alias) = match factor {
            TableFactor::Table { name, alias, args: None, .. } => {
                (Some(&name.0.first()?.as_ident()?.value), alias)
            }
            TableFactor::Table { alias, .. } | TableFactor::Derived { alias, .. } => (None, alias),
            _ => return None,
        };
        let is_renamed = alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
        let table = self.tables.iter().find(|table| Some(&table.name) == name);
        let table = table.filter(|table| !is_renamed && !self.ctes.contains(&table.name));
        let hidden = table.map_or(&[][..], |table| &table.columns[table.visible..]);
        let qualifier = alias.as_ref().map(|alias| &alias.name.value).or(name)?;
        Some((qualifier.clone(), hidden.iter().map(|column| column.name.clone()).collect()))
    }
}

const fn keeps_all_columns(join: &JoinOperator) -> bool {
    use JoinOperator::{CrossJoin, FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    let (Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on)
    | FullOuter(on) | CrossJoin(on)) = join
    else {
        return false;
    };
    matches!(on, JoinConstraint::On(_) | JoinConstraint::None)
}

fn quoted(name: &str) -> ObjectName {
    ObjectName::from(vec![Ident::with_quote('"', name)])
}

fn exclude(options: &mut WildcardAdditionalOptions, hidden: &[String]) {
    let mut names = match options.opt_exclude.take() {
        Some(ExcludeSelectItem::Single(name)) => vec![name],
        Some(ExcludeSelectItem::Multiple(names)) => names,
        None => Vec::new(),
    };
    for name in hidden.iter().map(|name| quoted(name)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    options.opt_exclude = (!names.is_empty()).then_some(ExcludeSelectItem::Multiple(names));
}

fn only_part(name: &mut ObjectName) -> Option<&mut Ident> {
    if let [ObjectNamePart::Identifier(ident)] = &mut name.0[..] { Some(ident) } else { None }
}

fn set_function_name(ident: &mut Ident, name: &str) {
    *ident = Ident::with_span(ident.span, name);
}

fn rewrite_call(function: &mut Function) -> Result<()> {
    let Some(ident) = only_part(&mut function.name) else { return Ok(()) };
    let (written, at) = (ident.value.to_uppercase(), position(ident.span));
    let lower = written.to_lowercase();
    let (name, is_distinct) = match &*written {
        "COLLECT_LIST" => ("array_agg", false),
        "COLLECT_SET" => ("array_agg", true),
        "CORRELATION" => ("corr", false),
        "COUNT_DISTINCT" => ("count", true),
        "EXPLODE" => ("unnest", false),
        "EARLIEST_BY_OFFSET" | "LATEST_BY_OFFSET" => {
            let other = if written == "LATEST_BY_OFFSET" { "LAST_VALUE" } else { "FIRST_VALUE" };
            let message = format!(
                "{written} is supported only in continuous queries; add EMIT CHANGES, or write \
                 {other}(x ORDER BY ROWOFFSET)"
            );
            return Err(Error::statement(message).at(at));
        }
        "FILTER" | "REDUCE" | "TRANSFORM" => {
            let message = format!(
                "{written} takes a lambda, which an ad-hoc query does not support; use EXPLODE"
            );
            return Err(Error::statement(message).at(at));
        }
        _ => (ALIASES.get(&lower).unwrap_or(&lower).as_str(), false),
    };
    set_function_name(ident, name);
    let FunctionArguments::List(list) = &mut function.args else { return Ok(()) };
    if is_distinct {
        list.duplicate_treatment = Some(DuplicateTreatment::Distinct);
    }
    if let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first))) = list.args.first_mut()
        && let Expr::Identifier(unit) = first
        && functions::takes_unit(&written)
    {
        *first = Expr::Value(Value::SingleQuotedString(unit.value.clone()).with_span(unit.span));
    }
    Ok(())
}

/// Casts a count or a position to `BIGINT`. DataFusion's are unsigned, so it would compute with them
/// as decimals, whose division has a fraction, and their differences could not be negative.
fn make_signed(expr: &mut Expr) {
    let Expr::Function(function) = expr else { return };
    let bigint = DataType::BigInt(None);
    let data_type = match only_part(&mut function.name).map(|name| &*name.value) {
        Some(
            "approx_distinct" | "array_length" | "array_ndims" | "array_position" | "cardinality"
            | "dense_rank" | "ntile" | "rank" | "regr_count" | "row_number",
        ) => bigint,
        Some("array_dims" | "array_positions") => {
            DataType::Array(ArrayElemTypeDef::AngleBracket(Box::new(bigint)))
        }
        _ => return,
    };
    let call = Box::new(std::mem::replace(expr, Expr::value(Value::Null)));
    *expr = Expr::Cast { kind: CastKind::Cast, expr: call, data_type, format: None };
}

/// DataFusion reads the names at the start of a chain as a column, and needs the others as strings.
fn quote_fields(root: &Expr, chain: &mut [AccessExpr]) {
    let mut is_column = matches!(root, Expr::Identifier(_));
    for access in chain {
        match access {
            AccessExpr::Dot(Expr::Identifier(_)) if is_column => {}
            AccessExpr::Dot(Expr::Identifier(field)) => {
                let name = Value::SingleQuotedString(field.value.clone()).with_span(field.span);
                *access = AccessExpr::Dot(Expr::Value(name));
            }
            _ => is_column = false,
        }
    }
}

/// If one operand of a comparison is a time column, replaces the strings with milliseconds.
fn convert_dates(operands: Vec<&mut Expr>) -> Result<()> {
    let is_time = |operand: &&mut Expr| {
        let column = match &**operand {
            Expr::Identifier(column) => Some(column),
            Expr::CompoundIdentifier(parts) if parts.len() == 2 => parts.last(),
            _ => None,
        };
        column.is_some_and(|column| TIME_COLUMNS.contains(&&*column.value))
    };
    if !operands.iter().any(is_time) {
        return Ok(());
    }
    for operand in operands {
        let Expr::Value(literal) = operand else { continue };
        let Value::SingleQuotedString(text) = &literal.value else { continue };
        let millis = parse_timestamp(text).map_err(|_| {
            let form = "yyyy-MM-ddTHH:mm:ss.SSS or a prefix of it, with an optional offset";
            let error = Error::statement(format!("the string is not a timestamp; write {form}"));
            error.at(position(literal.span))
        })?;
        literal.value = Value::Number(millis.to_string(), false);
    }
    Ok(())
}
