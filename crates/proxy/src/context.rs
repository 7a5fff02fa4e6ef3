//! The state that all calls of one proxy share.

use std::sync::Arc;
use std::time::SystemTime;

use raptormq_config::{ProxyConfig, ProxySettings};

use crate::access::Access;
use crate::auto_create::AutoCreate;
use crate::brokers::Brokers;
use crate::connection::Memory;
use crate::consume::Consumers;
use crate::lite;
use crate::local_proxies::LocalProxies;
use crate::session::Sessions;
use crate::trace::Tracer;

/// Fully initialized at startup. Handlers are free functions that take it as their first parameter.
pub(crate) struct Proxy {
    pub(crate) config: ProxyConfig,
    pub(crate) brokers: Brokers,
    pub(crate) access: Access,
    pub(crate) memory: Arc<Memory>,
    pub(crate) sessions: Sessions,
    pub(crate) consumers: Consumers,
    pub(crate) auto_create: AutoCreate,
    pub(crate) lite_limits: lite::Limits,
    pub(crate) local_proxies: LocalProxies,
    pub(crate) tracer: Tracer,
}

impl Proxy {
    pub(crate) fn new(settings: &ProxySettings, brokers: Brokers, access: Access) -> Proxy {
        let (config, memory) = (settings.proxy.clone(), Memory::new(settings));
        let (sessions, auto_create) = (Sessions::new(&config), AutoCreate::new(&config));
        let lite_limits = lite::Limits::new(&config);
        let consumers = Consumers::new();
        let local_proxies = LocalProxies::default();
        let tracer = Tracer::default();
        Proxy { sessions, consumers, auto_create, lite_limits, local_proxies, tracer, config, brokers, access, memory }
    }
}

/// The wall clock, for times that clients and brokers see.
pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
}
