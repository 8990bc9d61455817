//! Plans `JOIN … USING` and `NATURAL JOIN` as a join with `ON` and a projection.
//!
//! DataFusion keeps both copies of a join column and lets its name or `*` select either one, so the
//! key of an unmatched row can be null. Here the result has one merged column. A schema cannot have
//! a merged `k` beside `a.k`, so both copies stay if the query reads one that differs from it.

use std::{collections::BTreeSet, mem::replace, sync::Arc};

use datafusion::{
    common::{Column, TableReference, internal_err},
    error::Result as FusionResult,
    functions::core::expr_fn::coalesce,
    logical_expr::{
        Expr, JoinType, LogicalPlan, LogicalPlanBuilder,
        planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning},
    },
};
use sqlparser::ast::{
    self, JoinConstraint, JoinOperator, ObjectNamePart, Spanned as _, TableFactor, TableWithJoins,
};

use super::errors::{position, to_datafusion};
use crate::model::{Error, Result};

/// A table has these only if the query names them, so they must not decide a natural join.
const PSEUDO_COLUMNS: [&str; 5] = ["ROWKEY", "ROWTIME", "ROWPARTITION", "ROWOFFSET", "ROWHEADERS"];

/// The constraint of a join with `USING` or `NATURAL`.
fn merging(operator: &mut JoinOperator) -> Option<&mut JoinConstraint> {
    use JoinOperator as J;
    let (J::Join(on)
    | J::Inner(on)
    | J::Left(on)
    | J::LeftOuter(on)
    | J::Right(on)
    | J::RightOuter(on)
    | J::FullOuter(on)
    | J::LeftSemi(on)
    | J::RightSemi(on)
    | J::LeftAnti(on)
    | J::RightAnti(on)
    | J::AsOf { constraint: on, .. }) = operator
    else {
        return None;
    };
    matches!(on, JoinConstraint::Using(_) | JoinConstraint::Natural).then_some(on)
}

/// Puts each such join in parentheses, because a [`RelationPlanner`] sees only table factors.
pub(super) fn nest(from: &mut TableWithJoins) {
    for mut join in std::mem::take(&mut from.joins) {
        let is_merging = merging(&mut join.join_operator).is_some();
        from.joins.push(join);
        if is_merging {
            let null = ast::Expr::value(ast::Value::Null);
            let placeholder = TableFactor::TableFunction { expr: null, alias: None };
            let inner = replace(from, TableWithJoins { relation: placeholder, joins: Vec::new() });
            from.relation =
                TableFactor::NestedJoin { table_with_joins: Box::new(inner), alias: None };
        }
    }
}

#[derive(Debug)]
pub(super) struct UsingPlanner {
    /// [`Outline::qualified`](super::parse::Outline::qualified).
    pub(super) qualified: BTreeSet<(String, String)>,
}

impl RelationPlanner for UsingPlanner {
    fn plan_relation(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> FusionResult<RelationPlanning> {
        let TableFactor::NestedJoin { table_with_joins, alias } = &mut relation else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let Some(last) = table_with_joins.joins.last_mut() else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let is_asof = matches!(last.join_operator, JoinOperator::AsOf { .. });
        let Some(constraint) = merging(&mut last.join_operator) else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let span = last.relation.span();
        let fail = |error: Error| to_datafusion(error.at(position(span)));
        if is_asof {
            let message = "ASOF JOIN with USING is not supported in an ad-hoc query; use ON";
            return Err(fail(Error::statement(message)));
        }

        // DataFusion plans both sides, so that a lateral subquery sees the left one.
        let always = JoinConstraint::On(ast::Expr::value(ast::Value::Boolean(true)));
        let (constraint, alias) = (replace(constraint, always), alias.take());
        let LogicalPlan::Join(join) = context.plan(relation)? else {
            return internal_err!("the plan of a join is not a join");
        };
        let keys = keys(&constraint, &join.left, &join.right).map_err(fail)?;
        let equalities =
            keys.iter().map(|(left, right)| Expr::from(left.clone()).eq(right.clone().into()));
        let condition = equalities.reduce(Expr::and).or(join.filter);
        let right = Arc::unwrap_or_clone(join.right);
        let joined =
            LogicalPlanBuilder::from(join.left).join_on(right, join.join_type, condition)?;
        let columns = self.columns(joined.schema().columns(), &keys, join.join_type);
        let plan = joined.project(columns)?.build()?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

impl UsingPlanner {
    /// The merged columns, then the others.
    fn columns(
        &self,
        mut rest: Vec<Column>,
        keys: &[(Column, Column)],
        kind: JoinType,
    ) -> Vec<Expr> {
        let mut merged = Vec::new();
        for (left, right) in keys {
            let column = match (kind, self.is_named(left), self.is_named(right)) {
                (JoinType::Inner | JoinType::Left, _, false) => left.clone().into(),
                (JoinType::Inner | JoinType::Right, false, _) => right.clone().into(),
                (JoinType::Full, false, false) => {
                    // Without a qualifier, it could not be joined to another column of its name.
                    let table = format!("{} or {}", qualifier(left), qualifier(right));
                    coalesce(vec![left.clone().into(), right.clone().into()])
                        .alias_qualified(Some(TableReference::bare(table)), &left.name)
                }
                _ => continue,
            };
            merged.push(column);
            rest.retain(|column| column != left && column != right);
        }
        merged.into_iter().chain(rest.into_iter().map(Expr::from)).collect()
    }

    fn is_named(&self, column: &Column) -> bool {
        let table = qualifier(column).to_uppercase();
        [column.name.to_uppercase(), "*".to_owned()]
            .into_iter()
            .any(|name| self.qualified.contains(&(table.clone(), name)))
    }
}

fn qualifier(column: &Column) -> &str {
    column.relation.as_ref().map_or("", TableReference::table)
}

/// The pairs of columns that must be equal.
fn keys(
    constraint: &JoinConstraint,
    left: &LogicalPlan,
    right: &LogicalPlan,
) -> Result<Vec<(Column, Column)>> {
    let mut names: Vec<&str> = Vec::new();
    if let JoinConstraint::Using(list) = constraint {
        for name in list {
            let [ObjectNamePart::Identifier(ast::Ident { value: name, .. })] = &name.0[..] else {
                return Err(Error::statement("USING needs names without a qualifier"));
            };
            if names.contains(&&**name) {
                return Err(Error::statement(format!("USING lists {name} twice")));
            }
            names.push(name);
        }
    } else {
        names.extend(left.schema().fields().iter().map(|field| &**field.name()));
        names.retain(|name| right.schema().has_column_with_unqualified_name(name));
        if let Some(name) = names.iter().find(|name| PSEUDO_COLUMNS.contains(name)) {
            let message = format!("NATURAL JOIN would compare {name}; list the columns with USING");
            return Err(Error::statement(message));
        }
    }
    names
        .into_iter()
        .map(|name| Ok((only_column(left, name)?, only_column(right, name)?)))
        .collect()
}

fn only_column(side: &LogicalPlan, name: &str) -> Result<Column> {
    let message = match <[Column; 1]>::try_from(side.schema().columns_with_unqualified_name(name)) {
        Ok([column]) => return Ok(column),
        Err(found) if found.is_empty() => {
            format!("{name} must be a column of each side of the join")
        }
        Err(_) => format!("one side of the join has several columns {name}; use ON"),
    };
    Err(Error::statement(message))
}
