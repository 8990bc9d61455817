//! The requests that the active controller decides, and their responses.
//!
//! One table produces both enums, the [`ControllerRequest`] link between a request and its response,
//! and the encoding that `wire` frames. To add a request, add a line here and an arm to
//! [`Controller::decide`](super::Controller::decide).

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::*,
    protocol::{Decodable, Encodable},
};
use ottla_core::security::Principal;
use ottla_limits::quota::Enforcement;
use ottla_metadata::{RemoteRequest, ResignRequest, ResignResponse};
use prost::Message;

use super::{
    BootstrapSuperuserRequest, BootstrapSuperuserResponse, DelegationTokenRequest,
    DelegationTokenResponse, ExcludeVoterRequest, ExcludeVoterResponse, FenceSilentRequest,
    FenceSilentResponse, LinkChangeRequest, LinkChangeResponse, LogReportsRequest, Refusal,
    ReplicaSizesRequest, ReplicaSizesResponse, RestoreStep,
    wire::{WireError, tagged::Tagged as _},
};

/// A request to the controller, with the type of its response.
pub trait ControllerRequest {
    type Response;

    fn into_request(self) -> Request;

    /// `None` if the response belongs to another kind of request.
    fn from_response(response: Response) -> Option<Self::Response>;
}

/// The client that a node forwards a request for. The node has authorized the request already.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requester {
    pub principal: Principal,
    pub client_id: Arc<str>,
    /// How the mutation quota applies. It depends on the version of the client's request.
    pub enforcement: Enforcement,
}

/// A client's request, with the client's identity.
#[derive(Debug, Clone, PartialEq)]
pub struct Forwarded {
    pub(crate) requester: Requester,
    /// Never itself a [`Request::Forwarded`].
    pub(crate) request: Box<Request>,
}

/// How a kind of request is identified between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One of Kafka's APIs, in one version.
    Kafka(ApiKey, i16),
    /// One of Ottla's own, with a negative key and a protobuf body.
    Own(i16),
}

/// Defines the body encoding of [`Request`] or [`Response`].
macro_rules! codec {
    ($enum:ident, $($kafka:ident $version:literal),*; $($own:ident $key:literal),*; $($tagged:ident),*; $($other:pat => $inner:expr)?) => {
        impl $enum {
            pub(super) fn kind(&self) -> Kind {
                match self {
                    $(Self::$kafka(_) => Kind::Kafka(ApiKey::$kafka, $version),)*
                    $(Self::$own(_) => Kind::Own($key),)*
                    $(Self::$tagged(_) => Self::AlterPartition(Default::default()).kind(),)*
                    $($other => $inner.kind(),)?
                }
            }

            pub(super) fn encode_body(&self, into: &mut BytesMut) -> Result<(), WireError> {
                match self {
                    $(Self::$kafka(body) => body.encode(into, $version).map_err(|_| WireError::Codec),)*
                    $(Self::$own(body) => body.encode(into).map_err(|_| WireError::Codec),)*
                    $(Self::$tagged(body) => Self::AlterPartition(body.to_carrier()).encode_body(into),)*
                    $($other => $inner.encode_body(into),)?
                }
            }

            pub(super) fn decode_body(kind: Kind, mut body: Bytes) -> Result<Self, WireError> {
                match kind {
                    $(Kind::Kafka(ApiKey::$kafka, version) => {
                        Decodable::decode(&mut body, version).map(Self::$kafka).map_err(|_| WireError::Codec)
                    })*
                    $(Kind::Own($key) => Ok(Self::$own(Message::decode(body)?)),)*
                    Kind::Kafka(api, _) => Err(WireError::UnknownApi(api as i16)),
                    Kind::Own(key) => Err(WireError::UnknownApi(key)),
                }
            }
        }
    };
}

macro_rules! requests {
    (
        kafka { $($(#[$kafka_doc:meta])* $kafka:ident($kafka_request:ty => $kafka_response:ty) = $version:literal;)* }
        own { $($(#[$own_doc:meta])* $own:ident($own_request:ty => $own_response:ty) = $key:literal;)* }
        tagged { $($(#[$tagged_doc:meta])* $tagged:ident($tagged_request:ty => $tagged_response:ty);)* }
    ) => {
        /// A request to the active controller.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Request {
            $($(#[$kafka_doc])* $kafka($kafka_request),)*
            $($(#[$own_doc])* $own($own_request),)*
            $($(#[$tagged_doc])* $tagged($tagged_request),)*
            /// Another request, sent on behalf of a client.
            Forwarded(Forwarded),
        }

        /// The response to the [`Request`] of the same name.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Response {
            $($kafka($kafka_response),)*
            $($own($own_response),)*
            $($tagged($tagged_response),)*
        }

        codec!(Request, $($kafka $version),*; $($own $key),*; $($tagged),*; Self::Forwarded(outer) => outer.request);
        codec!(Response, $($kafka $version),*; $($own $key),*; $($tagged),*;);
        $(requests!(@typed $kafka, $kafka_request, $kafka_response);)*
        $(requests!(@typed $own, $own_request, $own_response);)*
        $(requests!(@typed $tagged, $tagged_request, $tagged_response);)*

        /// A default request and response of every kind that has its own key.
        #[cfg(test)]
        pub(super) fn defaults() -> Vec<(Request, Response)> {
            vec![
                $((Request::$kafka(Default::default()), Response::$kafka(Default::default())),)*
                $((Request::$own(Default::default()), Response::$own(Default::default())),)*
            ]
        }
    };
    (@typed $name:ident, $request:ty, $response:ty) => {
        impl ControllerRequest for $request {
            type Response = $response;

            fn into_request(self) -> Request {
                Request::$name(self)
            }

            fn from_response(response: Response) -> Option<$response> {
                match response {
                    Response::$name(response) => Some(response),
                    _ => None,
                }
            }
        }
    };
}

requests! {
    // With the version that nodes use between each other.
    kafka {
        /// Creates topics.
        CreateTopics(CreateTopicsRequest => CreateTopicsResponse) = 7;
        /// Deletes topics, by name or id.
        DeleteTopics(DeleteTopicsRequest => DeleteTopicsResponse) = 6;
        /// Adds partitions to topics.
        CreatePartitions(CreatePartitionsRequest => CreatePartitionsResponse) = 3;
        /// Replaces whole configurations.
        AlterConfigs(AlterConfigsRequest => AlterConfigsResponse) = 2;
        /// Changes single keys of configurations.
        IncrementalAlterConfigs(IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse) = 1;
        /// Registers a broker that has started.
        BrokerRegistration(BrokerRegistrationRequest => BrokerRegistrationResponse) = 4;
        /// Renews a broker's lease.
        BrokerHeartbeat(BrokerHeartbeatRequest => BrokerHeartbeatResponse) = 1;
        /// Removes a broker permanently.
        UnregisterBroker(UnregisterBrokerRequest => UnregisterBrokerResponse) = 0;
        /// Changes the ISR of a leader's partitions.
        AlterPartition(AlterPartitionRequest => AlterPartitionResponse) = 3;
        /// Reports the log directories of a broker's replicas.
        AssignReplicasToDirs(AssignReplicasToDirsRequest => AssignReplicasToDirsResponse) = 0;
        /// Allocates a block of producer ids to a broker.
        AllocateProducerIds(AllocateProducerIdsRequest => AllocateProducerIdsResponse) = 0;
        /// Finalizes feature levels.
        UpdateFeatures(UpdateFeaturesRequest => UpdateFeaturesResponse) = 2;
        /// Runs preferred or unclean leader elections.
        ElectLeaders(ElectLeadersRequest => ElectLeadersResponse) = 2;
        /// Starts or cancels reassignments.
        AlterPartitionReassignments(AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse) = 1;
        /// Sets and deletes SCRAM credentials.
        AlterUserScramCredentials(AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse) = 0;
        /// Sets and removes client quotas.
        AlterClientQuotas(AlterClientQuotasRequest => AlterClientQuotasResponse) = 1;
        /// Creates ACLs.
        CreateAcls(CreateAclsRequest => CreateAclsResponse) = 3;
        /// Deletes the ACLs that filters match.
        DeleteAcls(DeleteAclsRequest => DeleteAclsResponse) = 3;
    }
    // With the key.
    own {
        /// Excludes a node from automatic promotion to voter, or allows it again.
        ExcludeVoter(ExcludeVoterRequest => ExcludeVoterResponse) = -1;
        /// Reports the sizes of a leader's partitions.
        ReplicaSizes(ReplicaSizesRequest => ReplicaSizesResponse) = -2;
        /// Creates the superuser that a node's file names.
        BootstrapSuperuser(BootstrapSuperuserRequest => BootstrapSuperuserResponse) = -3;
        /// Creates, renews, expires or removes delegation tokens.
        DelegationToken(DelegationTokenRequest => DelegationTokenResponse) = -4;
        /// Changes a cluster link or its mirror topics.
        LinkChange(LinkChangeRequest => LinkChangeResponse) = -5;
        /// Fences the brokers that the failure detector found silent. It never leaves the process.
        FenceSilent(FenceSilentRequest => FenceSilentResponse) = -6;
        /// Resigns faulty replicas. Below metadata level 7, send `wire::former_resignations` instead.
        Resign(ResignRequest => ResignResponse) = -7;
    }
    // Sent as AlterPartition, as `wire::tagged` describes.
    tagged {
        /// Reports the logs of leaderless partitions, and requests takeovers.
        LogReports(LogReportsRequest => Result<(), ResponseError>);
        /// Records the cluster's object store, or the progress of a purge.
        Remote(RemoteRequest => Result<(), ResponseError>);
        /// Advances a restore from the object store.
        Restore(RestoreStep => Result<(), Refusal>);
    }
}

impl Request {
    /// Attaches the client that the request is sent for.
    pub fn on_behalf_of(self, requester: Requester) -> Self {
        Self::Forwarded(Forwarded { requester, request: Box::new(self.into_parts().1) })
    }

    /// Whether a request that a quota or a budget limits is only to be validated.
    pub(super) fn is_dry_run(&self) -> bool {
        match self {
            Self::CreateTopics(request) => request.validate_only,
            Self::CreatePartitions(request) => request.validate_only,
            Self::AlterConfigs(request) => request.validate_only,
            Self::IncrementalAlterConfigs(request) => request.validate_only,
            Self::AlterClientQuotas(request) => request.validate_only,
            _ => false,
        }
    }

    /// The request without its requester.
    pub fn inner(&self) -> &Self {
        match self {
            Self::Forwarded(outer) => &outer.request,
            request => request,
        }
    }

    fn into_parts(self) -> (Option<Requester>, Self) {
        match self {
            Self::Forwarded(outer) => (Some(outer.requester), *outer.request),
            request => (None, request),
        }
    }
}
