//! The metric for the end of a server's TLS certificates, shared by the broker, the proxy and the controller.

use raptormq_remoting::{Expiries, Expiry};

use crate::{Metric, Snapshot};

const EXPIRY: Metric = Metric::gauge(
    "raptormq_certificate_expiry_timestamp_seconds",
    "When the TLS certificate that is in use expires, as Unix time.",
);

/// Writes one series for each configured certificate file. Reads the files that the server reloads.
pub fn collect_certificates(certificates: &Expiries, snapshot: &mut Snapshot) {
    for Expiry { key, not_after, .. } in certificates.current() {
        snapshot.add(EXPIRY, &[("key", key)], not_after.as_secs_f64());
    }
}
