//! Classifies the errors of MySQL and MariaDB by number and SQLSTATE.
//!
//! A server's message is replaced if it may quote a value. The servers share the numbers below
//! 1900, and `perror NUMBER` prints the meaning of each.

use std::{fmt, io};

use ottla_connect_api::Error;

/// Why a command failed. After [`Self::Server`], the session usually remains usable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    Server(ServerError),
    Other(Error),
}

/// An error packet. Its message may quote a row, so show it only as an [`Error`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerError {
    pub code: u16,
    /// Empty before the handshake.
    pub state: String,
    pub message: String,
}

impl Failure {
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Server(error) => Some(error.code),
            Self::Other(_) => None,
        }
    }

    /// Classifies the failure, and prepends `context` to its message.
    pub fn context(self, context: impl fmt::Display) -> Error {
        Error::from(self).context(context)
    }

    /// Parses a packet that starts with `0xFF`.
    pub(super) fn parse(packet: &[u8]) -> Self {
        let [_, low, high, rest @ ..] = packet else { return Self::malformed("error") };
        let (state, message) = match rest {
            [b'#', rest @ ..] => rest.split_at(rest.len().min(5)),
            _ => (&[][..], rest),
        };
        let text = |bytes| String::from_utf8_lossy(bytes).chars().take(1024).collect();
        let code = u16::from_le_bytes([*low, *high]);
        Self::Server(ServerError { code, state: text(state), message: text(message) })
    }

    pub(super) fn malformed(packet: &str) -> Self {
        Self::Other(Error::fatal(format!(
            "the server sent a malformed {packet} packet; check that it is MySQL or MariaDB"
        )))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Other(Error::retriable(format!("the connection failed: {error}")))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Server(error) => error.classify(),
            Failure::Other(error) => error,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Error::from(self.clone()).fmt(f)
    }
}

impl ServerError {
    fn classify(&self) -> Error {
        let class = self.state.get(..2).unwrap_or_default();
        let (kind, advice): (fn(String) -> Error, _) = match (self.code, class) {
            (1045 | 1698, _) => (Error::Fatal, "check the user and the password"),
            (1044 | 1142 | 1143 | 1227 | 1370, _) => {
                (Error::Fatal, "grant the privilege to the connector's user")
            }
            (1046 | 1049, _) => (Error::Fatal, "create the database, or correct its name"),
            (1146, _) => (Error::Fatal, "create the table, or correct its name"),
            (1130, _) => (Error::Fatal, "create the user for the worker's host"),
            (1153 | 1301, _) => (Error::Fatal, "raise the server's max_allowed_packet"),
            (3159, _) => (Error::Fatal, "use an SSL mode that encrypts"),
            // An ambiguous column has the SQLSTATE of a violated constraint.
            (1052, _) => (Error::Fatal, ""),
            (1040 | 1203 | 1226, _) => (Error::Retriable, "raise the server's connection limit"),
            (1129, _) => (Error::Retriable, "flush the server's host cache"),
            (1021 | 1114, _) => (Error::Retriable, "free disk space on the server"),
            (1290 | 1792 | 1836, _) => {
                (Error::Retriable, "the connector needs a primary that accepts writes")
            }
            // Memory and threads, lock waits, a changed table, killed and idle sessions, timeouts.
            (
                1020 | 1037 | 1041 | 1135 | 1205 | 1317 | 1412 | 1615 | 1927 | 1969 | 3024 | 3572
                | 4031,
                _,
            )
            | (_, "08" | "40" | "70") => (Error::Retriable, ""),
            // Truncated or incorrect values, defaults, a view's check option, a trigger's signal,
            // a missing partition, JSON that is too deep, a wrong SRID, a check constraint, and text
            // that a character set lacks.
            (
                1265 | 1267 | 1364 | 1366 | 1369 | 1525 | 1526 | 1644 | 3157 | 3643 | 3819 | 3854
                | 3988,
                _,
            )
            | (_, "21" | "22" | "23" | "44" | "45") => {
                (Error::Data, "correct the data or the table")
            }
            _ => (Error::Fatal, ""),
        };
        let separator = if advice.is_empty() { "" } else { "; " };
        kind(format!("{} (MySQL error {}){separator}{advice}", self.safe_message(), self.code))
    }

    /// The message without the values that it quotes.
    pub fn safe_message(&self) -> String {
        let class = self.state.get(..2).unwrap_or_default();
        let reason = match (self.code, class) {
            (1048 | 1052 | 1264 | 1265 | 1406 | 1451 | 1452 | 4025, _) => {
                return self.message.clone();
            }
            (1064, _) => return "the statement has a syntax error".to_owned(),
            (1644, _) | (_, "45") => return "a trigger or function signalled an error".to_owned(),
            (1526, _) => return "the table has no partition for a value".to_owned(),
            (1062 | 1586, _) => "a value is duplicated",
            (1300 | 1366 | 1411 | 1525 | 3854, _) | (_, "22") => "a value is invalid",
            (_, "23") => "a constraint is violated",
            _ => return self.message.clone(),
        };
        let subject = [" for column ", " for key "].map(|start| self.message.rfind(start));
        let subject = subject.into_iter().flatten().max().map_or("", |at| &self.message[at..]);
        format!("{reason}{subject}")
    }
}
