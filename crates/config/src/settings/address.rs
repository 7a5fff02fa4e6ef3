//! The addresses of name servers and controllers, and the URL of the address server.

use crate::{ConfigError, host_port};

/// The default port of an address server.
const ADDRESS_SERVER_PORT: &str = ":8080";

/// Normalizes a possibly empty list of host:port so that semicolons separate its entries.
///
/// # Errors
/// An entry is not host:port. The message is RocketMQ's.
pub(crate) fn read_namesrv_addr(text: &str) -> Result<String, ConfigError> {
    read_addresses(text).ok_or_else(|| ConfigError::NamesrvAddr(text.into()))
}

/// Like [`read_namesrv_addr`], for `controllerAddr` in controller mode, which must not be empty.
pub(super) fn read_controller_addr(text: &str) -> Result<String, ConfigError> {
    read_addresses(text).filter(|list| !list.is_empty()).ok_or_else(|| ConfigError::Refused {
        key: format!("controllerAddr={text}"),
        reason: "enableControllerMode=true needs the controllers as host:port, separated by semicolons, such as \
                 127.0.0.1:9878; set this key",
    })
}

fn read_addresses(text: &str) -> Option<String> {
    let is_address = |one: &str| host_port::split(one).is_some_and(|(host, _)| !host.is_empty());
    let list = crate::normalize::list(text, ";");
    list.split_terminator(';').all(is_address).then_some(list)
}

/// The URL from which an address server serves the name server list. As in RocketMQ, a domain with a colon gets no
/// default port.
pub fn address_server_url(domain: &str, sub_group: &str) -> String {
    let port = if domain.contains(':') { "" } else { ADDRESS_SERVER_PORT };
    format!("http://{domain}{port}/rocketmq/{sub_group}")
}
