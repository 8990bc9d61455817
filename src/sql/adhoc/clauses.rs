//! Rejects the syntax that sqlparser accepts and DataFusion's planner would ignore or misread.
//!
//! The patterns name every field, so a clause that a newer sqlparser adds is a compile error here.

use std::{collections::BTreeSet, ops::ControlFlow, sync::LazyLock};

use datafusion::execution::SessionStateDefaults as Defaults;
use sqlparser::{
    ast::{
        Cte, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArguments, GroupByExpr,
        LimitClause, Query, Select, SelectFlavor, SelectItem, SetExpr, SetOperator, SetQuantifier,
        Spanned as _, Statement, TableAlias, TableFactor, Visit as _, Visitor,
    },
    tokenizer::Span,
};

use super::errors::position;
use crate::model::{Error, Result};

/// The names and aliases of the aggregate and window functions.
static AGGREGATES: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let mut names = BTreeSet::new();
    for function in super::session::aggregates(false) {
        names.extend(function.aliases().iter().cloned().chain([function.name().to_owned()]));
    }
    for function in Defaults::default_window_functions() {
        names.extend(function.aliases().iter().cloned().chain([function.name().to_owned()]));
    }
    names
});

/// The statement must be rewritten, so that its functions have DataFusion's names.
pub(super) fn check(statement: &Statement) -> Result<()> {
    statement.visit(&mut Clauses).break_value().map_or(Ok(()), Err)
}

/// Whether the query has the clause, its name, and what to write instead, if anything.
type Clause<'a> = (bool, &'a str, &'a str);

fn reject(clauses: &[Clause<'_>], span: impl FnOnce() -> Span) -> ControlFlow<Error> {
    let Some((_, name, advice)) = clauses.iter().find(|clause| clause.0) else {
        return ControlFlow::Continue(());
    };
    let advice = if advice.is_empty() { "remove it" } else { advice };
    let message = format!("{name} is not supported in an ad-hoc query; {advice}");
    ControlFlow::Break(Error::statement(message).at(position(span())))
}

struct Clauses;

impl Visitor for Clauses {
    type Break = Error;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Error> {
        let Query {
            with,
            body,
            order_by: _,
            limit_clause,
            fetch,
            locks,
            for_clause,
            settings,
            format_clause,
            pipe_operators: _,
        } = query;
        let has_limit_by = matches!(
            limit_clause,
            Some(LimitClause::LimitOffset { limit_by, .. }) if !limit_by.is_empty()
        );
        let clauses = [
            (has_limit_by, "LIMIT BY", "use QUALIFY with ROW_NUMBER"),
            (fetch.is_some(), "FETCH", "use LIMIT"),
            (!locks.is_empty(), "FOR UPDATE or FOR SHARE", ""),
            (for_clause.is_some(), "FOR JSON, FOR XML or FOR BROWSE", ""),
            (settings.is_some(), "SETTINGS", ""),
            (format_clause.is_some(), "FORMAT", ""),
        ];
        reject(&clauses, || query.span())?;
        if let Some(with) = with {
            with.cte_tables.iter().try_for_each(|cte| check_cte(cte, with.recursive))?;
        }
        check_set_operations(body)
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Error> {
        let Select {
            select_token,
            optimizer_hints: _,
            distinct: _,
            select_modifiers,
            top,
            top_before_distinct: _,
            projection,
            exclude,
            into: _,
            from: _,
            lateral_views,
            prewhere,
            selection: _,
            connect_by,
            group_by: GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers),
            cluster_by,
            distribute_by,
            sort_by,
            having: _,
            named_window: _,
            qualify: _,
            window_before_qualify: _,
            value_table_mode,
            flavor,
        } = select;
        let has_ilike = projection.iter().any(|item| {
            matches!(item, SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options)
                if options.opt_ilike.is_some())
        });
        let clauses = [
            (select_modifiers.is_some(), "a modifier of SELECT", ""),
            (top.is_some(), "TOP", "use LIMIT"),
            (has_ilike, "ILIKE after *", "list the columns"),
            (exclude.is_some(), "EXCLUDE after a column", "put it directly after *"),
            (!lateral_views.is_empty(), "LATERAL VIEW", "use EXPLODE in the SELECT list"),
            (prewhere.is_some(), "PREWHERE", "use WHERE"),
            (!connect_by.is_empty(), "CONNECT BY", "use WITH RECURSIVE"),
            (
                !modifiers.is_empty(),
                "a modifier after the columns of GROUP BY",
                "write GROUP BY ROLLUP (…), CUBE (…) or GROUPING SETS (…)",
            ),
            (!cluster_by.is_empty(), "CLUSTER BY", "use ORDER BY"),
            (!distribute_by.is_empty(), "DISTRIBUTE BY", ""),
            (!sort_by.is_empty(), "SORT BY", "use ORDER BY"),
            (value_table_mode.is_some(), "SELECT AS STRUCT or AS VALUE", "use STRUCT(…)"),
            (*flavor == SelectFlavor::FromFirstNoSelect, "FROM without SELECT", "add SELECT *"),
        ];
        reject(&clauses, || select_token.0.span)
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Error> {
        const SAMPLE: &str = "use LIMIT, or filter on RANDOM()";
        let span = || factor.span();
        let alias = match factor {
            TableFactor::Table {
                name: _,
                alias,
                args,
                with_hints,
                version,
                with_ordinality,
                partitions,
                json_path,
                sample,
                index_hints,
            } => {
                let clauses = [
                    (args.as_ref().is_some_and(|args| args.settings.is_some()), "SETTINGS", ""),
                    (!with_hints.is_empty() || !index_hints.is_empty(), "a table hint", ""),
                    (version.is_some(), "a version of a table", "filter on ROWTIME"),
                    (*with_ordinality, "WITH ORDINALITY", "use ROW_NUMBER"),
                    (!partitions.is_empty(), "PARTITION", "filter on ROWPARTITION"),
                    (json_path.is_some(), "a path after a table", ""),
                    (sample.is_some(), "TABLESAMPLE", SAMPLE),
                ];
                reject(&clauses, span)?;
                alias
            }
            TableFactor::Derived { lateral: _, subquery: _, alias, sample } => {
                reject(&[(sample.is_some(), "TABLESAMPLE", SAMPLE)], span)?;
                alias
            }
            TableFactor::Function { .. } => {
                return reject(&[(true, "a LATERAL function", "call it in the SELECT list")], span);
            }
            TableFactor::NestedJoin { alias, .. } | TableFactor::UNNEST { alias, .. } => alias,
            // The planner rejects the others.
            _ => &None,
        };
        alias.iter().try_for_each(check_alias)
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Error> {
        match expr {
            Expr::Function(function) => check_call(function),
            Expr::Trim { trim_characters: Some(list), .. } => {
                let advice = "put the characters in one string";
                reject(&[(list.len() > 1, "TRIM with more than two arguments", advice)], || {
                    expr.span()
                })
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

fn check_alias(alias: &TableAlias) -> ControlFlow<Error> {
    let TableAlias { explicit: _, name, columns, at } = alias;
    let has_type = columns.iter().any(|column| column.data_type.is_some());
    let clauses =
        [(has_type, "a type in an alias", "use CAST"), (at.is_some(), "AT after an alias", "")];
    reject(&clauses, || name.span)
}

fn check_cte(cte: &Cte, is_recursive: bool) -> ControlFlow<Error> {
    let Cte { alias, query, from, materialized: _, closing_paren_token: _ } = cte;
    check_alias(alias)?;
    reject(&[(from.is_some(), "FROM after a WITH query", "")], || alias.name.span)?;
    // The planner takes only the two sides of this union.
    let (SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, .. }, true) =
        (&*query.body, is_recursive)
    else {
        return ControlFlow::Continue(());
    };
    let is_by_name = matches!(
        set_quantifier,
        SetQuantifier::ByName | SetQuantifier::AllByName | SetQuantifier::DistinctByName
    );
    let outside = "move it to the outer query";
    let clauses = [
        (query.with.is_some(), "WITH on a UNION in WITH RECURSIVE", outside),
        (query.order_by.is_some(), "ORDER BY on a UNION in WITH RECURSIVE", outside),
        (query.limit_clause.is_some(), "LIMIT on a UNION in WITH RECURSIVE", outside),
        (is_by_name, "BY NAME on a UNION in WITH RECURSIVE", "list the columns in one order"),
    ];
    reject(&clauses, || alias.name.span)
}

/// DataFusion plans `EXCEPT ALL` and `INTERSECT ALL` as joins that do not count duplicates.
fn check_set_operations(body: &SetExpr) -> ControlFlow<Error> {
    let SetExpr::SetOperation { left, op, set_quantifier, right } = body else {
        return ControlFlow::Continue(());
    };
    let counts_duplicates = *op != SetOperator::Union && *set_quantifier == SetQuantifier::All;
    let advice = "omit ALL, and number the duplicates with ROW_NUMBER if they matter";
    reject(&[(counts_duplicates, &format!("{op} ALL"), advice)], || right.span())?;
    check_set_operations(left)?;
    check_set_operations(right)
}

fn check_call(function: &Function) -> ControlFlow<Error> {
    let Function {
        name,
        uses_odbc_syntax: _,
        parameters,
        args,
        within_group,
        filter,
        null_treatment,
        over,
    } = function;
    let has_query = matches!(args, FunctionArguments::Subquery(_));
    let list = if let FunctionArguments::List(list) = args { Some(list) } else { None };
    // The planner drops the names of these functions' arguments.
    let drops_names = matches!(&*name.to_string(), "make_map" | "map" | "unnest")
        && list.is_some_and(|it| it.args.iter().any(|it| !matches!(it, FunctionArg::Unnamed(_))));
    let clauses = [
        (
            drops_names,
            "a named argument of MAP or EXPLODE",
            "write MAP(key := value), or omit the name",
        ),
        (*parameters != FunctionArguments::None, "a second list of arguments", "use one list"),
        (has_query, "ARRAY of a query", "use ARRAY_AGG in a subquery"),
    ];
    reject(&clauses, || name.span())?;

    let duplicates = list.and_then(|list| list.duplicate_treatment);
    let modifiers = [
        (over.is_some(), "OVER"),
        (filter.is_some(), "FILTER"),
        (!within_group.is_empty(), "WITHIN GROUP"),
        (null_treatment.is_some(), "IGNORE NULLS or RESPECT NULLS"),
        (duplicates == Some(DuplicateTreatment::Distinct), "DISTINCT"),
        (list.is_some_and(|list| !list.clauses.is_empty()), "a clause after the arguments"),
    ];
    match modifiers.iter().find(|modifier| modifier.0) {
        Some((_, modifier)) if !AGGREGATES.contains(&name.to_string()) => {
            let written = name.to_string().to_uppercase();
            let message = format!(
                "{modifier} needs an aggregate or window function, but {written} is neither"
            );
            ControlFlow::Break(Error::statement(message).at(position(name.span())))
        }
        _ => ControlFlow::Continue(()),
    }
}
