//! Rejects a copy that its group's filters exclude. The broker would acknowledge it all the same.

use std::collections::BTreeMap;

use raptormq_client::state::MemberFilter;
use raptormq_client::{Message, MessageExt, unstable};
use raptormq_filter::Expression;
use raptormq_protocol::heartbeat::{EXPRESSION_SQL92, EXPRESSION_TAG, SUBSCRIBE_ALL, subscribed_tags};
use raptormq_protocol::message::properties::{Properties, name};

use super::{Reason, Rejection};
use crate::Context;
use crate::cluster::groups;
use crate::failure::Code;

/// The filters of a group's members, by group, broker and topic. The list is empty if they are unknown.
#[derive(Default)]
pub(super) struct Filters(BTreeMap<[String; 3], Vec<MemberFilter>>);

impl Filters {
    /// Checks the copy of a stored message for its original topic.
    pub(super) async fn check(
        &mut self,
        context: &Context,
        group: &str,
        stored: &MessageExt,
        copy: &Message,
    ) -> Result<(), Rejection> {
        let topic = copy.topic();
        let key = [group, &stored.broker_name, topic].map(str::to_owned);
        if !self.0.contains_key(&key) {
            self.0.insert(key.clone(), read(context, group, stored, topic).await.unwrap_or_default());
        }

        let filters = &self.0[&key];
        let text = unstable::property_text(copy);
        if filters.is_empty() || filters.iter().any(|filter| may_accept(filter, Properties(&text))) {
            return Ok(());
        }

        let expressions = Vec::from_iter(filters.iter().map(|filter| format!("{:?}", filter.expression)));
        Err(Reason::Filtered.with(Code::Invalid.because(format!(
            "{group} last subscribed to {topic} with {}, so it would not get this copy; start a consumer whose filter \
             matches, or edit the copy in the console",
            expressions.join(" and ")
        ))))
    }
}

/// Whether the filter accepts a message, or cannot be evaluated.
fn may_accept(filter: &MemberFilter, properties: Properties<'_>) -> bool {
    let expression = filter.expression.as_str();
    match filter.kind.as_str() {
        EXPRESSION_TAG if ["", SUBSCRIBE_ALL].contains(&expression.trim()) => true,
        EXPRESSION_TAG => subscribed_tags(expression).any(|tag| properties.get(name::TAGS) == Some(tag)),
        EXPRESSION_SQL92 => Expression::parse(expression).ok().is_none_or(|condition| condition.matches(properties)),
        _ => true,
    }
}

async fn read(context: &Context, group: &str, stored: &MessageExt, topic: &str) -> Option<Vec<MemberFilter>> {
    let admin = context.cluster.fail_fast_admin();
    let address = super::address_of(context, stored).await?;
    if let Ok(Some(mut state)) = admin.group_state(&address, group).await
        && let Some(filters) = state.filters.remove(topic)
    {
        return Some(filters);
    }

    // RocketMQ and release 1.0.0 tell only the newest filter of the connected members.
    let mut members = groups::members_at(&admin, &address, group).await.ok()?;
    let subscription = members.subscription_table.remove(topic)?;
    let kind = if subscription.expression_type.is_empty() { EXPRESSION_TAG } else { &subscription.expression_type };
    Some(vec![MemberFilter { kind: kind.to_owned(), expression: subscription.sub_string }])
}
