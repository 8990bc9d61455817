//! Classifies PostgreSQL's errors by SQLSTATE.
//!
//! A server's detail and context fields contain rows, so they are never used. Its message is
//! dropped if it may quote a value: for data exceptions, and for errors that a function raises.

use std::{error::Error as _, io};

use ottla_connect_api::Error;

/// Classifies an error of tokio-postgres. Add the operation with [`Error::context`].
#[must_use]
pub fn classify(error: &tokio_postgres::Error) -> Error {
    if let Some(server) = error.as_db_error() {
        let is_raised = server.routine() == Some("exec_stmt_raise");
        return classify_code(
            server.code().code(),
            if is_raised { RAISED } else { server.message() },
        );
    }
    match error.source() {
        Some(cause) => match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
            None | Some(io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData) => {
                Error::fatal(format!("{error}: {cause}"))
            }
            Some(_) => Error::retriable(format!("{error}: {cause}")),
        },
        None if error.is_closed() => Error::retriable("the server closed the connection"),
        None => Error::fatal(error),
    }
}

const RAISED: &str = "a trigger or function raised an error, whose text is in the server's log";

/// Classifies the fields `C` and `M` of an ErrorResponse.
#[must_use]
pub fn classify_code(code: &str, message: &str) -> Error {
    let (kind, advice): (fn(String) -> Error, _) = match (code, code.get(..2).unwrap_or_default()) {
        ("28P01", _) => (Error::Fatal, "check the user and the password"),
        (_, "28") => (Error::Fatal, "check the user, sslmode and the server's pg_hba.conf"),
        ("3D000" | "57P04", _) => (Error::Fatal, "create the database, or correct its name"),
        ("3F000", _) => (Error::Fatal, "create the schema, or correct its name"),
        ("42501", _) => (Error::Fatal, "grant the privilege to the connector's user"),
        ("42P01", _) => (Error::Fatal, "create the table, or correct its name"),
        ("42P10", _) => (Error::Fatal, "the key columns need a primary key or a unique index"),
        ("08P01", _) => (Error::Retriable, "if a pooler is in between, use its session mode"),
        ("25006", _) => (Error::Retriable, "the connector needs a primary that accepts writes"),
        ("53100", _) => (Error::Retriable, "free disk space on the server"),
        ("53300", _) => (Error::Retriable, "raise the server's connection limit"),
        ("53400", _) => (Error::Retriable, "raise the limit in the server's configuration"),
        // An object in use, a lock timeout, and the timeouts of idle or long transactions.
        ("55006" | "55P03" | "25P03" | "25P04", _) | (_, "08" | "40" | "53" | "57" | "58") => {
            (Error::Retriable, "")
        }
        // 54000 is a row or an index entry that is too large, and 44 a view's check option.
        ("54000", _) | (_, "21" | "22" | "23" | "44" | "P0") => {
            (Error::Data, "correct the data or the table")
        }
        _ => (Error::Fatal, ""),
    };
    let message = match code.get(..2) {
        Some("22") => data_exception(code),
        Some("P0") => RAISED,
        _ => message,
    };
    let separator = if advice.is_empty() { "" } else { "; " };
    kind(format!("{message} (SQLSTATE {code}){separator}{advice}"))
}

fn data_exception(code: &str) -> &'static str {
    match code {
        "22001" => "a value is too long for its column",
        "22003" => "a number is out of range for its column",
        "22004" => "a null is not allowed",
        "22007" | "22008" | "22009" | "22015" => "a date, time or interval is invalid",
        "22012" => "division by zero",
        "22021" | "22P05" => "a string has a character that the database cannot store",
        "22023" => "a parameter has an invalid value",
        "22P02" => "a value is not valid for its column's type",
        _ => "a value is invalid",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_classified() {
        for code in ["08006", "40001", "40P01", "53300", "55006", "57P01", "57P03", "25006"] {
            assert!(matches!(classify_code(code, ""), Error::Retriable(_)), "{code}");
        }
        for code in ["22P02", "23505", "54000", "P0001"] {
            assert!(matches!(classify_code(code, ""), Error::Data(_)), "{code}");
        }
        for code in ["28P01", "42P01", "55000", "XX000", "", "€"] {
            assert!(matches!(classify_code(code, ""), Error::Fatal(_)), "{code}");
        }
    }

    #[test]
    fn messages_that_quote_values_are_dropped() {
        for code in ["22P02", "P0001"] {
            let error = classify_code(code, "invalid input: \"4111-1111\"").to_string();
            assert!(error.contains(code) && !error.contains("4111"), "{error}");
        }
    }
}
