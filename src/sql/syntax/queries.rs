//! The grammar of `SELECT`, with joins, windows and durations.

use super::{lexer::Kind, parser::Parser};
use crate::model::{
    Error, Result, WindowKind, Windowing,
    ast::{Emit, Expr, JoinClause, Name, Query, Relation, SelectItem, Within},
    limits::JOINED_SOURCES,
    plan::JoinKind,
};

const UNITS: [(&str, i64); 5] = [
    ("MILLISECONDS", 1),
    ("SECONDS", 1_000),
    ("MINUTES", 60_000),
    ("HOURS", 3_600_000),
    ("DAYS", 86_400_000),
];

/// About 2,700 years, so that sums of durations and timestamps cannot overflow.
const LONGEST_DAYS: i64 = 1_000_000;

/// Clauses that continuous queries lack.
const UNSUPPORTED: [&str; 11] = [
    "ORDER BY",
    "UNION",
    "INTERSECT",
    "EXCEPT",
    "OFFSET",
    "FETCH",
    "QUALIFY",
    "CROSS JOIN",
    "NATURAL",
    "USING",
    "TABLESAMPLE",
];

impl Parser<'_> {
    pub(super) fn query(&mut self) -> Result<Query> {
        let position = self.position();
        if self.is_at("WITH") {
            return Err(self.subquery());
        }
        self.expect("SELECT")?;
        if self.is_at("DISTINCT") {
            return Err(
                self.error("SELECT DISTINCT is not supported in continuous queries; use GROUP BY")
            );
        }
        let items = self.columns(Self::select_item)?;
        if !self.eat("FROM") {
            return Err(self.expected("',' or FROM"));
        }
        let from = self.relation()?;
        let mut joins = Vec::new();
        while let Some(kind) = self.join_kind()? {
            if joins.len() + 1 == JOINED_SOURCES {
                return Err(self.error(format!(
                    "the query joins more than {JOINED_SOURCES} sources; split it into several"
                )));
            }
            joins.push(self.join(kind)?);
        }
        let window = self.clause("WINDOW", Self::window)?;
        let filter = self.clause("WHERE", Self::expression)?;
        let group_by = self.clause("GROUP BY", Self::key_list)?.unwrap_or_default();
        let partition_by = self.clause("PARTITION BY", Self::key_list)?.unwrap_or_default();
        let having = self.clause("HAVING", Self::expression)?;
        let emit = self.clause("EMIT", Self::emit)?;
        let limit = self.clause("LIMIT", Self::integer)?;
        self.reject_unsupported_clause()?;
        let clauses = ["WINDOW", "WHERE", "GROUP BY", "PARTITION BY", "HAVING", "EMIT", "LIMIT"];
        if let Some(clause) = clauses.iter().find(|clause| self.is_at(clause)) {
            return Err(self.error(format!(
                "syntax error: {clause} is repeated or out of place; the order is {}",
                clauses.join(", ")
            )));
        }
        Ok(Query {
            position,
            items,
            from,
            joins,
            window,
            filter,
            group_by,
            partition_by,
            having,
            emit,
            limit,
        })
    }

    pub(super) fn clause<T>(
        &mut self,
        keywords: &str,
        body: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<Option<T>> {
        if self.eat(keywords) { body(self).map(Some) } else { Ok(None) }
    }

    fn reject_unsupported_clause(&self) -> Result<()> {
        let Some(&clause) = UNSUPPORTED.iter().find(|clause| self.is_at(clause)) else {
            return Ok(());
        };
        let advice = match clause {
            "FETCH" | "TABLESAMPLE" => "use LIMIT",
            _ => "only a SELECT without EMIT can use it",
        };
        Err(self.error(format!("{clause} is not supported in continuous queries; {advice}")))
    }

    fn select_item(&mut self) -> Result<SelectItem> {
        if self.eat_symbol("*") {
            return Ok(SelectItem::Wildcard(None));
        }
        if self.is_symbol(1, ".") && self.is_symbol(2, "*") {
            let source = self.name("a source")?;
            self.index += 2;
            return Ok(SelectItem::Wildcard(Some(source)));
        }
        let expr = self.expression()?;
        if self.eat_symbol("->") {
            self.expect_symbol("*")?;
            return Ok(SelectItem::Fields(expr));
        }
        Ok(SelectItem::Expression(expr, self.alias()?))
    }

    fn alias(&mut self) -> Result<Option<Name>> {
        let ends_item = self.is_symbol(1, ",") || self.word(1) == "FROM";
        let starts_clause = !ends_item
            && (self.is_at("PARTITION BY") || UNSUPPORTED.iter().any(|clause| self.is_at(clause)));
        let is_name = self.is_name(0) || self.digit_name().is_some();
        if self.eat("AS") || (is_name && !starts_clause) {
            return self.name("an alias").map(Some);
        }
        Ok(None)
    }

    fn relation(&mut self) -> Result<Relation> {
        if self.is_symbol(0, "(") {
            return Err(self.subquery());
        }
        let relation = Relation { source: self.name("a stream or table")?, alias: self.alias()? };
        if self.is_symbol(0, ",") {
            return Err(self.error(
                "a list of sources is not supported in continuous queries; use JOIN with ON",
            ));
        }
        self.reject_unsupported_clause()?;
        Ok(relation)
    }

    fn join_kind(&mut self) -> Result<Option<JoinKind>> {
        if self.eat("JOIN") {
            return Ok(Some(JoinKind::Inner));
        }
        let kind = match self.word(0) {
            "INNER" => JoinKind::Inner,
            "LEFT" => JoinKind::Left,
            "RIGHT" => JoinKind::Right,
            "FULL" => JoinKind::Full,
            _ => return Ok(None),
        };
        self.index += 1;
        if kind != JoinKind::Inner {
            self.eat("OUTER");
        }
        self.expect("JOIN")?;
        Ok(Some(kind))
    }

    fn join(&mut self, kind: JoinKind) -> Result<JoinClause> {
        let relation = self.relation()?;
        let within = self.clause("WITHIN", Self::within)?;
        self.expect("ON")?;
        Ok(JoinClause { kind, relation, within, on: self.expression()? })
    }

    fn within(&mut self) -> Result<Within> {
        let has_two_bounds = self.eat_symbol("(");
        let before_ms = self.duration()?;
        let mut after_ms = before_ms;
        if has_two_bounds {
            self.expect_symbol(",")?;
            after_ms = self.duration()?;
            self.expect_symbol(")")?;
        }
        Ok(Within { before_ms, after_ms, grace_ms: self.clause("GRACE PERIOD", Self::duration)? })
    }

    fn window(&mut self) -> Result<Windowing> {
        // A window may have a name, which has no effect.
        if self.is_name(0) && matches!(self.word(1), "TUMBLING" | "HOPPING" | "SESSION") {
            self.index += 1;
        }
        let kind = if self.eat("TUMBLING") {
            self.expect_symbol("(")?;
            self.expect("SIZE")?;
            WindowKind::Tumbling { size_ms: self.duration()? }
        } else if self.eat("HOPPING") {
            self.expect_symbol("(")?;
            self.expect("SIZE")?;
            let size_ms = self.duration()?;
            if !self.eat_symbol(",") {
                return Err(self.expected("', ADVANCE BY'"));
            }
            self.expect("ADVANCE BY")?;
            WindowKind::Hopping { size_ms, advance_ms: self.duration()? }
        } else if self.eat("SESSION") {
            self.expect_symbol("(")?;
            WindowKind::Session { gap_ms: self.duration()? }
        } else {
            return Err(self.expected("TUMBLING, HOPPING or SESSION"));
        };
        let mut window = Windowing { kind, grace_ms: None, retention_ms: None };
        while self.eat_symbol(",") {
            if window.retention_ms.is_none() && self.eat("RETENTION") {
                window.retention_ms = Some(self.duration()?);
            } else if window.grace_ms.is_none() && self.eat("GRACE PERIOD") {
                window.grace_ms = Some(self.duration()?);
            } else {
                return Err(self.expected("RETENTION or GRACE PERIOD, each at most once"));
            }
        }
        self.close(")")?;
        Ok(window)
    }

    /// A number and a unit, in milliseconds.
    pub(super) fn duration(&mut self) -> Result<i64> {
        let position = self.position();
        let count = self.integer()?;
        let (_, unit_ms) = self.time_unit()?;
        let duration_ms = i64::try_from(count).ok().and_then(|count| count.checked_mul(unit_ms));
        duration_ms.filter(|ms| *ms <= LONGEST_DAYS * 86_400_000).ok_or_else(|| {
            let message = format!("the duration exceeds {LONGEST_DAYS} days; use a shorter one");
            Error::statement(message).at(position)
        })
    }

    /// The plural name of a unit, and its length in milliseconds.
    pub(super) fn time_unit(&mut self) -> Result<(&'static str, i64)> {
        let word = self.word(0);
        let unit = UNITS
            .into_iter()
            .find(|(plural, _)| *plural == word || plural.strip_suffix('S') == Some(word))
            .ok_or_else(|| self.expected("MILLISECONDS, SECONDS, MINUTES, HOURS or DAYS"))?;
        self.index += 1;
        Ok(unit)
    }

    /// `a, b` or `(a, b)`.
    fn key_list(&mut self) -> Result<Vec<Expr>> {
        if ["ROLLUP", "CUBE", "GROUPING SETS"].iter().any(|words| self.is_at(words))
            && (self.is_symbol(1, "(") || self.word(1) == "SETS")
        {
            return Err(self.error(
                "ROLLUP, CUBE and GROUPING SETS are not supported in continuous queries; use \
                 CUBE_EXPLODE or one query for each grouping",
            ));
        }
        if !self.is_at_tuple() {
            return self.columns(Self::expression);
        }
        self.index += 1;
        let keys = self.columns(Self::expression)?;
        self.close(")")?;
        Ok(keys)
    }

    /// Whether parentheses start here that directly contain a comma.
    fn is_at_tuple(&self) -> bool {
        let mut depth = 0_usize;
        for lexeme in self.lexemes.iter().skip(self.index) {
            match lexeme.kind {
                Kind::Symbol("(" | "[") => depth += 1,
                Kind::Symbol(")" | "]") => depth = depth.saturating_sub(1),
                Kind::Symbol(",") if depth == 1 => return self.is_symbol(0, "("),
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
        false
    }

    fn emit(&mut self) -> Result<Emit> {
        if self.eat("CHANGES") {
            Ok(Emit::Changes)
        } else if self.eat("FINAL") {
            Ok(Emit::Final)
        } else {
            Err(self.expected("CHANGES or FINAL"))
        }
    }
}
