//! `raptormq group list`.

use serde_json::{Value, json};

use super::lookup::{Group, Kind};
use crate::tool::page::Column::{Left, Right};
use crate::tool::page::Page;
use crate::tool::resources::figures;
use crate::tool::resources::responses::Rows;
use crate::tool::resources::session::{Session, with_spinner};

/// How many of a group's topics fit into its row.
const TOPICS_MAX: usize = 3;

pub(super) async fn run(session: &mut Session) -> anyhow::Result<()> {
    with_spinner("surveying the groups", session.api.survey_all()).await;
    let mut list = session.call::<Rows<Group>>("GET groups", json!({})).await?;

    let mut rows = Vec::new();
    let mut json_rows = Vec::new();
    for (index, group) in list.body.rows.iter().enumerate() {
        if group.kind != Kind::System {
            rows.push(row(group));
            json_rows.push(list.json["rows"][index].take());
        }
    }
    if rows.is_empty() && list.body.errors.is_empty() {
        eprintln!("there are no consumer groups");
    }

    let mut page = Page::default();
    let columns = [
        Left("GROUP"),
        Right("MEMBERS"),
        Right("LAG"),
        Right("WAITING"),
        Right("OUT/S"),
        Right("DEAD LETTERS"),
        Left("TOPICS"),
    ];
    page.table(columns, rows);
    list.json["rows"] = Value::from(json_rows);
    session.print(&list.json, &page);
    session.warn_of(&list.body.errors).await
}

fn row(group: &Group) -> [String; 7] {
    let topics = group.topics();
    let mut topics_text = topics[..topics.len().min(TOPICS_MAX)].join(", ");
    if topics.len() > TOPICS_MAX {
        topics_text = format!("{topics_text} and {} more", topics.len() - TOPICS_MAX);
    }

    [
        group.name.clone(),
        group.totals.show(|totals| totals.consumers, figures::count),
        group.totals.show(|totals| totals.lag, figures::count),
        group.totals.show(|totals| totals.lag_seconds, figures::duration),
        group.totals.show(|totals| totals.out_rate, figures::rate),
        group.totals.show(|totals| totals.dead_letters, figures::count),
        figures::or_none(&topics_text),
    ]
}
