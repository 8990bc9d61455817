//! Tests of the operators. They use closures as expressions, so they need no DataFusion.

mod bounds;
mod cases;
mod examples;
mod fixtures;
mod foreign_key;
mod properties;
mod streams_oracle;
