//! Looks up whether a key was declared with the type `Secret`.

use crate::{
    AuthConfig, BrokerConfig, ClientNetConfig, Family as _, Key, NamesrvConfig, ProxyConfig, ServerConfig, StoreConfig,
    SystemConfig, TlsConfig,
};

/// The [`Key::kind`] of a secret.
pub(crate) const KIND: &str = "secret";

const FAMILIES: [&[Key]; 9] = [
    AuthConfig::KEYS,
    BrokerConfig::KEYS,
    ClientNetConfig::KEYS,
    NamesrvConfig::KEYS,
    ProxyConfig::KEYS,
    ServerConfig::KEYS,
    StoreConfig::KEYS,
    SystemConfig::KEYS,
    TlsConfig::KEYS,
];

/// Whether the key of that name holds a secret, for any kind of server.
pub fn is_secret(key: &str) -> bool {
    FAMILIES.into_iter().flatten().any(|known| known.is_secret() && known.name == key)
}

/// Whether showing this setting would reveal a secret. An empty value or an empty JSON object reveals nothing.
pub fn reveals_secret(key: &str, value: &str) -> bool {
    !matches!(value, "" | "{}") && is_secret(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_text_key_that_is_named_like_a_secret_is_declared_as_one() {
        let words = ["password", "secret", "credential", "token"];
        for key in FAMILIES.into_iter().flatten().filter(|key| key.kind == "text") {
            assert!(!words.iter().any(|word| key.name.to_lowercase().contains(word)), "{}", key.name);
        }
    }

    #[test]
    fn only_a_secret_that_is_set_reveals_something() {
        assert!(reveals_secret("socksProxyConfig", r#"{"0.0.0.0/0":{"password":"x"}}"#));
        assert!(!reveals_secret("socksProxyConfig", "{}"));
        assert!(!reveals_secret("haSharedSecret", ""));
        assert!(!reveals_secret("brokerName", "password"));
    }
}
