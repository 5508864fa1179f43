//! The settings of users, tokens and ACLs.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Whether clients may do only what ACLs allow, on every listener. Everybody except the user of
        /// access.admin_file and access.super_users needs an ACL then.
        access_enforce_acls: bool {
            key: "access.enforce_acls", flag: "access-enforce-acls", default: "false",
            alias: ("access.obey_rules", "access-obey-rules"),
        }

        /// Users who may do everything regardless of ACLs, separated by semicolons, such as
        /// User:alice;User:CN=bob;Group:operators.
        access_super_users: Principals {
            key: "access.super_users", flag: "access-super-users", default: "",
        }

        /// Whether everybody may do everything with topics, groups and so on that no ACL covers. Called
        /// allow.everyone.if.no.acl.found in Apache Kafka.
        access_allow_without_acls: bool {
            key: "access.allow_without_acls", flag: "access-allow-without-acls", default: "false",
            alias: ("access.allow_without_rules", "access-allow-without-rules"),
        }

        /// File with the public keys (JWKS or PEM) of an identity provider, whose tokens Kafka and Pulsar clients may show
        /// instead of a password. Set with access.token_issuer and access.token_audience.
        access_token_keys_file: OptionalFile {
            key: "access.token_keys_file", flag: "access-token-keys-file", default: "",
        }

        /// URL of that provider's JWKS, instead of the file. It is fetched every 5 minutes, and when a token has an unknown key.
        access_token_keys_url: String {
            key: "access.token_keys_url", flag: "access-token-keys-url", default: "",
        }

        /// PEM file with the authorities that sign the certificate of that URL. Empty: those of the system.
        access_token_keys_ca_file: OptionalFile {
            key: "access.token_keys_ca_file", flag: "access-token-keys-ca-file", default: "",
        }

        /// The value that tokens must have in the claim iss.
        access_token_issuer: String {
            key: "access.token_issuer", flag: "access-token-issuer", default: "",
        }

        /// The value that tokens must have in the claim aud.
        access_token_audience: String {
            key: "access.token_audience", flag: "access-token-audience", default: "",
        }

        /// The claim of a token that has the user's name.
        access_token_user_claim: String {
            key: "access.token_user_claim", flag: "access-token-user-claim", default: "sub",
        }

        /// The claim that names a service, whose token lacks that claim. People's tokens must not have it. The user is service:NAME.
        access_token_fallback_claim: String {
            key: "access.token_fallback_claim", flag: "access-token-fallback-claim", default: "",
        }

        /// Text before every user name from the provider's tokens, such as sso:, to keep these names apart from all others.
        access_token_user_prefix: String {
            key: "access.token_user_prefix", flag: "access-token-user-prefix", default: "",
        }

        /// Users whom a token may name although they also log in otherwise, such as User:admin. User:* is all, as before 0.5.0.
        access_token_trusted_users: Principals {
            key: "access.token_trusted_users", flag: "access-token-trusted-users", default: "",
        }

        /// The claims that have the groups for ACLs, separated by commas, such as groups,realm_access.roles.
        access_token_groups_claim: String {
            key: "access.token_groups_claim", flag: "access-token-groups-claim", default: "groups",
        }

        /// Whether the provider omits that claim only for a user without groups. Otherwise every group's DENY applies to a token without it.
        access_token_omits_empty_groups: bool {
            key: "access.token_omits_empty_groups", flag: "access-token-omits-empty-groups", default: "false",
        }

        /// Values that tokens must have, separated by commas, such as hd=example.com. Repeat a claim to allow several values.
        access_token_required_claims: String {
            key: "access.token_required_claims", flag: "access-token-required-claims", default: "",
        }

        /// Whether the sources of links take their groups from the same tokens. Only then do links copy what groups are allowed.
        access_links_share_groups: bool {
            key: "access.links_share_groups", flag: "access-links-share-groups", default: "false",
        }

        /// The console's client id at that provider. With it, the console offers a login through OpenID Connect.
        access_console_client_id: String {
            key: "access.console_client_id", flag: "access-console-client-id", default: "",
        }

        /// File with the console's client secret, if the provider demands one. The node then redeems the codes of logins.
        access_console_client_secret_file: OptionalFile {
            key: "access.console_client_secret_file", flag: "access-console-client-secret-file", default: "",
        }

        /// The scopes that the console asks the provider for, separated by spaces. Empty: openid profile email.
        access_console_scopes: String {
            key: "access.console_scopes", flag: "access-console-scopes", default: "",
        }

        /// Further origins of the provider that the console may call, if its token endpoint is not on the host of
        /// access.token_issuer.
        access_console_origins: Origins {
            key: "access.console_origins", flag: "access-console-origins", default: "",
        }

        /// File with the line NAME:PASSWORD of a user who may do everything, such as add the others. In a
        /// cluster all nodes need it.
        access_admin_file: OptionalFile {
            key: "access.admin_file", flag: "access-admin-file", default: "",
        }
    } };
}

pub(super) use rows;
