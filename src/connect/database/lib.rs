//! Clients for PostgreSQL, MySQL and MariaDB, which change data capture and the JDBC connectors share.

pub mod mysql;
pub mod postgres;
pub mod transport;
