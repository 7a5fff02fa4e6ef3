//! Applies the changes of a client's subscriptions (200071), with their offset options and takeovers.
//! Java: `lite/LiteSubscriptionRegistryImpl.java`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raptormq_protocol::attributes::LiteGroup;
use raptormq_protocol::body::{LiteSubscriptionAction, LiteSubscriptionChange, OffsetOption, OffsetOptionType};
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::header::{LiteSessionHeader, NotifyUnsubscribeLiteRequestHeader};
use raptormq_protocol::lite::is_valid_name;
use raptormq_remoting::{Connection, Request};
use raptormq_store::{Boundary, Queue};

use super::group::State;
use super::sessions::{ANONYMOUS, Origin};
use super::subscriptions::{Client, Subscription, Takeover};
use super::{LiteTerm, validation};
use crate::base::failure::Failure;
use crate::core::Core;

/// The values of an offset option of type POLICY.
const POLICY_LAST: i64 = 0;
const POLICY_MIN: i64 = 1;
const POLICY_MAX: i64 = 2;

/// What the changes of a request have found and done so far.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) has_reset: bool,
    /// The version of the latest change through another session. The request was ignored unless its own is greater.
    pub(crate) foreign_version: i64,
}

/// One change while it is applied.
struct Change<'a> {
    lite: &'a LiteTerm,
    group: &'a str,
    parent: &'a str,
    client_id: &'a str,
    names: BTreeSet<&'a str>,
    connection: &'a Connection,
    header: &'a LiteSessionHeader,
    origin: Origin,
    /// Sent once the group's lock is released.
    notices: Vec<(Connection, Request)>,
    outcome: &'a mut Outcome,
}

/// Applies a change. May wait for the disk if it [has an offset option](moves_offsets).
pub(crate) fn apply(
    lite: &LiteTerm,
    request: &LiteSubscriptionChange,
    connection: &Connection,
    (header, origin): (&LiteSessionHeader, Origin),
    outcome: &mut Outcome,
) -> Result<(), Failure> {
    let LiteSubscriptionChange { client_id, group, topic, lite_topic_set, .. } = request;
    if [client_id, group, topic].iter().any(|field| field.trim().is_empty()) {
        return Ok(());
    }
    lite.pops.require_serving_acks()?;
    validation::check_id("clientId", client_id)?;
    let action = request.action.ok_or_else(|| {
        Failure::invalid("action is missing; expected PARTIAL_ADD, PARTIAL_REMOVE, COMPLETE_ADD or COMPLETE_REMOVE")
    })?;
    let names = lite_topic_set.iter().map(String::as_str).filter(|name| is_valid_name(name)).collect();
    let mut change = Change {
        lite,
        group,
        parent: topic,
        client_id,
        names,
        connection,
        header,
        origin,
        notices: Vec::new(),
        outcome,
    };
    let check_names = || lite_topic_set.iter().try_for_each(|name| validation::check_name(name));
    let result = match action {
        _ if header.has_expired => {
            change.end_session();
            Ok(())
        }
        LiteSubscriptionAction::PartialAdd => {
            check_names().and_then(|()| change.add(request.offset_option.unwrap_or_default()))
        }
        // The legal names apply all the same, or one illegal name would make all others expire.
        LiteSubscriptionAction::CompleteAdd => change.replace().and_then(|()| check_names()),
        LiteSubscriptionAction::PartialRemove => {
            change.remove();
            Ok(())
        }
        LiteSubscriptionAction::CompleteRemove => {
            change.remove_client();
            Ok(())
        }
    };
    change.send_notices();
    result
}

/// Whether the change has an offset option other than "continue where the group is".
pub(crate) fn moves_offsets(change: &LiteSubscriptionChange) -> bool {
    change.offset_option.is_some_and(|option| option != OffsetOption::default())
}

/// Whether the change may set an offset, through its own option or an attribute of its group.
pub(crate) fn may_reset(core: &Core, change: &LiteSubscriptionChange) -> bool {
    let config = core.groups.get(&change.group);
    config.as_deref().and_then(LiteGroup::of).is_some_and(|settings| match change.action {
        Some(LiteSubscriptionAction::PartialAdd) => settings.resets_on_takeover || moves_offsets(change),
        Some(LiteSubscriptionAction::PartialRemove) => settings.resets_on_unsubscribe,
        _ => false,
    })
}

impl<'a> Change<'a> {
    /// PARTIAL_ADD. It applies completely or not at all.
    fn add(&mut self, option: OffsetOption) -> Result<(), Failure> {
        self.validated(|change, settings| {
            if settings.is_wildcard {
                return Err(illegal("subscribe lite operation is not supported for this group".into()));
            }
            let starts = change.starts(option)?;
            let lite = change.lite;
            lite.open(change.group, settings, |state| change.add_in(state, settings, &starts)).1
        })
    }

    fn add_in(&mut self, state: &mut State, settings: &LiteGroup<'_>, starts: &[Start]) -> Result<(), Failure> {
        let client = state.touch(self.lite.budget(), self.client_id, self.lite.core.now_ms())?;
        // Without names, a proxy only announces its session.
        if self.names.is_empty() {
            self.join_session(client);
            return Ok(());
        }
        if !self.admit(client) {
            return Ok(());
        }
        let new: Vec<_> = self.names.iter().copied().filter(|name| !client.subscriptions.contains_key(*name)).collect();
        let count = client.subscriptions.len() + new.len();
        if !new.is_empty() && usize::try_from(settings.client_quota).is_ok_and(|quota| count > quota) {
            return Err(over_quota(settings.client_quota, "lite.sub.client.quota of the group"));
        }
        // A takeover adds nothing to the broker's total.
        let moved = new.iter().filter(|name| state.is_exclusive && state.subscribers.contains_key(**name)).count();
        self.check_total(new.len() - moved)?;
        self.subscribe(state, &new)?;
        let takeover = Takeover { requested_ms: self.header.version / 1000, applied_ms: self.lite.core.now_ms() };
        for name in self.names.clone() {
            let queue = self.lite.queue(self.parent, name);
            if state.is_exclusive {
                let others = state.take_over(self.client_id, name, queue.as_ref(), takeover);
                others.iter().for_each(|other| self.notify(state, other, name));
                if others.iter().any(|other| **other == *self.client_id) {
                    self.names.remove(name);
                    continue;
                }
                if let Some(queue) = queue.as_ref().filter(|_| settings.resets_on_takeover && !others.is_empty()) {
                    self.reset(state, queue, 0);
                }
            }
            self.offer(state, queue);
        }
        for Start { queue, offset } in starts {
            if queue.lite_topic().is_some_and(|(_, name)| self.names.contains(name)) {
                self.reset(state, queue, *offset);
            }
        }
        Ok(())
    }

    /// COMPLETE_ADD.
    fn replace(&mut self) -> Result<(), Failure> {
        self.validated(|change, settings| {
            let lite = change.lite;
            lite.open(change.group, settings, |state| change.replace_in(state, settings)).1
        })
    }

    fn replace_in(&mut self, state: &mut State, settings: &LiteGroup<'_>) -> Result<(), Failure> {
        if settings.is_wildcard {
            // All sets are the same, and a member whose client sends none must still be able to join.
            (self.names, self.origin) = (BTreeSet::new(), Origin::Copy);
        }
        let client = state.touch(self.lite.budget(), self.client_id, self.lite.core.now_ms())?;
        if !self.admit(client) {
            return Ok(());
        }
        client.lost.retain(|name, _| self.names.contains(name.as_str()));
        let absent = self.names.iter().copied().filter(|name| !client.subscriptions.contains_key(*name));
        let (lost, new): (Vec<_>, Vec<_>) = absent.partition(|name| client.lost.contains_key(*name));
        let old: Vec<_> =
            client.subscriptions.keys().filter(|name| !self.names.contains(name.as_str())).cloned().collect();
        let was_synced = client.is_synced;

        // The client has missed the first notification.
        lost.into_iter().for_each(|name| self.notify(state, self.client_id, name));
        for name in &old {
            state.unsubscribe(self.client_id, name, self.lite.queue(self.parent, name).as_ref());
        }
        // Even if the new names are rejected, so that the client's other subscriptions are served.
        if !was_synced {
            self.join(state, settings);
        }
        self.check_total(new.len())?;
        self.subscribe(state, &new)?;
        new.iter().for_each(|name| self.offer(state, self.lite.queue(self.parent, name)));
        Ok(())
    }

    /// Records the client's first complete set.
    fn join(&self, state: &mut State, settings: &LiteGroup<'_>) {
        state.wake_client(self.client_id);
        if let Some(client) = state.clients.get_mut(self.client_id) {
            client.is_synced = true;
        }
        if settings.is_wildcard && state.wildcard_list.is_none() {
            (state.wildcard_list, state.needs_scan) = (Some(Default::default()), true);
        }
    }

    /// PARTIAL_REMOVE.
    fn remove(&mut self) {
        let (lite, config) = (self.lite, self.lite.core.groups.get(self.group));
        let settings = config.as_deref().and_then(|config| validation::binding(config, self.parent).ok());
        let Some(settings) = settings else { return };
        lite.open(self.group, &settings, |state| {
            // An unknown client is added for its version, or an older copy could bring the names back. A removal must
            // not fail for lack of memory.
            let client = state.touch(lite.budget(), self.client_id, lite.core.now_ms());
            if !client.is_ok_and(|client| self.admit(client)) {
                return;
            }
            for name in std::mem::take(&mut self.names) {
                let queue = lite.queue(self.parent, name);
                let was_subscribed = state.unsubscribe(self.client_id, name, queue.as_ref());
                if let Some(queue) = queue.filter(|_| was_subscribed && settings.resets_on_unsubscribe) {
                    self.reset(state, &queue, 0);
                }
            }
        });
    }

    /// COMPLETE_REMOVE. RocketMQ's proxy also sends this for a client that has only moved to another proxy, so without
    /// a session it outdates no copy.
    fn remove_client(&mut self) {
        self.remove_client_if(|change, client| change.header.session == ANONYMOUS || change.admit(client));
    }

    fn end_session(&mut self) {
        self.remove_client_if(|change, client| client.sessions.expire(change.header.session));
    }

    fn remove_client_if(&mut self, is_removed: impl FnOnce(&mut Self, &mut Client) -> bool) {
        let Some(group) = self.lite.group(self.group).filter(|group| group.parent == self.parent) else { return };
        group.with(|state| {
            if state.clients.get_mut(self.client_id).is_some_and(|client| is_removed(self, client)) {
                state.remove_client(self.client_id, |name| self.lite.queue(self.parent, name));
            }
        });
    }

    fn join_session(&mut self, client: &mut Client) {
        client.sessions.join(self.header.session, self.connection);
        self.outcome.foreign_version = client.sessions.foreign_version(self.header.session);
    }

    /// Returns `false` if another session has made a later change. Otherwise the others are told of this one.
    fn admit(&mut self, client: &mut Client) -> bool {
        if self.origin == Origin::RepeatedCopy {
            client.sessions.rank_above_copy(self.header.session, self.header.version);
        }
        self.join_session(client);
        let version = match self.header.session {
            ANONYMOUS => client.sessions.next_version(self.lite.core.now_ms()),
            _ if self.header.version <= self.outcome.foreign_version => return false,
            _ => self.header.version,
        };
        for other in client.sessions.record_change(self.header.session, version, self.origin) {
            let header = LiteSessionHeader { session: other.id, version, has_expired: false };
            self.notices.push((other.connection.clone(), self.notice(self.client_id, "").header(&header)));
        }
        true
    }

    /// Calls `then` if the group may consume from the parent topic.
    fn validated(
        &mut self,
        then: impl FnOnce(&mut Self, &LiteGroup<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (core, name) = (&self.lite.core, self.group);
        let denied = |reason: &str| illegal(format!("Consumer group is not allowed to consume. {name} {reason}"));
        let config = core.groups.get(name).ok_or_else(|| denied("does not exist on this broker"))?;
        if !config.consume_enable {
            return Err(denied("has consumeEnable=false"));
        }
        validation::parent(core, self.parent)?;
        then(self, &validation::binding(&config, self.parent)?)
    }

    fn check_total(&self, added: usize) -> Result<(), Failure> {
        let max = self.lite.core.settings().broker.max_lite_subscription_count;
        match added > 0 && (self.lite.subscription_count.load(Ordering::Relaxed) + added) as u64 > max {
            true => Err(over_quota(max, "maxLiteSubscriptionCount")),
            false => Ok(()),
        }
    }

    fn subscribe(&self, state: &mut State, names: &[&str]) -> Result<(), Failure> {
        let subscriptions: Vec<_> = names.iter().map(|_| Subscription::new(self.lite)).collect::<Result<_, _>>()?;
        for (name, subscription) in names.iter().zip(subscriptions) {
            state.subscribe(self.client_id, name, subscription);
        }
        Ok(())
    }

    fn offer(&self, state: &mut State, queue: Option<Arc<Queue>>) {
        if let Some(queue) = queue.filter(|queue| self.lite.has_backlog(self.group, queue)) {
            state.offer(&queue);
        }
    }

    fn reset(&mut self, state: &mut State, queue: &Arc<Queue>, offset: i64) {
        self.lite.reset_in(self.group, state, queue, offset);
        self.outcome.has_reset = true;
    }

    /// Where the option makes the group continue. A lite topic that does not exist yet is read from its first message.
    fn starts(&self, option: OffsetOption) -> Result<Vec<Start>, Failure> {
        let OffsetOption { kind, value } = option;
        match kind {
            OffsetOptionType::Policy if value == POLICY_LAST => return Ok(Vec::new()),
            OffsetOptionType::Policy if value != POLICY_MIN && value != POLICY_MAX => {
                let remark = format!("offsetOption has the policy {value}; expected 0 (last), 1 (min) or 2 (max)");
                return Err(Failure::invalid(remark));
            }
            _ if value < 0 => {
                return Err(Failure::invalid(format!("offsetOption has the value {value}; expected 0 or more")));
            }
            _ => {}
        }
        let queues = self.names.iter().filter_map(|name| self.lite.queue(self.parent, name));
        let starts: io::Result<_> = queues.map(|queue| Start::of(self.lite, queue, option)).collect();
        starts.map_err(|error| Failure::system(format!("cannot read from the store: {error}")))
    }

    /// Tells a client that it has lost a lite topic. Any of its proxies may have its stream, or a copy with the name.
    fn notify(&mut self, state: &State, client_id: &str, name: &str) {
        let Some(client) = state.clients.get(client_id) else { return };
        let version = client.lost.get(name).map_or(0, |(version, _)| *version);
        for session in client.sessions.all() {
            let notice = match session.id {
                ANONYMOUS => self.notice(client_id, name),
                id => {
                    self.notice(client_id, name).header(&LiteSessionHeader { session: id, version, has_expired: false })
                }
            };
            self.notices.push((session.connection.clone(), notice));
        }
    }

    fn notice(&self, client_id: &str, lite_topic: &str) -> Request {
        let header = NotifyUnsubscribeLiteRequestHeader { client_id, consumer_group: self.group, lite_topic };
        Request::new(RequestCode::NOTIFY_UNSUBSCRIBE_LITE).header(&header)
    }

    fn send_notices(&self) {
        for (connection, notice) in &self.notices {
            // A proxy that misses this learns the same from its next restoration, or from the client's complete set.
            if let Err(error) = connection.oneway(notice) {
                tracing::debug!(group = self.group, %error, "cannot notify a proxy of changed lite subscriptions");
            }
        }
    }
}

/// The result of an offset option in one lite topic.
struct Start {
    queue: Arc<Queue>,
    offset: i64,
}

impl Start {
    fn of(lite: &LiteTerm, queue: Arc<Queue>, OffsetOption { kind, value }: OffsetOption) -> io::Result<Start> {
        let store = &lite.core.store;
        let end = store.visible_end(&queue)?;
        let offset = match kind {
            OffsetOptionType::Policy if value == POLICY_MIN => 0,
            OffsetOptionType::Policy => end,
            OffsetOptionType::Offset => value,
            OffsetOptionType::TailN => end - value,
            OffsetOptionType::Timestamp => store.offset_by_time(&queue, value, Boundary::Lower)?,
        };
        // An acting master may lack earlier messages that its master has.
        let min = if lite.is_acting { 0 } else { queue.min_offset() };
        // An offset beyond the end would skip messages that are not even sent yet.
        Ok(Start { offset: offset.max(min).min(end), queue })
    }
}

fn illegal(remark: String) -> Failure {
    Failure::new(ResponseCode::ILLEGAL_OPERATION, remark)
}

fn over_quota(quota: impl std::fmt::Display, setting: &str) -> Failure {
    let remark = format!("lite subscription quota exceeded {quota}; unsubscribe from lite topics or raise {setting}");
    Failure::new(ResponseCode::LITE_SUBSCRIPTION_QUOTA_EXCEEDED, remark)
}
