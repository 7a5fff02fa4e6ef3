//! Decides whom a port serves. Without passwords, that is only the peers inside the server's [`Perimeter`].
//!
//! Every listener of every role asks a [`Gate`]. It passes a rejected connection to [`RejectedConnections`], where the
//! peer learns the reason in its own protocol.

mod perimeter;
mod rejected;

use std::net::IpAddr;

pub use self::perimeter::Perimeter;
pub(crate) use self::rejected::TIMEOUT as REJECTION_TIMEOUT;
pub use self::rejected::{RejectedConnections, reject_requests};

/// The rule for one port. The default one has no passwords, and serves private networks and this machine.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    /// The peers that need no password, and that may send a PROXY header.
    pub perimeter: Perimeter,
    /// Whether the port authenticates its peers.
    pub passwords: Passwords,
}

/// Whether a port authenticates its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Passwords {
    /// It does, by passwords or by client certificates.
    On,
    /// It would with this setting.
    Off(&'static str),
    /// No setting makes it do so.
    #[default]
    Unsupported,
}

/// A peer that is not served.
#[derive(Clone, Debug)]
pub struct Rejection {
    perimeter: Perimeter,
    from: (IpAddr, IpAddr),
    reason: Reason,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Reason {
    #[error(
        "permission denied: {0} is not in a private network, and this server has no passwords; turn them on with {1}, \
         or add the address to allowedNetworks in the server's configuration"
    )]
    PasswordsOff(IpAddr, &'static str),
    #[error(
        "permission denied: {0} is not in a private network, and this port never asks for passwords; add the address \
         to allowedNetworks in the server's configuration"
    )]
    PasswordsUnsupported(IpAddr),
    #[error(
        "permission denied: {0} sent a PROXY header, but is not in a private network; if it is your load balancer, add \
         the address to allowedNetworks in the server's configuration"
    )]
    ProxyHeader(IpAddr),
}

impl Passwords {
    /// [`Passwords::On`] if `is_on`. Otherwise rejections recommend `setting`.
    pub fn new(is_on: bool, setting: &'static str) -> Passwords {
        if is_on { Passwords::On } else { Passwords::Off(setting) }
    }
}

impl Gate {
    /// Checks the other end of a socket, and the client that its PROXY header names. Without a header, both are the
    /// same.
    ///
    /// # Errors
    /// The header is not accepted, or the port has no passwords and one of the addresses is outside the perimeter.
    pub fn check(&self, from @ (peer, client): (IpAddr, IpAddr)) -> Result<(), Rejection> {
        self.check_proxy_header(from)?;

        let reason = match self.passwords {
            Passwords::On => return Ok(()),
            Passwords::Off(setting) => Reason::PasswordsOff(client.to_canonical(), setting),
            Passwords::Unsupported => Reason::PasswordsUnsupported(client.to_canonical()),
        };
        // A peer that differs from the client has passed above.
        if self.perimeter.contains(client) {
            return Ok(());
        }
        Err(Rejection { perimeter: self.perimeter.clone(), from: (peer, client), reason })
    }

    /// The part of [`Gate::check`] that applies with passwords too.
    ///
    /// # Errors
    /// A peer outside the perimeter claims another address.
    pub fn check_proxy_header(&self, from @ (peer, client): (IpAddr, IpAddr)) -> Result<(), Rejection> {
        if peer == client || self.perimeter.contains(peer) {
            return Ok(());
        }
        Err(Rejection { perimeter: self.perimeter.clone(), from, reason: Reason::ProxyHeader(peer.to_canonical()) })
    }

    /// [`Gate::check`] for a protocol that has neither a PROXY header nor errors. Logs a rejection.
    pub fn admits(&self, peer: IpAddr) -> bool {
        self.check((peer, peer)).inspect_err(|rejection| drop(rejection.report())).is_ok()
    }
}

impl Rejection {
    /// Logs the rejection, within the limits of a [`RejectionLog`](crate::RejectionLog), and returns the text for the
    /// peer.
    #[cold]
    pub fn report(&self) -> String {
        self.perimeter.log().record(self.from, None, "any", self.reason);
        self.reason.to_string()
    }
}

#[cfg(test)]
mod tests {
    use raptormq_config::{Networks, Value as _};

    use super::*;

    #[test]
    fn both_addresses_must_pass_and_only_insiders_may_send_a_header() {
        let perimeter = Perimeter::new(Networks::read("198.51.100.0/24").unwrap(), &["2001:db8::5".to_owned()]);
        let no_passwords = "203.0.113.7 is not in a private network, and this server has no passwords; turn them on with \
                            someKey, or add the address to allowedNetworks";
        let header = "203.0.113.7 sent a PROXY header";
        for (peer, client, without_passwords, with_passwords) in [
            ("10.0.0.1", "10.0.0.1", None, None),
            ("::ffff:198.51.100.9", "::ffff:198.51.100.9", None, None),
            ("2001:db8::5", "2001:db8::5", None, None),
            ("198.51.100.9", "fd00::1", None, None),
            ("::ffff:203.0.113.7", "::ffff:203.0.113.7", Some(no_passwords), None),
            ("10.0.0.1", "203.0.113.7", Some(no_passwords), None),
            ("203.0.113.7", "10.0.0.1", Some(header), Some(header)),
        ] {
            for (is_on, expected) in [(false, without_passwords), (true, with_passwords)] {
                let gate = Gate { perimeter: perimeter.clone(), passwords: Passwords::new(is_on, "someKey") };
                let text = gate.check((peer.parse().unwrap(), client.parse().unwrap())).err().map(|it| it.report());
                assert_eq!(text.is_some(), expected.is_some(), "{peer} {client} {is_on}");
                assert!(text.unwrap_or_default().contains(expected.unwrap_or_default()), "{peer} {client} {is_on}");
            }
        }
    }
}
