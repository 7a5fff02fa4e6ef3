//! For `raptormq definitions`. Any release may change this module.

use super::plan::Plan;
use super::{Consent, Tool, for_terminal, parse};

/// The result of comparing or applying a file.
pub struct Report {
    /// A description of the changes.
    pub text: String,
    /// Whether there are any.
    pub differs: bool,
    /// The settings in the file that have no effect, and the brokers' remarks.
    pub warnings: Vec<String>,
    /// The error that stopped the changes.
    pub error: Option<String>,
}

/// Like [`Tool::diff`], with the warnings.
///
/// # Errors
/// As for [`Tool::diff`].
pub async fn diff(tool: &Tool, file: &[u8], consent: &Consent) -> anyhow::Result<Report> {
    Plan::new(&tool.0, &parse(file)?, consent.delete).await.map(report).map_err(for_terminal)
}

/// Like [`Tool::apply`], with the warnings.
///
/// # Errors
/// As for [`Tool::apply`].
pub async fn apply(tool: &Tool, file: &[u8], consent: &Consent) -> anyhow::Result<Report> {
    super::apply(&tool.0, &parse(file)?, consent).await.map(report).map_err(for_terminal)
}

fn report(plan: Plan) -> Report {
    Report {
        text: plan.to_string(),
        differs: !plan.changes.is_empty(),
        warnings: plan.warnings.iter().map(ToString::to_string).chain(plan.remarks).collect(),
        error: plan.error,
    }
}
