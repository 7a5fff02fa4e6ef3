//! `raptormq topic list`.

use serde_json::{Value, json};

use super::lookup::Topic;
use crate::tool::page::Column::{Left, Right};
use crate::tool::page::Page;
use crate::tool::resources::figures;
use crate::tool::resources::responses::{Broker, Rows};
use crate::tool::resources::session::{Session, with_spinner};

pub(super) async fn run(session: &mut Session) -> anyhow::Result<()> {
    with_spinner("surveying the topics", session.api.survey_all()).await;
    with_spinner("measuring the rates", session.api.measure_rates()).await;
    let mut list = session.call::<Rows<Topic>>("GET topics", json!({})).await?;
    let brokers = session.call::<Rows<Broker>>("GET brokers", json!({})).await?.body.rows;

    let mut rows = Vec::new();
    let mut json_rows = Vec::new();
    for (index, topic) in list.body.rows.iter().enumerate() {
        if !topic.is_internal() {
            rows.push(row(topic));
            json_rows.push(list.json["rows"][index].take());
        }
    }
    let is_empty = rows.is_empty();

    let mut page = Page::default();
    page.table([Left("TOPIC"), Left("TYPE"), Right("QUEUES"), Right("MESSAGES"), Right("SIZE"), Right("IN/S")], rows);
    list.json["rows"] = Value::from(json_rows);
    session.print(&list.json, &page);

    if brokers.is_empty() && list.body.errors.is_empty() {
        eprintln!("no broker is registered with the name servers");
    } else if is_empty && list.body.errors.is_empty() {
        eprintln!("there are no topics; `raptormq topic create NAME` creates one");
    }
    if !is_empty && brokers.iter().any(|broker| broker.version.is_some() && broker.raptormq_version.is_none()) {
        eprintln!("note: RocketMQ does not measure topics, so their sizes assume the broker's average message size");
    }
    session.warn_of(&list.body.errors).await
}

fn row(topic: &Topic) -> [String; 6] {
    [
        topic.name.clone(),
        topic.type_text(),
        figures::known(topic.queues.map(figures::count)),
        topic.totals.show(|totals| totals.messages, figures::count),
        topic.totals.show(|totals| totals.bytes, figures::size),
        topic.totals.show(|totals| totals.in_rate, figures::rate),
    ]
}
