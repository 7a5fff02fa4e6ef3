//! The list of name servers, and where it comes from.

use std::time::Duration;

use raptormq_config::BrokerSettings;

use super::dns::{Lookup, configured_names};

/// The current name servers. They can change at run time.
#[derive(Default)]
pub(crate) struct NameServers {
    /// `host:port`, in the order of `namesrvAddr` or of the source's response.
    pub(crate) names: Vec<String>,
    /// Where the list comes from, if not from the settings.
    pub(crate) source: Option<Source>,
}

impl NameServers {
    /// Applies the settings. A list from a source stays in use until a source provides another.
    pub(crate) fn apply_settings(&mut self, settings: &BrokerSettings) {
        self.source = Source::of(settings);
        if self.source.is_none() {
            self.names = configured_names(&settings.broker);
        }
    }
}

/// Where the list of name servers comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    AddressServer { url: String, interval: Duration },
    Dns(Lookup),
}

impl Source {
    /// The configured source, or `None` if the settings list the name servers directly.
    pub(crate) fn of(settings: &BrokerSettings) -> Option<Source> {
        let interval = Duration::from_millis(settings.broker.fetch_namesrv_addr_interval);
        let server = settings.address_server().map(|url| Source::AddressServer { url, interval });
        server.or_else(|| Lookup::of(&settings.broker).map(Source::Dns))
    }
}
