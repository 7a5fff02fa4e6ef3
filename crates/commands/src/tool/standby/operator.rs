//! Gives the procedures the command's client and terminal.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use raptormq_broker::switchover::{CallFailure, FailureKind, Operator};
use raptormq_client::{Admin, Error, ErrorKind, unstable};
use raptormq_remoting::{Request, Response};

use crate::tool::account;
use crate::tool::page::printable;

pub(super) struct Terminal(pub(super) Admin);

impl Operator for Terminal {
    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Request,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, Result<Response, CallFailure>> {
        let admin = self.0.with_timeout(timeout);
        async move { unstable::call(&admin, address, request).await.map_err(|error| failure(&error)) }.boxed_local()
    }

    fn say(&self, line: &str) {
        say!("{}", printable(line));
    }

    fn warn(&self, line: &str) {
        eprintln!("warning: {}", printable(line));
    }
}

fn failure(error: &Error) -> CallFailure {
    let kind = match (error.code(), error.kind()) {
        (Some(code), _) => FailureKind::Rejected(code),
        (None, ErrorKind::Unreachable) => FailureKind::Unreachable,
        (None, _) => FailureKind::NoResponse,
    };

    // The client's own advice is meant for applications.
    let is_about_account = raptormq_admin::connect::is_rejected_account(error);
    let text = if is_about_account { account::describe(error) } else { error.text().to_owned() };
    CallFailure { kind, text: printable(&text) }
}
