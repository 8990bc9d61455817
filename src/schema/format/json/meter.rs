//! Custom keywords that bound the validator's work and stack.
//!
//! The `jsonschema` crate has no work limit. Each subschema therefore runs only if its [`METER`]
//! keyword can pay for it in advance. Once the steps are used up, every remaining subschema is
//! skipped, and the caller discards the result. A step takes some tens of nanoseconds.

use std::{cell::Cell, collections::BTreeSet, sync::Arc};

use jsonschema::{Keyword, ValidationError, ValidationOptions};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    pattern::{Cost, Probe},
    value::identity,
};

/// Takes a [`Price`], and matches if it could be paid.
pub(super) const METER: &str = "ottla:meter";
/// Takes an [`Assertion`].
pub(super) const ASSERT: &str = "ottla:assert";

/// The stack that must remain for a subschema to run.
const STACK_RESERVE: usize = 4 << 20;

thread_local! {
    /// The steps that the validation on this thread has left. Zero means that it has failed.
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Runs a validation and deducts its work from `steps`, which is zero afterwards if it was too few.
pub(super) fn metered<T>(steps: &mut u64, validate: impl FnOnce() -> T) -> T {
    STEPS.set(*steps);
    let result = validate();
    *steps = STEPS.get();
    result
}

/// Fails the validation on this thread as if it had used up its steps.
pub(super) fn exhaust() {
    STEPS.set(0);
}

fn pay(steps: u64) -> bool {
    STEPS.set(STEPS.get().saturating_sub(steps));
    STEPS.get() > 0
}

pub(super) fn with_keywords(
    options: ValidationOptions<'_>,
    probes: Arc<[Probe]>,
) -> ValidationOptions<'_> {
    let options = options.with_keyword(METER, move |_, value, _| {
        Ok(Box::new(Meter { price: read(value)?, probes: Arc::clone(&probes) }))
    });
    options.with_keyword(ASSERT, |_, value, _| Ok(Box::new(read::<Assertion>(value)?)))
}

fn read<K: DeserializeOwned>(value: &Value) -> Result<K, ValidationError<'static>> {
    K::deserialize(value).map_err(|error| ValidationError::schema(error.to_string()))
}

/// The work of one subschema's own keywords.
#[derive(Serialize, Deserialize)]
pub(super) struct Price {
    pub(super) fixed: u64,
    /// `pattern`, if the subschema reads the characters of a string.
    pub(super) string: Option<Cost>,
    /// `patternProperties`, if the subschema visits the members of an object.
    pub(super) names: Option<Cost>,
    pub(super) visits_items: bool,
}

struct Meter {
    price: Price,
    probes: Arc<[Probe]>,
}

impl Meter {
    fn pay_for(&self, instance: &Value) -> bool {
        let read = |cost: &Cost, text: &str| {
            let steps = cost.measure(text, &self.probes, STEPS.get());
            pay(steps.saturating_add(1 + text.len() as u64 / 64))
        };
        let Price { fixed, string, names, visits_items } = &self.price;
        pay(*fixed)
            && match (instance, string, names) {
                (Value::String(string), Some(cost), _) => read(cost, string),
                (Value::Object(members), _, Some(cost)) => {
                    members.keys().all(|name| read(cost, name))
                }
                (Value::Array(items), ..) if *visits_items => pay(items.len() as u64),
                _ => true,
            }
    }
}

impl<'i> Keyword<'i> for Meter {
    fn validate(&self, instance: &'i Value) -> Result<(), ValidationError<'i>> {
        self.is_valid(instance).then_some(()).ok_or_else(|| ValidationError::custom("out of steps"))
    }

    fn is_valid(&self, instance: &'i Value) -> bool {
        if STEPS.get() == 0 {
            return false;
        }
        let has_stack = stacker::remaining_stack().is_none_or(|left| left > STACK_RESERVE);
        if has_stack { self.pay_for(instance) } else { pay(u64::MAX) }
    }
}

/// Replaces the keywords whose work in the crate does not follow the size of the value.
#[derive(Serialize, Deserialize)]
pub(super) enum Assertion {
    /// `enum` and `const`, which the crate searches linearly.
    Among { identities: BTreeSet<String>, message: String },
    /// `uniqueItems`. In the crate, nested arrays with the same leaves share a hash.
    Unique,
    /// Fails with this message.
    Fail(String),
}

impl<'i> Keyword<'i> for Assertion {
    fn validate(&self, instance: &'i Value) -> Result<(), ValidationError<'i>> {
        if self.is_valid(instance) {
            return Ok(());
        }
        Err(ValidationError::custom(match self {
            Self::Among { message, .. } | Self::Fail(message) => message,
            Self::Unique => "the array has duplicate items",
        }))
    }

    fn is_valid(&self, instance: &'i Value) -> bool {
        let paid_identity = |value| {
            let identity = identity(value);
            let bytes_per_step = if value.is_string() { 32 } else { 2 };
            pay(2 + identity.len() as u64 / bytes_per_step).then_some(identity)
        };
        match (self, instance) {
            (Self::Among { identities, .. }, _) => {
                paid_identity(instance).is_some_and(|identity| identities.contains(&identity))
            }
            (Self::Unique, Value::Array(items)) => {
                let mut seen = BTreeSet::new();
                items.iter().all(|item| paid_identity(item).is_some_and(|new| seen.insert(new)))
            }
            (Self::Unique, _) => true,
            (Self::Fail(_), _) => false,
        }
    }
}
