//! `Alter`, `Pause` and `Delete`.

use ottla_core::link::{
    Change, Link, LinkSpec, MirrorState,
    admin::{AdminError, Alteration, ErrorKind, Problem},
};
use tokio::time::Instant;

use super::{Admin, problem, some_of, unusable};

impl Admin {
    /// Returns warnings.
    pub(super) async fn alter(
        &self,
        link: &Link,
        changes: Alteration,
        deadline: Instant,
    ) -> Result<Vec<Problem>, AdminError> {
        let node = &self.environment.node;
        let mut spec = altered(link, &changes)?;
        let mut warnings = Vec::new();
        let secrets = match &changes.properties {
            Some(supplied) => {
                let properties = self.accept_properties(&supplied.0.iter().collect())?;
                warnings.extend(properties.warning.map(|text| problem("properties", text)));
                spec.properties = properties.public;
                Some(properties.secrets)
            }
            None if spec.bootstrap_servers == link.spec.bootstrap_servers => None,
            None => Some(node.unseal(&link.secrets).map_err(|error| unusable(error.into()))?),
        };
        spec.validate().map_err(|error| AdminError::new(ErrorKind::Invalid, error.to_string()))?;
        let (mut secret_keys, mut sealed) = (link.secret_keys.clone(), link.secrets.clone());
        if let Some(secrets) = &secrets {
            sealed = node.seal(secrets).map_err(|error| unusable(error.into()))?;
            secret_keys = secrets.0.keys().cloned().collect();
            let source = self.probe(&spec, secrets, deadline).await?;
            if source.cluster_id != link.source_cluster_id {
                let message = format!(
                    "the address belongs to cluster {}, but link {} mirrors cluster {}; correct \
                     --source, or create another link",
                    source.cluster_id, spec.name, link.source_cluster_id
                );
                return Err(AdminError::new(ErrorKind::Invalid, message));
            }
            warnings.extend(source.warnings);
        }
        if secrets.is_some() || spec != link.spec {
            let (link, version) = (link.id, link.version);
            let change = Change::AlterLink { link, version, spec, secret_keys, secrets: sealed };
            self.change(change, deadline).await?;
        }
        Ok(warnings)
    }

    pub(super) async fn set_paused(
        &self,
        link: &Link,
        is_paused: bool,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        if link.is_paused == is_paused {
            return Ok(());
        }
        self.change(Change::SetPaused { link: link.id, is_paused }, deadline).await
    }

    pub(super) async fn delete(&self, link: &Link, deadline: Instant) -> Result<(), AdminError> {
        let topics = self.select(link.id, &[])?.topics;
        let named = |state| {
            topics.iter().filter(|topic| topic.state == state).map(|topic| &topic.name).collect()
        };
        let [mirroring, promoting]: [Vec<_>; 2] =
            [MirrorState::Mirroring, MirrorState::Promoting].map(named);
        let name = &link.spec.name;
        let message = if !mirroring.is_empty() {
            format!(
                "link {name} still mirrors {}. To keep these topics, run `ottla link promote \
                 {name}` or `ottla link failover {name}`. To discard them, run `ottla link pause \
                 {name}` and `ottla topic delete`. Then delete the link",
                some_of(&mirroring)
            )
        } else if !promoting.is_empty() {
            format!(
                "link {name} is still promoting {}; wait until `ottla link describe {name}` shows \
                 them as promoted",
                some_of(&promoting)
            )
        } else {
            return self.change(Change::DeleteLink { link: link.id }, deadline).await;
        };
        Err(AdminError::new(ErrorKind::Conflict, message))
    }
}

/// The link's spec with every change but that of the properties.
fn altered(link: &Link, changes: &Alteration) -> Result<LinkSpec, AdminError> {
    let (old, changes) = (link.spec.clone(), changes.clone());
    // Otherwise an administrator could read the secrets by pointing the link at their own server.
    let mut servers = changes.bootstrap_servers.iter().flatten();
    if servers.any(|server| !old.bootstrap_servers.contains(server))
        && changes.properties.is_none()
        && !link.secret_keys.is_empty()
    {
        let message = "the stored credentials are not sent to a new address; supply them again \
                       with --source-config";
        return Err(AdminError::new(ErrorKind::Invalid, message));
    }
    let throttle = changes.throttle_bytes_per_second.or(old.throttle_bytes_per_second);
    Ok(LinkSpec {
        bootstrap_servers: changes.bootstrap_servers.unwrap_or(old.bootstrap_servers),
        topics: changes.topics.unwrap_or(old.topics),
        groups: changes.groups.unwrap_or(old.groups),
        throttle_bytes_per_second: throttle.filter(|rate| *rate > 0),
        sync_acls: changes.sync_acls.unwrap_or(old.sync_acls),
        sync_interval_ms: changes.sync_interval_ms.unwrap_or(old.sync_interval_ms),
        ..old
    })
}

#[cfg(test)]
mod tests {
    use ottla_core::link::Secrets;

    use super::*;
    use crate::admin::tests::fixtures::link;

    #[test]
    fn stored_secrets_do_not_follow_a_link_to_a_new_address() {
        let with_secrets = Link { secret_keys: vec!["sasl.password".to_owned()], ..link() };
        let to = |servers: &[&str], properties| Alteration {
            bootstrap_servers: Some(servers.iter().map(|server| (*server).to_owned()).collect()),
            properties,
            ..Alteration::default()
        };
        assert!(altered(&with_secrets, &to(&["old:9092", "new:9092"], None)).is_err());
        assert!(altered(&with_secrets, &to(&["old:9092"], None)).is_ok());
        assert!(altered(&with_secrets, &to(&["new:9092"], Some(Secrets::default()))).is_ok());
        assert_eq!(
            altered(&link(), &to(&["new:9092"], None)).unwrap().bootstrap_servers,
            ["new:9092"]
        );
    }

    #[test]
    fn a_throttle_of_zero_removes_the_throttle() {
        let mut throttled = link();
        throttled.spec.throttle_bytes_per_second = Some(1 << 20);
        assert_eq!(altered(&throttled, &Alteration::default()).unwrap(), throttled.spec);
        let changes = Alteration { throttle_bytes_per_second: Some(0), ..Alteration::default() };
        assert_eq!(altered(&throttled, &changes).unwrap(), link().spec);
    }
}
