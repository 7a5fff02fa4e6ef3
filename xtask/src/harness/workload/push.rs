//! An official gRPC push consumer, as a child process.
//!
//! Its arguments are the proxy, the group, the topic, and with access control the user and the password. For each
//! message it prints a line with the id, the receipt handle and the body, separated by tabs, and then reads the result:
//! `SUCCESS` or `FAILURE`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};

use super::consumer::Client;
use super::{Load, Received, position_of};
use crate::harness::{JVM_OPTIONS, ci_cache};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::harness) enum PushClient {
    Java,
    Python,
}

impl PushClient {
    fn command(self, home: &Path) -> Result<Command> {
        let cache = ci_cache();
        let (jars, python) = (cache.join("java-grpc/lib"), cache.join("python-grpc/bin/python"));
        ensure!(
            jars.exists() && python.exists(),
            "{} lacks the official gRPC clients; install them with .ci/run --only kits",
            cache.display()
        );
        let sources = crate::root().join("interop/clients");
        let mut command = Command::new(if self == PushClient::Java { "java".into() } else { python });
        match self {
            PushClient::Java => command
                .args(JVM_OPTIONS)
                .args([format!("-Duser.home={}", home.display()), "-cp".to_owned(), format!("{}/*", jars.display())])
                .arg(sources.join("java-grpc/PushRelay.java")),
            PushClient::Python => command.env("HOME", home).arg(sources.join("python-grpc/push_relay.py")),
        };
        Ok(command)
    }
}

/// Starts the group's consumer, which ends with the schedule's PID namespace. Its logs are in the group's directory.
pub(super) fn start(load: &Arc<Load>, group: usize, program: PushClient) -> Result<()> {
    let client = Client { load: load.clone(), group, subscription: load.subscription(group, 0) };
    let home = std::env::current_dir()?.join(&client.subscription.group);
    std::fs::create_dir(&home)?;
    let mut command = program.command(&home)?;
    command.args([&format!("{}:8081", load.proxy_host), &client.subscription.group, &client.subscription.topic]);
    command.args(load.user().into_iter().flat_map(<[&str; 2]>::from));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(home.join("stderr.log"))?);
    let mut child = command.spawn().with_context(|| format!("cannot start the {program:?} push consumer"))?;
    let (mut results, lines) = child.stdin.take().zip(child.stdout.take()).context("its streams are pipes")?;
    std::thread::spawn(move || {
        // The clients print other lines too.
        for line in BufReader::new(lines).lines().map_while(Result::ok).filter(|line| line.contains('\t')) {
            let is_processed = parse(&line).is_some_and(|message| client.process_pushed(&message));
            if writeln!(results, "{}", if is_processed { "SUCCESS" } else { "FAILURE" }).is_err() {
                break;
            }
        }
        println!("the {program:?} push consumer has exited: {:?}", child.wait());
    });
    Ok(())
}

fn parse(line: &str) -> Option<Received> {
    let [id, handle, body] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
    let position = position_of(handle, None)?;
    Some(Received { id: id.to_owned(), body: body.into(), position, receipt_handle: handle.to_owned(), log_offset: 0 })
}
