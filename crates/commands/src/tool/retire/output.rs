//! Prints the steps of a retirement, as sentences or as lines of JSON.

use raptormq_protocol::retirement::Findings;
use serde::Serialize;

use super::Options;

const STRANDED: &str = "cannot be drained";

/// What a step has done or found. Scripts depend on these names.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum State {
    DryRun,
    Draining,
    Waiting,
    Retrying,
    /// The group holds data that cannot be drained.
    Stranded,
    Drained,
    Retired,
    /// The name servers did not know the group, and have only marked it as retired.
    Unknown,
    Cancelled,
    Forgotten,
}

#[derive(Serialize)]
pub(super) struct Step<'a> {
    state: State,
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<&'a Findings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stranded: Option<&'a Findings>,
}

#[derive(Serialize)]
struct JsonLine<'a> {
    group: &'a str,
    #[serde(flatten)]
    step: &'a Step<'a>,
}

impl<'a> Step<'a> {
    pub(super) fn new(state: State, text: String) -> Step<'a> {
        Step { state, text, pending: None, stranded: None }
    }

    pub(super) fn pending(pending: &'a Findings) -> Step<'a> {
        Step { pending: Some(pending), ..Step::new(State::Waiting, list("waiting for", pending)) }
    }

    pub(super) fn stranded(stranded: &'a Findings) -> Step<'a> {
        Step { stranded: Some(stranded), ..Step::new(State::Stranded, list(STRANDED, stranded)) }
    }

    pub(super) fn dry_run(pending: &'a Findings, stranded: &'a Findings) -> Step<'a> {
        let text = format!("{}\n{}", Step::pending(pending).text, Step::stranded(stranded).text);
        Step { state: State::DryRun, text, pending: Some(pending), stranded: Some(stranded) }
    }

    /// The step in the format that the options select.
    pub(super) fn render(&self, options: &Options) -> String {
        if !options.json {
            return self.text.clone();
        }
        serde_json::to_string(&JsonLine { group: &options.name, step: self }).expect("strings and numbers serialize")
    }

    pub(super) fn print(&self, options: &Options) {
        say!("{}", self.render(options));
    }
}

/// Prints a step that has no findings.
pub(super) fn report(options: &Options, state: State, text: String) {
    Step::new(state, text).print(options);
}

fn list(heading: &str, findings: &Findings) -> String {
    let lines = findings.lines.join("\n  ");
    match findings.omitted_count {
        0 if lines.is_empty() => format!("{heading}: nothing"),
        0 => format!("{heading}:\n  {lines}"),
        count => format!("{heading}:\n  {lines}\n  and {count} more"),
    }
}
