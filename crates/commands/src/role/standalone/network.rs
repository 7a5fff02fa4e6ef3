//! The addresses that `standalone` listens on and gives to clients. Flags override the broker's file, which overrides
//! the defaults of `--in-container`.

use std::net::{IpAddr, Ipv4Addr};

use raptormq_config::Environment;

use super::{LOOPBACK, Options, Standalone};
use crate::container;
use crate::role::home::image;

/// Sets the addresses of the name server and the broker, and returns the one that they listen on. The
/// replication port stays on loopback unless the file sets `brokerIP2`: by default it has no access control.
pub(super) fn configure(settings: &mut Standalone, options: &Options, machine: &Environment) -> IpAddr {
    let Standalone { namesrv, broker } = settings;
    if options.bind.is_some() {
        broker.mark_overridden("bindAddress", "--bind");
    }
    if options.advertise.is_some() {
        broker.mark_overridden("brokerIP1", "--advertise");
    }
    let in_container_default = options.in_container && broker.origin("bindAddress").is_none();
    if let Some(bind) = options.bind.or(in_container_default.then_some(Ipv4Addr::UNSPECIFIED.into())) {
        broker.server.bind_address = bind.to_string();
    }
    if options.bind.is_some() && broker.origin("brokerIP2").is_none() && broker.store.ha_bind_address.is_empty() {
        broker.store.ha_bind_address = LOOPBACK.into();
    }
    let Ok(bind) = raptormq_remoting::resolve_host(&broker.server.bind_address, 0).map(|address| address.ip()) else {
        // The broker rejects this value when it starts, with its file and line.
        return Ipv4Addr::LOCALHOST.into();
    };
    namesrv.server.bind_address = bind.to_string();

    let own_ip = if bind.is_unspecified() { machine.ip.clone() } else { bind.to_string() };
    // Ports of a container are mapped to the host's loopback address, while pods reach each other directly.
    let is_routed = match options.in_container || image::home().is_some() {
        true => container::is_pod(),
        false => options.bind.is_some(),
    };
    let from_file = broker.origin("brokerIP1").map(|_| broker.broker.broker_ip1.clone());
    let advertised = options.advertise.clone().or(from_file);
    namesrv.namesrv.adapt_broker_address = bind.is_unspecified() && (options.in_container || advertised.is_none());
    let default = if bind.is_unspecified() && !is_routed { LOOPBACK } else { &own_ip };
    broker.broker.broker_ip1 = advertised.unwrap_or_else(|| default.to_owned());
    // By default the exporter listens on `brokerIP1`, where no mapped port leads.
    if options.in_container && broker.broker.metrics_prom_exporter_host.is_empty() {
        broker.broker.metrics_prom_exporter_host = bind.to_string();
    }
    bind
}

/// A startup line that says where remoting clients are sent. Empty if the servers listen only on loopback.
pub(super) fn describe(settings: &Standalone, bind: IpAddr) -> String {
    if bind.is_loopback() {
        return String::new();
    }
    let (host, port) = (&settings.broker.broker.broker_ip1, settings.broker.server.listen_port);
    let clients = match settings.namesrv.namesrv.adapt_broker_address {
        true => "Remoting clients on this network are sent to the address that they used, and others",
        false => "Remoting clients are sent",
    };
    format!(
        "Listening on {bind}. {clients} to {host} port {port}: a port mapping must keep that number, and --advertise \
         changes the host.\n"
    )
}

/// Returns a warning if other machines can change the routes of a broker that has access control.
pub(super) fn open_namesrv_warning(Standalone { namesrv, broker }: &Standalone) -> Option<String> {
    let address = raptormq_remoting::resolve_host(&namesrv.server.bind_address, 0).ok()?;
    let is_open = !address.ip().is_loopback() && namesrv.namesrv.namesrv_write_credentials.is_empty();
    (is_open && (broker.broker.acl_enable || broker.auth.authentication_enabled)).then(|| {
        "whoever reaches the name server can change routes and pose as a broker; set namesrvWriteCredentials in a file \
         given with -nc"
            .to_owned()
    })
}

/// Parses the value of `--advertise`.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() => Ok(text.to_owned()),
        Err(_) if !text.is_empty() && !text.contains([':', '/', ' ']) => Ok(text.to_owned()),
        _ => {
            Err("expected a host name or IP address that clients can reach, without a port; -o moves the ports".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use raptormq_config::Properties;

    use super::*;

    /// The name server's address, `brokerIP1` and `adaptBrokerAddress` on a machine with the address 10.0.0.5.
    fn configured(flags: &str, file: &str) -> (String, String, bool) {
        let machine = Environment { ip: "10.0.0.5".into(), ..Environment::default() };
        let mut settings = Standalone::new(&machine, "no-such-directory".as_ref(), 0);
        settings.broker.load(&Properties::parse("broker.conf".as_ref(), file.as_bytes()).unwrap()).unwrap();
        let options = Options::parse_from(["standalone"].into_iter().chain(flags.split_whitespace()));
        configure(&mut settings, &options, &machine);
        let Standalone { namesrv, broker } = settings;
        assert_eq!(namesrv.server.bind_address, broker.server.bind_address);
        (namesrv.server.bind_address, broker.broker.broker_ip1, namesrv.namesrv.adapt_broker_address)
    }

    #[test]
    fn flags_override_the_file_which_overrides_the_container_defaults() {
        for (flags, file, bind, advertised, adapts) in [
            ("", "", "127.0.0.1", "127.0.0.1", false),
            ("--bind 10.0.0.6", "bindAddress=0.0.0.0", "10.0.0.6", "10.0.0.6", false),
            ("--bind 0.0.0.0", "", "0.0.0.0", "10.0.0.5", true),
            ("--bind 0.0.0.0 --advertise mq.example", "brokerIP1=10.0.0.7", "0.0.0.0", "mq.example", false),
            ("", "bindAddress=0.0.0.0", "0.0.0.0", "127.0.0.1", true),
            ("--in-container", "brokerIP1=10.0.0.7", "0.0.0.0", "10.0.0.7", true),
            ("--in-container", "bindAddress=127.0.0.1", "127.0.0.1", "127.0.0.1", false),
        ] {
            assert_eq!(configured(flags, file), (bind.to_owned(), advertised.to_owned(), adapts), "{flags} {file}");
        }
    }

    #[test]
    fn an_advertised_host_has_no_port_and_is_no_wildcard() {
        assert!(["mq.example", "10.0.0.5", "fd00::1"].map(parse_host).iter().all(Result::is_ok));
        assert!(["mq.example:10911", "0.0.0.0", "", "http://mq"].map(parse_host).iter().all(Result::is_err));
    }
}
