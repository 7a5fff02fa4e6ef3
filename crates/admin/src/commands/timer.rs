//! The command that selects where a broker keeps timer messages.

use std::collections::BTreeSet;

use crate::cluster::targets;
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::rules::Rule;
use crate::session::{Session, line};

pub(crate) const SWITCH_ENGINE: Command = Command {
    name: "switchTimerEngine",
    about: "Select where brokers keep new timer messages",
    kind: Kind::Changes,
    options: &[
        Opt::value("b", "brokerAddr", "The broker, host:port").one_of(),
        Opt::value("c", "clusterName", "All masters of this cluster").one_of().with(&[Rule::IgnoredWith("b")]),
        Opt::value("e", "engineType", "F for files, or R for RocksDB, which only RocketMQ has").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(switch_engine(session, arguments))),
};

async fn switch_engine(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let engine = arguments.require("e")?;
    let name = match engine {
        "F" => "FILE_TIME_WHEEL",
        "R" => "ROCKSDB_TIMELINE",
        _ => {
            line!(session, "switchTimerEngine engineType must be R or F");
            return Err(Failure::argument(format!("-e {engine}: expected F or R")));
        }
    };
    let addresses = match arguments.get("b") {
        Some(address) => BTreeSet::from([address.to_owned()]),
        None => targets::masters(session, arguments.require("c")?).await?,
    };
    for address in addresses {
        let what = format_args!("switch the timer engine of broker {address} to {name}");
        match session.change(what, session.admin.switch_timer_engine(&address, engine)).await {
            Ok(()) => line!(session, "switchTimerEngine to {name} success, {address}"),
            failed => session.continue_after(failed)?,
        }
    }
    Ok(())
}
