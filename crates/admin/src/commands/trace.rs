//! `queryMsgTraceById`: the trace of a message, as recorded by its producer and consumers.

use std::collections::BTreeMap;

use raptormq_client::{IndexType, TraceKind, TraceRecord};
use raptormq_protocol::names::TRACE_TOPIC;

use crate::cluster::messages::{self, Query};
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::output::text;
use crate::rules::Rule;
use crate::session::{Session, line, record};

pub(crate) const COMMAND: Command = Command {
    name: "queryMsgTraceById",
    about: "Show the trace of a message, if its clients record traces",
    kind: Kind::Gathers,
    options: &[
        Opt::value("i", "msgId", "The producer-assigned message id").required(),
        Opt::value("t", "traceTopic", "The trace topic (default: RMQ_SYS_TRACE_TOPIC)"),
        Opt::number("b", "beginTimestamp", "Earliest trace time, in milliseconds since 1970")
            .with(&[Rule::Time, Rule::Past]),
        Opt::number("e", "endTimestamp", "Latest trace time, in milliseconds since 1970")
            .with(&[Rule::Time, Rule::NotBefore("b")]),
        Opt::number("c", "maxNum", "Maximum number of records per broker (default: 64)"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(run(session, arguments))),
};

async fn run(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let id = arguments.require("i")?;
    let span = (arguments.number("b")?.unwrap_or(0), arguments.number("e")?.unwrap_or(i64::MAX));
    let topic = arguments.get("t").unwrap_or(TRACE_TOPIC);
    let query = Query { topic, key: id, max: arguments.number("c")?.unwrap_or(64), span };
    let records = messages::query_all(session, None, &query, IndexType::Key, None).await?;
    // A trace is also indexed by its message's keys, so the query can find traces of other ids.
    let views: Vec<TraceRecord> = records.iter().flat_map(|record| TraceRecord::read(id, record)).collect();
    if views.is_empty() {
        return Err(Failure::NothingFound(
            None,
            format!("no trace of {id} in {topic}: its clients have tracing disabled, or it is outside the time range"),
        ));
    }
    let mut consumed: BTreeMap<String, Vec<TraceRecord>> = BTreeMap::new();
    for view in views {
        if view.kind == TraceKind::Pub {
            print(session, "#ProducerGroup", "#SendTime", &[view])?;
        } else if view.kind == TraceKind::SubAfter {
            consumed.entry(view.group.clone()).or_default().push(view);
        }
    }
    for views in consumed.values() {
        print(session, "#ConsumerGroup", "#ConsumerTime", views)?;
    }
    Ok(())
}

fn print(session: &Session<'_>, group: &str, time: &str, views: &[TraceRecord]) -> Result<()> {
    line!(
        session,
        "{:<10} {group:<20} {:<20} {time:<20} {:<10} {:<10}",
        "#Type",
        "#ClientHost",
        "#CostTimes",
        "#Status"
    );
    for view in views {
        let kind = if view.kind == TraceKind::Pub { "Pub" } else { "Sub" };
        record!(
            session,
            "type": kind,
            "group": view.group,
            "clientHost": view.client_host,
            "time": view.time_ms,
            "costTimeMs": view.cost_ms.unwrap_or(0),
            "success": !view.has_failed,
        );
        let (cost, status) =
            (format!("{}ms", view.cost_ms.unwrap_or(0)), if view.has_failed { "failed" } else { "success" });
        let time = text::time(view.time_ms);
        line!(session, "{kind:<10} {:<20} {:<20} {time:<20} {cost:<10} {status:<10}", view.group, view.client_host);
    }
    line!(session);
    Ok(())
}
