//! What a broker reports about itself beside its table of users.

use serde::{Deserialize, Serialize};

use super::table::UserTable;
use crate::age;
use crate::control::AccessControl;

/// Only a broker that supports [rotations](super::rotation) sends this.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerReport {
    /// The clock by which old passwords end, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// The user in `innerClientAuthenticationCredentials`.
    pub inner_user: Option<String>,
    /// Whether those credentials have that user's current password.
    pub has_current_password: bool,
    /// The user in `initAuthenticationUser`, which each start creates if it is missing.
    pub initial_user: Option<String>,
}

/// The body of a response to AUTH_LIST_USER with [`UserTable::REQUEST_FIELD`]. Release 1.0.0 ignores `broker`.
#[derive(Serialize)]
pub struct TableResponse {
    #[serde(flatten)]
    table: UserTable,
    broker: BrokerReport,
}

impl BrokerReport {
    /// Reads the report in a [`TableResponse`], if the body has one.
    pub fn from_response(body: &[u8]) -> Option<BrokerReport> {
        #[derive(Deserialize)]
        struct Response {
            broker: BrokerReport,
        }
        serde_json::from_slice::<Response>(body).ok().map(|response| response.broker)
    }
}

impl AccessControl {
    /// Adds this broker's report to its table.
    pub fn table_response(&self, table: UserTable) -> TableResponse {
        let users = self.users_in_force().unwrap_or_default();
        let has_current_password = self.inner.as_ref().is_some_and(|inner| {
            users.0.get(inner.access_key()).is_some_and(|user| user.password.secret.is_same(inner.secret()))
        });
        let inner_user = self.inner.as_ref().map(|inner| inner.access_key().to_owned());
        let initial_user = self.initial_user.clone();
        let broker = BrokerReport { now_ms: age::now_ms(), inner_user, has_current_password, initial_user };
        TableResponse { table, broker }
    }
}
