//! `raptormq group dead-letters`. This module lists and discards them, and `resend` resends them.
//!
//! Brokers store no state for a dead letter. Like a console, the command keeps its own `record` of what it has resent.

mod record;
mod resend;

use anyhow::{bail, ensure};
use raptormq_client::ErrorKind;
use raptormq_protocol::body::PERM_READ;
use raptormq_protocol::names::dead_letter_topic;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{GroupName, lookup};
use crate::tool::page::Column::{Left, Right};
use crate::tool::page::Page;
use crate::tool::resources::consent::Consent;
use crate::tool::resources::figures;
use crate::tool::resources::responses::{self, Outcomes, ServerError};
use crate::tool::resources::session::{Response, Session};

/// How many dead letters the preview of a change shows.
const PREVIEW_COUNT: u16 = 10;
/// How much of a body or of its keys fits into a row.
const EXCERPT_CHARACTERS_MAX: usize = 40;

#[derive(clap::Subcommand)]
pub(super) enum Action {
    /// Show the newest dead letters
    #[command(after_help = "Example:\n  raptormq group dead-letters list billing --count 100")]
    List {
        #[command(flatten)]
        group: GroupName,
        /// Show at most this many
        #[arg(short, long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
        count: u16,
    },
    /// Deliver the dead letters again, except those that you have already resent from this machine
    #[command(after_help = "Example:\n  raptormq group dead-letters resend billing")]
    Resend(resend::Options),
    /// Delete all dead letters of the group
    #[command(after_help = "Example:\n  raptormq group dead-letters discard billing --dry-run")]
    Discard {
        #[command(flatten)]
        group: GroupName,
        #[command(flatten)]
        consent: Consent,
    },
}

/// The newest dead letters of a group.
#[derive(Deserialize)]
struct Listing {
    rows: Vec<DeadLetter>,
    counts: Counts,
    /// Identifies all dead letters that the group has now. `None` if there are none.
    selection: Option<String>,
    errors: Vec<ServerError>,
}

#[derive(Deserialize)]
struct Counts {
    open: i64,
    resent: i64,
    /// The open ones whose resend may have succeeded.
    unconfirmed: i64,
}

#[derive(Deserialize)]
struct DeadLetter {
    message: Message,
    state: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    id: String,
    keys: String,
    store_time: i64,
    attempts: Option<i64>,
    body: String,
    encoding: Encoding,
}

#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Encoding {
    Hex,
    #[serde(other)]
    Text,
}

pub(super) async fn run(session: &mut Session, action: &Action) -> anyhow::Result<()> {
    match action {
        Action::List { group, count } => list(session, &group.name, *count).await,
        Action::Resend(options) => resend::run(session, options).await,
        Action::Discard { group, consent } => discard(session, &group.name, consent).await,
    }
}

async fn list(session: &mut Session, group: &str, count: u16) -> anyhow::Result<()> {
    record::load(session)?;
    let listing = read(session, group, json!({ "limit": count })).await?;

    let mut page = Page::default();
    add_table(&mut page, &listing.body.rows);
    session.print(&listing.json, &page);

    let total = listing.body.counts.total();
    if total == 0 && listing.body.errors.is_empty() {
        eprintln!("the group has no dead letters");
    } else if total > i64::from(count) {
        eprintln!("these are the newest {count} of {}; --count shows more", figures::count(total));
    }
    session.warn_of(&listing.body.errors).await
}

async fn discard(session: &mut Session, group: &str, consent: &Consent) -> anyhow::Result<()> {
    record::load(session)?;
    let listing = read(session, group, json!({ "limit": PREVIEW_COUNT })).await?.body;
    responses::check_registered_brokers(&listing.errors)?;
    session.warn_of(&listing.errors).await?;

    let topic = dead_letter_topic(group);
    let total = listing.counts.total();
    let json = json!({ "group": group, "deadLetters": total, "dryRun": consent.dry_run });
    if total == 0 {
        session.print(&json, &Page::of(format!("group {group} has no dead letters to discard")));
        return Ok(());
    }

    let dead_letters = figures::counted(total, "dead letter");
    let mut preview = Page::of(format!("This deletes the topic {topic} with {dead_letters}."));
    preview.line(format!("Not resent from this machine: {}.", figures::count(listing.counts.open)));
    add_preview(&mut preview, &listing.rows, total);
    if !consent.confirm(session, &json, &preview)? {
        return Ok(());
    }

    let current = session.call::<Listing>("GET deadletters", json!({ "group": group, "limit": 1 })).await?.body;
    responses::check_registered_brokers(&current.errors)?;
    ensure!(
        current.selection == listing.selection,
        "nothing was changed, because the dead letters are no longer those that were shown; repeat the command"
    );

    session.call::<Outcomes>("POST topic/delete", json!({ "topics": [topic] })).await?.body.check()?;
    session.print_change(json, &Page::of(format!("discarded {dead_letters} of group {group}")));
    Ok(())
}

/// Lists the dead letters that `query` selects.
async fn read(session: &mut Session, group: &str, mut query: Value) -> anyhow::Result<Response<Listing>> {
    let brokers = lookup::find_in_list(session, group).await?.brokers;
    session.warn_of_missing_masters(&brokers).await;

    let topic = dead_letter_topic(group);
    let queues = match session.client.admin().topic_route(&topic).await {
        Err(error) if error.kind() == ErrorKind::TopicNotExist => Vec::new(),
        route => route?.queue_datas,
    };
    // RocketMQ before 4.9 creates the topic like that.
    if let Some(closed) = queues.iter().find(|queues| queues.perm & PERM_READ == 0) {
        bail!(
            "the dead letters on {} are not readable; run `raptormq topic set {topic} --permission read-write`",
            closed.broker_name
        );
    }

    query["group"] = group.into();
    session.call("GET deadletters", query).await
}

fn add_preview(page: &mut Page, newest: &[DeadLetter], total: i64) {
    add_table(page, newest);
    let omitted = total - newest.len() as i64;
    if omitted > 0 {
        page.line(format!("and {} more", figures::count(omitted)));
    }
}

fn add_table(page: &mut Page, dead_letters: &[DeadLetter]) {
    let rows = dead_letters.iter().map(|DeadLetter { message, state }| {
        let prefix = if message.encoding == Encoding::Hex { "0x" } else { "" };
        [
            figures::time(message.store_time),
            message.id.clone(),
            figures::known(message.attempts.map(figures::count)),
            state.clone(),
            excerpt(&message.keys),
            format!("{prefix}{}", excerpt(&message.body)),
        ]
    });
    page.table([Left("TIME"), Left("ID"), Right("ATTEMPTS"), Left("STATE"), Left("KEYS"), Left("BODY")], rows);
}

fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => figures::or_none(text),
    }
}

impl Counts {
    /// The command dismisses none.
    fn total(&self) -> i64 {
        self.open + self.resent
    }
}
