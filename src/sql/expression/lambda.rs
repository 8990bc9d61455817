//! Type-checks `TRANSFORM`, `FILTER` and `REDUCE`.

use std::sync::Arc;

use datafusion::logical_expr::{
    Expr as Logical, HigherOrderUDF,
    expr::{HigherOrderFunction, Lambda, LambdaVariable},
};

use super::{
    Term, arrow, coercion, compiler::Compiler, constructors, higher_order::Invocation, tree,
};
use crate::{
    functions::{Description, Kind, Variant},
    model::{Error, Result, SqlType, ast::Expr},
    syntax::{self, quote},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Function {
    Filter,
    Reduce,
    Transform,
}

impl Function {
    pub(super) const ALL: [Self; 3] = [Self::Filter, Self::Reduce, Self::Transform];

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|function| function.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Filter => "FILTER",
            Self::Reduce => "REDUCE",
            Self::Transform => "TRANSFORM",
        }
    }

    fn misuse(self) -> Error {
        Error::statement(match self {
            Self::Filter => {
                "write FILTER(array, x => condition) or FILTER(map, (k, v) => condition)"
            }
            Self::Reduce => {
                "write REDUCE(array, state, (s, x) => state) or \
                 REDUCE(map, state, (s, k, v) => state)"
            }
            Self::Transform => {
                "write TRANSFORM(array, x => element) or \
                 TRANSFORM(map, (k, v) => key, (k, v) => value)"
            }
        })
        .context(format!("invalid arguments for {}", self.name()))
    }
}

impl Compiler<'_> {
    pub(super) fn higher_order(&mut self, function: Function, arguments: &[&Expr]) -> Result<Term> {
        let (collection, rest) = arguments.split_first().ok_or_else(|| function.misuse())?;
        let collection = self.compile(collection)?;
        let collection_type = collection.known_type()?;
        let mut parameters = match &collection_type {
            SqlType::Array(element) => vec![(**element).clone()],
            SqlType::Map(key, value) => vec![(**key).clone(), (**value).clone()],
            other => {
                let name = function.name();
                let message = format!("{name} needs an ARRAY or a MAP, but the value is {other}");
                return Err(collection.error(message));
            }
        };
        let mut operands = vec![collection.logical];
        let (bodies, result) = match (function, rest, parameters.len()) {
            (Function::Filter, [lambda], _) => {
                let body = self.body(function, lambda, &parameters)?;
                (vec![body.expect(&SqlType::Boolean, "the result of the lambda")?], collection_type)
            }
            (Function::Transform, [lambda], 1) => {
                let body = self.body(function, lambda, &parameters)?;
                let result = SqlType::Array(Box::new(body.known_type()?));
                (vec![body], result)
            }
            (Function::Transform, [key, value], 2) => {
                let key = self.body(function, key, &parameters)?;
                let value = self.body(function, value, &parameters)?;
                let result = constructors::map_type(key.known_type()?, value.known_type()?)?;
                (vec![key, value], result)
            }
            (Function::Reduce, [state, lambda], _) => {
                let state = self.compile(state)?;
                let state_type = state.known_type()?;
                operands.push(state.logical);
                parameters.insert(0, state_type.clone());
                let body = self.body(function, lambda, &parameters)?;
                (vec![next_state(body, &state_type)?], state_type)
            }
            _ => return Err(function.misuse()),
        };
        let names: Vec<_> = (0..parameters.len()).map(|index| self.variable_name(index)).collect();
        for body in bodies {
            operands.push(Logical::Lambda(Lambda::new(names.clone(), body.logical)));
        }
        let invocation = Invocation::new(function, &parameters, &result);
        let invocation = Arc::new(HigherOrderUDF::new_from_impl(invocation));
        let call = HigherOrderFunction::new(invocation, operands);
        Ok(Term::new(Logical::HigherOrderFunction(call), result))
    }

    /// DataFusion's name for a parameter of the next lambda. No other name in scope equals it.
    fn variable_name(&self, index: usize) -> String {
        format!("v{}", self.variables.len() + index)
    }

    fn body(&mut self, function: Function, lambda: &Expr, types: &[SqlType]) -> Result<Term> {
        let (names, position) = (tree::parameters(lambda), syntax::position(lambda));
        let body = match lambda {
            Expr::Lambda(lambda) if names.len() == types.len() => &lambda.body,
            _ => return Err(function.misuse().at(position)),
        };
        let mut variables = Vec::new();
        for (index, (name, sql_type)) in names.iter().zip(types).enumerate() {
            if names[..index].contains(name) {
                let message = format!("the lambda has two parameters named {}", quote(name));
                return Err(Error::statement(message).at(position));
            }
            let own_name = self.variable_name(index);
            let field = Arc::new(arrow::field(&own_name, sql_type));
            let variable = Logical::LambdaVariable(LambdaVariable::new(own_name, Some(field)));
            variables.push(((*name).to_owned(), Term::new(variable, sql_type.clone())));
        }
        let outer = self.variables.len();
        self.variables.extend(variables);
        let body = self.compile(body);
        self.variables.truncate(outer);
        body
    }
}

/// A sum of decimals is always wider than its operands, so it only has to fit at run time.
fn next_state(body: Term, state: &SqlType) -> Result<Term> {
    let fits = |actual| match (coercion::digits(actual), state) {
        (Some((_, own)), SqlType::Decimal { scale, .. }) => own <= *scale,
        _ => coercion::widens(actual, state),
    };
    if body.sql_type.as_ref().is_none_or(fits) {
        return body.convert(state);
    }
    Err(body.error(format!(
        "the lambda of REDUCE returns {}, but the state is {state}; cast one to the other's type",
        body.type_name()
    )))
}

pub(crate) fn descriptions() -> Vec<Description> {
    let variant = |parameters: &[(&str, &str)], result: &str| Variant {
        parameters: parameters.iter().map(|&(name, text)| (name.into(), text.into())).collect(),
        is_variadic: false,
        result: result.to_owned(),
    };
    let (array, map) = (("array", "ARRAY<T>"), ("map", "MAP<K, V>"));
    let describe = |function: Function| {
        let (summary, variants) = match function {
            Function::Filter => (
                "Keeps the elements or entries for which a lambda is true.",
                vec![
                    variant(&[array, ("condition", "T => BOOLEAN")], "ARRAY<T>"),
                    variant(&[map, ("condition", "(K, V) => BOOLEAN")], "MAP<K, V>"),
                ],
            ),
            Function::Reduce => (
                "Folds the elements or entries into a state.",
                vec![
                    variant(&[array, ("state", "S"), ("next", "(S, T) => S")], "S"),
                    variant(&[map, ("state", "S"), ("next", "(S, K, V) => S")], "S"),
                ],
            ),
            Function::Transform => (
                "Replaces each element, or each key and value, with the result of a lambda.",
                vec![
                    variant(&[array, ("element", "T => R")], "ARRAY<R>"),
                    variant(&[map, ("key", "(K, V) => R"), ("value", "(K, V) => S")], "MAP<R, S>"),
                ],
            ),
        };
        let name = function.name();
        Description { name, kind: Kind::Scalar, category: "LAMBDA", summary, variants }
    };
    Function::ALL.map(describe).into()
}
