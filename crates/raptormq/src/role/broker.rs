//! `mqbroker`: a broker as a process.

use std::path::PathBuf;
use std::process::ExitCode;

use raptormq_config::{BrokerConfig, BrokerSettings, ConfigError};

use super::{home, load};
use crate::argv::Invocation;
use crate::logging::Destination;
use crate::stop::{Stop, finish};

/// What the command line can say.
#[derive(clap::Parser)]
#[command(disable_help_flag = true, disable_version_flag = true)]
struct Options {
    /// Broker config properties file
    #[arg(short = 'c', long = "configFile")]
    config_file: Option<PathBuf>,
    /// Name servers as host:port;host:port
    #[arg(short = 'n', long = "namesrvAddr")]
    namesrv_addr: Option<String>,
    /// Print all config items
    #[arg(short = 'p', long = "printConfigItem")]
    print_config: bool,
    /// Print important config items
    #[arg(short = 'm', long = "printImportantConfig")]
    print_important: bool,
    /// Print help
    #[arg(short = 'h', long = "help")]
    _help: bool,
}

/// Runs a broker until it is told to stop.
pub(crate) fn run(invocation: Invocation) -> ExitCode {
    let options: Options = match super::options(&invocation) {
        Ok(options) => options,
        Err(status) => return status,
    };
    let program = invocation.program.as_str();
    let environment = super::environment(&invocation);
    let mut settings = BrokerSettings::new(&environment);
    let mut warnings = match load(&mut settings, &options, &invocation) {
        Ok(warnings) => warnings,
        Err(refusal) => return super::refuse(program, &refusal),
    };
    if options.print_config || options.print_important {
        super::say_pairs(&settings.printed(!options.print_config));
        return ExitCode::SUCCESS;
    }
    warnings.extend(home::STORE.left_behind(&invocation, &environment.home, &settings.store.store_path_root_dir));
    let destination = Destination::of_role("broker", &environment.home);
    super::run_logged(program, &destination, &warnings, || serve(settings))
}

fn load(settings: &mut BrokerSettings, options: &Options, invocation: &Invocation) -> Result<Vec<String>, ConfigError> {
    let warnings = load::broker(settings, invocation.system_properties.clone(), options.config_file.as_deref())?;
    if let Some(file) = &options.config_file {
        settings.broker.broker_config_path = file.to_string_lossy().into_owned();
    }
    if let Some(namesrv_addr) = &options.namesrv_addr {
        settings.broker.namesrv_addr.clone_from(namesrv_addr);
    }
    settings.settle()?;
    Ok(warnings)
}

/// The line that tells scripts that the broker is up; `address` is the one that it registers.
pub(crate) fn boot_line(broker: &BrokerConfig, address: &str) -> String {
    let line = format!("The broker[{}, {address}] boot success. serializeType=JSON", broker.broker_name);
    match broker.namesrv_addr.as_str() {
        "" => line,
        namesrv_addr => format!("{line} and name server is {namesrv_addr}"),
    }
}

fn serve(settings: BrokerSettings) -> anyhow::Result<()> {
    let stop = Stop::catch()?;
    let (config, addresses) = (settings.broker.clone(), settings.address_choice());
    let running = raptormq_broker::start(settings)?;
    for line in [addresses, boot_line(&config, running.broker_addr())] {
        tracing::info!("{line}");
        super::say(&format!("{line}\n"));
    }
    let signal = stop.wait();
    tracing::info!(signal, "stopping");
    finish(running.shutdown());
    tracing::info!("stopped");
    Ok(())
}
