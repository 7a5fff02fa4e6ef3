//! Declares, loads, prints and updates configuration keys. This crate is an internal part of the RaptorMQ server and is
//! not meant for applications.
//!
//! A key is one entry of a `config!` block: Rust field, type, RocketMQ's name, default, flags and a doc sentence.
//! The struct, its defaults, the parser, the printer and `docs/reference/config.md` all come from that entry.
//!
//! A process loads its file into [`BrokerSettings`], [`NamesrvSettings`] or [`ProxySettings`]. Each family of keys has
//! one module: [`BrokerConfig`], [`StoreConfig`], [`NamesrvConfig`], [`ServerConfig`], [`ClientNetConfig`],
//! [`TierConfig`], [`TlsConfig`] and [`AuthConfig`]. [`Properties`] reads and edits `java.util.Properties` files. [`text`] decodes
//! hand-edited files, and [`mod@file`] rewrites them.
//!
//! Nearly every crate depends on this one, so it also has the small mechanisms that they share: `backoff`, `host_port`
//! and `replacement`.
#![forbid(unsafe_code)]

mod auth;
pub mod backoff;
mod broker;
mod changes;
mod client_net;
mod controller;
mod deletion;
mod environment;
mod error;
pub mod file;
mod file_sizes;
pub mod host_port;
mod key;
mod lenient;
mod limits;
mod literal;
mod macros;
mod memory;
mod namesrv;
mod networks;
mod no_effect;
mod normalize;
pub mod private;
mod properties;
mod proxy;
mod rate_limits;
pub mod replacement;
mod secret;
mod server;
mod settings;
mod store;
mod system;
pub mod text;
mod tier;
mod tls;
mod unit;
mod unset;
mod value;

pub use auth::AUTHORIZATION_WITH_EXEMPTIONS;
pub use auth::AuthConfig;
pub use broker::BrokerConfig;
pub use changes::{LOCAL_REFRESH_SECONDS_MAX, NO_EFFECT, adjustment_notices, broker_key, is_same_value, plain_value};
pub use client_net::ClientNetConfig;
pub use controller::ControllerConfig;
pub use environment::Environment;
pub use error::{BadValue, ConfigError};
pub use key::{Family, Flags, Key};
pub use limits::Limit;
pub use limits::dependent::{DLEDGER_HEARTBEAT_MS, DLEDGER_HOUSEKEEPING_MS};
pub use memory::MemoryLimit;
pub use namesrv::NamesrvConfig;
pub use networks::{Networks, is_private};
pub use properties::{Entry, Properties};
pub use proxy::{MetricCollectorMode, ProxyConfig, ProxyMode, ProxySettings};
pub use rate_limits::{GroupThresholds, RateLimits};
pub use secret::{is_declared, is_secret, may_be_secret, may_reveal_secret, reveals_secret, secret_keys};
pub use server::ServerConfig;
pub use settings::address_server_url;
pub use settings::{BrokerSettings, ControllerSettings, LoadWarnings, NamesrvSettings, Origin};
pub use store::{BrokerRole, FlushDiskType, StoreConfig};
pub use system::{SerializeType, SystemConfig};
pub use tier::{AddressingStyle, TierConfig, TieredStorageLevel};
pub use tls::{TlsClientAuth, TlsConfig, TlsMode};
pub use unit::Unit;
pub use value::Value;

/// The `tracing` target for events that the operator must see at startup. The binary writes them to stderr as well as
/// to the log.
pub const TERMINAL: &str = "terminal";
