//! Converts errors between DataFusion, the client and the model.

use datafusion::error::DataFusionError;
use ottla_client::{ClientError, Partition, WireError};
use sqlparser::tokenizer::Span;

use crate::model::{Error, Position};

/// The next step for a query that needs too much memory.
pub(super) const LESS_MEMORY: &str = "add a filter or a LIMIT, select fewer columns, put the \
                                      smaller table of a join first, or raise \
                                      ottla.sql.adhoc.memory.bytes";

pub(super) fn position(span: Span) -> Option<Position> {
    (span.start.line > 0).then_some(Position { line: span.start.line, column: span.start.column })
}

pub(super) fn to_datafusion(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

pub(super) fn from_datafusion(error: DataFusionError) -> Error {
    let first = error.iter().next().unwrap_or(&error);
    let start = first.diagnostic().and_then(|it| it.span).map(|span| span.start);
    let converted = match first.find_root() {
        DataFusionError::External(cause) => {
            cause.downcast_ref::<Error>().cloned().unwrap_or_else(|| Error::statement(cause))
        }
        DataFusionError::ResourcesExhausted(_) => {
            Error::statement(format!("the query exceeds its memory limit; {LESS_MEMORY}"))
        }
        DataFusionError::NotImplemented(feature) => {
            Error::statement(format!("ad-hoc queries do not support this: {feature}"))
        }
        other => Error::statement(other.message().split_whitespace().collect::<Vec<_>>().join(" ")),
    };
    converted.at(start.map(|start| Position { line: start.line, column: start.column }))
}

pub(super) fn from_client(error: &ClientError, topic: &str) -> Error {
    if error.wire() == Some(WireError::TopicAuthorizationFailed) {
        return Error::forbidden(format!(
            "the user may not read topic '{topic}'; grant it the Read operation"
        ));
    }
    Error::retriable(error).context(format_args!("cannot read topic '{topic}'"))
}

pub(super) fn corrupt(partition: &Partition, error: &dyn std::error::Error) -> Error {
    Error::fatal(format!("cannot read {partition}: {error}; filter on ROWOFFSET to skip it"))
}
