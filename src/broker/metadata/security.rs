//! What the cluster's brokers require of clients.
//!
//! A node lists that among the features of its registration, as it does its `roles`. A fenced broker
//! counts until it is unregistered.
//!
//! Invariant: losing registrations does not make a secured cluster look open. From level 7, an
//! unregistration and a backup leave a [`SecurityRecord`]. It stays until another broker starts,
//! whose settings `node::admission` has checked against it. Below that level, the ACLs, the users and
//! the owners of topics are the evidence.

use std::sync::Arc;

use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{
    base::NodeId,
    config::NodeConfig,
    security::{LoginFactors, Principal, acl::Authorizer},
};

use super::{
    Broker, CLUSTER_LISTENER, MetadataImage, Write,
    protection::{Protection, REQUIRES_CERTIFICATES, requires_certificates},
    records::encode_record,
    store,
};

const AUTHORIZER: &str = "ottla.authorizer";
const ALLOWS_IF_NO_ACL: &str = "ottla.allows.if.no.acl";
const PASSWORD_NEEDS_CERTIFICATE: &str = "ottla.password.needs.certificate";
const CERTIFICATE_NEEDS_LOGIN: &str = "ottla.certificate.needs.login";
/// The first metadata level with [`SecurityRecord`], and at which every node reports
/// [`ALLOWS_IF_NO_ACL`].
const FIRST_LEVEL: i32 = 7;

/// What brokers require of clients.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
#[expect(clippy::struct_excessive_bools, reason = "the fields are independent, and stored")]
pub struct SecurityRecord {
    /// Some broker enforces the ACLs.
    #[prost(bool, tag = "1")]
    pub has_authorizer: bool,
    /// Some broker has a client listener with TLS or SASL.
    #[prost(bool, tag = "2")]
    pub has_secured_listener: bool,
    /// On every broker, a password counts only with a client certificate.
    #[prost(bool, tag = "3")]
    pub password_needs_certificate: bool,
    /// On every broker, a client certificate counts only with a login.
    #[prost(bool, tag = "4")]
    pub certificate_needs_login: bool,
    /// Some broker has no `PLAINTEXT` listener.
    #[prost(bool, tag = "5")]
    pub rejects_plaintext: bool,
    /// Some broker requires a login or a client certificate on each listener.
    #[prost(bool, tag = "6")]
    pub requires_login: bool,
}

impl SecurityRecord {
    fn combine(self, other: Self, rule: fn(bool, bool) -> bool) -> Self {
        Self {
            has_authorizer: rule(self.has_authorizer, other.has_authorizer),
            has_secured_listener: rule(self.has_secured_listener, other.has_secured_listener),
            password_needs_certificate: rule(
                self.password_needs_certificate,
                other.password_needs_certificate,
            ),
            certificate_needs_login: rule(
                self.certificate_needs_login,
                other.certificate_needs_login,
            ),
            rejects_plaintext: rule(self.rejects_plaintext, other.rejects_plaintext),
            requires_login: rule(self.requires_login, other.requires_login),
        }
    }

    /// That of the best protected broker.
    const fn protection(self) -> Protection {
        match (self.requires_login, self.rejects_plaintext) {
            (true, _) => Protection::Login,
            (false, true) => Protection::Tls,
            (false, false) => Protection::None,
        }
    }
}

/// This module's part of the image.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Security {
    /// What only the brokers that are no longer registered required.
    former: Option<SecurityRecord>,
    /// Derived: what the registered brokers require.
    registered: SecurityRecord,
    /// Derived: whether a broker denies access to the resources without an ACL.
    has_strict_broker: bool,
}

/// Why a cluster counts as secured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Evidence {
    /// A broker, fenced or not, enforces the ACLs.
    #[error("node {0} is registered with an authorizer")]
    Broker(NodeId),
    /// A registration, which may be the node's own, has better protected listeners than the node.
    #[error("node {0} is registered with listeners that all require {1}, and these do not")]
    Listeners(NodeId, Protection),
    /// A broker enforced the ACLs before a restore, or before it was unregistered.
    #[error("the cluster's former brokers had an authorizer")]
    FormerAuthorizer,
    /// Such a broker had better protected listeners than the node.
    #[error("the cluster's former brokers had listeners that all required {0}, and these do not")]
    FormerListeners(Protection),
    /// There are ACLs, but no broker and no record of the former ones.
    #[error("the cluster has ACLs")]
    Acls,
    /// The same for users, and for topics that they created.
    #[error("the cluster has had clients that logged in")]
    Logins,
    /// The cluster was restored without a metadata backup.
    #[error("nothing shows whether the cluster was secured before its restore")]
    Unknown,
}

/// The features with which a node registers what its file requires of clients. Controller-only nodes
/// have no client listener, and follow these.
pub fn security_features(config: &NodeConfig) -> impl Iterator<Item = Feature> + use<> {
    let factors = config.layers(&(), &()).login_factors();
    let has_authorizer = config.authorizer().is_some();
    let all = [
        (AUTHORIZER, has_authorizer),
        (ALLOWS_IF_NO_ACL, has_authorizer && config.allows_if_no_acl() == Some(true)),
        (PASSWORD_NEEDS_CERTIFICATE, factors.password_needs_certificate),
        (CERTIFICATE_NEEDS_LOGIN, factors.certificate_needs_login),
        (REQUIRES_CERTIFICATES, requires_certificates(config.layers(&(), &()))),
    ];
    all.into_iter().filter(|(_, applies)| *applies).map(|(name, _)| {
        Feature::default().with_name(StrBytes::from_static_str(name)).with_max_supported_version(1)
    })
}

/// When and how a node enforces the ACLs.
#[derive(Debug)]
pub enum Authorization {
    Never,
    Always(Authorizer),
    /// With `allow.everyone.if.no.acl.found=true`, which applies only while no broker denies. One
    /// stale file would otherwise open the cluster.
    Lenient {
        own: Authorizer,
        strict: Authorizer,
    },
    /// While the brokers do. A controller-only node whose file has no authorizer would otherwise be
    /// a way around their ACLs.
    WithBrokers(Authorizer),
}

impl Authorization {
    pub fn new(config: &NodeConfig) -> Self {
        match config.authorizer() {
            Some(own) if config.allows_if_no_acl() == Some(true) => {
                Self::Lenient { strict: own.clone().denying_if_no_acl(), own }
            }
            Some(authorizer) => Self::Always(authorizer),
            None if config.is_controller_only() => {
                let superuser = config.bootstrap_superuser_name().map(Principal::user);
                Self::WithBrokers(Authorizer::default().with_super_users(superuser))
            }
            None => Self::Never,
        }
    }

    /// `None` if every operation is allowed.
    pub fn authorizer(&self, image: impl FnOnce() -> Arc<MetadataImage>) -> Option<&Authorizer> {
        match self {
            Self::Never => None,
            Self::Always(authorizer) => Some(authorizer),
            // Differs from Kafka, in which each broker applies its own value.
            Self::Lenient { own, strict } => {
                Some(if image().denies_if_no_acl() { strict } else { own })
            }
            Self::WithBrokers(authorizer) => {
                image().required_security().has_authorizer.then_some(authorizer)
            }
        }
    }
}

impl Broker {
    pub(super) fn has_feature(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature.name == name)
    }

    fn has_secured_listener(&self) -> bool {
        // Kafka's code for PLAINTEXT is 0.
        self.endpoints.iter().any(|one| one.name != CLUSTER_LISTENER && one.security_protocol != 0)
    }
}

impl MetadataImage {
    /// Why `node` needs `authorizer.class.name` to start with listeners of this `protection`.
    pub fn security_evidence(&self, node: NodeId, protection: Protection) -> Option<Evidence> {
        if let Some(broker) = self.brokers().find(|broker| broker.has_feature(AUTHORIZER)) {
            return Some(Evidence::Broker(broker.id));
        }
        // A registered broker is compared only with itself: while a rolling restart adds TLS or SASL,
        // one that still has its old file must be able to restart.
        let registered =
            |broker: &Arc<Broker>| Some((Protection::current(broker, self)?, broker.id));
        let own = self.brokers().find(|broker| broker.id == node).and_then(registered);
        let expected = own.or_else(|| self.brokers().filter_map(registered).max());
        if let Some((expected, broker)) = expected.filter(|(expected, _)| *expected > protection) {
            return Some(Evidence::Listeners(broker, expected));
        }
        match self.security.former {
            Some(former) if former.has_authorizer => Some(Evidence::FormerAuthorizer),
            Some(former) => (own.is_none() && former.protection() > protection)
                .then_some(Evidence::FormerListeners(former.protection())),
            None => self.unrecorded_evidence(),
        }
    }

    /// Whether the cluster has had brokers, but none is registered.
    pub fn has_lost_brokers(&self) -> bool {
        // The controllers of a new cluster create its first users, but register before that.
        let has_restored_users = || self.nodes().next().is_none() && self.has_had_users();
        self.brokers().next().is_none()
            && (!self.topics.is_empty() || !self.acls.is_empty() || has_restored_users())
    }

    /// Whether clients must use TLS or SASL on some listener.
    pub fn has_secured_listener(&self) -> bool {
        self.required_security().has_secured_listener
    }

    /// What every broker requires. Tokens are left out, because a controller-only node accepts none.
    pub fn login_factors_of_brokers(&self) -> LoginFactors {
        let required = self.required_security();
        LoginFactors {
            password_needs_certificate: required.password_needs_certificate,
            token_needs_certificate: false,
            certificate_needs_login: required.certificate_needs_login,
        }
    }

    /// A broker other than `node` that would stop allowing access to the resources without an ACL,
    /// if `node` denied it.
    pub fn lenient_broker(&self, node: NodeId) -> Option<NodeId> {
        let is_lenient = self.metadata_version() >= FIRST_LEVEL && !self.denies_if_no_acl();
        let mut others = self.brokers().filter(|broker| is_lenient && broker.id != node);
        others.find(|broker| broker.has_feature(ALLOWS_IF_NO_ACL)).map(|broker| broker.id)
    }

    /// The record that stands for the registrations in a backup, if the level allows one.
    pub fn security_record(&self) -> Option<SecurityRecord> {
        (self.metadata_version() >= FIRST_LEVEL).then(|| self.required_security())
    }

    /// What the registered and the former brokers require.
    pub(super) fn required_security(&self) -> SecurityRecord {
        let former = self.security.former.unwrap_or_else(|| {
            let evidence = self.unrecorded_evidence();
            SecurityRecord {
                has_authorizer: matches!(evidence, Some(Evidence::Acls | Evidence::Unknown)),
                has_secured_listener: evidence == Some(Evidence::Logins),
                ..SecurityRecord::default()
            }
        });
        self.security.registered.combine(former, |registered, former| registered || former)
    }

    pub(super) const fn former_security(&self) -> Option<SecurityRecord> {
        self.security.former
    }

    pub(super) const fn set_former_security(&mut self, record: SecurityRecord) {
        self.security.former = Some(record);
    }

    /// Must follow each unregistration, with what was `required` before it.
    pub(super) fn keep_security(&mut self, required: SecurityRecord) {
        self.derive_security();
        let lost = required.combine(self.security.registered, |before, now| before && !now);
        // Without any broker, an empty record shows that the cluster was open.
        let is_needed = lost != SecurityRecord::default() || self.brokers().next().is_none();
        if is_needed && self.metadata_version() >= FIRST_LEVEL {
            self.security.former = Some(lost);
        }
    }

    /// Must follow each registration, with the node's `previous` one.
    pub(super) fn note_registered_security(&mut self, node: NodeId, previous: Option<&Broker>) {
        self.derive_security();
        // A change of listeners and a quorum recovery register a broker that has not started again.
        let has_started = self.broker(node).is_some_and(|broker| {
            !broker.is_controller_only() && previous.is_none_or(|old| old.epoch != broker.epoch)
        });
        if has_started {
            self.security.former = None;
        }
    }

    pub(super) fn write_security(&self) -> Write {
        (vec![store::SECURITY], self.security.former.map(|record| encode_record(record.into())))
    }

    fn denies_if_no_acl(&self) -> bool {
        self.security.has_strict_broker && self.metadata_version() >= FIRST_LEVEL
    }

    fn derive_security(&mut self) {
        let is_strict =
            |it: &Arc<Broker>| it.has_feature(AUTHORIZER) && !it.has_feature(ALLOWS_IF_NO_ACL);
        let has_strict_broker = self.brokers().any(is_strict);
        self.security.has_strict_broker = has_strict_broker;
        self.security.registered = self.registered_security();
    }

    fn registered_security(&self) -> SecurityRecord {
        let all_have = |name: &str| {
            self.brokers().next().is_some() && self.brokers().all(|broker| broker.has_feature(name))
        };
        let best = self.brokers().filter_map(|broker| Protection::registered(broker)).max();
        SecurityRecord {
            has_authorizer: self.brokers().any(|broker| broker.has_feature(AUTHORIZER)),
            has_secured_listener: self.brokers().any(|broker| broker.has_secured_listener()),
            password_needs_certificate: all_have(PASSWORD_NEEDS_CERTIFICATE),
            certificate_needs_login: all_have(CERTIFICATE_NEEDS_LOGIN),
            rejects_plaintext: best >= Some(Protection::Tls),
            requires_login: best == Some(Protection::Login),
        }
    }

    /// What the data shows of brokers that left no record.
    fn unrecorded_evidence(&self) -> Option<Evidence> {
        if !self.has_lost_brokers() {
            None
        } else if !self.acls.is_empty() {
            Some(Evidence::Acls)
        } else if self.has_had_users() || self.has_named_owner() {
            Some(Evidence::Logins)
        } else {
            (self.metadata_version() >= FIRST_LEVEL).then_some(Evidence::Unknown)
        }
    }

    fn has_had_users(&self) -> bool {
        !self.scram_credentials.is_empty() || !self.bootstrap_superusers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fmt::Write as _};

    use ottla_core::{
        base::{ClusterId, TopicId},
        security::acl::Acl,
        service::ServiceName,
    };
    use ottla_limits::budget::Owner;

    use super::*;
    use crate::{
        Batch, ConfigResource, ConfigResourceType, Record, Release,
        features::METADATA_VERSION,
        records::{
            AccessControlEntryRecord, BootstrapSuperuserRecord, BrokerEndpoint, BrokerFeature,
            ConfigRecord, OwnerRecord, RegisterBrokerRecord, TopicRecord, UnregisterBrokerRecord,
        },
        roles::CONTROLLER_ONLY,
    };

    const NEW: NodeId = NodeId(9);

    fn cluster(release: Release) -> MetadataImage {
        let bootstrap = release.bootstrap(ClusterId(uuid::Uuid::from_u128(1)));
        MetadataImage::default().apply(1, &bootstrap).0
    }

    fn after(image: &MetadataImage, records: impl IntoIterator<Item = Record>) -> MetadataImage {
        image.apply(image.applied_index() + 1, &Batch::new(Vec::from_iter(records))).0
    }

    fn registration(broker_id: u32, security_protocol: i32, features: &[&str]) -> Record {
        let feature = |name: &&str| BrokerFeature { name: (*name).into(), ..Default::default() };
        RegisterBrokerRecord {
            broker_id,
            broker_epoch: broker_id.into(),
            features: features.iter().map(feature).collect(),
            end_points: vec![BrokerEndpoint { security_protocol, ..Default::default() }],
            fenced: true,
            ..Default::default()
        }
        .into()
    }

    fn unregistration(broker_id: u32) -> Record {
        UnregisterBrokerRecord { broker_id, broker_epoch: broker_id.into() }.into()
    }

    #[test]
    fn what_unregistered_brokers_required_is_stored_until_a_broker_starts() {
        let secured = registration(1, 3, &[AUTHORIZER]);
        let before = after(&cluster(Release::THIS), [secured, registration(2, 0, &[])]);
        let (image, delta) = before.apply(9, &Batch::new(vec![unregistration(1)]));
        assert_eq!(
            image.security_evidence(NEW, Protection::Login),
            Some(Evidence::FormerAuthorizer)
        );

        let stored: BTreeMap<_, _> = before.writes().chain(delta.writes()).collect();
        let pairs = stored.into_iter().filter_map(|(key, value)| Some((key, value?)));
        assert_eq!(MetadataImage::load(pairs).unwrap(), image);

        let recovery = image.recovery_batches(9, &[].into());
        let recovered = after(&image, recovery.into_iter().flat_map(|batch| batch.records));
        let image = after(&recovered, [registration(3, 0, &[CONTROLLER_ONLY]), unregistration(2)]);
        assert!(image.required_security().has_authorizer && image.has_secured_listener());

        let open = after(&image, [registration(4, 0, &[])]);
        assert_eq!(open.security_evidence(NEW, Protection::None), None);
    }

    #[test]
    fn equal_listeners_suffice_if_the_former_brokers_had_no_authorizer() {
        let secured = registration(1, 3, &[PASSWORD_NEEDS_CERTIFICATE]);
        let image = after(&cluster(Release::THIS), [secured, unregistration(1)]);
        let evidence =
            [Protection::Tls, Protection::Login].map(|own| image.security_evidence(NEW, own));
        assert_eq!(evidence, [Some(Evidence::FormerListeners(Protection::Login)), None]);
        assert!(image.login_factors_of_brokers().password_needs_certificate);

        let (key, value) = image.write_security();
        let mut lines = String::new();
        for bytes in [key, value.unwrap()] {
            for byte in bytes {
                write!(lines, "{byte:02x}").unwrap();
            }
            lines.push('\n');
        }
        let fixture =
            include_str!("../../../tests/release/fixtures/metadata-version-7-security.txt");
        assert_eq!(lines, fixture);
    }

    #[test]
    fn a_new_node_must_match_the_best_broker_and_a_registered_one_itself() {
        let brokers = [
            registration(1, 1, &[REQUIRES_CERTIFICATES]),
            registration(2, 1, &[]),
            registration(3, 0, &[]),
        ];
        let image = after(&cluster(Release::OLDEST), brokers);
        let below = |node, expected| Some(Evidence::Listeners(NodeId(node), expected));
        for (node, protection, evidence) in [
            (1, Protection::Login, None),
            (1, Protection::Tls, below(1, Protection::Login)),
            (2, Protection::Tls, None),
            (2, Protection::None, below(2, Protection::Tls)),
            (3, Protection::None, None),
            (9, Protection::Login, None),
            (9, Protection::Tls, below(1, Protection::Login)),
            (9, Protection::None, below(1, Protection::Login)),
        ] {
            assert_eq!(image.security_evidence(NodeId(node), protection), evidence, "{node}");
        }
    }

    #[test]
    fn a_dynamic_config_overrides_what_a_brokers_file_requires() {
        for (features, value, evidence) in [
            (&[][..], "required", Some(Evidence::Listeners(NodeId(1), Protection::Login))),
            (&[REQUIRES_CERTIFICATES], "none", None),
        ] {
            let config = ConfigRecord {
                resource_type: ConfigResourceType::Broker.wire().into(),
                resource_name: "1".to_owned(),
                name: "ssl.client.auth".to_owned(),
                value: Some(value.to_owned()),
            };
            let image =
                after(&cluster(Release::THIS), [registration(1, 1, features), config.into()]);
            for node in [NodeId(1), NEW] {
                assert_eq!(image.security_evidence(node, Protection::Tls), evidence, "{value}");
            }
        }
    }

    #[test]
    fn named_owners_show_that_a_broker_of_the_last_release_required_certificates() {
        let Record::RegisterBroker(mut broker) = registration(1, 1, &[METADATA_VERSION]) else {
            unreachable!()
        };
        broker.features[0].max_supported_version = 6;
        let registry = Principal::service(ServiceName::Registry.coordination_id());
        let topic_id = TopicId(uuid::Uuid::from_u128(2)).into();
        let topic = TopicRecord { name: "t".to_owned(), topic_id };
        let image = after(&cluster(Release::OLDEST), [broker.into(), topic.into()]);
        for (name, evidence) in [
            ("User:CN=a", Some(Evidence::Listeners(NodeId(1), Protection::Login))),
            ("User:ANONYMOUS", None),
            (registry.as_str(), None),
        ] {
            let owner =
                OwnerRecord { resource: ConfigResource::topic("t"), owner: Owner::named(name) };
            let image = after(&image, [Record::Owner(owner)]);
            assert_eq!(image.security_evidence(NodeId(1), Protection::Tls), evidence, "{name}");
        }
    }

    #[test]
    fn without_a_record_the_data_is_the_evidence() {
        let topic_id = TopicId(uuid::Uuid::from_u128(2)).into();
        let topic = || Record::from(TopicRecord { name: "t".to_owned(), topic_id });
        let owner = |name| {
            let resource = ConfigResource::topic("t");
            Record::Owner(OwnerRecord { resource, owner: Owner::named(name) })
        };
        let acl = Acl::membership("r", Principal::user("a"));
        let user = || Record::from(BootstrapSuperuserRecord { name: "admin".to_owned() });
        let (last, this) = (Release::OLDEST, Release::THIS);
        for (release, records, expected) in [
            (last, vec![AccessControlEntryRecord::new(&acl, false).into()], Some(Evidence::Acls)),
            (last, vec![user()], Some(Evidence::Logins)),
            (last, vec![topic(), owner("User:a")], Some(Evidence::Logins)),
            (last, vec![topic(), owner("User:ANONYMOUS")], None),
            (last, vec![user(), registration(1, 0, &[])], None),
            (this, vec![topic()], Some(Evidence::Unknown)),
            (this, vec![registration(1, 0, &[]), topic(), unregistration(1)], None),
            (this, vec![registration(1, 0, &[CONTROLLER_ONLY]), user()], None),
        ] {
            let image = after(&cluster(release), records.clone());
            assert_eq!(image.security_evidence(NEW, Protection::Login), expected, "{records:?}");
        }
    }

    #[test]
    fn the_level_of_the_last_release_stores_and_shares_nothing() {
        let lenient = registration(2, 0, &[AUTHORIZER, ALLOWS_IF_NO_ACL]);
        let image = after(&cluster(Release::OLDEST), [registration(1, 0, &[AUTHORIZER]), lenient]);
        assert!(!image.denies_if_no_acl() && image.lenient_broker(NodeId(1)).is_none());
        let image = after(&image, [unregistration(1), unregistration(2)]);
        assert_eq!((image.write_security().1, image.security_record()), (None, None));
    }
}
