//! Controller mode, under RaptorMQ's controllers and under a model of RocketMQ's.

mod bad_input;
mod schedules;
mod switches;
mod tcp;

use tokio::time::sleep;

use crate::simulation::{Transcript, Vendor, World, ms, note, play};

const VENDORS: [Vendor; 2] = [Vendor::RaptorMq(3), Vendor::RocketMq];

/// Plays a script that must succeed, on `count` stopped brokers and their stopped controllers.
fn check(vendor: Vendor, count: usize, script: impl AsyncFnOnce(&mut World)) {
    let Transcript { lines, failure, .. } = play(1, count, async |world| {
        note(format!("under {vendor:?}"));
        world.add_controllers(vendor);
        script(world).await;
    });
    assert_eq!(failure, None, "\n{}", lines.join("\n"));
}

/// Starts everything, and returns the master once the group is stable.
async fn running(world: &mut World) -> usize {
    world.start_all();
    world.synced().await;
    sleep(ms(200)).await;
    world.served().await
}

/// Waits until a broker has warned with this text, and checks that it has warned of nothing else.
async fn warned(world: &World, machine: usize, text: &str) {
    let warnings = |world: &World| -> Vec<String> {
        world.ledger.lock().warnings.iter().filter(|(at, _)| *at == machine).map(|(_, line)| line.clone()).collect()
    };
    world.until(text, |world| warnings(world).iter().any(|line| line.contains(text))).await;
    sleep(ms(3000)).await;
    assert_eq!(warnings(world).len(), 1, "{:#?}", warnings(world));
}
