//! Lowers each node of a parsed expression to DataFusion's logical expression.

use std::sync::Arc;

use datafusion::logical_expr::{
    Case, Expr as Logical, Operator, binary_expr, expr::ScalarFunction,
};
use sqlparser::ast::{
    AccessExpr, BinaryOperator, CaseWhen, Subscript, UnaryOperator, Value as Literal,
};

use super::{
    Scope, Term, arithmetic, coercion, comparison, constructors::Conversion, is_aggregate,
    is_table_function, kernels, label, lambda, scope::similar, text,
};
use crate::{
    functions,
    model::{Error, Result, SqlType, Value, ast::Expr},
    syntax::{self, quote},
};

const STACK_RED_ZONE: usize = 256 << 10;
const STACK_GROWTH: usize = 2 << 20;

pub(super) struct Compiler<'a> {
    pub(super) scope: &'a Scope,
    /// The parameters of the enclosing lambdas, outermost first.
    pub(super) variables: Vec<(String, Term)>,
}

impl<'a> Compiler<'a> {
    pub(super) const fn new(scope: &'a Scope) -> Self {
        Self { scope, variables: Vec::new() }
    }

    pub(super) fn compile(&mut self, expr: &Expr) -> Result<Term> {
        let position = syntax::position(expr);
        let term =
            stacker::maybe_grow(STACK_RED_ZONE, STACK_GROWTH, || match self.column(expr)? {
                Some(column) => Ok(column),
                None => self.node(expr),
            });
        Ok(Term { position, ..term.map_err(|error| error.at(position))? })
    }

    pub(super) fn compile_all<'e, I: IntoIterator<Item = &'e Expr>>(
        &mut self,
        exprs: I,
    ) -> Result<Vec<Term>> {
        exprs.into_iter().map(|expr| self.compile(expr)).collect()
    }

    /// The column that `expr` names or is bound to.
    pub(super) fn column(&self, expr: &Expr) -> Result<Option<Term>> {
        let variables: Vec<&str> = self.variables.iter().map(|(name, _)| name.as_str()).collect();
        Ok(self.scope.resolve(expr, &variables)?.map(|position| self.scope.term(position)))
    }

    /// Returns an array with one element for each output row, and the type of an element.
    pub(super) fn table_function(&mut self, expr: &Expr) -> Result<(Term, SqlType)> {
        let position = syntax::position(expr);
        let (name, arguments) = syntax::call(expr).ok_or_else(|| unsupported(expr).at(position))?;
        let term = call(self.scope, name, self.compile_all(arguments)?)
            .map_err(|error| error.at(position))?;
        let row_type = term.known_type()?;
        let array = Term::new(term.logical, SqlType::Array(Box::new(row_type.clone())));
        Ok((Term { position, ..array }, row_type))
    }

    fn node(&mut self, expr: &Expr) -> Result<Term> {
        match expr {
            Expr::Value(value) => literal(&value.value),
            Expr::Identifier(name) => (self.variables.iter().rev())
                .find(|(variable, _)| *variable == name.value)
                .map(|(_, term)| term.clone())
                .ok_or_else(|| unsupported(expr)),
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
                let operand =
                    self.compile(expr)?.expect(&SqlType::Boolean, "the operand of NOT")?;
                Ok(negate(true, operand))
            }
            Expr::UnaryOp { op: op @ (UnaryOperator::Minus | UnaryOperator::Plus), expr } => {
                let wraps = self.scope.semantics.matches_ksqldb;
                let result =
                    arithmetic::sign(*op == UnaryOperator::Minus, self.compile(expr)?, wraps)?;
                Ok(self.reject_null_operands(result))
            }
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right),
            Expr::IsNull(operand) => Ok(boolean(self.compile(operand)?.logical.is_null())),
            Expr::IsNotNull(operand) => Ok(boolean(self.compile(operand)?.logical.is_not_null())),
            Expr::IsDistinctFrom(left, right) => {
                self.comparison(left, Operator::IsDistinctFrom, right)
            }
            Expr::IsNotDistinctFrom(left, right) => {
                self.comparison(left, Operator::IsNotDistinctFrom, right)
            }
            Expr::Between { negated, .. } => {
                let operands = self.compile_all(syntax::children(expr))?;
                Ok(negate(*negated, comparison::between(operands)?))
            }
            Expr::InList { negated, .. } => {
                let operands = self.compile_all(syntax::children(expr))?;
                Ok(negate(*negated, comparison::is_in(operands)?))
            }
            Expr::Like { negated, any: false, expr, pattern, escape_char } => {
                let escape = escape_char.as_deref().and_then(string).and_then(|s| s.chars().next());
                let like = comparison::like(self.compile(expr)?, self.compile(pattern)?, escape)?;
                Ok(negate(*negated, like))
            }
            Expr::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())
            }
            Expr::Cast { expr, data_type, .. } => {
                let term =
                    self.converted(expr, &syntax::cast_type(data_type)?, Conversion::Cast)?;
                Ok(Term { literal: None, operands: None, ..term })
            }
            Expr::CompoundFieldAccess { root, access_chain } => match &access_chain[..] {
                [AccessExpr::Subscript(Subscript::Index { index })] => self.subscript(root, index),
                _ => Err(unsupported(expr)),
            },
            Expr::Array(array) => self.array(&array.elem),
            Expr::Map(map) => self.map(&map.entries),
            Expr::Dictionary(fields) => self.structure(fields),
            Expr::Lambda(_) => Err(Error::statement(
                "a lambda is allowed only after the collection in TRANSFORM, FILTER and REDUCE",
            )),
            _ => self.function(expr),
        }
    }

    fn binary(&mut self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> Result<Term> {
        let operator = match operator {
            BinaryOperator::Arrow => return self.field(left, right),
            BinaryOperator::And => return self.logic(left, Operator::And, right),
            BinaryOperator::Or => return self.logic(left, Operator::Or, right),
            BinaryOperator::Eq => return self.comparison(left, Operator::Eq, right),
            BinaryOperator::NotEq => return self.comparison(left, Operator::NotEq, right),
            BinaryOperator::Lt => return self.comparison(left, Operator::Lt, right),
            BinaryOperator::LtEq => return self.comparison(left, Operator::LtEq, right),
            BinaryOperator::Gt => return self.comparison(left, Operator::Gt, right),
            BinaryOperator::GtEq => return self.comparison(left, Operator::GtEq, right),
            BinaryOperator::Plus => Operator::Plus,
            BinaryOperator::Minus => Operator::Minus,
            BinaryOperator::Multiply => Operator::Multiply,
            BinaryOperator::Divide => Operator::Divide,
            BinaryOperator::Modulo => Operator::Modulo,
            BinaryOperator::StringConcat => Operator::StringConcat,
            other => return Err(Error::statement(format!("operator {other} is not supported"))),
        };
        let wraps = self.scope.semantics.matches_ksqldb;
        let result =
            arithmetic::binary(self.compile(left)?, operator, self.compile(right)?, wraps)?;
        Ok(self.reject_null_operands(result))
    }

    /// In ksqlDB, arithmetic on a null fails the enclosing call with a lambda. The `result` of
    /// arithmetic is null exactly if an operand is.
    fn reject_null_operands(&self, result: Term) -> Term {
        let is_strict = self.scope.semantics.matches_ksqldb && !self.variables.is_empty();
        let number = result.sql_type.clone().filter(|it| is_strict && coercion::is_numeric(it));
        let Some(number) = number else { return result };
        kernels::on_arrays("not_null", vec![result.logical], number, |arrays| {
            if arrays[0].null_count() > 0 {
                return Err(Error::data("a lambda computes with a null"));
            }
            Ok(Arc::clone(&arrays[0]))
        })
    }

    fn logic(&mut self, left: &Expr, operator: Operator, right: &Expr) -> Result<Term> {
        let what = format!("an operand of {operator}");
        let left = self.compile(left)?.expect(&SqlType::Boolean, &what)?;
        let right = self.compile(right)?.expect(&SqlType::Boolean, &what)?;
        Ok(boolean(binary_expr(left.logical, operator, right.logical)))
    }

    fn comparison(&mut self, left: &Expr, operator: Operator, right: &Expr) -> Result<Term> {
        comparison::compare(self.compile(left)?, operator, self.compile(right)?)
    }

    fn case(
        &mut self,
        operand: Option<&Expr>,
        branches: &[CaseWhen],
        otherwise: Option<&Expr>,
    ) -> Result<Term> {
        let conditions = branches.iter().map(|branch| &branch.condition);
        let conditions = self.compile_all(operand.into_iter().chain(conditions))?;
        let conditions = match operand {
            Some(_) => comparison::case_operands(conditions)?,
            None => (conditions.into_iter())
                .map(|each| Ok(each.expect(&SqlType::Boolean, "the condition of WHEN")?.logical))
                .collect::<Result<_>>()?,
        };
        let mut conditions = conditions.into_iter().map(Box::new);
        let operand = operand.and_then(|_| conditions.next());

        let results =
            self.compile_all(branches.iter().map(|each| &each.result).chain(otherwise))?;
        // A mix such as `THEN 'a' ELSE 1` is more likely a bug than a request for a string.
        let results = results
            .into_iter()
            .map(|term| Term { literal: None, operands: None, ..term })
            .collect();
        let (results, sql_type) = coercion::unify(results, "the results of CASE")?;
        let mut results = results.into_iter().map(|term| Box::new(term.logical));
        let mut branches: Vec<_> = conditions.zip(results.by_ref()).collect();
        let otherwise = match results.next().map(|otherwise| *otherwise) {
            // A chain of `ELSE CASE` does not count as nesting.
            Some(Logical::Case(inner)) if operand.is_none() && inner.expr.is_none() => {
                branches.extend(inner.when_then_expr);
                inner.else_expr
            }
            otherwise => otherwise.map(Box::new),
        };
        Ok(Term::new(Logical::Case(Case::new(operand, branches, otherwise)), sql_type))
    }

    fn subscript(&mut self, collection: &Expr, index: &Expr) -> Result<Term> {
        let (collection, index) = (self.compile(collection)?, self.compile(index)?);
        match collection.sql_type.clone() {
            Some(SqlType::Array(element)) => {
                let index = index.expect(&SqlType::Bigint, "the index of an array")?;
                Ok(kernels::element(collection, index, *element))
            }
            Some(SqlType::Map(key, value)) => {
                let key = index.coerce(&key).map_err(|error| error.context("invalid map key"))?;
                Ok(kernels::lookup(collection, key, *value))
            }
            _ => Err(collection.error(format!(
                "a subscript needs an ARRAY or a MAP, but the value is {}",
                collection.type_name()
            ))),
        }
    }

    fn field(&mut self, structure: &Expr, field: &Expr) -> Result<Term> {
        let name = string(field).ok_or_else(|| unsupported(field))?;
        let term = self.compile(structure)?;
        let Some(SqlType::Struct(fields)) = &term.sql_type else {
            let (label, actual) = (label(structure), term.type_name());
            return Err(term.error(format!("-> needs a STRUCT, but {label} is {actual}")));
        };
        let Some(index) = fields.iter().position(|field| field.name == name) else {
            let hint = match similar(name, fields.iter().map(|field| field.name.as_str())) {
                Some(other) => format!("did you mean {}?", quote(other)),
                None => format!("its type is {}", term.type_name()),
            };
            let message = format!("{} has no field {}; {hint}", label(structure), quote(name));
            return Err(Error::statement(message).at(syntax::position(field)));
        };
        let sql_type = fields[index].sql_type.clone();
        Ok(kernels::field(term, index, sql_type))
    }

    fn function(&mut self, expr: &Expr) -> Result<Term> {
        let (name, arguments) = syntax::call(expr).ok_or_else(|| unsupported(expr))?;
        if let Some(function) = lambda::Function::named(name) {
            return self.higher_order(function, &arguments);
        }
        if is_aggregate(name) {
            return Err(Error::statement(format!(
                "aggregate function {name} is not allowed here; use it in the SELECT list or \
                 HAVING of a query with GROUP BY, outside other aggregate functions"
            )));
        }
        if is_table_function(name) {
            return Err(Error::statement(format!(
                "table function {name} is not allowed here; use it in the SELECT list, outside \
                 lambdas and other table functions"
            )));
        }
        if functions::kind(name).is_none() {
            return Err(super::unknown_function(name));
        }
        call(self.scope, name, self.compile_all(arguments)?)
    }
}

fn call(scope: &Scope, name: &str, arguments: Vec<Term>) -> Result<Term> {
    let types: Vec<_> = arguments.iter().map(|argument| argument.sql_type.clone()).collect();
    // String literals are coerced only if no overload accepts them as strings.
    let mode =
        functions::Mode { survives_failures: true, matches_ksqldb: scope.semantics.matches_ksqldb };
    let call = functions::resolve(mode, name, &types).or_else(|error| {
        let is_text = |argument: &Term| matches!(argument.literal, Some(Value::String(_)));
        let types = arguments.iter().map(|it| it.sql_type.clone().filter(|_| !is_text(it)));
        functions::resolve(mode, name, &Vec::from_iter(types)).map_err(|_| error)
    })?;
    let constants: Vec<_> = arguments.iter().map(|argument| argument.literal.clone()).collect();
    functions::check_constants(name, &constants)?;
    let arguments = (arguments.into_iter().zip(&call.arguments))
        .map(|(argument, target)| match argument.sql_type {
            Some(SqlType::String) => Ok(argument.coerce(target)?.logical),
            _ => Ok(argument.convert(target)?.logical),
        })
        .collect::<Result<_>>()?;
    let function = ScalarFunction::new_udf(Arc::clone(&call.function), arguments);
    Ok(Term::new(Logical::ScalarFunction(function), call.result))
}

fn literal(literal: &Literal) -> Result<Term> {
    match literal {
        Literal::Null => Ok(Term::null()),
        Literal::Boolean(flag) => Term::literal(Value::Boolean(*flag), SqlType::Boolean),
        Literal::SingleQuotedString(text) => Term::literal(text.as_str().into(), SqlType::String),
        Literal::Number(digits, _) => {
            let (value, sql_type) = text::parse_number(digits)?;
            Term::literal(value, sql_type)
        }
        other => Err(Error::statement(format!("the literal {other} is not supported"))),
    }
}

fn string(expr: &Expr) -> Option<&str> {
    let Expr::Value(value) = expr else { return None };
    if let Literal::SingleQuotedString(text) = &value.value { Some(text) } else { None }
}

const fn boolean(logical: Logical) -> Term {
    Term::new(logical, SqlType::Boolean)
}

fn negate(is_negated: bool, term: Term) -> Term {
    if is_negated { boolean(Logical::Not(Box::new(term.logical))) } else { term }
}

fn unsupported(expr: &Expr) -> Error {
    Error::statement(format!("the expression {} is not supported", label(expr)))
}
