//! Looks up whether a key was declared, and whether with the type `Secret`.

use crate::tier::has_credentials;
use crate::{
    AuthConfig, BrokerConfig, ClientNetConfig, ControllerConfig, Family as _, Key, NamesrvConfig, ProxyConfig,
    ServerConfig, StoreConfig, SystemConfig, TierConfig, TlsConfig,
};

/// The [`Key::kind`] of a secret.
pub(crate) const KIND: &str = "secret";

/// Words that suggest that an undeclared key holds a secret.
const SUSPICIOUS_WORDS: [&str; 5] = ["password", "secret", "credential", "token", "signature"];

const FAMILIES: [&[Key]; 11] = [
    AuthConfig::KEYS,
    BrokerConfig::KEYS,
    ClientNetConfig::KEYS,
    ControllerConfig::KEYS,
    NamesrvConfig::KEYS,
    ProxyConfig::KEYS,
    ServerConfig::KEYS,
    StoreConfig::KEYS,
    SystemConfig::KEYS,
    TierConfig::KEYS,
    TlsConfig::KEYS,
];

/// Whether any kind of server has a key of that name.
pub fn is_declared(name: &str) -> bool {
    FAMILIES.into_iter().flatten().any(|key| key.name == name)
}

/// The names of the keys that hold a secret, for any kind of server.
pub fn secret_keys() -> impl Iterator<Item = &'static str> {
    FAMILIES.into_iter().flatten().filter(|key| key.is_secret()).map(|key| key.name)
}

/// Whether the key of that name holds a secret, for any kind of server.
pub fn is_secret(key: &str) -> bool {
    secret_keys().any(|name| name == key)
}

/// Like [`is_secret`], but also for keys of RocketMQ, clients and later releases. An undeclared name is treated as a
/// secret if it contains a word such as "password".
pub fn may_be_secret(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    secret_keys().any(|key| key.eq_ignore_ascii_case(name))
        || SUSPICIOUS_WORDS.iter().any(|word| lower.contains(word)) && !is_declared(name)
}

/// Whether showing this setting would reveal a secret. An empty value or an empty JSON object reveals nothing.
pub fn reveals_secret(key: &str, value: &str) -> bool {
    is_set(value) && is_secret(key) || has_credentials(key, value)
}

/// Like [`reveals_secret`], for any name that [`may_be_secret`].
pub fn may_reveal_secret(name: &str, value: &str) -> bool {
    is_set(value) && may_be_secret(name) || has_credentials(name, value)
}

fn is_set(value: &str) -> bool {
    !matches!(value, "" | "{}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_key_that_is_named_like_a_secret_is_declared_as_one() {
        for key in FAMILIES.into_iter().flatten().filter(|key| key.kind == "text") {
            assert!(!SUSPICIOUS_WORDS.iter().any(|word| key.name.to_lowercase().contains(word)), "{}", key.name);
        }
    }

    #[test]
    fn an_undeclared_name_is_judged_by_its_words() {
        assert!(["socksProxyConfig", "objectStoreSecretKey", "password"].into_iter().all(may_be_secret));
        assert!(!["brokerName", "objectStoreBucket"].into_iter().any(may_be_secret));
    }

    #[test]
    fn only_a_secret_that_is_set_reveals_something() {
        assert!(reveals_secret("socksProxyConfig", r#"{"0.0.0.0/0":{"password":"x"}}"#));
        assert!(!reveals_secret("socksProxyConfig", "{}"));
        assert!(!reveals_secret("haSharedSecret", ""));
        assert!(!reveals_secret("brokerName", "password"));
    }
}
