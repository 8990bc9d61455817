//! `sql`: a shell and a script runner for a SQL server.
//!
//! It is only a client of the REST API, so the node's binary contains no SQL engine.

mod client;
mod completion;
mod error;
mod session;
mod shell;
mod table;

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
};

use clap::Args;

pub(super) use self::error::SqlError;
use self::{
    client::SqlClient,
    session::{Script, Session},
};
use super::{
    Shared,
    common::{failure::Failure, output::Out, service_url::SQL},
    server::serve::setting,
};

#[derive(Debug, Args)]
pub(super) struct SqlArgs {
    /// URLs of SQL servers, separated by commas (default: OTTLA_SQL, ottla.sql.url in the client
    /// settings, or http://127.0.0.1:8088)
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Run these statements and exit
    #[arg(short, long, value_name = "SQL", allow_hyphen_values = true, conflicts_with = "file")]
    execute: Option<String>,
    /// Run the statements in this file and exit; - is standard input
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Set a property, as SET does; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Define a variable, as DEFINE does; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = setting)]
    define: Vec<(String, String)>,
}

pub(super) async fn run(args: SqlArgs, shared: &Shared, out: &mut Out) -> Result<(), Failure> {
    let (urls, security) = SQL.locate(args.url.as_deref(), shared.settings()?)?;
    let mut session = Session::new(SqlClient::new(&urls, &security, shared.timeout)?);
    for (key, value) in args.set {
        session.set(&key, Some(value));
    }
    for (name, value) in args.define {
        session.variables.insert(name.to_uppercase(), value);
    }
    let script = match (args.execute, args.file) {
        (Some(text), _) => Script::typed(text),
        (None, Some(path)) if path.as_os_str() != "-" => Script::open(&path)?,
        (None, None) if io::stdin().is_terminal() => return shell::run(session, out).await,
        (None, _) => Script::typed(session::read(io::stdin())?),
    };
    session.run(&script, out).await
}
