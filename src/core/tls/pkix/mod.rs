//! Validates chains against a trust store, as Java's PKIX trust manager does (RFC 5280).
//!
//! In Kafka the subject is the identity, and private CAs issue forms that the web forbids. rustls's
//! validator follows the web's rules, so it is both too lax and too strict here. This module does
//! no I/O, and leaves DER and signatures to libraries. If it cannot evaluate a restriction, it
//! rejects the chain.

mod constraints;
mod der;
mod ecdsa;
mod names;
mod parsed;
mod path;
mod policies;
mod pss;
mod rejection;
mod rules;
mod signature;

use super::distinguished_name;
pub(super) use der::dotted;
pub(super) use parsed::Certificate;
pub(super) use path::TrustStore;
pub use rejection::certificate_problem;
pub(super) use rules::{Peer, Role};
pub(super) use signature::{ALGORITHMS, PublicKey};
