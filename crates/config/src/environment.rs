//! The facts about the machine, user and process that defaults depend on.

use crate::{MemoryLimit, Networks};

/// The default host of the address server. Java: `MixAll.DEFAULT_NAMESRV_ADDR_LOOKUP`.
const ADDRESS_SERVER_DOMAIN: &str = "jmenv.tbsite.net";
/// Java: `MixAll.getWSAddr`.
const ADDRESS_SERVER_SUB_GROUP: &str = "nsaddr";

/// The inputs for machine-dependent defaults. The binary detects them; tests and the documentation use fixed values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Environment {
    /// The user's home directory: `user.home`.
    pub home: String,
    /// `ROCKETMQ_HOME` or `-Drocketmq.home.dir`; empty when neither is set.
    pub rocketmq_home: String,
    /// `NAMESRV_ADDR` or `-Drocketmq.namesrv.addr`; empty when neither is set.
    pub namesrv_addr: String,
    /// Host of the address server, or host:port: `-Drocketmq.namesrv.domain`.
    pub address_server_domain: String,
    /// The last part of the address server's URL: `-Drocketmq.namesrv.domain.subgroup`.
    pub address_server_sub_group: String,
    /// The machine's host name: the default broker name.
    pub host_name: String,
    /// The address of this machine that others can reach: the first that is not loopback, IPv4 before IPv6.
    pub ip: String,
    /// Why that address was chosen, worded for the operator.
    pub ip_reason: String,
    /// The networks of neighboring containers or pods, if their addresses are not private.
    pub container_networks: Networks,
    /// Processors that this process may use, at least one.
    pub cores: u32,
    /// This role's share of the machine's memory, or of the limit of its control group if that is less.
    pub memory: MemoryLimit,
}

impl Environment {
    /// The environment of a broker and a proxy in one process, which share its memory.
    pub fn shared(&self) -> Environment {
        Environment { memory: self.memory.halved(), ..self.clone() }
    }

    /// The environment shown in the documentation: placeholders for machine-specific values, and two cores.
    pub fn example() -> Environment {
        Environment {
            home: "${user.home}".into(),
            rocketmq_home: "${rocketmq.home}".into(),
            host_name: "${host}".into(),
            ip: "${ip}".into(),
            ip_reason: String::new(),
            cores: 2,
            ..Environment::default()
        }
    }
}

impl Default for Environment {
    /// A machine-independent environment: loopback, the current directory, one core and no memory limit.
    fn default() -> Environment {
        Environment {
            home: ".".into(),
            rocketmq_home: String::new(),
            namesrv_addr: String::new(),
            address_server_domain: ADDRESS_SERVER_DOMAIN.into(),
            address_server_sub_group: ADDRESS_SERVER_SUB_GROUP.into(),
            host_name: "DEFAULT_BROKER".into(),
            ip: "127.0.0.1".into(),
            ip_reason: "no network interface was examined".into(),
            container_networks: Networks::default(),
            cores: 1,
            memory: MemoryLimit::NONE,
        }
    }
}
