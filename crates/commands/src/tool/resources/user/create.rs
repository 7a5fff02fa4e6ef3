//! `raptormq user create`.

use anyhow::anyhow;
use raptormq_operations::access::UserType;
use raptormq_operations::access::creation::Creation;
use raptormq_operations::failure::{Failure, Result};
use serde_json::json;

use super::lookup;
use super::password::{self, PasswordOption};
use crate::tool::page::Page;
use crate::tool::resources::consent;
use crate::tool::resources::scope::ClusterScope;
use crate::tool::resources::session::{Session, wait};

pub(super) const HELP: &str = "\
Standard output has only the password. If a broker was missed, repeating the command gives it the same password.

Examples:
  raptormq user create shop
  APP_PASSWORD=$(raptormq user create shop)";

#[derive(clap::Args)]
pub(super) struct Options {
    /// The name of the user, which clients use as their access key
    #[arg(value_parser = super::new_user_name)]
    user: String,
    /// Create an administrator, who may do everything and read all passwords
    #[arg(long = "super")]
    is_super: bool,
    #[command(flatten)]
    password: PasswordOption,
    #[command(flatten)]
    cluster: ClusterScope,
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(session: &mut Session, options: &Options) -> anyhow::Result<()> {
    let name = &options.user;
    let given = options.password.read()?;
    let (targets, directory) = lookup::read(session, &options.cluster).await?;
    let user_type = if options.is_super { UserType::Super } else { UserType::Normal };
    let creation = Creation::plan(&directory, name, user_type, given).map_err(Failure::for_terminal)?;

    let brokers = creation.brokers.join(", ");
    let json = json!({ "user": name, "isSuper": options.is_super, "brokers": creation.brokers });
    let unchanged = format!("user {name} already exists with this password");
    if options.dry_run {
        let preview = if brokers.is_empty() { unchanged } else { format!("This creates user {name} on {brokers}.") };
        consent::print_dry_run(session, &json, &Page::of(preview));
        return Ok(());
    }

    let outcomes = wait(creation.apply(&session.cluster, &directory, &targets)).await?;
    // After a failure, a repetition may find the user at every broker, and would then not show the password.
    let may_exist = |outcome: &Result<String>| outcome.as_ref().err().is_none_or(Failure::is_outcome_unknown);
    if outcomes.0.iter().any(|(_, outcome)| may_exist(outcome)) {
        let is_generated = !options.password.password_stdin;
        password::show(session, json, is_generated.then_some(&creation.password)).map_err(|error| {
            anyhow!(
                "user {name} was created, but standard output cannot be written: {error}; for another password, run \
                 raptormq user rotate {name} --grace 0"
            )
        })?;
    }
    lookup::check(session, outcomes)?;

    if brokers.is_empty() {
        eprintln!("{unchanged}");
    } else if options.password.password_stdin {
        eprintln!("created user {name} on {brokers}");
    } else {
        eprintln!("created user {name} on {brokers}; save its password now");
    }
    if options.is_super {
        eprintln!("if the name servers have namesrvWriteCredentials, add {name} there, so that it can delete topics");
    }
    Ok(())
}
