//! The requests of a broker.

use raptormq_controller::ReplicaReport;
use raptormq_protocol::body::SyncStateSet;
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::Request;

use crate::simulation::address_of;

/// A replica of `broker-a` in the cluster `East`.
#[derive(Clone)]
pub(crate) struct Broker {
    pub id: i64,
    pub address: String,
    /// The last epoch of its log.
    pub epoch: i32,
    /// The end of its log, all of which it has confirmed if it is the master.
    pub max_offset: i64,
    pub has_crashed: bool,
    /// The other flags of its condition that are set.
    pub flags: &'static [&'static str],
    /// `None` for a RocketMQ broker.
    pub report: Option<ReplicaReport>,
}

impl Broker {
    pub(crate) fn java(id: i64) -> Broker {
        let address = address_of(id as usize);
        Broker { id, address, epoch: -1, max_offset: 0, has_crashed: false, flags: &[], report: None }
    }

    pub(crate) fn ours(id: i64) -> Broker {
        Broker { report: Some(ReplicaReport { boot: 1, is_writable: true, ..Default::default() }), ..Broker::java(id) }
    }

    /// A request with the fields that name this broker.
    pub(crate) fn request(&self, code: RequestCode) -> Request {
        let request = Request::new(code).field("clusterName", "East").field("brokerName", "broker-a");
        let request = request.field("brokerId", &self.id.to_string()).field("brokerAddress", &self.address);
        let Some(report) = &self.report else { return request };
        let mut body = serde_json::to_value(report).unwrap();
        body["hasCrashed"] = self.has_crashed.into();
        for flag in self.flags {
            body[*flag] = true.into();
        }
        request.body(serde_json::to_vec(&body).unwrap())
    }

    pub(crate) fn apply(&self) -> Request {
        let request = self.request(RequestCode::CONTROLLER_APPLY_BROKER_ID);
        request
            .field("appliedBrokerId", &self.id.to_string())
            .field("registerCheckCode", &format!("{};7", self.address))
    }

    pub(crate) fn register(&self) -> Request {
        self.request(RequestCode::CONTROLLER_REGISTER_BROKER)
    }

    pub(crate) fn heartbeat(&self) -> Request {
        let request = self.request(RequestCode::BROKER_HEARTBEAT).field("brokerAddr", &self.address);
        let end = self.max_offset.to_string();
        let request = request.field("maxOffset", &end).field("confirmOffset", &end);
        request.field("epoch", &self.epoch.to_string()).field("heartbeatTimeoutMills", "10000")
    }

    pub(crate) fn elect(&self) -> Request {
        self.request(RequestCode::CONTROLLER_ELECT_MASTER)
    }

    pub(crate) fn alter(&self, master_epoch: i32, set: &[i64], sync_state_set_epoch: i32) -> Request {
        let body = SyncStateSet { sync_state_set: set.iter().copied().collect(), sync_state_set_epoch };
        let request = self.request(RequestCode::CONTROLLER_ALTER_SYNC_STATE_SET);
        let request =
            request.field("masterBrokerId", &self.id.to_string()).field("masterEpoch", &master_epoch.to_string());
        request.body(serde_json::to_vec(&body).unwrap())
    }
}
