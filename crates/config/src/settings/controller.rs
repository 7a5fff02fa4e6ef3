//! The settings of a controller.

use std::collections::BTreeSet;

use super::load::{derive_use_tls, load};
use super::print::print;
use super::update::update;
use super::warnings::{LoadWarnings, collect_warnings};
use crate::key::{AnyFamily, Family as _, Key};
use crate::limits::{self, dependent};
use crate::{ClientNetConfig, ConfigError, ControllerConfig, Environment, Properties, ServerConfig, TlsConfig};

/// The complete configuration of a controller.
#[derive(Clone, Debug, PartialEq)]
pub struct ControllerSettings {
    /// Controller behavior.
    pub controller: ControllerConfig,
    /// Listener settings. The port is that of the controller's own entry in its list of peers, not `listenPort`.
    pub server: ServerConfig,
    /// Connections to brokers and other controllers.
    pub client: ClientNetConfig,
    /// TLS for incoming and outgoing connections.
    pub tls: TlsConfig,
    /// The keys that were changed at runtime, but are not in effect.
    pending: BTreeSet<&'static str>,
    environment: Environment,
}

impl ControllerSettings {
    /// The defaults on this machine.
    pub fn new(environment: &Environment) -> ControllerSettings {
        ControllerSettings {
            controller: ControllerConfig::new(environment),
            server: ServerConfig { listen_port: 19876, ..ServerConfig::new(environment) },
            client: ClientNetConfig::new(environment),
            tls: TlsConfig::new(environment),
            pending: BTreeSet::new(),
            environment: environment.clone(),
        }
    }

    /// Applies every key of the file. Unknown keys are reported in the returned warnings.
    ///
    /// # Errors
    /// The first invalid value, with its file and line. The settings are unchanged.
    pub fn load(&mut self, properties: &Properties) -> Result<LoadWarnings, ConfigError> {
        let mut loaded = self.clone();
        let unknown = load(&mut loaded.families_mut(), properties)?;
        let mut warnings = collect_warnings(&loaded.families_mut(), properties, &unknown, &self.environment);
        derive_use_tls(&loaded.tls, &mut loaded.client, properties);

        let rules = [dependent::unfinished_bytes(&loaded.server)];
        warnings.taken = limits::apply_to_file(&mut loaded.families_mut(), &rules, properties);
        *self = loaded;
        Ok(warnings)
    }

    /// The environment that the defaults were computed from.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// The lines of `-p`.
    pub fn printed(&self) -> Vec<(&'static str, String)> {
        print(&[&self.controller, &self.server, &self.client], false)
    }

    /// The keys and values for a GET_CONTROLLER_CONFIG response.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        print(&[&self.controller, &self.server], false)
    }

    /// Applies runtime changes atomically and returns the keys whose values changed, or are still not in effect.
    ///
    /// # Errors
    /// A key is unknown or cannot be changed, or a value is invalid. The settings are unchanged.
    pub fn update(&mut self, changes: &Properties) -> Result<Vec<&'static Key>, ConfigError> {
        let mut updated = self.clone();
        let black_list = &self.controller.config_black_list;
        let mut pending = self.pending.clone();
        let changed = update(&mut updated.families_mut(), changes, black_list, &self.environment, &mut pending)?;
        updated.pending = pending;

        // The keys with limits take effect at the next start, which prints the warnings.
        let rules = [dependent::unfinished_bytes(&updated.server)];
        limits::apply_to_file(&mut updated.families_mut(), &rules, changes);
        *self = updated;
        Ok(changed)
    }

    pub(crate) fn families_mut(&mut self) -> [&mut dyn AnyFamily; 4] {
        [&mut self.controller, &mut self.server, &mut self.client, &mut self.tls]
    }
}
