//! The complete settings of a broker, name server or controller: all its families of keys, loaded from one file.
//!
//! [`broker`], [`namesrv`] and [`controller`] define the settings. The other modules work on any list of families, and
//! the proxy uses them too.

mod address;
mod broker;
mod controller;
mod load;
mod namesrv;
mod print;
mod update;
mod warnings;

pub use self::address::address_server_url;
pub(crate) use self::address::read_namesrv_addr;
pub use self::broker::{BrokerSettings, Origin};
pub use self::controller::ControllerSettings;
pub(crate) use self::load::{derive_use_tls, load};
pub use self::namesrv::NamesrvSettings;
pub use self::warnings::LoadWarnings;
pub(crate) use self::warnings::collect_warnings;
