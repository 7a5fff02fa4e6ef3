//! The value of `controllerAddr`.

use raptormq_config::host_port;

use crate::Error;

/// The maximum number of controllers, each of which gets a connection and heartbeats. Real groups have three or five.
pub(super) const CONTROLLERS_MAX: usize = 32;

/// Checks the syntax of `controllerAddr`.
pub fn check_addresses(controller_addr: &str) -> Result<(), Error> {
    parse(controller_addr).map(drop)
}

pub(super) fn parse(controller_addr: &str) -> Result<Vec<String>, Error> {
    let invalid = |reason: String| Error::Key { key: "controllerAddr", value: controller_addr.to_owned(), reason };
    let expected = "expected the controllers' host:port, separated by semicolons, such as 127.0.0.1:9878";
    let addresses: Vec<_> = controller_addr.split([';', ',']).map(str::trim).filter(|it| !it.is_empty()).collect();

    if let Some(address) = addresses.iter().find(|address| !is_address(address)) {
        return Err(invalid(format!("{address:?} is not an address; {expected}")));
    }
    if addresses.is_empty() {
        return Err(invalid(format!("enableControllerMode=true needs this key; {expected}")));
    }
    if addresses.len() > CONTROLLERS_MAX {
        return Err(invalid(format!("more than {CONTROLLERS_MAX} addresses")));
    }
    Ok(addresses.into_iter().map(str::to_owned).collect())
}

pub(super) fn is_address(text: &str) -> bool {
    let Some((host, port)) = host_port::split(text) else { return false };
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_alphanumeric() || ".-_:[]%".contains(c));
    is_host && port > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_needs_a_host_and_a_port() {
        assert_eq!(parse(" a-0.ns:9878; [::1]:9868,10.0.0.1:1;").unwrap(), ["a-0.ns:9878", "[::1]:9868", "10.0.0.1:1"]);
        for invalid in ["", ";", "a", "a:", ":1", "a:0", "a:65536", "http://a:1", "a:1 b:1", &"a:1;".repeat(33)] {
            assert!(parse(invalid).unwrap_err().to_string().starts_with("controllerAddr="), "{invalid}");
        }
    }
}
