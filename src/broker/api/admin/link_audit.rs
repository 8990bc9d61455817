//! The audit events of link commands. They never contain a client property.

use ottla_access::audit::{Entry, Kind, Outcome, quoted, resource_name};
use ottla_core::{
    link::admin::{AdminError, Command, ErrorKind, Reply},
    security::Operation,
};

use crate::pipeline::{audit::PendingEntry, request::RequestContext};

/// A command that is running. If it is dropped, it is recorded with an unknown outcome.
#[derive(Default)]
#[must_use]
pub(crate) struct PendingCommand(PendingEntry);

impl PendingCommand {
    /// Records nothing for a command that changes nothing.
    pub(crate) fn start(context: &RequestContext, command: &Command) -> Self {
        let is_dry_run = matches!(
            command,
            Command::Create { dry_run: true, .. }
                | Command::Promote { dry_run: true, .. }
                | Command::Failover { dry_run: true, .. }
        );
        if command.is_read_only() || is_dry_run {
            return Self::default();
        }
        Self(PendingEntry::start(context, describe(command, Kind::Change, Outcome::Unknown, None)))
    }

    /// Records that the command was not started.
    pub(crate) fn reject(mut self, error: AdminError) -> Result<Reply, AdminError> {
        self.0.set(Outcome::Failure, Some(error.kind));
        Err(error)
    }

    /// Records the service's result.
    pub(crate) fn finish(mut self, result: Result<Reply, AdminError>) -> Result<Reply, AdminError> {
        match result.as_ref().err().map(|error| error.kind) {
            None => self.0.set(Outcome::Success, None::<ErrorKind>),
            kind @ Some(ErrorKind::Unavailable) => self.0.set(Outcome::Unknown, kind),
            kind => self.0.set(Outcome::Failure, kind),
        }
        result
    }
}

impl RequestContext {
    /// Records that the caller lacks `operation` on the cluster for `command`.
    pub(crate) fn record_link_denial(&self, command: &Command, operation: Operation) {
        self.record(describe(command, Kind::Denial, Outcome::Failure, Some(operation)));
    }
}

fn describe(command: &Command, kind: Kind, outcome: Outcome, denied: Option<Operation>) -> Entry {
    let mut items = Vec::from_iter(denied.map(|operation| format!("operation={operation}")));
    let flag = |name: &str, is_set: bool| is_set.then(|| name.to_owned());
    let source = |servers: &[String]| {
        // An address with user information is invalid, and may hold a password.
        let valid = servers.iter().filter(|server| !server.contains(['/', '@']));
        valid.map(|server| format!("source={}", quoted(server))).collect::<Vec<_>>()
    };
    let (action, link, topics): (_, &str, &[String]) = match command {
        Command::List => ("ListLinks", "*", &[]),
        Command::Origins => ("DescribeLinkOrigins", "*", &[]),
        Command::Describe { link } => ("DescribeLink", link, &[]),
        Command::Create { spec, failback, truncate, .. } => {
            items
                .extend(flag("failback", *failback).into_iter().chain(flag("truncate", *truncate)));
            items.extend(source(&spec.bootstrap_servers));
            ("CreateLink", &spec.name, &spec.topics.include)
        }
        Command::Alter { link, changes } => {
            let changed = [
                flag("properties", changes.properties.is_some()),
                flag("topics", changes.topics.is_some()),
                flag("groups", changes.groups.is_some()),
                flag("throttle", changes.throttle_bytes_per_second.is_some()),
                flag("acls", changes.sync_acls.is_some()),
                flag("sync-interval", changes.sync_interval_ms.is_some()),
            ];
            items.extend(changed.into_iter().flatten());
            items.extend(source(changes.bootstrap_servers.as_deref().unwrap_or_default()));
            ("AlterLink", link, changes.topics.as_ref().map_or(&[], |filter| &filter.include))
        }
        Command::Pause { link } => ("PauseLink", link, &[]),
        Command::Resume { link, topics, truncate, .. } => {
            items.extend(flag("truncate", *truncate));
            ("ResumeLink", link, topics)
        }
        Command::Promote { link, topics, .. } => ("PromoteLink", link, topics),
        Command::Failover { link, topics, .. } => ("FailoverLink", link, topics),
        Command::Delete { link } => ("DeleteLink", link, &[]),
    };
    // Last, because a long detail is truncated.
    items.extend(topics.iter().map(|topic| format!("topic={}", quoted(topic))));
    let (resource, detail) = (resource_name("link", link), items.join(", "));
    Entry { resource, detail, ..Entry::new(kind, outcome, action) }
}

#[cfg(test)]
mod tests {
    use ottla_core::link::{LinkSpec, Secrets, admin::Alteration};

    use super::*;

    #[test]
    fn an_event_names_the_link_and_its_topics_but_no_property() {
        let secrets = Secrets([("sasl.password".to_owned(), "hunter2".to_owned())].into());
        let spec = LinkSpec {
            name: "dr".to_owned(),
            bootstrap_servers: vec!["a:1".to_owned(), "me:hunter2@b:1".to_owned()],
            properties: secrets.0.clone(),
            ..LinkSpec::default()
        };
        let changes = Alteration { properties: Some(secrets.clone()), ..Alteration::default() };
        let (link, topics) = (|| "dr".to_owned(), vec!["a".to_owned(), "b, c".to_owned()]);
        for (command, action, detail) in [
            (
                Command::Create { spec, secrets, dry_run: false, failback: true, truncate: false },
                "CreateLink",
                "failback, source=a:1, topic=*",
            ),
            (Command::Alter { link: link(), changes }, "AlterLink", "properties"),
            (
                Command::Failover { link: link(), topics, dry_run: false },
                "FailoverLink",
                r#"topic=a, topic="b, c""#,
            ),
        ] {
            let entry = describe(&command, Kind::Change, Outcome::Success, None);
            assert_eq!([entry.action, entry.resource, entry.detail], [action, "link:dr", detail]);
        }
    }
}
