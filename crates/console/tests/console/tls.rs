//! The console's own certificate, and that of its identity provider.

use std::path::Path;

use pem::Pem;
use raptormq_testkit::{Cluster, until};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::json;

use crate::support::TestConsole;

/// Writes a key and a certificate that is marked as an authority, as `openssl req -x509` does.
fn write_self_signed(file: &Path) {
    let key = KeyPair::generate().unwrap();
    let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = Pem::new("CERTIFICATE", parameters.self_signed(&key).unwrap().der().to_vec());
    std::fs::write(file, format!("{certificate}{}", Pem::new("PRIVATE KEY", key.serialize_der()))).unwrap();
}

/// One console is the other's identity provider. It has no discovery document, so a status proves the handshake.
#[tokio::test]
async fn a_renewed_self_signed_certificate_is_served_and_trusted() {
    let cluster = Cluster::start().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let served = directory.path().join("served.pem");
    let renewed = directory.path().join("renewed.pem");
    write_self_signed(&served);
    write_self_signed(&renewed);
    let server = TestConsole::start(&cluster, |options| options.certificate = Some(served.clone()));
    let client = TestConsole::start(&cluster, |options| {
        for (key, value) in [
            ("issuer", server.console.url()),
            ("caFile", renewed.to_str().unwrap()),
            ("clientId", "console"),
            ("clientSecret", "hush"),
            ("redirectUri", "http://127.0.0.1/"),
            ("adminGroups", "admins"),
        ] {
            assert!(options.set(&format!("rocketmq.config.oidc.{key}"), value).unwrap());
        }
    });
    let discover = async || client.caller().post("sso/start", json!({})).await.to_string();
    let error = discover().await;
    assert!(error.contains("invalid peer certificate"), "{error}");

    std::fs::rename(&renewed, &served).unwrap();
    until("the renewed certificate is served", async || discover().await.contains("HTTP status")).await;
}
