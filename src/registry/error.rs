//! Maps the store's errors to those of the REST API.

pub(crate) use ottla_schema::error::{ApiError, MEDIA_TYPE, code};

use crate::store::StoreError;

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        let code = match error {
            StoreError::Loading | StoreError::Overloaded => code::UNAVAILABLE,
            StoreError::Unavailable { .. } => code::STORE_FAILED,
            StoreError::Indeterminate { .. } => code::TIMED_OUT,
            StoreError::Mirrored { .. } => code::NOT_PERMITTED,
        };
        Self::new(code, error)
    }
}

#[cfg(test)]
mod tests {
    use ottla_schema::error::MESSAGE_BYTES;

    use super::*;

    #[test]
    fn store_errors_are_retriable_and_messages_are_bounded() {
        let cases = [
            (StoreError::Loading, 50301, 503),
            (StoreError::Overloaded, 50301, 503),
            (StoreError::Unavailable { cause: "é".repeat(MESSAGE_BYTES) }, 50001, 500),
            (StoreError::Indeterminate { cause: String::new() }, 50002, 500),
        ];
        for (error, code, status) in cases {
            let error = ApiError::from(error);
            assert_eq!((error.code, error.status().as_u16()), (code, status));
            assert!(error.message.len() <= MESSAGE_BYTES);
        }
    }
}
