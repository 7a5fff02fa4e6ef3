//! The console of `standalone`: its address, its account in the cluster, and its startup lines.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use raptormq_config::{BrokerSettings, host_port};
use raptormq_console::RunningConsole;

use super::Options;
use crate::argv::Invocation;
use crate::role::console::{environment_variables, is_key, link_line, set_all, use_tools_account};

/// The console's usual default, 8080, is used by the proxy here.
pub(crate) const CONSOLE_PORT: u16 = 8082;

/// Environment variables for the console's account, which keep the secret out of the process list.
const ACCOUNT_VARIABLES: [&str; 2] = ["ROCKETMQ_CONFIG_ACCESSKEY", "ROCKETMQ_CONFIG_SECRETKEY"];
/// The prefix of the environment variables for single sign-on.
const OIDC_VARIABLES: &str = "ROCKETMQ_CONFIG_OIDC_";

/// The configuration of a console that has not started yet.
pub(super) struct ConsoleSetup {
    options: raptormq_console::Options,
    /// The host to print in the URL if the console listens on all addresses.
    host: String,
    /// Lines that say what to set for the console to be reachable and useful.
    advice: String,
}

impl ConsoleSetup {
    /// Configures a console for a broker that listens on `bind`. System properties can override the defaults.
    pub(super) fn new(
        settings: &BrokerSettings,
        bind: IpAddr,
        data: &Path,
        flags: &Options,
        invocation: &Invocation,
    ) -> anyhow::Result<ConsoleSetup> {
        let default_port = CONSOLE_PORT.saturating_add(flags.port_offset.unwrap_or_default());
        let mut options = raptormq_console::Options::default();
        options.port = default_port;
        options.name_servers = vec![settings.broker.namesrv_addr.clone()];
        options.data_dir = data.join("console");
        options.trace_topic.clone_from(&settings.broker.msg_trace_topic_name);
        (options.use_tls, options.tls) = (settings.client.use_tls || settings.tls.enable, settings.tls.clone());
        let variables = (environment_variables().into_iter())
            .filter(|(name, _)| ACCOUNT_VARIABLES.contains(&name.as_str()) || name.starts_with(OIDC_VARIABLES));
        let keys = invocation.system_properties.clone().into_iter().filter(|(key, _)| is_key(key));
        set_all(&mut options, &variables.chain(keys).collect())?;
        options.any_port_will_do = flags.port.is_none() && options.port == default_port;
        options.port = flags.port.unwrap_or(options.port);
        options.login_required |= flags.login;
        options.insecure |= flags.insecure;
        options.allowed_networks.extend(&settings.server.allowed_networks);
        options.allowed_networks.extend(&settings.environment().container_networks);
        options.allowed_hosts.extend(flags.allow_host.iter().chain(&flags.advertise).cloned());
        let advice = [choose_address(&mut options, bind), &choose_account(&mut options, settings, invocation)].concat();
        Ok(ConsoleSetup { options, host: settings.broker.broker_ip1.clone(), advice })
    }

    /// Starts the console and returns the lines to print. A failure is fatal only if its port was configured
    /// explicitly.
    pub(super) fn start(self) -> anyhow::Result<(Option<RunningConsole>, String)> {
        let ConsoleSetup { options, host, advice: mut lines } = self;
        let (port, is_optional) = (options.port, options.any_port_will_do);
        let hint = format!(" (`raptormq console --add-user` needs -d {})", options.data_dir.display());
        let explain = |reason: String| if reason.contains("--add-user") { reason + &hint } else { reason };
        let console = match raptormq_console::start(options) {
            Ok(console) => console,
            Err(reason) if is_optional => return Ok((None, explain(format!("No console: {reason:#}")))),
            Err(reason) => anyhow::bail!(explain(format!("{reason:#}"))),
        };
        let (address, mut url) = (console.local_addr(), console.url().to_owned());
        if is_optional && address.port() != port {
            lines += &format!("Port {port} is in use, so the console uses a free port; choose one with --port.\n");
        }
        if address.ip().is_unspecified() {
            url = url.replacen(&address.to_string(), &host_port::join(&host, address.port()), 1);
        }
        lines += &link_line(&console);
        Ok((Some(console), format!("{lines}Console: {url}")))
    }
}

/// Lets the console follow the other servers to `bind` only with a login or an explicit flag. Returns advice.
fn choose_address(options: &mut raptormq_console::Options, bind: IpAddr) -> &'static str {
    if options.address.is_some() || bind.is_loopback() || options.login_required || options.insecure {
        options.address.get_or_insert(bind);
        return "";
    }
    options.address = Some(Ipv4Addr::LOCALHOST.into());
    "The console listens only on loopback, where no mapped port leads. To open it, add --login, or --insecure to let \
     anyone who reaches it change the cluster.\n"
}

/// Finds an account for a broker with access control. Returns advice unless it is sure to be valid.
fn choose_account(
    options: &mut raptormq_console::Options,
    settings: &BrokerSettings,
    invocation: &Invocation,
) -> String {
    let auth = &settings.auth;
    if !options.access_key.is_empty() || !(settings.broker.acl_enable || auth.authentication_enabled) {
        return String::new();
    }
    let own = account_in(&auth.inner_client_authentication_credentials, ["accessKey", "secretKey"])
        .or_else(|| account_in(&auth.init_authentication_user, ["username", "password"]));
    let alternative = match own {
        Some(account) if options.login_required => {
            (options.access_key, options.secret_key) = account;
            return String::new();
        }
        // Without a login, every visitor would act as the broker's super user.
        Some(_) => ", or add --login to use the broker's own account",
        None => "",
    };
    use_tools_account(options, &invocation.system_properties);
    // Without an account, every request for the charts would be rejected and logged.
    options.collects &= !options.access_key.is_empty();
    let state = match options.access_key.as_str() {
        "" => "has no account:".to_owned(),
        name => format!("uses the account {name} from conf/tools.yml. If that is rejected,"),
    };
    let [name, secret] = ACCOUNT_VARIABLES;
    format!(
        "The broker has access control and the console {state} set an administrator's in {name} and {secret} (or \
         -Drocketmq.config.accessKey and -Drocketmq.config.secretKey){alternative}.\n"
    )
}

/// The name and secret in a JSON setting of the broker.
fn account_in(json: &str, fields: [&str; 2]) -> Option<(String, String)> {
    let object: serde_json::Value = serde_json::from_str(json).ok()?;
    let [name, secret] = fields.map(|field| object.get(field)?.as_str().map(str::to_owned));
    name.zip(secret)
}
