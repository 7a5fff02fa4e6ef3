//! Applies the entries of a file to families of keys.

use crate::key::AnyFamily;
use crate::{ClientNetConfig, ConfigError, Entry, Properties, TlsConfig, TlsMode, unset};

/// Sets every known key and returns the unknown entries.
pub(crate) fn load<'p>(
    families: &mut [&mut dyn AnyFamily],
    properties: &'p Properties,
) -> Result<Vec<&'p Entry>, ConfigError> {
    let mut unknown = Vec::new();
    for entry in &properties.entries {
        let key = entry.key.as_str();
        let mut is_known = false;
        for family in families.iter_mut() {
            is_known |= family.set_text(key, unset::text_for_field(entry)).map_err(|value| ConfigError::Value {
                origin: properties.origin(entry),
                default: family.text_of(key).unwrap_or_default(),
                value,
            })?;
        }
        if !is_known {
            unknown.push(entry);
        }
    }
    Ok(unknown)
}

/// Enables TLS for outgoing connections if `tls.enable` is set or the server enforces TLS, unless `useTLS` is set
/// explicitly. Java: `BrokerStartup.buildBrokerController`.
pub(crate) fn derive_use_tls(tls: &TlsConfig, client: &mut ClientNetConfig, properties: &Properties) {
    let is_configured = properties.get("tls.enable").or(properties.get("tls.server.mode")).is_some();
    if is_configured && properties.get("useTLS").is_none() {
        client.use_tls = tls.enable || tls.server_mode == TlsMode::Enforcing;
    }
}
