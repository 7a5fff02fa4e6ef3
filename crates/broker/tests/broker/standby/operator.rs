//! Runs the procedures of `raptormq standby` in the test's process, and restarts brokers as the binary does.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use raptormq_broker::switchover::{self, CallFailure, FailureKind, Operator, Procedure, Selection, SwitchOptions};
use raptormq_protocol::code::RequestCode;
use raptormq_remoting::{CallError, Request, Response};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::support::*;

pub(crate) const SWITCH: Procedure =
    Procedure::Switch(SwitchOptions { allows_shorter_log: false, quiet: Duration::ZERO });

/// One run of the tool.
#[derive(Default)]
pub(crate) struct Tool {
    /// What it has printed.
    pub(crate) output: RefCell<String>,
    broker_name: Option<&'static str>,
    /// The tool is killed when it has the response to this many steps.
    steps_max: Option<usize>,
    step_count: Cell<usize>,
    killed: Notify,
}

/// How a run has ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Stopped(String),
    Killed,
}

impl Tool {
    pub(crate) fn for_group(broker_name: &'static str) -> Tool {
        Tool { broker_name: Some(broker_name), ..Tool::default() }
    }

    pub(crate) fn killed_after(steps_max: usize) -> Tool {
        Tool { steps_max: Some(steps_max), ..Tool::default() }
    }

    pub(crate) async fn run(&self, name_server: &str, procedure: Procedure, is_dry_run: bool) -> Outcome {
        let selection = Selection { name_servers: &[name_server.to_owned()], broker_name: self.broker_name };
        tokio::select! {
            () = self.killed.notified() => Outcome::Killed,
            outcome = switchover::run(self, selection, procedure, is_dry_run) => match outcome {
                Ok(()) => Outcome::Done,
                Err(reason) => Outcome::Stopped(reason.to_string()),
            },
        }
    }
}

/// What `status` has against the brokers of both sides.
pub(crate) async fn problems(name_server: &str) -> Vec<String> {
    let selection = Selection { name_servers: &[name_server.to_owned()], broker_name: None };
    let brokers = switchover::status(&Tool::default(), selection).await.unwrap();

    let problems = brokers
        .into_iter()
        .map(|broker| broker.error.or(broker.status.and_then(|status| status.problem)).or(broker.pairing_problem));
    problems.flatten().collect()
}

impl Operator for Tool {
    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Request,
        limit: Duration,
    ) -> LocalBoxFuture<'a, Result<Response, CallFailure>> {
        async move {
            let changes_nothing = matches!(&request.body[..], b"\"look\"" | b"\"checkControllers\"");
            let is_step = request.code == RequestCode::CHANGE_STANDBY_STATE && !changes_nothing;
            let outcome = call(address, request, limit).await;

            self.step_count.set(self.step_count.get() + usize::from(is_step));
            if is_step && self.steps_max.is_some_and(|max| self.step_count.get() >= max) {
                self.killed.notify_one();
                pending::<()>().await;
            }
            outcome
        }
        .boxed_local()
    }

    fn say(&self, line: &str) {
        *self.output.borrow_mut() += &format!("{line}\n");
    }

    fn warn(&self, line: &str) {
        self.say(&format!("warning: {line}"));
    }
}

async fn call(address: &str, request: Request, limit: Duration) -> Result<Response, CallFailure> {
    let (kind, text) = match timeout(limit, Peer::new(address).try_call(request)).await {
        Ok(Ok(response)) if response.is_success() => return Ok(response),
        Ok(Ok(response)) => (FailureKind::Rejected(response.code), response.remark.unwrap_or_default()),
        Ok(Err(error @ (CallError::Connect { .. } | CallError::Lost { .. }))) => {
            (FailureKind::Unreachable, error.to_string())
        }
        Ok(Err(error)) => (FailureKind::NoResponse, error.to_string()),
        Err(_) => (FailureKind::NoResponse, "timed out".to_owned()),
    };
    Err(CallFailure { kind, text: format!("{address}: {text}") })
}

/// Repeats a procedure until it succeeds, as an operator does whose brokers are still starting. Returns its output.
pub(crate) async fn complete(name_server: &str, procedure: Procedure) -> String {
    let tool = Tool::default();
    until(&format!("{procedure:?} succeeds"), async || match tool.run(name_server, procedure, false).await {
        Outcome::Done => Ok(()),
        other => Err(format!("{other:?} after {}", tool.output.borrow())),
    })
    .await;
    tool.output.into_inner()
}

/// Runs `work`, and meanwhile restarts each broker that asks for it.
pub(crate) async fn supervised<'r, T>(rigs: impl Iterator<Item = &'r mut Rig>, work: impl Future<Output = T>) -> T {
    let mut rigs: Vec<&mut Rig> = rigs.collect();
    let is_done = Cell::new(false);

    let supervising = async {
        while !is_done.get() {
            for rig in &mut rigs {
                rig.start_over_if_told().await;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let (outcome, ()) = tokio::join!(work.inspect(|_| is_done.set(true)), supervising);
    outcome
}
