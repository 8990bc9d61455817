//! `COUNT`, `SUM` and `SUM_LIST`.
//!
//! Unlike DataFusion's, a sum starts at zero, keeps an `INTEGER` type and reports an overflow.

use super::state::{Input, State, corrupt};
use crate::model::{Error, Result, SqlType, Value, limits::DECIMAL_PRECISION};

/// How a continuous query proceeds after an overflow.
const IS_NULL: &str = ", and is null while it does";
const BECOMES_NULL: &str = ", and is null from now on";

/// Rewords an overflow for an ad-hoc query, which fails instead of proceeding.
pub(super) fn without_recovery(mut error: Error) -> Error {
    error.message = error.message.replace(IS_NULL, "").replace(BECOMES_NULL, "");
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

/// An integer sum is null while it is outside its type's range, and later rows can bring it back.
/// A decimal sum that overflows is null permanently.
#[derive(Debug)]
pub(super) struct Sum {
    /// An integer wraps around.
    total: Value,
    /// How often `total` has wrapped upward, minus how often downward.
    carry: i64,
    /// Whether the result ignores the carry, as in ksqlDB.
    wraps: bool,
}

impl Sum {
    pub(super) const fn new(sql_type: &SqlType, wraps: bool) -> Self {
        let total = match sql_type {
            SqlType::Integer => Value::Integer(0),
            SqlType::Bigint => Value::Bigint(0),
            SqlType::Decimal { scale, .. } => Value::Decimal { unscaled: 0, scale: *scale },
            _ => Value::Double(0.0),
        };
        Self { total, carry: 0, wraps }
    }

    /// `sign` is 1 or -1.
    fn apply(&mut self, value: &Value, sign: i8) -> Result<()> {
        const DECIMAL_BOUND: u128 = 10_u128.pow(DECIMAL_PRECISION as u32);
        match (&mut self.total, value) {
            (Value::Null, _) | (_, Value::Null) => {}
            (Value::Integer(sum), Value::Integer(number)) => {
                let exact = i64::from(*sum) + i64::from(*number) * i64::from(sign);
                *sum = exact as i32;
                self.carry += (exact - i64::from(*sum)).signum();
            }
            (Value::Bigint(sum), Value::Bigint(number)) => {
                let exact = i128::from(*sum) + i128::from(*number) * i128::from(sign);
                *sum = exact as i64;
                self.carry += (exact - i128::from(*sum)).signum() as i64;
            }
            (Value::Double(sum), Value::Double(number)) => *sum += number * f64::from(sign),
            (Value::Decimal { unscaled: sum, .. }, Value::Decimal { unscaled, .. }) => {
                *sum = sum.saturating_add(unscaled.saturating_mul(sign.into()));
                if sum.unsigned_abs() >= DECIMAL_BOUND {
                    self.total = Value::Null;
                    return Err(Error::data(format!(
                        "a SUM has more than {DECIMAL_PRECISION} digits{BECOMES_NULL}; cast its \
                         argument to DOUBLE"
                    )));
                }
            }
            (_, Value::Array(numbers)) => {
                return numbers.iter().try_for_each(|number| self.apply(number, sign));
            }
            _ => return Err(corrupt()),
        }
        Ok(())
    }

    const fn overflows(&self) -> bool {
        self.carry != 0 && !self.wraps
    }

    fn check_range(&self) -> Result<()> {
        let (own, wider) = match self.total {
            Value::Integer(_) if self.overflows() => ("INTEGER", "BIGINT"),
            Value::Bigint(_) if self.overflows() => ("BIGINT", "DECIMAL(38, 0)"),
            _ => return Ok(()),
        };
        Err(Error::data(format!("a SUM overflows {own}{IS_NULL}; cast its argument to {wider}")))
    }
}

impl State for Sum {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.apply(input.value(row), 1).and_then(|()| self.check_range())
    }

    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        self.apply(input.value(row), -1).and_then(|()| self.check_range())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        let Value::Array(parts) = snapshot else {
            if snapshot.is_null() {
                self.total = Value::Null;
            }
            return self.apply(snapshot, 1).and_then(|()| self.check_range());
        };
        // This overflow was reported when it occurred, and restoring it must not fail.
        let (carry, total) = match &parts[..] {
            [Value::Integer(carry), _, total] => (i64::from(*carry), total),
            [Value::Bigint(carry), _, total] => (*carry, total),
            _ => return Err(corrupt()),
        };
        self.carry = self.carry.checked_add(carry).ok_or_else(corrupt)?;
        self.apply(total, 1)
    }

    fn result(&mut self) -> Result<Value> {
        Ok(if self.overflows() { Value::Null } else { self.total.clone() })
    }

    /// Release 0.5.0 adds up the elements of an array, so the carry is followed by its negation.
    fn snapshot(&mut self) -> Result<Value> {
        let carries = [self.carry, -self.carry].into_iter();
        let parts: Option<Vec<_>> = match self.total {
            _ if !self.overflows() => return Ok(self.total.clone()),
            Value::Integer(_) => carries.map(|n| n.try_into().ok().map(Value::Integer)).collect(),
            Value::Bigint(_) => Some(carries.map(Value::Bigint).collect()),
            _ => None,
        };
        Ok(parts
            .map_or(Value::Null, |parts| Value::Array([parts, vec![self.total.clone()]].concat())))
    }
}
