//! Offers ksqlDB's scalar functions to DataFusion's planner, which selects overloads by Arrow types.

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use datafusion::{
    arrow::datatypes::DataType,
    common::ScalarValue,
    error::Result,
    execution::SessionStateDefaults,
    logical_expr::{
        ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

use super::errors::to_datafusion;
use crate::{
    expression::arrow,
    functions::{self, Call, Mode},
    model::{Error, MATCH_KSQLDB, SqlType},
};

/// The functions that DataFusion also has, and that give the same results there.
const EQUIVALENT: [&str; 31] = [
    "ABS",
    "ACOS",
    "ARRAY_MAX",
    "ARRAY_MIN",
    "ASIN",
    "ATAN",
    "ATAN2",
    "CBRT",
    "COALESCE",
    "CONCAT",
    "CONCAT_WS",
    "COS",
    "COSH",
    "COT",
    "DEGREES",
    "EXP",
    "GREATEST",
    "IFNULL",
    "LEAST",
    "LN",
    "MAP_KEYS",
    "MAP_VALUES",
    "NULLIF",
    "PI",
    "RADIANS",
    "RANDOM",
    "SIN",
    "SINH",
    "TAN",
    "TANH",
    "UUID",
];

/// The names and aliases of DataFusion's functions, in upper case.
static TAKEN: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let mut taken = BTreeSet::new();
    for function in SessionStateDefaults::default_scalar_functions() {
        taken.insert(function.name().to_uppercase());
        taken.extend(function.aliases().iter().map(|alias| alias.to_uppercase()));
    }
    taken
});

/// Whether DataFusion and ksqlDB have different functions with this upper-case name.
pub(super) fn has_two_meanings(name: &str) -> bool {
    TAKEN.contains(name) && !EQUIVALENT.contains(&name) && functions::kind(name).is_some()
}

/// The name under which DataFusion knows ksqlDB's function.
pub(super) fn registered_name(name: &str) -> String {
    format!("{}{}", if TAKEN.contains(name) { "ksqldb_" } else { "" }, name.to_lowercase())
}

pub(super) fn warning(name: &str) -> String {
    format!(
        "{name} has DataFusion's meaning in this ad-hoc query, and ksqlDB's in other queries; set \
         {MATCH_KSQLDB} to true for ksqlDB's, or to false to keep DataFusion's"
    )
}

/// The functions that DataFusion lacks, and with `matches_ksqldb` those with two meanings.
pub(super) fn all(matches_ksqldb: bool) -> impl Iterator<Item = Arc<ScalarUDF>> {
    let is_added =
        move |name: &&str| !TAKEN.contains(*name) || (matches_ksqldb && has_two_meanings(name));
    let functions = functions::scalar_names().filter(is_added).map(move |upper| KsqlFunction {
        upper,
        lower: registered_name(upper),
        mode: Mode { survives_failures: false, matches_ksqldb },
        // `UNIX_TIMESTAMP()` is evaluated once, so that a filter with it can be pushed down.
        signature: Signature::user_defined(Volatility::Stable),
    });
    functions.map(|function| Arc::new(ScalarUDF::from(function)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct KsqlFunction {
    upper: &'static str,
    lower: String,
    mode: Mode,
    signature: Signature,
}

impl KsqlFunction {
    fn resolve(&self, types: impl IntoIterator<Item = DataType>) -> Result<Call> {
        let sql_type = |data_type: DataType| match (&data_type, arrow::sql_type(&data_type)) {
            (DataType::Null, _) => Ok(None),
            (_, None) => Err(Error::statement(format!("{} cannot take {data_type}", self.upper))),
            (_, known) => Ok(known),
        };
        let types: Result<Vec<_>, _> = types.into_iter().map(sql_type).collect();
        let mut types = types.map_err(to_datafusion)?;
        // DataFusion's integer literals are `BIGINT`. The cast fails if a value does not fit, so the
        // first arguments, which are usually the data, are narrowed last.
        functions::resolve(self.mode, self.upper, &types).or_else(|error| {
            let narrowed = (0..types.len()).rev().find_map(|index| {
                *types[index].as_mut().filter(|it| **it == SqlType::Bigint)? = SqlType::Integer;
                functions::resolve(self.mode, self.upper, &types).ok()
            });
            narrowed.ok_or_else(|| to_datafusion(error))
        })
    }
}

impl ScalarUDFImpl for KsqlFunction {
    fn name(&self) -> &str {
        &self.lower
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        // `return_type` reports a mismatch, because DataFusion would reword an error from here.
        Ok(match self.resolve(types.to_vec()) {
            Ok(call) => call.arguments.iter().map(arrow::data_type).collect(),
            Err(_) => types.to_vec(),
        })
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(arrow::data_type(&self.resolve(types.to_vec())?.result))
    }

    /// DataFusion would repeat a large constant for each row of a batch.
    fn should_evaluate_const(&self, arguments: &[&ScalarValue]) -> bool {
        let call = self.resolve(arguments.iter().map(|argument| argument.data_type()));
        call.is_ok_and(|call| arrow::data_type(&call.result).is_primitive())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.resolve(call.args.iter().map(ColumnarValue::data_type))?
            .function
            .invoke_with_args(call)
    }
}
