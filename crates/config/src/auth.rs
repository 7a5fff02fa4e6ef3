//! The keys of [`AuthConfig`]: authentication and authorization (access control 2.0).
//!
//! Java: `auth/…/auth/config/AuthConfig.java`.

use crate::macros::config;
use crate::{ConfigError, Family as _};

config! {
    /// Authentication and authorization settings.
    pub struct AuthConfig {
        /// Name of this configuration.
        pub config_name: String = "configName" => "", hidden, no_effect;
        /// Cluster name for users and permissions.
        pub cluster_name: String = "clusterName" => "", hidden, no_effect;
        /// Directory that stores users and permissions.
        pub auth_config_path: String = "authConfigPath" => "", hidden, no_effect;
        /// Require every request to be signed by a user (access control 2.0).
        pub authentication_enabled: bool = "authenticationEnabled" => false, fixed, hidden;
        /// Java class that verifies signatures.
        pub authentication_provider: String = "authenticationProvider" => "", hidden, no_effect;
        /// If set to one of RocketMQ's built-in classes, the broker stores users and policies even while authentication
        /// is off.
        pub authentication_metadata_provider: String = "authenticationMetadataProvider" => "", fixed, hidden;
        /// Java class that decides when signatures are verified.
        pub authentication_strategy: String = "authenticationStrategy" => "", hidden, no_effect;
        /// Comma-separated request codes and gRPC message names that need no signature, provided that they need no
        /// permission either.
        pub authentication_whitelist: String = "authenticationWhitelist" => "", fixed, hidden;
        /// A super user to create at startup if it does not exist: `{"username":"…","password":"…"}`.
        pub init_authentication_user: Secret = "initAuthenticationUser" => "", fixed, hidden;
        /// Credentials that the broker signs its own requests with, as JSON.
        pub inner_client_authentication_credentials: Secret = "innerClientAuthenticationCredentials" => "", hidden;
        /// Check the user's permissions for every request. Defaults to authenticationEnabled. Unless it is written, users
        /// from RocketMQ or from before 2.0.0 that have had no policy since may do everything.
        pub authorization_enabled: bool = "authorizationEnabled" => false, fixed, hidden;
        /// Java class that checks permissions.
        pub authorization_provider: String = "authorizationProvider" => "", hidden, no_effect;
        /// Java class that stores permissions.
        pub authorization_metadata_provider: String = "authorizationMetadataProvider" => "", hidden, no_effect;
        /// Java class that decides when permissions are checked.
        pub authorization_strategy: String = "authorizationStrategy" => "", hidden, no_effect;
        /// Comma-separated request codes and gRPC message names that need no permission.
        pub authorization_whitelist: String = "authorizationWhitelist" => "", fixed, hidden;
        /// At startup, create a user for each account in plain_acl.yml that does not have one yet.
        pub migrate_auth_from_v1_enabled: bool = "migrateAuthFromV1Enabled" => false, fixed, hidden;
        /// Maximum number of cached users.
        pub user_cache_max_num: u32 = "userCacheMaxNum" => 1000, hidden, no_effect;
        /// Seconds after which an unused user is evicted from the cache.
        pub user_cache_expired_second: u32 = "userCacheExpiredSecond" in Seconds => 600, hidden, no_effect;
        /// Seconds after which a cached user is reloaded.
        pub user_cache_refresh_second: u32 = "userCacheRefreshSecond" in Seconds => 60, hidden, no_effect;
        /// Maximum number of cached ACLs.
        pub acl_cache_max_num: u32 = "aclCacheMaxNum" => 1000, hidden, no_effect;
        /// Seconds after which an unused ACL is evicted from the cache.
        pub acl_cache_expired_second: u32 = "aclCacheExpiredSecond" in Seconds => 600, hidden, no_effect;
        /// Seconds after which a cached ACL is reloaded.
        pub acl_cache_refresh_second: u32 = "aclCacheRefreshSecond" in Seconds => 60, hidden, no_effect;
        /// Maximum number of connections whose authentication result is cached.
        pub stateful_authentication_cache_max_num: u32 = "statefulAuthenticationCacheMaxNum" => 10_000, hidden, no_effect;
        /// Seconds for which an authentication result is cached.
        pub stateful_authentication_cache_expired_second: u32 = "statefulAuthenticationCacheExpiredSecond" in Seconds => 60, hidden, no_effect;
        /// Maximum number of connections whose authorization result is cached.
        pub stateful_authorization_cache_max_num: u32 = "statefulAuthorizationCacheMaxNum" => 10_000, hidden, no_effect;
        /// Seconds for which an authorization result is cached.
        pub stateful_authorization_cache_expired_second: u32 = "statefulAuthorizationCacheExpiredSecond" in Seconds => 60, hidden, no_effect;
    }
}

/// What GET_BROKER_CONFIG lists for `authorizationEnabled` while users without a policy keep their access. Proxies
/// before 2.0.0 would reject those users if it were `true`, and now leave the checks to the broker.
pub const AUTHORIZATION_WITH_EXEMPTIONS: &str = "exceptOldUsersWithoutPolicy";

impl AuthConfig {
    /// Whether a broker with these settings stores users and policies.
    pub fn keeps_users(&self) -> bool {
        self.authentication_enabled
            || self.migrate_auth_from_v1_enabled
            || !self.authentication_metadata_provider.is_empty()
    }

    /// Rejects settings that would enforce less than the operator expects.
    ///
    /// # Errors
    /// Authorization is enabled without authentication, or a Java class is not one of RocketMQ's built-in classes.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.authorization_enabled && !self.authentication_enabled {
            return Err(ConfigError::Unsupported {
                setting: "authorizationEnabled=true".to_owned(),
                cannot: "checks permissions only with authenticationEnabled=true, because otherwise a client could claim any user name",
            });
        }
        let mut pairs = self.pairs(|_| true).into_iter().filter(|_| self.authentication_enabled);
        match pairs.find(|(key, class)| is_foreign_class(key, class)) {
            None => Ok(()),
            Some((key, class)) => Err(ConfigError::Unsupported {
                setting: format!("{key}={class}"),
                cannot: "cannot load Java classes; it implements only RocketMQ's built-in providers and strategies",
            }),
        }
    }
}

/// Whether the key names a provider or strategy, and the value is a class that is not one of RocketMQ's own.
pub(crate) fn is_foreign_class(key: &str, class: &str) -> bool {
    let names_class = AuthConfig::key(key).is_some() && (key.ends_with("Provider") || key.ends_with("Strategy"));
    names_class && !class.is_empty() && !is_built_in(key, class)
}

/// RocketMQ's classes are named after their keys: `StatefulAuthorizationStrategy` for `authorizationStrategy`.
fn is_built_in(key: &str, class: &str) -> bool {
    let name = class.strip_prefix("org.apache.rocketmq.").and_then(|path| path.rsplit('.').next()).unwrap_or_default();
    let mut rests =
        ["Default", "Local", "Proxy", "Stateless", "Stateful"].into_iter().filter_map(|kind| name.strip_prefix(kind));
    rests.any(|rest| rest.eq_ignore_ascii_case(key))
}
