//! `COUNT`, `SUM` and `SUM_LIST`.
//!
//! Unlike DataFusion's, a sum starts at zero, keeps an `INTEGER` type and reports an overflow.

use super::state::{Input, State, corrupt};
use crate::model::{Error, Result, SqlType, Value, limits::DECIMAL_PRECISION};

/// How a continuous query proceeds after an overflow.
const WRAPS: &str = " and wraps around";
const BECOMES_NULL: &str = ", and is null from now on";

/// Rewords an overflow for an ad-hoc query, which fails instead of proceeding.
pub(super) fn without_recovery(mut error: Error) -> Error {
    error.message = error.message.replace(WRAPS, "").replace(BECOMES_NULL, "");
    error
}

#[derive(Debug, Default)]
pub(super) struct Count(i64);

impl Count {
    /// Without an argument, every row counts.
    fn weight(input: &Input, row: usize) -> i64 {
        input.columns.first().is_none_or(|column| !column[row].is_null()).into()
    }
}

impl State for Count {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.0 = self.0.wrapping_add(Self::weight(input, row));
        Ok(())
    }

    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        self.0 = self.0.wrapping_sub(Self::weight(input, row));
        Ok(())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        let Value::Bigint(count) = snapshot else { return Err(corrupt()) };
        self.0 = self.0.wrapping_add(*count);
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        Ok(Value::Bigint(self.0))
    }
}

/// When it overflows, an integer sum wraps around, and a decimal sum becomes null permanently.
#[derive(Debug)]
pub(super) struct Sum(Value);

impl Sum {
    pub(super) const fn new(sql_type: &SqlType) -> Self {
        Self(match sql_type {
            SqlType::Integer => Value::Integer(0),
            SqlType::Bigint => Value::Bigint(0),
            SqlType::Decimal { scale, .. } => Value::Decimal { unscaled: 0, scale: *scale },
            _ => Value::Double(0.0),
        })
    }

    /// `sign` is 1 or -1.
    fn apply(&mut self, value: &Value, sign: i8) -> Result<()> {
        const DECIMAL_BOUND: u128 = 10_u128.pow(DECIMAL_PRECISION as u32);
        match (&mut self.0, value) {
            (Value::Null, _) | (_, Value::Null) => {}
            (Value::Integer(sum), Value::Integer(number)) => {
                let exact = i64::from(*sum) + i64::from(*number) * i64::from(sign);
                *sum = exact as i32;
                if i64::from(*sum) != exact {
                    return Err(overflow("INTEGER", "BIGINT"));
                }
            }
            (Value::Bigint(sum), Value::Bigint(number)) => {
                let exact = i128::from(*sum) + i128::from(*number) * i128::from(sign);
                *sum = exact as i64;
                if i128::from(*sum) != exact {
                    return Err(overflow("BIGINT", "DECIMAL(38, 0)"));
                }
            }
            (Value::Double(sum), Value::Double(number)) => *sum += number * f64::from(sign),
            (Value::Decimal { unscaled: sum, .. }, Value::Decimal { unscaled, .. }) => {
                *sum = sum.saturating_add(unscaled.saturating_mul(sign.into()));
                if sum.unsigned_abs() >= DECIMAL_BOUND {
                    self.0 = Value::Null;
                    return Err(Error::data(format!(
                        "a SUM has more than {DECIMAL_PRECISION} digits{BECOMES_NULL}; cast its \
                         argument to DOUBLE"
                    )));
                }
            }
            (_, Value::Array(numbers)) => {
                // An overflow does not stop the later elements from being added.
                let results = numbers.iter().map(|number| self.apply(number, sign));
                return results.reduce(Result::and).unwrap_or(Ok(()));
            }
            _ => return Err(corrupt()),
        }
        Ok(())
    }
}

fn overflow(own: &str, wider: &str) -> Error {
    Error::data(format!("a SUM overflows {own}{WRAPS}; cast its argument to {wider}"))
}

impl State for Sum {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.apply(input.value(row), 1)
    }

    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        self.apply(input.value(row), -1)
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        if snapshot.is_null() {
            self.0 = Value::Null;
        }
        self.apply(snapshot, 1)
    }

    fn result(&mut self) -> Result<Value> {
        Ok(self.0.clone())
    }
}
