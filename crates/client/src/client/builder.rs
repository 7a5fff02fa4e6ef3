//! Client configuration and connection.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raptormq_auth::Credentials;
use raptormq_protocol::message::id::UniqueIdGenerator;
use raptormq_remoting::task;
use raptormq_remoting::{ClientOptions, ClientTls, Signer};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::heartbeat::Registrations;
use super::notices::Notices;
use super::signing::Signing;
use super::{Client, Shared, Wakeups, address, maintenance, random_number};
use crate::clock;
use crate::error::Result;
use crate::name_server::{self, NAMESRV_VARIABLE, NameServers};
use crate::registry::Registry;
use crate::route::Routes;

/// The instance name in the path of the broadcast offsets directory, if the application sets none.
const DEFAULT_INSTANCE: &str = "DEFAULT";

/// Configures a [`Client`]. Created by [`Client::builder`].
#[derive(Clone, Debug, Default)]
pub struct ClientBuilder {
    name_servers: Option<String>,
    instance_name: Option<String>,
    unit_name: Option<String>,
    lazy: bool,
    tls: Option<ClientTls>,
    credentials: Option<Credentials>,
    binds_signatures: bool,
    awaits_lookups: bool,
    namespace: Option<String>,
    namespace_v2: Option<String>,
    vip_channel: bool,
    address_server: Option<String>,
    heartbeat_v2: bool,
}

impl ClientBuilder {
    /// Sets the name servers, as `host:port` separated by `;` or `,`. Defaults to the environment variable
    /// `NAMESRV_ADDR`.
    pub fn namesrv(mut self, addresses: impl Into<String>) -> ClientBuilder {
        self.name_servers = Some(addresses.into());
        self
    }

    /// Fetches the name servers from an HTTP URL that returns `host:port;host:port`.
    ///
    /// The list is fetched at startup and every two minutes, so name servers can be moved. This takes precedence over
    /// [`ClientBuilder::namesrv`] and the environment.
    #[doc(alias = "rocketmq.namesrv.domain")]
    pub fn address_server(mut self, url: impl Into<String>) -> ClientBuilder {
        self.address_server = Some(url.into());
        self
    }

    /// Omits unchanged subscriptions from heartbeats to brokers that support this (RocketMQ 5.1 and later). This
    /// reduces traffic for clients with many subscriptions.
    #[doc(alias = "setUseHeartbeatV2")]
    pub fn heartbeat_v2(mut self) -> ClientBuilder {
        self.heartbeat_v2 = true;
        self
    }

    /// Sets a fixed instance name instead of generating one at each start. It must be unique on this machine, because
    /// brokers identify clients by address and instance name.
    #[doc(alias = "setInstanceName")]
    pub fn instance_name(mut self, name: impl Into<String>) -> ClientBuilder {
        self.instance_name = Some(name.into());
        self
    }

    /// Sets the unit (site) of a multi-site deployment that this client belongs to. It becomes part of the client id.
    #[doc(alias = "setUnitName")]
    pub fn unit_name(mut self, name: impl Into<String>) -> ClientBuilder {
        self.unit_name = Some(name.into());
        self
    }

    /// Puts all topics and groups of this client in a namespace. Brokers see `namespace%name`, and the application uses
    /// the plain names.
    ///
    /// By default, a name server host of the form `MQ_INST_….domain` determines the namespace.
    #[doc(alias = "setNamespace")]
    pub fn namespace(mut self, namespace: impl Into<String>) -> ClientBuilder {
        self.namespace = Some(namespace.into());
        self
    }

    /// Sends the namespace as a field of each request instead of prefixing names. Requires a server or proxy that
    /// supports this (RocketMQ 5.2 and later).
    #[doc(alias = "setNamespaceV2")]
    pub fn namespace_v2(mut self, namespace: impl Into<String>) -> ClientBuilder {
        self.namespace_v2 = Some(namespace.into());
        self
    }

    /// Sends messages to the brokers' VIP port (`listenPort` − 2), where they do not compete with pulls.
    #[doc(alias = "setVipChannelEnabled")]
    pub fn vip_channel(mut self) -> ClientBuilder {
        self.vip_channel = true;
        self
    }

    /// Encrypts all connections. [`ClientTls::trusting`] verifies servers against the certificates in a file,
    /// [`ClientTls::insecure`] accepts any server, and [`ClientTls::new`] uses RocketMQ's `tls.client.*` keys.
    #[doc(alias = "setUseTLS")]
    pub fn tls(mut self, tls: ClientTls) -> ClientBuilder {
        self.tls = Some(tls);
        self
    }

    /// Signs all requests with these credentials, for brokers with access control.
    #[doc(alias = "AclClientRPCHook")]
    pub fn credentials(mut self, access_key: impl Into<String>, secret_key: &str) -> ClientBuilder {
        self.credentials = Some(Credentials::new(access_key, secret_key));
        self
    }

    /// Binds each signature to its request code and target broker, so that a recipient cannot reuse it for another
    /// request to a RaptorMQ server. This costs one extra hash per request. [`Client::admin`] also enables it.
    pub fn bind_signatures(mut self) -> ClientBuilder {
        self.binds_signatures = true;
        self
    }

    /// Starts timeouts only when host names are resolved. For tools, which have no later attempt that a slow lookup
    /// could serve.
    #[doc(hidden)]
    pub fn await_lookups(mut self) -> ClientBuilder {
        self.awaits_lookups = true;
        self
    }

    /// Defers contacting a name server until one is needed. A missing name server address is also reported only then.
    pub fn lazy(mut self) -> ClientBuilder {
        self.lazy = true;
        self
    }

    /// Connects to the cluster.
    ///
    /// # Errors
    ///
    /// [`Unreachable`](crate::ErrorKind::Unreachable) if no name server can be reached, unless the client is
    /// [`lazy`](ClientBuilder::lazy).
    pub async fn connect(self) -> Result<Client> {
        self.connecting().await
    }

    /// Boxes the future, so that the client is compiled once in this crate and not again in every application.
    fn connecting(self) -> BoxFuture<'static, Result<Client>> {
        Box::pin(self.open())
    }

    async fn open(self) -> Result<Client> {
        let text = match self.name_servers {
            Some(text) => text,
            None => std::env::var(NAMESRV_VARIABLE).unwrap_or_default(),
        };
        let mut name_servers = match &self.address_server {
            Some(url) => NameServers::of_address_server(url).await?,
            None => NameServers::parse(&text)?,
        };
        if !self.lazy {
            name_servers.required()?;
        }
        let addresses = address::all();
        let ip = address::choose(&addresses);
        let others = addresses.iter().map(|address| address.ip).filter(|other| *other != ip);
        let stable_name = self.instance_name.as_deref().unwrap_or(DEFAULT_INSTANCE);
        let stable_ids = std::iter::once(ip).chain(others).map(|ip| format!("{ip}@{stable_name}")).collect();
        let instance = self.instance_name.clone().unwrap_or_else(new_instance_name);
        let registry = Arc::new(Registry::default());
        let registrations = Arc::<Registrations>::default();
        let wakeups = Arc::<Wakeups>::default();
        let inbound = Arc::new(Notices {
            registry: registry.clone(),
            registrations: registrations.clone(),
            wakeups: wakeups.clone(),
        });
        let (closed, _) = watch::channel(false);
        let signs = self.credentials.is_some() || self.namespace_v2.is_some();
        let signing = signs.then(|| Arc::new(Signing::new(self.credentials, self.namespace_v2, self.vip_channel)));
        if self.binds_signatures {
            signing.iter().for_each(|signing| signing.bind());
        }
        name_servers.signing = signing.clone();
        let signer = signing.map(|signing| signing as Arc<dyn Signer>);
        let unit = self.unit_name.map(|unit| format!("@{unit}")).unwrap_or_default();
        let namespace = self.namespace.or_else(|| name_server::namespace_of(&text)).filter(|name| !name.is_empty());
        let options =
            ClientOptions { tls: self.tls, signer, awaits_lookups: self.awaits_lookups, ..ClientOptions::default() };
        let shared = Arc::new(Shared {
            id: format!("{ip}@{instance}{unit}"),
            stable_ids,
            name_servers,
            remoting: raptormq_remoting::Client::new(options, inbound),
            receiver_lookup: tokio::sync::OnceCell::new(),
            routes: Routes::default(),
            route_lookup: tokio::sync::Mutex::default(),
            registry,
            unique_ids: UniqueIdGenerator::new(ip, std::process::id(), random_number(), clock::month_of),
            registrations,
            hung: Mutex::default(),
            all_masters: Mutex::default(),
            wakeups,
            closed,
            runtime: Handle::current(),
            namespace,
            vip_channel: self.vip_channel,
            heartbeat_v2: self.heartbeat_v2,
        });
        if !self.lazy {
            shared.name_servers.ping(&shared.remoting).await?;
        }
        task::spawn(maintenance::run(Arc::downgrade(&shared), shared.wakeups.clone(), shared.closed.subscribe()));
        Ok(Client { shared })
    }
}

/// Generates `pid#nanoseconds`, like the Java client.
fn new_instance_name() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}#{}", std::process::id(), since.as_nanos())
}
