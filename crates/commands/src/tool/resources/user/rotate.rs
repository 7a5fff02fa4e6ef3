//! `raptormq user rotate`. The brokers change first, and then the contexts and files that sign requests to them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use jiff::{Span, SpanRelativeTo, Unit};
use raptormq_client::Admin;
use raptormq_operations::access::directory::{Directory, ListedUser};
use raptormq_operations::access::other_side::OtherSide;
use raptormq_operations::access::rotation::{GRACE_MAX, Kind, Plan};
use raptormq_operations::access::secret_files::{Account, SecretFiles};
use raptormq_operations::failure::Failure;
use serde_json::json;

use super::lookup;
use super::password::{self, PasswordOption};
use crate::tool::page::{Page, printable};
use crate::tool::resources::consent::{self, Consent};
use crate::tool::resources::scope::ClusterScope;
use crate::tool::resources::session::{Session, wait, with_spinner};
use crate::tool::resources::{figures, warn};
use crate::tool::{EXIT_INCOMPLETE, context, time};

pub(super) const HELP: &str = "\
Standard output has only the new password. Saved contexts of that user get it too. While the old password is valid,
or if a broker was missed, repeating the command keeps both passwords and only moves the end. --grace 0 always
generates a password, so complete it at a missed broker with --finish.

Examples:
  raptormq user rotate shop --grace 1h
  raptormq user rotate shop --finish
  raptormq user rotate shop --grace 0                  # the password has leaked
  raptormq user rotate servers --grace 1d --dir cluster";

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("step").required(true)))]
pub(super) struct Options {
    /// The name of the user
    user: String,
    /// How long the old password stays valid, such as 1h or 7d; 0 ends it at once
    #[arg(long, value_name = "TIME", value_parser = grace, group = "step")]
    grace: Option<Duration>,
    /// Keep the password, and end the old one now
    #[arg(long, group = "step", conflicts_with = "password_stdin")]
    finish: bool,
    /// Also change the password in the servers' files below this directory; may be repeated
    #[arg(long, value_name = "DIR")]
    dir: Vec<PathBuf>,
    #[command(flatten)]
    password: PasswordOption,
    #[command(flatten)]
    cluster: ClusterScope,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &mut Session, options: &Options) -> anyhow::Result<()> {
    let name = &options.user;
    let given = options.password.read()?;
    let (targets, mut directory) = lookup::read(session, &options.cluster).await?;
    if !directory.errors.is_empty()
        && let Some(last) = directory.rotation(name)
    {
        // A broker that has missed the last rotation of this command's own account knows only its old password.
        let fallbacks = signing_with(session, name, [&last.password, &last.old_password]).await?;
        directory = wait(Directory::read(&session.cluster, &targets, &fallbacks)).await?;
    }
    let other_side = with_spinner("waiting for the brokers", directory.add_other_side(&session.cluster)).await;
    let user = lookup::find(session, &directory, name)?;

    let plan = match options.grace {
        Some(grace) => Plan::rotate(&directory, name, grace, given),
        None => Plan::finish(&directory, name),
    };
    let plan = plan.map_err(Failure::for_terminal)?;
    let account = Account {
        name,
        rotation: &plan.rotation,
        earlier_passwords: &plan.earlier_passwords,
        shared_passwords: plan.shared_passwords(&directory),
    };
    let files = SecretFiles::plan(&options.dir, &account).map_err(Failure::for_terminal)?;

    let until_ms = plan.rotation.old_password_until_ms;
    let risks = risks(session, options, &directory, &user, &plan);
    let preview = preview(&plan, &files, &risks);
    let json = json!({
        "user": name,
        "step": plan.kind,
        "oldPasswordUntilMs": (until_ms > 0).then_some(until_ms),
        "brokers": directory.brokers_of(name),
        "files": Vec::from_iter(files.paths().map(|path| path.display().to_string())),
    });
    if options.consent.dry_run {
        consent::print_dry_run(session, &json, &preview);
        return Ok(());
    }

    if until_ms == 0 || !risks.is_empty() {
        options.consent.confirm_on_stderr(&preview)?;
    }
    let passwords = std::iter::once(&plan.rotation.password).chain(&plan.earlier_passwords);
    let fallbacks = signing_with(session, name, passwords).await?;

    // An interruption must not leave the brokers with a password that nobody has seen.
    let is_shown = plan.kind != Kind::Finished && !options.password.password_stdin;
    password::show(session, json, is_shown.then_some(&plan.rotation.password))
        .map_err(|error| anyhow!("nothing was changed, because standard output cannot be written: {error}"))?;

    let applying = plan.apply(&session.cluster, &directory, &targets, &fallbacks);
    let outcomes = with_spinner("waiting for the brokers", applying).await;
    if outcomes.0.iter().all(|(_, outcome)| outcome.as_ref().is_err_and(|failure| !failure.is_outcome_unknown())) {
        let failure = outcomes.into_result().err().map(|failure| failure.message).unwrap_or_default();
        bail!("nothing was changed, and a password that was shown is not valid: {failure}");
    }

    // If every response is lost, the old password is the one with which to repeat the command.
    let has_changed = outcomes.0.iter().any(|(_, outcome)| outcome.is_ok());
    let saved = if has_changed { save(session, &plan, &files, &other_side) } else { Ok(()) };
    if let Err(failure) = outcomes.into_result() {
        if !has_changed {
            warn("keep the new password: the brokers may have it, although no context or file has");
        }
        let advice = format!("the rotation has not reached every broker; when all are back, {}", repetition(&plan));
        if !failure.is_missed_broker() {
            saved.unwrap_or_else(warn);
            bail!("{}; {advice}", failure.of_change());
        }
        session.exit_status = EXIT_INCOMPLETE;
        warn(advice);
    }
    saved?;

    report(&plan, &files, user.is_super);
    if user.is_super {
        advise_on_files(session, &plan, &files);
    } else if files.paths().next().is_some() {
        eprintln!("copy these files to their hosts, and restart the programs that read them");
    }
    Ok(())
}

/// Clients that sign with each of a user's passwords, if that is this command's own account.
async fn signing_with(
    session: &Session,
    name: &str,
    passwords: impl IntoIterator<Item = &String>,
) -> anyhow::Result<Vec<Admin>> {
    let mut admins = Vec::new();
    if session.login.user() == Some(name) {
        for password in passwords {
            admins.push(session.login.connect_as(name, password).await?.admin());
        }
    }
    Ok(admins)
}

/// What could lock somebody out, apart from the end of the old password itself.
fn risks(session: &Session, options: &Options, directory: &Directory, user: &ListedUser, plan: &Plan) -> Vec<String> {
    let name = &plan.user;
    let mut risks = Vec::new();
    if session.exit_status == EXIT_INCOMPLETE || !directory.errors.is_empty() {
        risks.push("A broker is missing. It keeps its passwords until you repeat the command.".to_owned());
    }
    if !plan.diverged_brokers.is_empty() {
        risks.push(format!(
            "At {}, {name} has yet another password, which ends at once.",
            plan.diverged_brokers.join(", ")
        ));
    }
    if !directory.is_servers_account(name) {
        if user.is_super && plan.kind == Kind::New && options.dir.is_empty() {
            risks.push(format!(
                "No file is changed. Name servers, controllers and consoles that have {name} in their files keep its old \
                 password. Add --dir, or edit the files yourself."
            ));
        }
        return risks;
    }

    if plan.kind == Kind::New && options.dir.is_empty() {
        risks.push(format!(
            "The servers sign as {name}, and no file is changed. Add --dir, or put the password into their files yourself."
        ));
    }
    let has_old_signers = plan.kind == Kind::New || !user.brokers_to_restart.is_empty();
    if plan.rotation.old_password_until_ms == 0 && has_old_signers {
        risks.push("The servers reject each other until you have restarted them with the new password.".to_owned());
    }
    risks
}

fn preview(plan: &Plan, files: &SecretFiles, risks: &[String]) -> Page {
    let name = &plan.user;
    let mut page = Page::of(match plan.kind {
        Kind::New => format!("This gives user {name} a new password."),
        Kind::Repeated => format!("This repeats the last rotation of user {name}, and keeps its new password."),
        Kind::Finished => format!("This finishes the rotation of user {name}."),
    });
    page.line(match plan.rotation.old_password_until_ms {
        0 => "The old password ends at once, also on open connections.".to_owned(),
        until_ms => format!("The old password stays valid until {}.", figures::time(until_ms)),
    });
    for risk in risks {
        page.line(risk);
    }
    for path in files.paths() {
        page.line(format!("It changes {}.", path.display()));
    }
    for path in &files.skipped {
        page.line(format!("It does not change {}, which may have the old password.", path.display()));
    }
    page
}

/// Writes the new password into the files and the contexts.
fn save(session: &Session, plan: &Plan, files: &SecretFiles, other_side: &OtherSide) -> anyhow::Result<()> {
    if other_side.name_servers.is_empty()
        && let Some(failure) = other_side.failures.first()
    {
        warn(format!(
            "a context of the other side keeps its password ({failure}); when that is back, {}",
            repetition(plan)
        ));
    }

    let mut name_servers = session.client.admin().name_servers();
    name_servers.extend(other_side.name_servers.iter().cloned());
    let name_servers = name_servers.join(";");
    let contexts =
        context::replace_secret_key(&name_servers, &plan.user, &plan.earlier_passwords, &plan.rotation.password);
    for name in contexts.iter().flatten() {
        eprintln!("the context {name} now has the new password");
    }

    let written = files.apply().into_result().map_err(anyhow::Error::new);
    written.and(contexts.map(drop)).map_err(|error| {
        anyhow!("the brokers have the new password, but {error}; correct that, and {}", repetition(plan))
    })
}

/// How to complete a plan. `--grace 0` would generate another.
fn repetition(plan: &Plan) -> &'static str {
    if !plan.is_recorded {
        return "repeat the command with --password-stdin and this password";
    }
    match (plan.kind, plan.rotation.old_password_until_ms) {
        (Kind::New | Kind::Repeated, 0) => "repeat the command with --finish instead of --grace",
        _ => "repeat the command",
    }
}

fn report(plan: &Plan, files: &SecretFiles, is_super: bool) {
    let name = printable(&plan.user);
    let until_ms = plan.rotation.old_password_until_ms;
    let end = match until_ms {
        0 if is_super => "the old one has ended at the brokers".to_owned(),
        0 => "the old one has ended".to_owned(),
        _ => format!("the old one ends at {}", figures::time(until_ms)),
    };
    match plan.kind {
        Kind::New => eprintln!("user {name} has a new password; {end}"),
        Kind::Repeated | Kind::Finished => eprintln!("user {name} keeps the password of its last rotation; {end}"),
    }

    for path in files.paths() {
        eprintln!("changed {}", printable(&path.display().to_string()));
    }
    for path in &files.skipped {
        warn(format!("{} may have the old password; change it there yourself", path.display()));
    }
}

/// Name servers, controllers and consoles know a Super user's password only from their files.
fn advise_on_files(session: &Session, plan: &Plan, files: &SecretFiles) {
    if files.paths().next().is_none() {
        let remedy = if plan.is_recorded {
            format!("to change those, {}, and add --dir", repetition(plan))
        } else {
            "edit those yourself".to_owned()
        };
        warn(format!(
            "name servers and controllers that list {} accept its old password until they restart with new files; \
             {remedy}",
            printable(&plan.user)
        ));
        return;
    }

    if plan.is_recorded {
        eprintln!(
            "the console and mqadmin save settings in the hosts' own files; if these copies lack any, fetch those \
             files, and {}",
            repetition(plan)
        );
    }

    if plan.rotation.old_password_until_ms == 0 {
        // A missed broker needs its new files too, or it could not register and get the password.
        eprintln!(
            "copy these files to their hosts, and restart the servers now; until then, name servers and controllers \
             accept the old password"
        );
    } else if session.exit_status == EXIT_INCOMPLETE {
        eprintln!("the brokers that were missed must get the password before their files do");
    } else {
        eprintln!(
            "copy these files to their hosts, and restart the servers one host at a time, before the old password ends"
        );
    }
}

fn grace(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }

    let seconds = text.parse::<Span>().and_then(|span| span.total((Unit::Second, SpanRelativeTo::days_are_24_hours())));
    match seconds.ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()) {
        Some(grace) if grace <= GRACE_MAX && !time::is_ambiguous(text) => Ok(grace),
        _ => Err("expected 0, or a time of at most 30d, such as 10m, 1h or 7d".to_owned()),
    }
}
