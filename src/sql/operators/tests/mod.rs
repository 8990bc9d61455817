//! Tests of the operators. They use closures as expressions, so they need no DataFusion.

mod bounds;
mod cases;
pub(crate) mod driver;
mod examples;
mod fixtures;
mod foreign_key;
mod headers;
mod properties;
mod streams_oracle;
