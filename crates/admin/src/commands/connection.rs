//! Commands that list connected clients.

use raptormq_client::ResponseCode;
use raptormq_protocol::body::Connection;
use raptormq_protocol::collections::DynSort;

use crate::cluster::consumers;
use crate::cluster::targets;
use crate::command::{Arguments, Command, Kind, Opt, Run};
use crate::failure::{Failure, Result};
use crate::output::text;
use crate::session::{Session, line, record};

pub(crate) const PRODUCERS: Command = Command {
    name: "producerConnection",
    about: "Show the clients of a producer group",
    kind: Kind::Shows,
    options: &[
        Opt::value("g", "producerGroup", "Name of the producer group").required(),
        Opt::value("t", "topic", "A topic that it sends to").required(),
    ],
    run: Run::Handler(|session, arguments| Box::pin(producers(session, arguments))),
};

pub(crate) const CONSUMERS: Command = Command {
    name: "consumerConnection",
    about: "Show the clients of a consumer group and what they subscribe to",
    kind: Kind::Shows,
    options: &[
        Opt::value("g", "consumerGroup", "Name of the consumer group").required(),
        Opt::value("b", "brokerAddr", "The broker to query, host:port (default: one of the group's brokers)"),
    ],
    run: Run::Handler(|session, arguments| Box::pin(consumers(session, arguments))),
};

pub(crate) const ALL_PRODUCERS: Command = Command {
    name: "producer",
    about: "Show all producers of a broker",
    kind: Kind::Shows,
    options: &[Opt::value("b", "broker", "The broker, host:port").required()],
    run: Run::Handler(|session, arguments| Box::pin(all_producers(session, arguments))),
};

async fn producers(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let (group, topic) = (arguments.require("g")?, arguments.require("t")?);
    let route = session.admin.topic_route(topic).await?;
    let mut found: Vec<Connection> = Vec::new();
    // Producers register only with the brokers that they send to, which may not be all of the topic's.
    for (_, address) in targets::brokers(&route) {
        match session.admin.producer_connections(address, group).await {
            Ok(connections) => found.extend(connections.connection_set),
            // The broker does not know the group.
            Err(error) if error.code() == Some(ResponseCode::SYSTEM_ERROR) => {}
            Err(error) => session.report_failure(&error.into()),
        }
    }
    found.dyn_sort_by(|one, other| one.client_id.cmp(&other.client_id));
    found.dedup_by(|one, other| one.client_id == other.client_id);
    if found.is_empty() && !session.has_failed() {
        let text = format!(
            "no producer of group {group} is connected to a broker of topic {topic}; producer -b HOST:PORT lists all"
        );
        return Err(Failure::NothingFound(None, text));
    }

    for (at, one) in found.iter().enumerate() {
        let (number, version) = (at + 1, text::version(one.version));
        record_client(session, one)?;
        line!(session, "{number:04}  {:<32} {:<22} {:<8} {version}", one.client_id, one.client_addr, one.language);
    }
    Ok(())
}

fn record_client(session: &Session<'_>, one: &Connection) -> Result<()> {
    record!(
        session,
        "clientId": one.client_id,
        "clientAddr": one.client_addr,
        "language": one.language.to_string(),
        "version": text::version(one.version),
    );
    Ok(())
}

async fn consumers(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let group = arguments.require("g")?;
    let address = match arguments.get("b") {
        Some(address) => address.to_owned(),
        None => session.admin.broker_of_group(group).await?,
    };
    let connections = consumers::members(session, &address, group).await?;
    line!(session, "{:<36} {:<22} {:<10} #Version", "#ClientId", "#ClientAddr", "#Language");
    for one in &connections.connection_set {
        record_client(session, one)?;
        let version = text::version(one.version);
        line!(session, "{:<36} {:<22} {:<10} {version}", one.client_id, one.client_addr, one.language);
    }
    line!(session, "\nBelow is subscription:");
    line!(session, "{:<20} #SubExpression", "#Topic");
    for subscription in connections.subscription_table.values() {
        record!(session, "topic": subscription.topic, "subExpression": subscription.sub_string);
        line!(session, "{:<20} {}", subscription.topic, subscription.sub_string);
    }
    let name = |name: Option<String>| name.unwrap_or_else(|| "null".to_owned());
    record!(
        session,
        "consumeType": connections.consume_type,
        "messageModel": connections.message_model,
        "consumeFromWhere": connections.consume_from_where,
    );
    line!(session);
    line!(session, "ConsumeType: {}", name(connections.consume_type.map(|kind| text::enum_name(&kind))));
    line!(session, "MessageModel: {}", name(connections.message_model.map(|model| text::enum_name(&model))));
    line!(session, "ConsumeFromWhere: {}", name(connections.consume_from_where.map(|place| text::enum_name(&place))));
    Ok(())
}

async fn all_producers(session: &Session<'_>, arguments: &Arguments) -> Result<()> {
    let table = session.admin.all_producers(arguments.require("b")?).await?;
    for (group, producers) in &table.data {
        if producers.is_empty() {
            line!(session, "producer group ({group}) instances are empty");
        }
        for one in producers {
            record!(
                session,
                "producerGroup": group,
                "clientId": one.client_id,
                "remoteIP": one.remote_ip,
                "language": one.language.to_string(),
                "version": one.version,
                "lastUpdateTimestamp": one.last_update_timestamp,
            );
            line!(
                session,
                "producer group ({group}) instance : clientId={},remoteIP={}, language={}, version={}, \
                 lastUpdateTimestamp={}",
                one.client_id,
                one.remote_ip,
                one.language,
                one.version,
                one.last_update_timestamp
            );
        }
    }
    Ok(())
}
