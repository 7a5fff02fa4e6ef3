//! The settings of a name server.

use std::collections::BTreeSet;

use super::load::{derive_use_tls, load};
use super::print::print;
use super::update::update;
use super::warnings::{LoadWarnings, collect_warnings};
use crate::key::{AnyFamily, Family as _, Key};
use crate::limits::{self, dependent};
use crate::{
    ClientNetConfig, ConfigError, ControllerConfig, ControllerSettings, Environment, NamesrvConfig, Properties,
    ServerConfig, TlsConfig,
};

/// The complete configuration of a name server.
#[derive(Clone, Debug, PartialEq)]
pub struct NamesrvSettings {
    /// Name server behavior.
    pub namesrv: NamesrvConfig,
    /// Listener settings.
    pub server: ServerConfig,
    /// Connections to brokers.
    pub client: ClientNetConfig,
    /// TLS for incoming and outgoing connections.
    pub tls: TlsConfig,
    /// The keys that were loaded for the controller in this name server.
    controller: ControllerConfig,
    /// The keys that were changed at runtime, but are not in effect.
    pending: BTreeSet<&'static str>,
    environment: Environment,
}

impl NamesrvSettings {
    /// The defaults on this machine: port 9876.
    pub fn new(environment: &Environment) -> NamesrvSettings {
        NamesrvSettings {
            namesrv: NamesrvConfig::new(environment),
            server: ServerConfig { listen_port: 9876, ..ServerConfig::new(environment) },
            client: ClientNetConfig::new(environment),
            tls: TlsConfig::new(environment),
            controller: ControllerConfig::new(environment),
            pending: BTreeSet::new(),
            environment: environment.clone(),
        }
    }

    /// Applies every key of the file, including a controller's if `enableControllerInNamesrv` is set. Unknown keys are
    /// reported in the returned warnings.
    ///
    /// # Errors
    /// The first invalid value, with its file and line. The settings are unchanged.
    pub fn load(&mut self, properties: &Properties) -> Result<LoadWarnings, ConfigError> {
        let mut loaded = self.clone();
        let mut unknown = load(&mut loaded.families_mut(), properties)?;
        let (has_controller, mut controller) = (loaded.namesrv.enable_controller_in_namesrv, self.controller.clone());
        let mut families = Vec::from(loaded.families_mut());
        if has_controller {
            families.push(&mut controller);
            unknown = load(&mut families, properties)?;
        }
        let mut warnings = collect_warnings(&families, properties, &unknown, &self.environment);
        loaded.controller = controller;
        derive_use_tls(&loaded.tls, &mut loaded.client, properties);

        let rules = [dependent::unfinished_bytes(&loaded.server)];
        warnings.taken = limits::apply_to_file(&mut loaded.families_mut(), &rules, properties);
        *self = loaded;
        Ok(warnings)
    }

    /// The settings of the controller in this name server, if `enableControllerInNamesrv` is set. The two share their
    /// network and TLS settings and their file, and by default their credentials.
    pub fn embedded_controller(&self) -> Option<ControllerSettings> {
        if !self.namesrv.enable_controller_in_namesrv {
            return None;
        }
        let mut settings = ControllerSettings::new(&self.environment);
        settings.controller = self.controller.clone();
        settings.controller.config_store_path.clone_from(&self.namesrv.config_store_path);
        if settings.controller.controller_write_credentials.trim().is_empty() {
            settings.controller.controller_write_credentials.clone_from(&self.namesrv.namesrv_write_credentials);
        }
        (settings.server, settings.client, settings.tls) = (self.server.clone(), self.client.clone(), self.tls.clone());
        Some(settings)
    }

    /// The `controllerStorePath` of the controller in this name server.
    pub fn controller_store_path_mut(&mut self) -> &mut String {
        &mut self.controller.controller_store_path
    }

    /// The environment that the defaults were computed from.
    pub fn environment(&self) -> &Environment {
        &self.environment
    }

    /// The keys of all its families.
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.clone().families_mut().map(|family| family.keys()).concat()
    }

    /// The lines of `-p`.
    pub fn printed(&self) -> Vec<(&'static str, String)> {
        let mut lines = print(&[&self.namesrv, &self.server, &self.client], false);
        lines.extend(self.embedded_controller().iter().flat_map(|embedded| print(&[&embedded.controller], false)));
        lines
    }

    /// The keys and values for a GET_NAMESRV_CONFIG response. Like Java 5.3.3, it omits the client keys.
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        print(&[&self.namesrv, &self.server], false)
    }

    /// Applies runtime changes atomically and returns the keys whose values changed, or are still not in effect.
    ///
    /// # Errors
    /// A key is unknown or cannot be changed, or a value is invalid. The settings are unchanged.
    pub fn update(&mut self, changes: &Properties) -> Result<Vec<&'static Key>, ConfigError> {
        let mut updated = self.clone();
        let black_list = self.namesrv.config_black_list.clone();
        let mut pending = self.pending.clone();
        let changed = update(&mut updated.families_mut(), changes, &black_list, &self.environment, &mut pending)?;
        updated.pending = pending;

        // The keys with limits take effect at the next start, which prints the warnings.
        let rules = [dependent::unfinished_bytes(&updated.server)];
        limits::apply_to_file(&mut updated.families_mut(), &rules, changes);
        *self = updated;
        Ok(changed)
    }

    pub(crate) fn families_mut(&mut self) -> [&mut dyn AnyFamily; 4] {
        [&mut self.namesrv, &mut self.server, &mut self.client, &mut self.tls]
    }
}
