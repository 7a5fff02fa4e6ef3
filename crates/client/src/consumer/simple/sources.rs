//! The brokers that a simple consumer pops from, and which of them may have messages.
//!
//! A source is *ready* while a pop is worth trying. After an empty or failed pop it is *watched*: a task waits for the
//! broker's notification, which takes no messages, and then makes it ready again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raptormq_config::backoff::Backoff;
use raptormq_protocol::code::RequestCode;
use raptormq_protocol::header::{NotificationResponseHeader, PopMessageRequestHeader};
use raptormq_remoting::{AckCombiner, Request};

use super::Shared;
use super::fetch::Session;
use super::master::Master;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::name_server::CALL_TIMEOUT;
use crate::route::Route;

/// How long a broker holds a notification. Short, because RocketMQ does not notify of every message that becomes
/// visible.
const NOTIFICATION_POLL: Duration = Duration::from_secs(3);
/// The pause after a request that failed, or that the broker could not hold.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// The pause while a broker reports messages but returns none. The first miss has no pause.
const MISS_BACKOFF: Backoff = Backoff { min: Duration::from_millis(1), max: Duration::from_millis(128) };

/// One topic on one broker group.
pub(super) struct Source {
    /// Includes the namespace.
    pub(super) topic: String,
    pub(super) broker_name: String,
    /// The consumer has found it after its start, so it may have messages that were sent since.
    pub(super) is_late: bool,
    pub(super) session: Mutex<Session>,
    pub(super) master: Master,
    pub(super) acks: Arc<AckCombiner<Master>>,
}

impl Source {
    fn new(client: &Client, topic: &str, broker_name: &str, is_late: bool) -> Source {
        let master = Master { client: client.clone(), topic: topic.to_owned(), broker_name: broker_name.to_owned() };
        Source {
            topic: topic.to_owned(),
            broker_name: broker_name.to_owned(),
            is_late,
            session: Mutex::default(),
            acks: AckCombiner::new(master.clone(), client.runtime().clone()),
            master,
        }
    }
}

/// How a pop ended.
pub(super) enum Outcome {
    /// The broker responded, and may have more messages.
    Served,
    /// The broker returned no message, and has this many that the group has not read.
    Empty {
        unread: i64,
    },
    Failed(Error),
}

/// The sources of one consumer, in the order of their next turns.
#[derive(Default)]
pub(super) struct Sources {
    entries: Vec<Entry>,
    /// Includes the pops from sources that have since left the route.
    pops_in_flight: usize,
    /// An error for the next `receive`.
    rejection: Option<Error>,
}

struct Entry {
    source: Arc<Source>,
    is_ready: bool,
    is_popping: bool,
    is_watched: bool,
    /// Why the last request failed.
    error: Option<Error>,
    /// The unread messages after the last empty pop.
    unread: i64,
    miss_pause: Duration,
}

/// How to watch a source.
pub(super) struct Watch {
    pause: Duration,
    /// Zero to find out only whether the broker responds.
    poll: Duration,
}

const AFTER_FAILURE: Watch = Watch { pause: FAILURE_PAUSE, poll: Duration::ZERO };

impl Sources {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.entries.iter().any(|entry| entry.source.topic == topic)
    }

    pub(super) fn has_pops_in_flight(&self) -> bool {
        self.pops_in_flight > 0
    }

    /// Makes the readable brokers of a route the sources of its topic.
    pub(super) fn follow(&mut self, client: &Client, topic: &str, route: &Route, is_late: bool) {
        let names: Vec<&str> = route.readable.iter().map(String::as_str).collect();
        self.entries.retain(|Entry { source, .. }| source.topic != topic || names.contains(&&*source.broker_name));
        for name in names {
            if self.entries.iter().any(|Entry { source, .. }| source.topic == topic && source.broker_name == name) {
                continue;
            }
            self.entries.push(Entry {
                source: Arc::new(Source::new(client, topic, name, is_late)),
                is_ready: true,
                is_popping: false,
                is_watched: false,
                error: None,
                unread: 0,
                miss_pause: Duration::ZERO,
            });
        }
    }

    /// Picks the ready source that has waited longest. The caller must pop from it and call [`Sources::end_pop`].
    pub(super) fn begin_pop(&mut self) -> Option<Arc<Source>> {
        let at = self.entries.iter().position(|entry| entry.is_ready && !entry.is_popping)?;
        let entry = Entry { is_ready: false, is_popping: true, ..self.entries.remove(at) };
        let source = entry.source.clone();
        self.entries.push(entry);
        self.pops_in_flight += 1;
        Some(source)
    }

    /// Records the outcome of a pop. Returns a watch if the caller must start one.
    pub(super) fn end_pop(&mut self, source: &Arc<Source>, outcome: Outcome) -> Option<Watch> {
        self.pops_in_flight -= 1;
        let entry = self.entry(source)?;
        entry.is_popping = false;
        let watch = match outcome {
            Outcome::Served => {
                (entry.is_ready, entry.error, entry.miss_pause) = (true, None, Duration::ZERO);
                return None;
            }
            Outcome::Empty { unread } => {
                // While the count changes, the broker is skipping messages that do not match the filter.
                let pause = if unread == entry.unread { entry.miss_pause } else { Duration::ZERO };
                entry.miss_pause = MISS_BACKOFF.after(pause);
                (entry.unread, entry.error) = (unread, None);
                Watch { pause, poll: NOTIFICATION_POLL }
            }
            Outcome::Failed(error) => {
                self.fail(source, error);
                AFTER_FAILURE
            }
        };
        let was_watched = std::mem::replace(&mut self.entry(source)?.is_watched, true);
        (!was_watched).then_some(watch)
    }

    /// Makes a source ready, whether or not it is watched.
    pub(super) fn set_ready(&mut self, source: &Arc<Source>) {
        if let Some(entry) = self.entry(source) {
            entry.is_ready = true;
        }
    }

    pub(super) fn end_watch(&mut self, source: &Arc<Source>, has_messages: bool) {
        if let Some(entry) = self.entry(source) {
            (entry.is_watched, entry.is_ready) = (false, true);
            if !has_messages {
                entry.miss_pause = Duration::ZERO;
            }
        }
    }

    /// Fails, once, after all brokers of a topic have rejected a pop for a reason that waiting does not fix.
    pub(super) fn take_rejection(&mut self) -> Result<()> {
        self.rejection.take().map_or(Ok(()), Err)
    }

    /// Fails if the last request to each source has failed.
    pub(super) fn check_any_available(&self) -> Result<()> {
        let errors: Option<Vec<&Error>> = self.entries.iter().map(|entry| entry.error.as_ref()).collect();
        errors.and_then(|mut errors| errors.pop()).cloned().map_or(Ok(()), Err)
    }

    fn fail(&mut self, source: &Arc<Source>, error: Error) {
        let error = error.during(format_args!("cannot receive from topic {} on {}", source.topic, source.broker_name));
        let Some(entry) = self.entry(source) else { return };
        if entry.error.replace(error.clone()).is_none() {
            tracing::warn!(%error, "skipping a broker until it recovers");
        }
        let mut of_topic = self.entries.iter().filter(|entry| entry.source.topic == source.topic);
        if of_topic.all(|entry| entry.error.as_ref().is_some_and(|error| !error.is_retryable())) {
            self.rejection = Some(error);
        }
    }

    fn entry(&mut self, source: &Arc<Source>) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| Arc::ptr_eq(&entry.source, source))
    }
}

/// Makes a source ready when its broker reports messages, or when the notification times out. The pop after a timeout
/// moves the group's offset over the messages that the filter excludes. A broker that does not respond stays watched, so
/// that no `receive` waits for it.
pub(super) async fn watch(shared: Arc<Shared>, source: Arc<Source>, mut watch: Watch) {
    let filter = &shared.subscriptions[&source.topic];
    loop {
        if !watch.pause.is_zero() {
            tokio::time::sleep(watch.pause).await;
        }
        let header = PopMessageRequestHeader {
            consumer_group: &shared.settings.group,
            topic: &source.topic,
            queue_id: -1,
            poll_time: watch.poll.as_millis() as i64,
            exp_type: Some(&filter.expression_type),
            exp: Some(&filter.sub_string),
            order: source.session.lock().is_ordered(),
            ..PopMessageRequestHeader::default()
        };
        let request = Request::new(RequestCode::NOTIFICATION).header(&header);
        match source.master.call(request, watch.poll + CALL_TIMEOUT).await {
            Err(error) if error.is_retryable() && error.code().is_none() => {
                let mut sources = shared.sources.lock();
                if sources.entry(&source).is_none() {
                    return;
                }
                sources.fail(&source, error);
                watch = AFTER_FAILURE;
            }
            response => {
                let header = response.ok().and_then(|response| response.header::<NotificationResponseHeader>().ok());
                let (has_messages, has_waited) = header.map_or((false, false), |one| (one.has_msg, !one.polling_full));
                // Without notifications, poll with pops. They also report the reason for a rejection.
                if !has_messages && !has_waited && !watch.poll.is_zero() {
                    tokio::time::sleep(FAILURE_PAUSE).await;
                }
                return shared.update_sources(|sources| sources.end_watch(&source, has_messages));
            }
        }
    }
}
