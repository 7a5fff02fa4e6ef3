//! Connects to the source cluster, which shares neither credentials nor TLS settings with the target.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::anyhow;
use raptormq_client::Client;

use crate::argv::Invocation;
use crate::tool::connection;

/// The environment variable that holds the secret for `--from-access-key`.
const SECRET_VARIABLE: &str = "RAPTORMQ_FROM_SECRET_KEY";

/// The options that select the source cluster.
#[derive(clap::Args)]
pub(super) struct SourceOptions {
    /// Address of the source's name server, or of its proxy for remoting clients
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
    /// Use this saved context for the source
    #[arg(long, value_name = "NAME", conflicts_with_all = ["from", "from_access_key", "from_tls", "from_tls_config"])]
    from_context: Option<String>,
    /// Access key for the source; the secret key is read from the environment variable RAPTORMQ_FROM_SECRET_KEY
    #[arg(long, value_name = "KEY", requires = "from")]
    from_access_key: Option<String>,
    /// Use TLS for the source, without verifying its certificate
    #[arg(long, requires = "from")]
    from_tls: bool,
    /// Use TLS for the source, with the tls.client.* keys in this file
    #[arg(long, value_name = "FILE", requires = "from")]
    from_tls_config: Option<PathBuf>,
}

impl SourceOptions {
    pub(super) fn is_given(&self) -> bool {
        self.from.is_some() || self.from_context.is_some()
    }

    /// Returns `None` if the source is the target's cluster.
    pub(super) async fn connect(&self, invocation: &Invocation) -> anyhow::Result<Option<Client>> {
        if let Some(name) = &self.from_context {
            return connection::connect_to_context(name, invocation).await.map(Some);
        }
        let Some(address) = &self.from else { return Ok(None) };

        let mut builder = Client::builder().bind_signatures().namesrv(address);
        if let Some(key) = &self.from_access_key {
            let secret = std::env::var(SECRET_VARIABLE)
                .map_err(|error| anyhow!("--from-access-key requires the secret key in {SECRET_VARIABLE}: {error}"))?;
            builder = builder.credentials(key, &secret);
        }
        let builder = raptormq_admin::connect::secure(builder, &self.tls_properties()?)
            .map_err(|reason| anyhow!("--from-tls-config: {reason}"))?;

        let connected = builder.connect().await.map_err(|error| {
            anyhow!("--from: {}; check the address, and add --from-tls if the source requires TLS", error.text())
        });
        connected.map(Some)
    }

    /// The TLS options as the `-D` options that configure the other tools.
    fn tls_properties(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let is_enabled = self.from_tls || self.from_tls_config.is_some();
        let mut properties = BTreeMap::from([("tls.enable".to_owned(), is_enabled.to_string())]);
        // An empty file, in place of the default one that a server on this machine may have.
        let file = self.from_tls_config.clone().unwrap_or_else(|| "/dev/null".into());

        // A missing file would otherwise mean that any certificate is trusted.
        std::fs::File::open(&file)
            .map_err(|error| anyhow!("--from-tls-config: cannot read {}: {error}", file.display()))?;
        properties.insert("tls.config.file".to_owned(), file.display().to_string());
        Ok(properties)
    }
}
