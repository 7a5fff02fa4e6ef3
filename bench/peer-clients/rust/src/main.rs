//! The Rust client of bench/peers. bench/peer_clients.py describes the commands on the standard input.
//!
//! It does for each message what Round.java does. The producer and the consumer have a thread and a connection each.
//! With `--in-turn`, the consumer starts when all messages are stored, so that bench/instructions can count each alone.

mod receiver;
mod round;
mod sender;

use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::receiver::Receiver;
use crate::round::Round;
use crate::sender::Sender;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Sends and receives the messages of a round that began at the given time.
type Exchange = fn(&Sender, &Receiver, Instant) -> Result<()>;

fn main() -> Result<()> {
    let exchange: Exchange = match std::env::args().nth(1).as_deref() {
        None => at_once,
        Some("--in-turn") => in_turn,
        Some(other) => bail!("unknown argument {other}; the only option is --in-turn"),
    };
    while let Some(line) = read_command()? {
        let round = Round::parse(&line).with_context(|| format!("invalid round: {line}"))?;
        serve(&round, exchange)?;
        respond("closed");
    }
    Ok(())
}

fn serve(round: &Round, exchange: Exchange) -> Result<()> {
    let sender = Sender::connect(round)?;
    let receiver = Receiver::connect(round)?;
    respond("ready");
    read_command()?;
    exchange(&sender, &receiver, receiver.begin())?;
    respond(&receiver.outcome());
    read_command()?;
    sender.close();
    receiver.close();
    Ok(())
}

fn at_once(sender: &Sender, receiver: &Receiver, began: Instant) -> Result<()> {
    let (report, sent) = tokio::sync::oneshot::channel();
    std::thread::scope(|scope| {
        std::thread::Builder::new().name("producer".into()).spawn_scoped(scope, || report.send(sender.run(began)))?;
        receiver.run(async { sent.await? })
    })
}

fn in_turn(sender: &Sender, receiver: &Receiver, began: Instant) -> Result<()> {
    let sent = sender.run(began)?;
    respond("sent");
    read_command()?;
    receiver.run(async { Ok(sent) })
}

fn read_command() -> Result<Option<String>> {
    Ok(std::io::stdin().lines().next().transpose()?)
}

/// Callgrind dumps its counts when this function is called.
#[inline(never)]
fn respond(line: &str) {
    println!("{line}");
}
