//! The message of the PLAIN mechanism (RFC 4616).

use super::Secret;

/// The longest message. A server keeps a copy while the password waits to be hashed.
const MESSAGE_MAX_BYTES: usize = 8 << 10;

/// A client's user name and password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainMessage {
    /// Not empty.
    pub user: String,
    /// Not empty.
    pub password: Secret,
}

/// Why a message is rejected before its password is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PlainError {
    #[error("the PLAIN message must be three UTF-8 fields separated by NUL")]
    Malformed,
    #[error("the PLAIN message is longer than 8 KiB")]
    TooLong,
    #[error("username not specified")]
    NoUser,
    #[error("password not specified")]
    NoPassword,
    #[error("Client requested an authorization id that is different from username")]
    Impersonation,
}

impl PlainMessage {
    /// Parses a client's message.
    ///
    /// # Errors
    /// If it is malformed, or requests another user's identity.
    pub fn parse(message: &[u8]) -> Result<Self, PlainError> {
        if message.len() > MESSAGE_MAX_BYTES {
            return Err(PlainError::TooLong);
        }
        let text = str::from_utf8(message).map_err(|_| PlainError::Malformed)?;
        let fields: Vec<_> = text.splitn(4, '\0').collect();
        match fields[..] {
            [_, "", _] => Err(PlainError::NoUser),
            [_, _, ""] => Err(PlainError::NoPassword),
            [identity, user, password] if identity.is_empty() || identity == user => {
                Ok(Self { user: user.to_owned(), password: Secret::new(password) })
            }
            [_, _, _] => Err(PlainError::Impersonation),
            _ => Err(PlainError::Malformed),
        }
    }

    /// The bytes that a client sends.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        format!("\0{}\0{}", self.user, self.password.expose()).into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_fault_has_its_own_error() {
        let cases: [(&[u8], _); 7] = [
            (&[b'a'; MESSAGE_MAX_BYTES + 1], PlainError::TooLong),
            (b"alice\0secret", PlainError::Malformed),
            (b"\0alice\0secret\0", PlainError::Malformed),
            (b"\0alice\0\xff", PlainError::Malformed),
            (b"\0\0secret", PlainError::NoUser),
            (b"\0alice\0", PlainError::NoPassword),
            (b"admin\0alice\0secret", PlainError::Impersonation),
        ];
        for (message, error) in cases {
            assert_eq!(PlainMessage::parse(message), Err(error));
        }
        assert_eq!(PlainMessage::parse(b"alice\0alice\0secret").unwrap().user, "alice");
    }

    proptest! {
        #[test]
        fn an_accepted_message_survives_encoding(message in "[a\\x00é]{0,8}") {
            if let Ok(parsed) = PlainMessage::parse(message.as_bytes()) {
                prop_assert_eq!(PlainMessage::parse(&parsed.encode()), Ok(parsed));
            }
        }
    }
}
