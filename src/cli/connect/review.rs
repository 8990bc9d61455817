//! `connect review`: shows how a capture's tables differ from their pinned columns, and approves that.

use clap::Args;
use ottla_core::base::shell_word;
use ottla_service::rest::escape;
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use super::{
    client::{ConnectClient, Name},
    print_result,
};
use crate::common::{failure::Failure, output::Out};

#[derive(Debug, Args)]
pub(super) struct ReviewArgs {
    /// Connector name
    name: Name,
    /// Approve exactly the changes that were shown with this digest, and restart the task
    #[arg(long, value_name = "DIGEST")]
    approve: Option<Name>,
}

#[derive(Deserialize)]
struct Review {
    digest: Option<String>,
    tables: Vec<Table>,
}

#[derive(Deserialize)]
struct Table {
    table: String,
    reason: String,
    approved: Option<Layout>,
    /// `None` if the config no longer hides anything.
    proposed: Option<Layout>,
    partitions: Vec<Partition>,
}

#[derive(Deserialize)]
struct Layout {
    columns: Vec<Column>,
}

#[derive(Deserialize)]
struct Column {
    name: String,
    number: u16,
    visible_chars: Option<usize>,
}

#[derive(Deserialize)]
struct Partition {
    name: String,
}

impl Layout {
    fn describe(&self) -> String {
        let describe = |Column { name, number, visible_chars }: &Column| {
            let number = if *number == 0 { String::new() } else { format!(" #{number}") };
            match visible_chars {
                None => format!("{name}{number}"),
                Some(0) => format!("{name}{number} (hidden)"),
                Some(count) => format!("{name}{number} (first {count} characters)"),
            }
        };
        Vec::from_iter(self.columns.iter().map(describe)).join(", ")
    }
}

pub(super) async fn run(
    client: &ConnectClient,
    ReviewArgs { name, approve }: ReviewArgs,
    out: &mut Out,
) -> Result<(), Failure> {
    if let Some(digest) = approve {
        let path = name.path(&format!("/review/{}", escape(digest.as_str())));
        client.change(Method::PUT, &path, None).await?;
        return print_result(&name, "approved", out);
    }
    let path = name.path("/review");
    if out.is_json() {
        return out.json(&client.get::<Value>(&path).await?);
    }
    let Review { digest, tables } = client.get(&path).await?;
    let Some(digest) = digest else { return print_result(&name, "nothing to review", out) };
    for Table { table, reason, approved, proposed, partitions } in tables {
        let [approved, proposed] = [approved, proposed].map(|it| it.as_ref().map(Layout::describe));
        out.note(&format!("{table} {reason}"))?;
        out.note(&format!("  approved: {}", approved.as_deref().unwrap_or("nothing")))?;
        out.note(&format!("  proposed: {}", proposed.as_deref().unwrap_or("every column")))?;
        for partition in partitions {
            out.note(&format!("  with the rows of {}", partition.name))?;
        }
    }
    out.paragraph(&format!(
        "If a proposed column has hidden values, hide it first. To publish the others, run: ottla \
         connect review {} --approve {digest}",
        shell_word(name.as_str())
    ))
}
