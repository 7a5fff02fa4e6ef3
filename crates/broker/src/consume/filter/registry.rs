//! The groups' SQL92 filters: compiled once when a heartbeat registers them, looked up by every pull, and retained in
//! `config/consumerFilter.json` for a day after their group has left. Java: `broker/filter/ConsumerFilterManager.java`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::RwLock;
use raptormq_config::BrokerConfig;
use raptormq_protocol::body::{BloomFilterData, ConsumerFilterData, ConsumerFilterTable, FilterDataMapByTopic};
use raptormq_protocol::collections::CollectTree;
use raptormq_protocol::heartbeat::{EXPRESSION_SQL92, SubscriptionData};
use raptormq_protocol::message::properties::Properties;
use raptormq_store::{BitMaps, Extension};

use super::bloom::{self, Bloom};
use super::sql::Expression;
use crate::base::budget::{Budget, Exhausted, Reservation};

/// A loaded filter is considered dead since this long before the start, because the time of the shutdown is unknown.
const DEAD_BEFORE_START_MS: i64 = 30_000;

/// The bit maps of messages that were stored this soon after a loaded filter's creation are not trusted: it may have
/// entered the table slightly later.
const LIVE_AFTER_MS: i64 = 1000;

/// The memory overhead of a filter, excluding its strings and its expression.
const FILTER_BYTES: usize = 512;

/// A group's filter on a topic.
#[derive(Debug)]
pub(crate) struct ConsumerFilter {
    pub(crate) expression: Expression,
    /// The expression as the user wrote it.
    pub(crate) text: Box<str>,
    /// Version of the subscription.
    client_version: AtomicI64,
    born_ms: i64,
    /// When the group stopped using it; 0 while it is in use.
    dead_ms: AtomicI64,
    bloom: BloomFilterData,
    /// Messages stored until this time were not evaluated against the filter.
    live_after_ms: i64,
    /// Messages before this commit log offset were not evaluated against the filter either.
    live_from: AtomicI64,
    _reservation: Reservation,
}

impl ConsumerFilter {
    pub(crate) fn client_version(&self) -> i64 {
        self.client_version.load(Ordering::Relaxed)
    }

    fn is_dead(&self) -> bool {
        self.dead_ms.load(Ordering::Relaxed) >= self.born_ms
    }

    /// Whether a message may match, judging by its bit map. Always `true` if the message was not evaluated against the
    /// filter.
    pub(crate) fn may_want(&self, extension: &Extension, log_offset: i64) -> bool {
        let was_evaluated = log_offset >= self.live_from.load(Ordering::Acquire);
        !was_evaluated || self.may_want_stored(extension)
    }

    /// Like `may_want`, but ignores the message's commit log offset.
    pub(crate) fn may_want_stored(&self, extension: &Extension) -> bool {
        extension.store_timestamp_ms <= self.live_after_ms || bloom::is_set(&self.bloom, &extension.bit_map)
    }

    /// The persisted form.
    pub(crate) fn data(&self, group: &str, topic: &str) -> ConsumerFilterData {
        ConsumerFilterData {
            bloom_filter_data: Some(self.bloom.clone()),
            born_time: self.born_ms,
            client_version: self.client_version(),
            consumer_group: group.to_owned(),
            dead: self.is_dead(),
            dead_time: self.dead_ms.load(Ordering::Relaxed),
            expression: self.text.to_string(),
            expression_type: EXPRESSION_SQL92.to_owned(),
            topic: topic.to_owned(),
        }
    }
}

/// By topic, then by group.
type Table = HashMap<Box<str>, HashMap<Box<str>, Arc<ConsumerFilter>>>;

/// The filters of all groups.
#[derive(Debug)]
pub(crate) struct ConsumerFilters {
    table: RwLock<Table>,
    bloom: Bloom,
    budget: Budget,
    /// Filters are evaluated when messages are stored (`enableCalcFilterBitMap`).
    fills_bit_maps: AtomicBool,
    /// Something changed since the file was last written.
    dirty: AtomicBool,
}

impl ConsumerFilters {
    /// Restores the persisted filters, all dead because no client is connected yet. As in RocketMQ, they are discarded
    /// if the Bloom filter parameters have changed.
    pub(crate) fn new(
        config: &BrokerConfig,
        persisted: ConsumerFilterTable,
        budget: Budget,
        now_ms: i64,
    ) -> ConsumerFilters {
        let bloom = Bloom::new(config.max_error_rate_of_bloom_filter, config.expect_consumer_num_use_filter);
        let all = || persisted.filter_data_by_topic.values().flat_map(|topic| topic.group_filter_data.values());
        let has_other_parameters = all().any(|data| !bloom.is_of_this(data.bloom_filter_data.as_ref()));
        let table = if has_other_parameters { Table::new() } else { read_all(all(), &budget, now_ms) };

        ConsumerFilters {
            table: RwLock::new(table),
            bloom,
            budget,
            fills_bit_maps: AtomicBool::new(config.enable_calc_filter_bit_map),
            dirty: AtomicBool::new(has_other_parameters),
        }
    }

    /// The group's filter on the topic.
    pub(crate) fn get(&self, topic: &str, group: &str) -> Option<Arc<ConsumerFilter>> {
        self.table.read().get(topic)?.get(group).cloned()
    }

    /// Sets whether filters are evaluated when messages are stored.
    pub(crate) fn fill_bit_maps(&self, fills: bool) {
        self.fills_bit_maps.store(fills, Ordering::Relaxed);
    }

    /// Registers a member's subscriptions. Their filters are compiled, and the group's filters on other topics are
    /// marked dead. `log_end` returns the end of the commit log.
    pub(crate) fn register(
        &self,
        group: &str,
        reported: &[SubscriptionData],
        now_ms: i64,
        log_end: impl Fn() -> i64,
    ) -> Result<(), Exhausted> {
        let has_only_tags = reported.iter().all(SubscriptionData::is_tag_type);
        if has_only_tags && self.table.read().is_empty() {
            return Ok(());
        }

        for data in reported {
            if data.expression_type == EXPRESSION_SQL92 && !data.sub_string.is_empty() {
                self.register_one(group, data, now_ms, &log_end)?;
            }
        }
        self.mark_dead(group, now_ms, |topic| reported.iter().all(|data| data.topic != topic));
        Ok(())
    }

    fn register_one(
        &self,
        group: &str,
        data: &SubscriptionData,
        now_ms: i64,
        log_end: &dyn Fn() -> i64,
    ) -> Result<(), Exhausted> {
        let known = self.get(&data.topic, group);
        if let Some(known) = &known {
            let version = known.client_version();
            // Versions come from the clients' clocks, so a dead filter may have a higher one than its successor.
            if data.sub_version <= version && !known.is_dead() {
                return Ok(());
            }
            if data.sub_version == version || *known.text == *data.sub_string {
                known.client_version.store(data.sub_version, Ordering::Relaxed);
                known.dead_ms.store(0, Ordering::Relaxed);
                self.dirty.store(true, Ordering::Release);
                return Ok(());
            }
        }

        let filter = match Expression::parse(&data.sub_string) {
            Ok(expression) => Some(Arc::new(self.make(group, data, expression, now_ms)?)),
            Err(reason) => {
                tracing::warn!(group, topic = data.topic, %reason, "invalid filter expression; the group will receive no messages");
                None
            }
        };

        let mut table = self.table.write();
        if let Some(filter) = &filter {
            let of_topic = table.entry(data.topic.as_str().into()).or_default();
            of_topic.insert(group.into(), Arc::clone(filter));
        } else if let Some(of_topic) = table.get_mut(&*data.topic) {
            of_topic.remove(group);
        }
        drop(table);

        // Messages appended from now on are dispatched after the filter has entered the table.
        if let Some(filter) = filter {
            filter.live_from.store(log_end(), Ordering::Release);
        }
        self.dirty.store(true, Ordering::Release);
        Ok(())
    }

    fn make(
        &self,
        group: &str,
        data: &SubscriptionData,
        expression: Expression,
        now_ms: i64,
    ) -> Result<ConsumerFilter, Exhausted> {
        let bytes = FILTER_BYTES + group.len() + data.topic.len() + data.sub_string.len() + expression.bytes();
        Ok(ConsumerFilter {
            _reservation: self.budget.take(bytes)?,
            expression,
            text: data.sub_string.as_str().into(),
            client_version: data.sub_version.into(),
            born_ms: now_ms,
            dead_ms: AtomicI64::new(0),
            bloom: self.bloom.of(group, &data.topic),
            live_after_ms: now_ms,
            live_from: i64::MAX.into(),
        })
    }

    /// Marks the group's filters as dead, because its last member has left.
    pub(crate) fn unregister(&self, group: &str, now_ms: i64) {
        self.mark_dead(group, now_ms, |_| true);
    }

    fn mark_dead(&self, group: &str, now_ms: i64, is_gone: impl Fn(&str) -> bool) {
        let table = self.table.read();
        for (topic, of_topic) in table.iter() {
            let Some(filter) = of_topic.get(group) else { continue };
            if is_gone(topic) && !filter.is_dead() {
                filter.dead_ms.store(now_ms.max(filter.born_ms), Ordering::Relaxed);
                self.dirty.store(true, Ordering::Release);
            }
        }
    }

    /// Whether something changed since the last call. The caller writes a [`snapshot`](ConsumerFilters::snapshot) then.
    pub(crate) fn take_dirty(&self) -> bool {
        self.dirty.swap(false, Ordering::AcqRel)
    }

    /// Drops the filters that have been dead for `dead_ms_max`.
    pub(crate) fn expire(&self, now_ms: i64, dead_ms_max: u64) {
        let dead_ms_max = i64::try_from(dead_ms_max).unwrap_or(i64::MAX);
        let is_expired = |filter: &ConsumerFilter| {
            filter.is_dead() && now_ms.saturating_sub(filter.dead_ms.load(Ordering::Relaxed)) >= dead_ms_max
        };
        if !self.table.read().values().flat_map(HashMap::values).any(|filter| is_expired(filter)) {
            return;
        }

        let mut table = self.table.write();
        for of_topic in table.values_mut() {
            of_topic.retain(|_, filter| !is_expired(filter));
        }
        table.retain(|_, of_topic| !of_topic.is_empty());
        drop(table);
        self.dirty.store(true, Ordering::Release);
    }

    /// The table to persist.
    pub(crate) fn snapshot(&self) -> ConsumerFilterTable {
        let table = self.table.read();
        let topics = table.iter().filter(|(_, of_topic)| !of_topic.is_empty()).map(|(topic, of_topic)| {
            let groups = of_topic.iter().map(|(group, filter)| (group.to_string(), filter.data(group, topic)));
            let group_filter_data: BTreeMap<_, _> = groups.collect_tree();
            (topic.to_string(), FilterDataMapByTopic { group_filter_data, topic: topic.to_string() })
        });
        ConsumerFilterTable { filter_data_by_topic: topics.collect_tree() }
    }
}

impl BitMaps for ConsumerFilters {
    /// Java: `broker/filter/CommitLogDispatcherCalcBitMap.java`.
    fn fill(&self, topic: &str, properties: &str, map: &mut Vec<u8>) {
        if !self.fills_bit_maps.load(Ordering::Relaxed) {
            return;
        }
        let table = self.table.read();
        let Some(of_topic) = table.get(topic).filter(|of_topic| !of_topic.is_empty()) else { return };
        map.resize(self.bloom.map_bytes(), 0);
        for filter in of_topic.values() {
            // Expensive filters are not evaluated here, but when the message is pulled.
            if filter.expression.is_heavy() || filter.expression.matches(Properties(properties)) {
                bloom::set(&filter.bloom, map);
            }
        }
    }
}

/// Restores the persisted filters, and logs those that must be discarded.
fn read_all<'a>(persisted: impl Iterator<Item = &'a ConsumerFilterData>, budget: &Budget, now_ms: i64) -> Table {
    let mut table = Table::new();
    for data in persisted {
        let topic = data.topic.as_str();
        let group = data.consumer_group.as_str();
        match read(data, budget, now_ms) {
            Ok(filter) => {
                table.entry(topic.into()).or_default().insert(group.into(), Arc::new(filter));
            }
            Err(reason) => tracing::error!(topic, group, reason, "discarding a persisted consumer filter"),
        }
    }
    table
}

/// Restores a persisted filter, or returns why that is impossible.
fn read(data: &ConsumerFilterData, budget: &Budget, now_ms: i64) -> Result<ConsumerFilter, String> {
    if data.expression_type != EXPRESSION_SQL92 {
        return Err(format!("unsupported expression type {}", data.expression_type));
    }

    let expression = Expression::parse(&data.expression).map_err(|error| error.to_string())?;
    let bytes = FILTER_BYTES + data.topic.len() + data.expression.len() + expression.bytes();
    let reservation =
        budget.take(bytes).map_err(|_| "the memory limit for clients is reached; raise clientBytesMax".to_owned())?;

    let dead_ms = match data.dead_time {
        0 => (now_ms - DEAD_BEFORE_START_MS).max(data.born_time),
        dead_ms => dead_ms,
    };
    Ok(ConsumerFilter {
        expression,
        text: data.expression.as_str().into(),
        client_version: data.client_version.into(),
        born_ms: data.born_time,
        dead_ms: dead_ms.into(),
        bloom: data.bloom_filter_data.clone().unwrap_or_default(),
        live_after_ms: data.born_time.saturating_add(LIVE_AFTER_MS),
        live_from: 0.into(),
        _reservation: reservation,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raptormq_config::{BrokerSettings, Environment};
    use raptormq_protocol::json;

    const DAY_MS: i64 = 24 * 3600 * 1000;

    fn filters(persisted: ConsumerFilterTable, now_ms: i64) -> ConsumerFilters {
        let mut config = BrokerSettings::new(&Environment::default()).broker;
        // The value with which the golden filters were recorded.
        config.expect_consumer_num_use_filter = 64;
        ConsumerFilters::new(&config, persisted, Budget::new(1 << 20), now_ms)
    }

    fn reported(topic: &str, expression: &str, version: i64) -> SubscriptionData {
        let data = SubscriptionData::build(topic, expression, EXPRESSION_SQL92).unwrap();
        SubscriptionData { sub_version: version, ..data }
    }

    #[test]
    fn the_file_matches_rocketmq() {
        let text = include_str!("../../../../../golden/vectors/filters.json");
        let all: Vec<serde_json::Value> = serde_json::from_str(text).unwrap();
        let vectors: Vec<_> = all.iter().filter(|vector| vector["name"] == "kept").collect();
        assert_eq!(vectors.len(), 2);
        let born_ms = 1_700_000_000_000;
        let made = filters(ConsumerFilterTable::default(), born_ms);
        assert_eq!(json::to_pretty(&made.snapshot()).unwrap(), vectors[0]["pretty"].as_str().unwrap().as_bytes());
        made.register("g", &[reported("T", "a > 5", 7), reported("U", "c BETWEEN 1 AND 9", 8)], born_ms, || 0).unwrap();
        made.register("h", &[reported("T", "a = 'it''s' AND b IS NULL", born_ms)], born_ms, || 0).unwrap();
        made.unregister("h", born_ms + 1000);
        let pretty = vectors[1]["pretty"].as_str().unwrap();
        assert_eq!(String::from_utf8(json::to_pretty(&made.snapshot()).unwrap()).unwrap(), pretty);

        let read = filters(json::from_slice(pretty.as_bytes()).unwrap(), born_ms + DAY_MS);
        let table = read.snapshot().filter_data_by_topic;
        assert_eq!(table["T"].group_filter_data["h"].dead_time, born_ms + 1000);
        assert_eq!(table["T"].group_filter_data["g"].dead_time, born_ms + DAY_MS - DEAD_BEFORE_START_MS);
        assert_eq!(read.get("U", "g").unwrap().client_version(), 8);
    }

    #[test]
    fn a_newer_version_replaces_an_older_one() {
        let filters = filters(ConsumerFilterTable::default(), 0);
        let text = || filters.get("T", "g").map(|filter| (filter.text.to_string(), filter.client_version()));
        let register =
            |expression: &str, version| filters.register("g", &[reported("T", expression, version)], 10, || 0).unwrap();
        register("a > 5", 7);
        assert!(filters.take_dirty() && !filters.take_dirty());
        register("a > 6", 7);
        assert_eq!(text(), Some(("a > 5".into(), 7)), "the same version cannot be another filter");
        assert!(!filters.take_dirty());
        register("a > 5", 8);
        assert_eq!(text(), Some(("a > 5".into(), 8)));
        register("a > 6", 9);
        assert_eq!(text(), Some(("a > 6".into(), 9)));
        register("a >", 10);
        assert_eq!(text(), None, "what is not understood is not kept, so that pulls are told");
        register("a > 7", 3);
        assert_eq!(text(), Some(("a > 7".into(), 3)));
    }

    #[test]
    fn filters_die_with_their_group_and_come_back_with_it() {
        let filters = filters(ConsumerFilterTable::default(), 0);
        let all = [reported("T", "a > 5", 7), reported("U", "a > 5", 7)];
        filters.register("g", &all, 100, || 0).unwrap();
        filters.register("g", &all[..1], 200, || 0).unwrap();
        let dead = |topic: &str| filters.get(topic, "g").map(|filter| filter.is_dead());
        assert_eq!((dead("T"), dead("U")), (Some(false), Some(true)));
        filters.unregister("g", 300);
        assert_eq!(dead("T"), Some(true));
        filters.register("g", &all[..1], 400, || 0).unwrap();
        assert_eq!(dead("T"), Some(false));
        filters.expire(200 + DAY_MS, DAY_MS as u64);
        assert_eq!((dead("T"), dead("U")), (Some(false), None));
        // The group switches to a tag filter.
        filters.register("g", &[SubscriptionData::parse("V", "*").unwrap()], 500, || 0).unwrap();
        assert_eq!(dead("T"), Some(true));
    }

    #[test]
    fn the_budget_limits_the_number_of_filters() {
        let filters = filters(ConsumerFilterTable::default(), 0);
        let result = (0..10_000)
            .try_for_each(|number| filters.register(&format!("g{number}"), &[reported("T", "a > 5", 7)], 100, || 0));
        assert_eq!(result, Err(Exhausted));
    }
}
