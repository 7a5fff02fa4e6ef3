//! The state of every broker on both sides.

use raptormq_protocol::unstable::standby::StandbyStatus;
use serde::Serialize;

use super::survey::Contact;
use super::{Operator, Selection, Stopped, no_standbys, select, survey_all};

/// One broker, as `raptormq standby status` shows it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerStatus {
    /// Its group.
    pub broker_name: String,
    /// The address for clients.
    pub address: String,
    /// Whether it belongs to the selected name servers.
    pub is_on_this_side: bool,
    /// Whether it is the master of its side.
    pub is_master: bool,
    /// `None` if the broker is RocketMQ or a release before 0.6.0, or has not responded.
    #[serde(flatten)]
    pub status: Option<StandbyStatus>,
    /// Why the broker has not responded.
    pub error: Option<String>,
}

/// Lists the brokers of the selected groups, those of this side first.
///
/// # Errors
/// No name server of this side responds, or no selected group has a standby.
pub async fn status(operator: &dyn Operator, selection: Selection<'_>) -> Result<Vec<BrokerStatus>, Stopped> {
    let surveyed = select(survey_all(operator, selection.name_servers).await?, selection)?;
    if !surveyed.iter().any(|(_, survey)| survey.is_paired()) {
        return Err(no_standbys());
    }

    let mut brokers = Vec::new();
    for (group, mut survey) in surveyed {
        survey.brokers.sort_by_key(|broker| (!broker.is_on_this_side, broker.address.clone()));
        for broker in survey.brokers {
            let is_master = broker.report().map_or(broker.is_listed_master(), |report| report.is_master);
            let (status, error) = match broker.contact {
                Contact::Report(report) => (Some(report.status), None),
                Contact::Foreign => (None, None),
                Contact::Failed(failure) => (None, Some(failure.text)),
            };
            brokers.push(BrokerStatus {
                broker_name: group.name.clone(),
                address: broker.address,
                is_on_this_side: broker.is_on_this_side,
                is_master,
                status,
                error,
            });
        }
    }
    Ok(brokers)
}
