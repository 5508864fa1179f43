//! APIs that are served only to tell tools why not: delegation tokens, and changes of the controllers.

use bytes::Bytes;

use super::table::messages;
use super::{ErrorCode, QuorumListener, Uuid};

messages! {
    /// A user.
    pub struct TokenPrincipal {
        principal_type: String [0..],
        principal_name: String [0..],
    }
    /// Asks for a token.
    pub struct CreateDelegationTokenRequest {
        owner_principal_type: Option<String> [3.., nullable 3],
        owner_principal_name: Option<String> [3.., nullable 3],
        renewers: Vec<TokenPrincipal> [0..],
        max_lifetime_ms: i64 [0..],
    }
    /// The token.
    pub struct CreateDelegationTokenResponse {
        error_code: ErrorCode [0..],
        principal_type: String [0..],
        principal_name: String [0..],
        token_requester_principal_type: String [3..],
        token_requester_principal_name: String [3..],
        issue_timestamp_ms: i64 [0..] = -1,
        expiry_timestamp_ms: i64 [0..] = -1,
        max_timestamp_ms: i64 [0..] = -1,
        token_id: String [0..],
        hmac: Bytes [0..],
        throttle_time_ms: i32 [0..],
    }
    /// Prolongs a token.
    pub struct RenewDelegationTokenRequest {
        hmac: Bytes [0..],
        renew_period_ms: i64 [0..],
    }
    /// When it ends.
    pub struct RenewDelegationTokenResponse {
        error_code: ErrorCode [0..],
        expiry_timestamp_ms: i64 [0..] = -1,
        throttle_time_ms: i32 [0..],
    }
    /// Ends a token.
    pub struct ExpireDelegationTokenRequest {
        hmac: Bytes [0..],
        expiry_time_period_ms: i64 [0..],
    }
    /// When it ends.
    pub struct ExpireDelegationTokenResponse {
        error_code: ErrorCode [0..],
        expiry_timestamp_ms: i64 [0..] = -1,
        throttle_time_ms: i32 [0..],
    }
    /// Asks for the tokens of users.
    pub struct DescribeDelegationTokenRequest {
        owners: Option<Vec<TokenPrincipal>> [0.., nullable 0],
    }
    /// Their tokens.
    pub struct DescribeDelegationTokenResponse {
        error_code: ErrorCode [0..],
        tokens: Vec<DescribedToken> [0..],
        throttle_time_ms: i32 [0..],
    }
    /// One token.
    pub struct DescribedToken {
        principal_type: String [0..],
        principal_name: String [0..],
        token_requester_principal_type: String [3..],
        token_requester_principal_name: String [3..],
        issue_timestamp: i64 [0..],
        expiry_timestamp: i64 [0..],
        max_timestamp: i64 [0..],
        token_id: String [0..],
        hmac: Bytes [0..],
        renewers: Vec<TokenPrincipal> [0..],
    }

    /// Lets a controller vote.
    pub struct AddRaftVoterRequest {
        cluster_id: Option<String> [0.., nullable 0],
        timeout_ms: i32 [0..],
        voter_id: i32 [0..],
        voter_directory_id: Uuid [0..],
        listeners: Vec<QuorumListener> [0..],
        ack_when_committed: bool [1..] = true,
    }
    /// Whether it was done.
    pub struct AddRaftVoterResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }
    /// Takes a controller's vote away.
    pub struct RemoveRaftVoterRequest {
        cluster_id: Option<String> [0.., nullable 0],
        voter_id: i32 [0..],
        voter_directory_id: Uuid [0..],
    }
    /// Whether it was done.
    pub struct RemoveRaftVoterResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }
    /// Forgets a controller.
    pub struct UnregisterControllerRequest {
        controller_id: i32 [0..],
    }
    /// Whether it was done.
    pub struct UnregisterControllerResponse {
        throttle_time_ms: i32 [0..],
        error_code: ErrorCode [0..],
        error_message: Option<String> [0.., nullable 0],
    }
}
