//! SaslHandshake and SaslAuthenticate; users with passwords; ACLs; quotas.

use bytes::Bytes;

use super::table::messages;
use super::{Double, ErrorCode};

/// Which ACLs to describe or delete.
pub type AclFilter = DescribeAclsRequest;

messages! {
    /// Chooses how a client proves who it is.
    pub struct SaslHandshakeRequest {
        mechanism: String [0..],
    }
    /// Whether that is possible, and what is.
    pub struct SaslHandshakeResponse {
        error_code: ErrorCode [0..],
        mechanisms: Vec<String> [0..],
    }

    /// Something the mechanism says to the server.
    pub struct SaslAuthenticateRequest {
        auth_bytes: Bytes [0..],
    }
    /// What it says to the client.
    pub struct SaslAuthenticateResponse {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        auth_bytes: Bytes [0..],
        /// After this time the client has to authenticate again; 0 for never.
        session_lifetime_ms: i64 [1..],
    }

    /// Asks in which ways users can prove who they are.
    pub struct DescribeUserScramCredentialsRequest {
        /// Null and empty for all.
        users: Option<Vec<ScramUserName>> [0.., nullable 0],
    }
    /// A user.
    pub struct ScramUserName {
        name: String [0..],
    }
    /// The ways, without the secrets.
    pub struct DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        results: Vec<ScramUser> [0..],
    }
    /// The credentials of one user.
    pub struct ScramUser {
        user: String [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        credential_infos: Vec<ScramCredentialInfo> [0..],
    }
    /// One credential.
    pub struct ScramCredentialInfo {
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8 [0..],
        iterations: i32 [0..],
    }

    /// Changes by what users are known.
    pub struct AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion> [0..],
        upsertions: Vec<ScramCredentialUpsertion> [0..],
    }
    /// A credential that goes.
    pub struct ScramCredentialDeletion {
        name: String [0..],
        mechanism: i8 [0..],
    }
    /// A new one.
    pub struct ScramCredentialUpsertion {
        name: String [0..],
        mechanism: i8 [0..],
        iterations: i32 [0..],
        salt: Bytes [0..],
        /// The password after all iterations.
        salted_password: Bytes [0..],
    }
    /// Which users were changed.
    pub struct AlterUserScramCredentialsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<AlteredScramUser> [0..],
    }
    /// Whether one user was changed.
    pub struct AlteredScramUser {
        user: String [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }

    /// Asks for ACLs. What is null, or ANY (1), is about all.
    pub struct DescribeAclsRequest {
        resource_type_filter: i8 [0..],
        resource_name_filter: Option<String> [0.., nullable 0],
        pattern_type_filter: i8 [1..] = 3,
        principal_filter: Option<String> [0.., nullable 0],
        host_filter: Option<String> [0.., nullable 0],
        operation: i8 [0..],
        permission_type: i8 [0..],
    }
    /// The ACLs, by what they are about.
    pub struct DescribeAclsResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        resources: Vec<DescribeAclsResource> [0..],
    }
    /// The ACLs about one name.
    pub struct DescribeAclsResource {
        resource_type: i8 [0..],
        resource_name: String [0..],
        pattern_type: i8 [1..] = 3,
        acls: Vec<AclDescription> [0..],
    }
    /// One of them.
    pub struct AclDescription {
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission_type: i8 [0..],
    }

    /// Adds ACLs.
    pub struct CreateAclsRequest {
        creations: Vec<AclCreation> [0..],
    }
    /// One ACL.
    pub struct AclCreation {
        resource_type: i8 [0..],
        resource_name: String [0..],
        resource_pattern_type: i8 [1..] = 3,
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission_type: i8 [0..],
    }
    /// Which were added.
    pub struct CreateAclsResponse {
        throttle_time_ms: i32 [0..],
        results: Vec<AclCreationResult> [0..],
    }
    /// Whether one ACL was added.
    pub struct AclCreationResult {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }

    /// Takes ACLs away.
    pub struct DeleteAclsRequest {
        filters: Vec<AclFilter> [0..],
    }
    /// Which ones went.
    pub struct DeleteAclsResponse {
        throttle_time_ms: i32 [0..],
        filter_results: Vec<DeleteAclsFilterResult> [0..],
    }
    /// Those of one filter.
    pub struct DeleteAclsFilterResult {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        matching_acls: Vec<DeleteAclsMatchingAcl> [0..],
    }
    /// One of them.
    pub struct DeleteAclsMatchingAcl {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        resource_type: i8 [0..],
        resource_name: String [0..],
        pattern_type: i8 [1..] = 3,
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission_type: i8 [0..],
    }

    /// Asks for quotas.
    pub struct DescribeClientQuotasRequest {
        components: Vec<DescribeClientQuotasComponent> [0..],
        /// Whether to leave out those that are for more than what is named.
        strict: bool [0..],
    }
    /// For whom.
    pub struct DescribeClientQuotasComponent {
        /// `user`, `client-id` or `ip`.
        entity_type: String [0..],
        /// 0 the one named, 1 the default, 2 any.
        match_type: i8 [0..],
        _match: Option<String> [0.., nullable 0],
    }
    /// The quotas.
    pub struct DescribeClientQuotasResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        entries: Option<Vec<ClientQuotasEntry>> [0.., nullable 0],
    }
    /// Those of one entity.
    pub struct ClientQuotasEntry {
        entity: Vec<AlterClientQuotasEntity> [0..],
        values: Vec<ClientQuotasValue> [0..],
    }
    /// One quota.
    pub struct ClientQuotasValue {
        key: String [0..],
        value: Double [0..],
    }

    /// Changes quotas.
    pub struct AlterClientQuotasRequest {
        entries: Vec<AlterClientQuotasEntry> [0..],
        /// Check only, change nothing.
        validate_only: bool [0..],
    }
    /// Those of one entity.
    pub struct AlterClientQuotasEntry {
        entity: Vec<AlterClientQuotasEntity> [0..],
        ops: Vec<AlterClientQuotasOp> [0..],
    }
    /// A part of an entity.
    pub struct AlterClientQuotasEntity {
        entity_type: String [0..],
        /// Null for the default.
        entity_name: Option<String> [0.., nullable 0],
    }
    /// One change.
    pub struct AlterClientQuotasOp {
        key: String [0..],
        value: Double [0..],
        remove: bool [0..],
    }
    /// Which were changed.
    pub struct AlterClientQuotasResponse {
        throttle_time_ms: i32 [0..],
        entries: Vec<AlteredClientQuotas> [0..],
    }
    /// Whether those of one entity were.
    pub struct AlteredClientQuotas {
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
        entity: Vec<AlterClientQuotasEntity> [0..],
    }
}
