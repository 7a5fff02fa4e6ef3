//! Starts a proxy on dedicated threads, and stops it.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use raptormq_auth::{AccessControl, Authority, Credentials, PlainAcl};
use raptormq_config::{ConfigError, MetricCollectorMode, ProxySettings, TERMINAL};
use raptormq_metrics::{Exporter, Source};
use raptormq_remoting::StartError::{Thread, Tls};
use raptormq_remoting::task;
use raptormq_remoting::{Acceptor, ClientOptions, ClientTls, Gate, Inbound, Passwords, Perimeter};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic_health::server::HealthReporter;

use crate::access::{Access, Checks};
use crate::brokers::own_cluster::OwnCluster;
use crate::brokers::{Brokers, BrokersOptions, CacheLimits, LocalBroker};
use crate::connection::Memory;
use crate::health::{self, Readiness};
use crate::ports::{Port, Ports, Services};
use crate::remoting::{self, RequestLimits};
use crate::{Proxy, auto_create, consume, local_proxies, session, trace};

/// How often the address server is polled, normally and after a failure.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(120);
const ADDRESS_RETRY: Duration = Duration::from_secs(10);
/// How long clients have to act on the reconnect command before GOAWAY, and on GOAWAY before their long polls end.
const RECONNECT_TIME: Duration = Duration::from_millis(500);
const GOAWAY_TIME: Duration = Duration::from_millis(100);

/// The broker that runs in the same process as the proxy, in local mode.
pub struct Local {
    /// How to reach the broker.
    pub broker: LocalBroker,
    /// The broker's access control.
    pub access: Arc<AccessControl>,
}

/// The reason why a proxy failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Cluster mode without a name server. The message begins with RocketMQ's text.
    #[error(
        "The configuration item NamesrvAddr is not configured; use -n HOST:9876, or set namesrvAddr or NAMESRV_ADDR"
    )]
    NoNameServer,
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The value of a key, or the file or address that it refers to, is unusable.
    #[error("{key}: {reason}")]
    Setting {
        /// The configuration key.
        key: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// Opening a port, starting a thread or loading a certificate failed.
    #[error(transparent)]
    Server(#[from] raptormq_remoting::StartError),
    /// The metrics exporter failed to start.
    #[error(transparent)]
    Metrics(#[from] raptormq_metrics::StartError),
}

impl StartError {
    pub(crate) fn setting(key: &'static str, reason: impl ToString) -> StartError {
        StartError::Setting { key, reason: reason.to_string() }
    }
}

/// A running proxy. Dropping it [stops](RunningProxy::stop) it.
pub struct RunningProxy {
    grpc: Option<SocketAddr>,
    remoting: Option<SocketAddr>,
    readiness: Arc<Readiness>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

/// Opens both ports and starts serving. Name servers and brokers need not be running yet.
///
/// # Errors
/// Fails if the settings are invalid, or a port, thread or certificate is unavailable. No port stays open.
pub fn start(settings: ProxySettings, local: Option<Local>) -> Result<RunningProxy, StartError> {
    if local.is_none() && settings.name_servers()?.is_empty() && settings.address_server().is_none() {
        return Err(StartError::NoNameServer);
    }
    let listeners =
        vec![(Port::Grpc, Port::Grpc.listen(&settings)?), (Port::Remoting, Port::Remoting.listen(&settings)?)];
    start_on(listeners, settings, local)
}

/// Like [`start`], but on ports that the caller has opened with [`Port::listen`].
///
/// # Errors
/// Fails if the settings are invalid, or a thread or certificate is unavailable. No port stays open.
pub fn start_on(
    listeners: Vec<(Port, TcpListener)>,
    mut settings: ProxySettings,
    local: Option<Local>,
) -> Result<RunningProxy, StartError> {
    let address = |wanted| listeners.iter().find(|(port, _)| *port == wanted)?.1.local_addr().ok();
    let (grpc, remoting) = (address(Port::Grpc), address(Port::Remoting));
    settings.proxy.grpc_server_port = grpc.or(remoting).map_or(0, |address| address.port());
    settings.proxy.remoting_listen_port = remoting.map_or(0, |address| address.port());
    if settings.proxy.metric_collector_mode == MetricCollectorMode::Proxy {
        tracing::warn!(
            target: TERMINAL,
            "metricCollectorMode=proxy is read as off, because a proxy does not collect the metrics of its clients; to \
             collect them, set it to on, and metricCollectorAddress to an OTLP collector"
        );
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(settings.server.io_threads as usize)
        .thread_name("proxy-grpc")
        .enable_all()
        .build()
        .map_err(Thread)?;
    let ((stop, stopped), (started_sender, started)) = (oneshot::channel(), mpsc::sync_channel(1));
    let run = async move {
        // Sending cannot fail, because the caller is waiting for the result.
        match Serving::start(listeners, &settings, local).await {
            Ok(serving) => {
                drop(started_sender.send(Ok(serving.readiness.clone())));
                stopped.await.unwrap_or_default();
                serving.stop().await;
            }
            Err(error) => drop(started_sender.send(Err(error))),
        }
    };
    let thread = std::thread::Builder::new().name("proxy".to_owned()).spawn(move || {
        runtime.block_on(run);
        // Only a DNS lookup can take this long.
        runtime.shutdown_timeout(Duration::from_secs(1));
    });
    let thread = thread.map_err(Thread)?;
    let readiness = started.recv().map_err(|ended| Thread(std::io::Error::other(ended)))??;
    Ok(RunningProxy { grpc, remoting, readiness, thread: Some((stop, thread)) })
}

impl RunningProxy {
    /// The local address of the gRPC port.
    pub fn grpc_address(&self) -> Option<SocketAddr> {
        self.grpc
    }

    /// The local address of the remoting port.
    pub fn remoting_address(&self) -> Option<SocketAddr> {
        self.remoting
    }

    /// The reason why the proxy cannot serve clients right now, or `None` if it is ready.
    pub fn obstacle(&self) -> Option<String> {
        self.readiness.obstacle()
    }

    /// The proxy's metrics and health checks, for the exporter of the broker in the same process.
    pub fn metrics(&self) -> Arc<dyn Source> {
        self.readiness.clone()
    }

    /// Closes the ports, tells gRPC clients to reconnect, and blocks until open calls have finished or
    /// `grpcShutdownTimeSeconds` have passed.
    pub fn stop(self) {}
}

impl Drop for RunningProxy {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.thread.take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the proxy panicked");
        }
    }
}

/// The parts that must be stopped in order. All other tasks end with the runtime.
struct Serving {
    ports: Arc<Ports>,
    limits: Arc<RequestLimits>,
    readiness: Arc<Readiness>,
    /// The tasks that accept connections and report readiness.
    accept_tasks: JoinSet<()>,
    renewal_task: tokio::task::JoinHandle<()>,
    _exporter: Option<Exporter>,
}

impl Serving {
    async fn start(
        listeners: Vec<(Port, TcpListener)>,
        settings: &ProxySettings,
        local: Option<Local>,
    ) -> Result<Serving, StartError> {
        let perimeter = Perimeter::of(&settings.server, settings.environment(), &settings.named_hosts());
        let passwords = Passwords::new(settings.tls.authenticates_clients(), "authenticationEnabled at its brokers");
        let gate = Gate { perimeter: perimeter.clone(), passwords };
        let exporter = if local.is_none() { exporter(settings, perimeter.clone())? } else { None };
        let (inbound, from_brokers) = session::inbound();
        let proxy = Arc::new(context(settings, local, inbound, gate.clone())?);
        let reporter = HealthReporter::new();
        let limits = Arc::new(RequestLimits::new(settings));
        let acceptor = acceptor(settings)?;
        let services = Services::new(proxy.clone(), settings, reporter.clone());
        let remoting = remoting::server(proxy.clone(), limits.clone(), &settings.server, perimeter)?;
        let ports = Arc::new(Ports::new(acceptor, gate, services, remoting, settings.server.connections_max as usize));
        let readiness = Arc::new(Readiness::new(&ports, reporter, settings).await);
        if let Some(url) = settings.address_server() {
            task::spawn(follow_address_server(proxy.brokers.clone(), url));
        }
        task::spawn(proxy.brokers.clone().watch_masters());
        task::spawn(proxy.memory.clone().watch());
        task::spawn(session::run(proxy.clone(), from_brokers));
        task::spawn(local_proxies::run(proxy.clone(), settings.ports_tls()));
        let renewal_task = task::spawn(consume::renew(proxy.clone()));
        if proxy.config.grpc_auto_create_topic_enable {
            task::spawn(auto_create::run(proxy.clone()));
        }
        if proxy.config.grpc_msg_trace_enable {
            task::spawn(trace::run(proxy.clone()));
        }
        task::spawn(async move { proxy.access.refresh().await });
        let mut accept_tasks = JoinSet::new();
        accept_tasks.spawn(readiness.clone().follow());
        for (port, listener) in listeners {
            accept_tasks
                .spawn(ports.clone().accept(tokio::net::TcpListener::from_std(listener).map_err(Thread)?, port));
        }
        exporter.iter().for_each(|exporter| exporter.add(readiness.clone()));
        Ok(Serving { ports, limits, readiness, accept_tasks, renewal_task, _exporter: exporter })
    }

    async fn stop(mut self) {
        let proxy = &self.ports.proxy;
        self.accept_tasks.shutdown().await;
        self.readiness.stop().await;
        let seconds = proxy.config.grpc_shutdown_time_seconds;
        let began = Instant::now();
        if timeout(Duration::from_secs(seconds), self.drain()).await.is_err() {
            tracing::warn!(
                seconds,
                "shutdown timed out, aborting the open calls; grpcShutdownTimeSeconds sets the timeout"
            );
        }
        // In case the timeout has cut the drain short.
        proxy.consumers.close();
        consume::release_all(proxy).await;
        proxy.sessions.close();
        self.ports.close().await;
        trace::finish(proxy).await;
        // Last, because older remoting clients fail from here until their connections close.
        let left = Duration::from_secs(seconds).saturating_sub(began.elapsed());
        timeout(left, self.limits.drain()).await.unwrap_or_default();
        proxy.brokers.close();
        self.ports.remoting.shutdown().await;
    }

    /// Moves the clients away, and waits for their open calls. Everything is served until GOAWAY. Long polls and streams
    /// end only after it, so that clients repeat them on a new connection.
    async fn drain(&self) {
        let proxy @ Proxy { config, sessions, consumers, .. } = &*self.ports.proxy;
        // Only this proxy can take the ack of a message that it has renewed. Those that are left are released later.
        let half = Duration::from_secs(config.grpc_shutdown_time_seconds) / 2;
        timeout(half, consume::wait_for_renewed(proxy)).await.unwrap_or_default();
        self.renewal_task.abort();
        sessions.ask_to_reconnect();
        self.ports.wait_for_departures(RECONNECT_TIME).await;
        let end_polls = async {
            self.ports.wait_for_departures(GOAWAY_TIME).await;
            sessions.close();
            consumers.close();
        };
        self.limits.ask_to_reconnect();
        tokio::join!(self.ports.drain(), end_polls);
    }
}

/// Incomplete metrics settings do not stop the proxy, because they do not stop RocketMQ's.
fn exporter(settings: &ProxySettings, perimeter: Perimeter) -> Result<Option<Exporter>, StartError> {
    match Exporter::start(raptormq_metrics::Options { perimeter, ..health::exporter_options(&settings.proxy) }) {
        Err(error @ raptormq_metrics::StartError::Key { .. }) => {
            tracing::warn!(target: TERMINAL, "the proxy runs without metrics and health checks: {error}");
            Ok(None)
        }
        result => Ok(Some(result?)),
    }
}

fn context(
    settings: &ProxySettings,
    local: Option<Local>,
    inbound: Arc<dyn Inbound>,
    gate: Gate,
) -> Result<Proxy, StartError> {
    let config = &settings.proxy;
    let mut options = brokers_options(settings)?;
    if config.grpc_advertise_local_proxies
        && options.credentials.is_none()
        && let Some(local) = &local
        && !matches!(local.access.authority(), Authority::Open)
    {
        options.confined_to = Some(local.broker.name.clone());
    }

    let (local, broker_access) = local.map(|local| (local.broker, local.access)).unzip();
    let brokers = Brokers::new(BrokersOptions { local, ..options }, inbound);
    let home = &settings.environment().rocketmq_home;
    let plain = config.enable_acl.then(|| PlainAcl::open(home.as_ref(), "conf/plain_acl.yml".as_ref(), 0));
    let plain = plain.transpose().map_err(|error| StartError::setting("enableACL", error))?;
    settings.auth.check()?;
    let own = Checks { auth: settings.auth.clone(), honors_exemptions: !settings.is_authorization_set, plain, gate };
    let access = match broker_access {
        Some(broker_access) => Access::local(broker_access, own),
        None => Access::cluster(Arc::new(OwnCluster::new(brokers.clone(), &config.rocketmq_cluster_name)), own),
    };
    Ok(Proxy::new(settings, brokers, access))
}

fn brokers_options(settings: &ProxySettings) -> Result<BrokersOptions, StartError> {
    let config = &settings.proxy;
    let cache = |refresh_seconds, expiry_seconds, entries_max: u32| CacheLimits {
        refresh: Duration::from_secs(refresh_seconds),
        expiry: Duration::from_secs(expiry_seconds),
        entries_max: entries_max as usize,
    };
    Ok(BrokersOptions {
        name_servers: settings.name_servers()?,
        local: None,
        confined_to: None,
        client: ClientOptions {
            tls: ClientTls::of(&settings.client, &settings.tls).map_err(Tls)?,
            frame_bytes_max: settings.server.frame_bytes_max as usize,
            // The requests that wait for a broker are in the proxy's budgets, so one connection must take all of them.
            outbox_bytes_max: Memory::total_bytes(settings),
            ..ClientOptions::from(&settings.client)
        },
        read_bytes_max: settings.server.unfinished_bytes_max / 4,
        credentials: Credentials::inner(&settings.auth)
            .map_err(|reason| StartError::setting("innerClientAuthenticationCredentials", reason))?,
        routes: cache(
            config.topic_route_service_cache_refresh_seconds,
            config.topic_route_service_cache_expired_seconds,
            config.topic_route_service_cache_max_num,
        ),
        topics: cache(
            config.topic_config_cache_refresh_seconds,
            config.topic_config_cache_expired_seconds,
            config.topic_config_cache_max_num,
        ),
        groups: cache(
            config.subscription_group_config_cache_refresh_seconds,
            config.subscription_group_config_cache_expired_seconds,
            config.subscription_group_config_cache_max_num,
        ),
    })
}

/// Creates the TLS acceptor. Errors name the proxy's keys, since those are what the user has set.
fn acceptor(settings: &ProxySettings) -> Result<Acceptor, StartError> {
    Acceptor::new(&settings.ports_tls()).map_err(|error| match error {
        Tls(error) if !settings.proxy.tls_test_mode_enable => {
            let reason = error.to_string().replace("tls.server.cert", "tlsCert").replace("tls.server.key", "tlsKey");
            StartError::setting("tlsTestModeEnable=false", reason)
        }
        error => error.into(),
    })
}

async fn follow_address_server(brokers: Brokers, url: String) {
    loop {
        let result = raptormq_remoting::query_address_server(&url).await.map(|named| brokers.set_name_servers(named));
        let result = result.inspect_err(
            |error| tracing::warn!(%error, "cannot query the address server; keeping the current name servers"),
        );
        tokio::time::sleep(if result.is_ok() { ADDRESS_INTERVAL } else { ADDRESS_RETRY }).await;
    }
}
