//! Messages by id and key; sends, resends and exports.

use raptormq_client::{Message, MessageExt, TransactionState};
use raptormq_operations::cluster::{Server, topics};
use raptormq_operations::failure::{Code, Errors, Result};
use raptormq_operations::messages::export::{self, Download, Export};
use raptormq_operations::messages::send::{SendOptions, Sender, consume_directly};
use raptormq_operations::messages::{self, ALL_TIME, KEY_BYTES_MAX, KeyHits};
use raptormq_protocol::body::PERM_WRITE;
use raptormq_protocol::names::dead_letter_topic;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{SEE, add_nulls, client_exception, error_message};
use crate::api::BATCH_MAX;
use crate::http::call::{Call, ITEMS};
use crate::http::reply::Reply;

/// One of a batch of dead letters.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeadLetterRef {
    topic_name: Option<String>,
    consumer_group: String,
    msg_id: String,
    client_id: Option<String>,
}

pub(super) fn view(message: &MessageExt) -> Value {
    json!({
        "topic": message.topic, "msgId": messages::id_of(message), "queueId": message.queue_id, "queueOffset": message.queue_offset,
        "storeSize": message.store_size, "sysFlag": message.sys_flag, "flag": message.flag,
        "bornTimestamp": message.born_timestamp_ms, "bornHost": message.born_host,
        "storeTimestamp": message.store_timestamp_ms, "storeHost": message.store_host,
        "commitLogOffset": message.commit_log_offset, "bodyCRC": message.body_crc, "reconsumeTimes": message.reconsume_times,
        "preparedTransactionOffset": message.prepared_transaction_offset,
        "properties": Value::from_iter(message.properties.iter()), "messageBody": String::from_utf8_lossy(&message.body),
    })
}

async fn named(call: &Call) -> Result<MessageExt> {
    messages::by_id(&call.context, call.arguments.text("topic")?, call.arguments.text("msgId")?).await
}

pub(super) async fn one(call: &Call) -> Result<Value> {
    named(call).await.map(|message| json!({ "messageView": view(&message) }))
}

pub(super) async fn with_tracks(call: &Call) -> Result<Value> {
    let message = named(call).await?;
    let tracks = call.cluster.fail_fast_admin().tracks(&message).await?;
    Ok(json!({ "messageView": view(&message), "messageTrackList": tracks }))
}

pub(super) async fn by_key(call: &Call) -> Result<Value> {
    let KeyHits { mut found, is_too_large } =
        messages::by_shared_key(&call.cluster, call.resource("topic")?, call.arguments.text("key")?, ALL_TIME).await?;
    if is_too_large {
        return Err(Code::Invalid.because(format!(
            "the messages with this key total about {} MiB or more; list them with api/v1/messages/search",
            KEY_BYTES_MAX >> 20
        )));
    }
    if found.messages.is_empty() {
        let none = Code::NotFound.because("query message by key finished, but no message.");
        return Err(found.failures.pop().map_or(none, Into::into));
    }
    Ok(found.messages.iter().map(view).collect())
}

/// A message for a transaction topic is sent in a transaction that is committed.
pub(super) async fn send(call: &Call) -> Result<Value> {
    let (cluster, arguments, topic) = (&call.cluster, &call.arguments, call.resource("topic")?);
    let route = cluster.admin.topic_route(topic).await?;
    if route.queue_datas.iter().all(|queues| queues.perm & PERM_WRITE == 0) {
        return Err(client_exception(&format!("No route info of this topic: {topic}{SEE}")));
    }
    let servers = Server::leading(&route.broker_datas);
    let configs = cluster
        .query_each(&servers, &mut Errors::default(), |address| cluster.admin.topic_config(address, topic))
        .await;
    let transaction = configs
        .iter()
        .any(|(_, config)| topics::message_type(config) == "TRANSACTION")
        .then_some(TransactionState::Commit);
    let message = Message::new(topic, arguments.text("messageBody")?.to_owned());
    let message = arguments.optional_text("tag")?.into_iter().fold(message, Message::tag);
    let message = arguments.optional_text("key")?.into_iter().fold(message, Message::key);
    let queue = messages::send::key_queue(&call.cluster, &message, None).await?;
    let sender =
        Sender::start(&call.context, SendOptions { is_traced: arguments.flag("traceEnabled")?, transaction }).await?;
    let sent = sender.send(message, queue, None).await;
    sender.close();
    let sent = sent?;
    let keys = match servers.iter().find(|server| server.name == sent.queue.broker_name) {
        // The message is already stored, so an error here must not fail the call.
        Some(server) => raptormq_operations::brokers::config::read(cluster, server).await.unwrap_or_default(),
        None => Default::default(),
    };
    let mut body = json!({
        "sendStatus": sent.status.to_string(), "msgId": sent.message_id, "transactionId": sent.message_id,
        "messageQueue": sent.queue, "queueOffset": sent.queue_offset, "offsetMsgId": sent.offset_message_id,
        "regionId": keys.get("regionId"), "traceOn": keys.get("traceOn").is_none_or(|on| on == "true"),
        "rawRespBody": null, "recallHandle": sent.recall_handle,
    });
    if let Some(state) = transaction {
        (body["offsetMsgId"], body["regionId"]) = (Value::Null, Value::Null);
        body["localTransactionState"] = state.to_string().into();
    }
    Ok(body)
}

pub(super) async fn consume(call: &Call) -> Result<Value> {
    let group = call.resource("consumerGroup")?;
    let message =
        messages::by_id_in_topic(&call.context, call.arguments.text("topic")?, call.arguments.text("msgId")?).await?;
    let mut result =
        json!(consume_directly(&call.cluster, &message, group, call.arguments.optional_text("clientId")?).await?);
    add_nulls(&mut result, &["consumeResult", "remark"]);
    Ok(result)
}

pub(super) async fn consume_all(call: &Call) -> Result<Reply> {
    let all: Vec<DeadLetterRef> = call.arguments.list(ITEMS, BATCH_MAX)?;
    all.iter().try_for_each(|item| call.permit(&item.consumer_group))?;
    let (mut rows, mut first_failure) = (Vec::new(), None);
    for DeadLetterRef { topic_name, consumer_group, msg_id, client_id } in all {
        let topic = topic_name.unwrap_or_else(|| dead_letter_topic(&consumer_group));
        let client = client_id.as_deref().filter(|client| !client.is_empty());
        let consumed = async {
            let message = messages::by_id_in_topic(&call.context, &topic, &msg_id).await?;
            consume_directly(&call.cluster, &message, &consumer_group, client).await
        };
        let (result, remark) = match consumed.await {
            Ok(result) => (result.consume_result, result.remark),
            Err(failure) => {
                first_failure.get_or_insert_with(|| failure.message.clone());
                (None, Some(error_message(&failure)))
            }
        };
        rows.push(json!({ "msgId": msg_id, "consumeResult": result, "remark": remark }));
    }
    Ok(Reply::Partial(rows.into(), first_failure))
}

async fn dead_letter(call: &Call, group: &str, id: &str) -> Result<MessageExt> {
    messages::by_id_in_topic(&call.context, &dead_letter_topic(group), id).await
}

pub(super) async fn export(call: &Call) -> Result<Download> {
    let id = call.arguments.text("msgId")?;
    let mut export = Export::legacy(call.console.exports.reserve().await?);
    export.add(dead_letter(call, call.arguments.text("consumerGroup")?, id).await?)?;
    export.finish(&call.console.work, call.context.formats.clone()).await
}

pub(super) async fn export_all(call: &Call) -> Result<Download> {
    let mut export = Export::legacy(call.console.exports.reserve().await?);
    for item in call.arguments.list::<DeadLetterRef>(ITEMS, export::MESSAGES_MAX)? {
        match dead_letter(call, &item.consumer_group, &item.msg_id).await {
            Ok(message) => export.add(message)?,
            Err(failure) if failure.code == Code::Forbidden => return Err(failure),
            Err(failure) => export.add_missing(&item.msg_id, &failure.message),
        }
    }
    export.finish(&call.console.work, call.context.formats.clone()).await
}
