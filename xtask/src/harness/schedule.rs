//! Draws a schedule from a seed.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use raptormq_testkit::Random;

use super::Draw as _;
use super::archive::FirstRetention;
use super::event::{
    ABSENCES, CONVERT, DEGRADED, DEPLOYMENTS, EVENTS, Event, MIGRATE, MISHAPS, Mishap, OTHER_RETENTION, OUTAGES,
    PREVIEWS, RESTORE, RETENTION, STANDBY, STORAGE, SWITCH_SIDES, UPGRADE,
};
use super::topology::{Shape, Topology, broker_name};
use super::workload::{Path, Workload};

/// About this many other events take as long as one of [`ABSENCES`].
const EVENTS_PER_ABSENCE: usize = 3;

/// A restriction of the schedules that can be drawn. Each is a command of xtask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preset {
    Any,
    /// One DLedger group.
    Failover,
    /// One or two broker names in controller mode.
    Controller,
    /// One broker name, mostly in controller mode, with the events of [`DEGRADED`].
    Degraded,
    /// One of [`MISHAPS`], followed by another event.
    Mishaps,
    /// One master with its slave.
    Pair,
    /// Two masters with a slave each.
    Cluster,
    /// Like [`Preset::Any`], with official gRPC push consumers. Every other seed has the proxy in local mode.
    Proxy,
    /// RocketMQ's Java remoting clients, with [`DEPLOYMENTS`] and [`OUTAGES`].
    Java,
    /// All [`PREVIEWS`] of the console, with [`OUTAGES`] or after a restore.
    Previews,
    /// One broker name with a standby side: all events of [`STANDBY`], and [`OUTAGES`].
    Standby,
    /// One broker name with an abandoned group: some events of [`STORAGE`], and some of [`EVENTS`].
    Storage,
    /// Starts with the old binary, and replaces one process at a time. Two of five seeds have a standby side.
    Upgrade,
}

impl Preset {
    const ALL: [Preset; 13] = [
        Preset::Any,
        Preset::Failover,
        Preset::Controller,
        Preset::Degraded,
        Preset::Mishaps,
        Preset::Pair,
        Preset::Cluster,
        Preset::Proxy,
        Preset::Java,
        Preset::Previews,
        Preset::Standby,
        Preset::Storage,
        Preset::Upgrade,
    ];

    pub(crate) fn named(command: &str) -> Option<Preset> {
        Preset::ALL.into_iter().find(|preset| preset.command() == command)
    }

    pub(super) fn command(self) -> &'static str {
        match self {
            Preset::Any => "schedules",
            Preset::Failover => "failover",
            Preset::Controller => "controller",
            Preset::Degraded => "degraded",
            Preset::Mishaps => "mishaps",
            Preset::Pair => "pair",
            Preset::Cluster => "cluster",
            Preset::Proxy => "proxy",
            Preset::Java => "java",
            Preset::Previews => "previews",
            Preset::Standby => "standby",
            Preset::Storage => "storage",
            Preset::Upgrade => "upgrade",
        }
    }

    /// The seeds that `.ci/run --full` runs. Tests below check what they cover. `proxy` takes too much CPU to have any.
    pub(super) fn fixed_seeds(self) -> Vec<u64> {
        let mut seeds: BTreeMap<&str, Vec<u64>> =
            serde_json::from_str(include_str!("../../seeds.json")).expect("seeds.json maps presets to seeds");
        seeds.remove(self.command()).unwrap_or_default()
    }

    fn shapes(self, seed: u64, random: &mut Random) -> Vec<Shape> {
        use Shape::{Controlled, Group, Pair, Single};
        match self {
            // Not a draw, which would change what the other seeds mean.
            Preset::Any if seed % 4 == 3 => Preset::Controller.shapes(seed, random),
            Preset::Any => {
                let first = random.pick(&[Single, Pair, Group, Group]);
                let second = random.one_in(3).then(|| random.pick(&[Single, Single, Pair, Group]));
                [first].into_iter().chain(second).collect()
            }
            // Each pair of seeds has both modes of the proxy.
            Preset::Proxy => Preset::Any.shapes(seed / 2, random),
            Preset::Failover => vec![Group],
            Preset::Controller => {
                let second = random.one_in(5).then(|| random.pick(&[Single, Controlled, Controlled]));
                [Controlled].into_iter().chain(second).collect()
            }
            Preset::Degraded => vec![if seed % 7 == 6 { Group } else { Controlled }],
            Preset::Mishaps => {
                let Mishap { event, neighbor, .. } = mishap_of(seed);
                let first = event.shapes[seed as usize / MISHAPS.len() % event.shapes.len()];
                [first].into_iter().chain(*neighbor).collect()
            }
            Preset::Java | Preset::Previews | Preset::Storage => {
                // Consecutive seeds take the shapes in turn. Each round starts with the next shape.
                let mut shapes = vec![[Single, Pair, Group, Controlled][(seed % 4 + seed / 4) as usize % 4]];
                if self == Preset::Java && seed % 3 == 2 {
                    shapes.push(Single);
                }
                shapes
            }
            Preset::Standby => vec![[Controlled, Pair][seed as usize % 2]],
            Preset::Pair => vec![Pair],
            Preset::Cluster => vec![Pair, Pair],
            Preset::Upgrade if upgrades_standbys(seed) => Preset::Standby.shapes(seed, random),
            Preset::Upgrade => {
                // Consecutive seeds take the modes in turn.
                let second = random.one_in(3).then(|| random.pick(&[Single, Single, Group]));
                [[Group, Controlled, Pair][seed as usize % 3]].into_iter().chain(second).collect()
            }
        }
    }
}

fn upgrades_standbys(seed: u64) -> bool {
    seed % 5 >= 3
}

/// Consecutive seeds take the mishaps in turn, and each round takes their next shapes.
fn mishap_of(seed: u64) -> &'static Mishap {
    &MISHAPS[seed as usize % MISHAPS.len()]
}

pub(super) struct Schedule {
    pub(super) topology: Topology,
    pub(super) workload: Workload,
    pub(super) steps: Vec<Step>,
}

pub(super) struct Step {
    /// How long the workload runs undisturbed before the event.
    pub(super) pause: Duration,
    pub(super) event: &'static Event,
    /// The broker name at which the event happens.
    pub(super) broker: usize,
    /// For the event's own choices, so that one event's timing does not change the next one's.
    pub(super) seed: u64,
}

impl Schedule {
    pub(super) fn draw(preset: Preset, seed: u64) -> Schedule {
        let random = &mut Random::new(seed);
        let mut topology = Topology::draw(preset.shapes(seed, random), random);
        topology.slaves_serve_reads |= matches!(preset, Preset::Failover | Preset::Pair | Preset::Cluster);
        let mut workload = Workload::draw(random);
        match preset {
            Preset::Java => return Schedule::with_light_load(topology, workload).draw_deployments(seed, random),
            Preset::Previews => return Schedule::with_light_load(topology, workload).draw_previews(seed, random),
            Preset::Standby => return Schedule { topology, workload, steps: Vec::new() }.draw_standby(seed, random),
            Preset::Storage => return Schedule { topology, workload, steps: Vec::new() }.draw_storage(seed, random),
            Preset::Upgrade if upgrades_standbys(seed) => {
                return Schedule { topology, workload, steps: Vec::new() }.draw_standby_upgrade(random);
            }
            _ => {}
        }

        let mut events = Vec::new();
        if preset == Preset::Upgrade {
            topology.control.iter_mut().for_each(|control| control.converted_from = None);
            topology.is_upgraded = true;
            events.push((&UPGRADE, 0));
        } else if preset == Preset::Mishaps {
            topology.control.iter_mut().for_each(|control| control.converted_from = None);
            events.push((&mishap_of(seed).event, 0));
        } else if let Some(control) = topology.control.as_mut().filter(|_| preset == Preset::Degraded) {
            (control.controller_count, control.is_in_name_server, control.converted_from) = (3, false, None);
            control.voter_count = random.pick(&[2, 3, 3]);
        } else if topology.shapes[0] == Shape::Group && random.one_in(6) {
            topology.is_migrated = true;
            events.push((&MIGRATE, 0));
        } else if topology.first_shape(0) != topology.shapes[0] {
            events.push((&CONVERT, 0));
        }
        let count = match preset {
            Preset::Upgrade => EVENTS_PER_ABSENCE + 1,
            Preset::Mishaps => 1,
            _ => 3 + random.below(3),
        };
        // Consecutive seeds take the events in turn, so that a short campaign has every one.
        let in_turn = random.below(count);
        for number in 0..count {
            let broker = random.below(topology.shapes.len());
            let possible = EVENTS.iter().filter(|event| event.shapes.contains(&topology.shapes[broker]));
            let possible: Vec<_> = match number == in_turn {
                true => possible.collect(),
                false => possible.flat_map(|event| std::iter::repeat_n(event, event.weight)).collect(),
            };
            let at = if number == in_turn { seed as usize % possible.len() } else { random.below(possible.len()) };
            events.push((possible[at], broker));
        }
        let step = |(event, broker)| {
            let pause = if random.one_in(3) { random.millis(8_000..16_000) } else { random.millis(500..6_000) };
            Step { pause, event, broker, seed: random.below(usize::MAX) as u64 }
        };
        let steps = events.into_iter().map(step).collect();
        topology.has_acting_master = topology.shapes.iter().all(|shape| *shape == Shape::Pair) && random.one_in(3);
        // New variations are drawn last, so that a seed keeps its workload and its events.
        topology.draw_tls_modes(random);
        workload.draw_priority_and_lite(random);
        if preset == Preset::Proxy {
            workload.draw_push_consumers(random);
            topology.has_local_proxies = seed % 2 == 1;
        }
        workload.spread_over(&topology);
        topology.has_large_tables = topology.shapes.iter().any(|shape| !shape.elects()) && random.one_in(2);
        topology.draw_features(random);
        let mut schedule = Schedule { topology, workload, steps };
        if preset == Preset::Degraded {
            schedule.draw_degraded(seed);
        } else if preset == Preset::Upgrade || preset != Preset::Mishaps && random.one_in(4) {
            schedule.draw_absence(random);
        } else if schedule.topology.is_tiered && schedule.steps[0].event.weight > 0 && random.one_in(3) {
            schedule.draw_retention(random);
        }
        // Earlier releases have no implicit groups.
        schedule.topology.has_sessions = preset != Preset::Upgrade && random.one_in(2);
        if preset == Preset::Mishaps {
            (mishap_of(seed).prepare)(&mut schedule.topology, &mut schedule.workload);
        }
        schedule
    }

    /// A schedule without events for a preset that has its own clients. One topic remains, whose producer uses the proxy.
    fn with_light_load(mut topology: Topology, mut workload: Workload) -> Schedule {
        if let Some(control) = &mut topology.control {
            control.converted_from = None;
        }
        workload.keep_one_pulled_topic();
        workload.topics[0].path = Path::Grpc;
        workload.spread_over(&topology);
        Schedule { topology, workload, steps: Vec::new() }
    }

    /// Three of [`DEPLOYMENTS`], each followed by an outage. Consecutive seeds take the deployments in turn.
    fn draw_deployments(mut self, seed: u64, random: &mut Random) -> Schedule {
        self.topology.has_java_clients = true;
        for event in DEPLOYMENTS.iter().cycle().skip(seed as usize % DEPLOYMENTS.len()).take(3) {
            self.add_step(event, random);
            self.add_outage(random);
        }
        self
    }

    /// All of [`PREVIEWS`], with an outage in the middle. Brokers without elections are first restored from the bucket.
    fn draw_previews(mut self, seed: u64, random: &mut Random) -> Schedule {
        self.topology.has_previews = true;
        self.topology.is_tiered = true;
        self.topology.archive = Some(FirstRetention::Year);
        if RESTORE.shapes.contains(&self.topology.shapes[0]) {
            self.topology.has_compacted_topic = true;
            self.add_step(&RESTORE, random);
        }

        let events = PREVIEWS.iter().cycle().skip(seed as usize % PREVIEWS.len());
        for (number, event) in events.take(PREVIEWS.len()).enumerate() {
            if number == PREVIEWS.len() / 2 {
                self.add_outage(random);
            }
            self.add_step(event, random);
        }
        self
    }

    /// All of [`STANDBY`], with an outage after every other one. Each pair of seeds begins with the next event.
    fn draw_standby(mut self, seed: u64, random: &mut Random) -> Schedule {
        self.add_standby_side(random);

        let events = STANDBY.iter().cycle().skip(seed as usize / 2 % STANDBY.len());
        for (number, event) in events.take(STANDBY.len()).enumerate() {
            self.add_step(event, random);
            if number % 2 == 1 {
                self.add_outage(random);
            }
        }
        self
    }

    /// Both sides are upgraded, and production is then switched to the other side and back.
    fn draw_standby_upgrade(mut self, random: &mut Random) -> Schedule {
        self.add_standby_side(random);
        self.topology.is_upgraded = true;

        self.add_step(&UPGRADE, random);
        self.add_step(&SWITCH_SIDES, random);
        self
    }

    fn add_standby_side(&mut self, random: &mut Random) {
        self.topology.has_standbys = true;
        self.topology.deduplicates = random.one_in(2);
        self.topology.draw_tls_modes(random);
        // A switch promotes no standby that has less protection than its source.
        self.topology.tls_modes = self.topology.tls_modes.map(|modes| [modes[0]; 3]);
        if let Some(control) = &mut self.topology.control {
            control.controller_count = 1;
            control.is_in_name_server = false;
            control.converted_from = None;
        }

        self.workload.draw_priority_and_lite(random);
        // One of the outages needs the proxy.
        self.workload.topics[0].path = Path::Grpc;
    }

    /// Three of [`STORAGE`], with one of [`EVENTS`] between each two. Consecutive seeds take the former in turn.
    fn draw_storage(mut self, seed: u64, random: &mut Random) -> Schedule {
        self.topology.has_abandoned_group = true;
        self.topology.deletes_forcibly = true;
        self.topology.deduplicates = random.one_in(2);
        self.topology.has_compacted_topic = random.one_in(2);
        self.topology.draw_tls_modes(random);
        if let Some(control) = &mut self.topology.control {
            control.converted_from = None;
        }

        self.workload.draw_priority_and_lite(random);
        self.workload.spread_over(&self.topology);

        // A disk on a device cannot shrink.
        let shape = self.topology.shapes[0];
        let is_possible = |event: &&Event| event.shapes.contains(&shape) && !event.needs_device;
        let others = Vec::from_iter(EVENTS.iter().filter(is_possible));
        let events = STORAGE.iter().cycle().skip(seed as usize % STORAGE.len()).filter(is_possible);
        for (number, event) in events.take(3).enumerate() {
            if number > 0 {
                self.add_step(random.pick(&others), random);
            }
            self.add_step(event, random);
        }
        self
    }

    fn add_outage(&mut self, random: &mut Random) {
        let possible: Vec<_> = OUTAGES.iter().filter(|event| event.shapes.contains(&self.topology.shapes[0])).collect();
        self.add_step(random.pick(&possible), random);
    }

    fn add_step(&mut self, event: &'static Event, random: &mut Random) {
        let pause = random.millis(0..2_000);
        self.steps.push(Step { pause, event, broker: 0, seed: random.below(usize::MAX) as u64 });
    }

    /// Replaces the last three events with some of [`DEGRADED`]. Consecutive seeds take them in turn.
    fn draw_degraded(&mut self, seed: u64) {
        let possible = DEGRADED.iter().filter(|event| event.shapes.contains(&self.topology.shapes[0]));
        for (step, event) in
            self.steps.iter_mut().rev().take(3).zip(possible.cycle().skip(seed as usize % DEGRADED.len()))
        {
            step.event = event;
        }
    }

    /// Replaces the last three events with two of [`RETENTION`]. Creating the archive takes as long as the third.
    fn draw_retention(&mut self, random: &mut Random) {
        let mut possible = Vec::from_iter(RETENTION.iter().filter(|it| it.shapes.contains(&self.topology.shapes[0])));
        self.steps.pop();
        for step in self.steps.iter_mut().rev().take(2) {
            (step.event, step.broker) = (possible.swap_remove(random.below(possible.len())), 0);
        }
        let must_differ = self.steps.iter().any(|step| step.event.name == OTHER_RETENTION);
        let choices = [FirstRetention::Default, FirstRetention::Day, FirstRetention::Year, FirstRetention::Year];
        self.topology.archive = Some(random.pick(&choices[..if must_differ { 2 } else { 4 }]));
        // A restore could undo a move of the static topic.
        (self.topology.has_compacted_topic, self.topology.has_static_topic) = (true, false);
    }

    /// Replaces consecutive events with one of [`ABSENCES`], if the first broker name has replicas.
    fn draw_absence(&mut self, random: &mut Random) {
        let event = &ABSENCES[random.below(ABSENCES.len())];
        if !event.shapes.contains(&self.topology.shapes[0]) {
            return;
        }
        // A migration, conversion or upgrade stays the first event.
        let first = usize::from(self.steps[0].event.weight == 0);
        let at = first + random.below(self.steps.len() - first - EVENTS_PER_ABSENCE + 1);
        self.steps.drain(at + 1..at + EVENTS_PER_ABSENCE);
        self.steps[at] = Step { event, broker: 0, ..self.steps[at] };
        self.topology.has_compacted_topic = true;
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topology: {}\n{}", self.topology, self.workload)?;
        self.steps.iter().try_for_each(|Step { pause, event, broker, .. }| {
            writeln!(f, "event: after {pause:.1?} at {}: {}", broker_name(*broker), event.name)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::harness::workload::MessageKind;

    /// The events of a schedule and its values in each dimension.
    fn features(schedule: &Schedule) -> BTreeSet<String> {
        let Schedule { topology, workload, steps } = schedule;
        let mut features = BTreeSet::from([
            format!("{} broker names", topology.shapes.len()),
            format!("acting master {}", topology.has_acting_master),
            format!("forced deletion {}", topology.deletes_forcibly),
            format!("old queues {}", topology.has_old_queues),
            format!("slave reads {}", topology.slaves_serve_reads),
            format!("static topic {}", topology.has_static_topic),
            format!("limits {}", topology.has_limits),
            format!("archive {:?}", topology.archive),
            format!("proxy {}", workload.uses_proxy()),
        ]);
        for (broker, shape) in topology.shapes.iter().enumerate() {
            features.insert(format!("{shape:?} with {}", topology.flush.name()));
            if topology.has_large_tables && !shape.elects() {
                features.insert(format!("{shape:?} with large tables"));
            }
            features.insert(format!("{shape:?} with tiered storage {}", topology.is_tiered));
            features.extend(topology.deduplicates.then(|| format!("{shape:?} with deduplication")));
            features.extend(topology.has_compacted_topic.then(|| format!("{shape:?} with a compacted topic")));
            features.extend(topology.has_sessions.then(|| format!("{shape:?} with an MQTT session")));
            features.insert(format!("{shape:?} with access control {}", topology.has_access_control));
            if *shape != Shape::Single {
                features.insert(format!("{shape:?} with shared secret {}", topology.has_shared_secret));
                let modes = topology.tls_modes.iter().flat_map(|modes| modes.iter().take(topology.size(broker)));
                features.extend(modes.map(|mode| format!("{shape:?} with haTlsMode={mode}")));
            }
        }
        if let Some(control) = topology.control {
            let count = control.controller_count;
            features.extend([
                format!("{count} controllers, in name servers {}", control.is_in_name_server),
                format!("{count} controllers, jRaft {}", control.is_jraft),
                format!(
                    "{} voters, at least {}",
                    control.voter_count,
                    topology.sync_state_size_min(control, control.voter_count)
                ),
                format!("learner {}", control.has_learner),
                format!("long timeout {}", control.has_long_timeout),
                format!("converted from {:?}", control.converted_from),
            ]);
            // The events that only controller mode has do the most with three controllers.
            let own = steps.iter().filter(|step| step.event.shapes == [Shape::Controlled] && step.event.weight > 0);
            features.extend(own.filter(|_| count == 3).map(|step| format!("three controllers: {}", step.event.name)));
        }
        for consumer in &workload.consumers {
            let topic = &workload.topics[consumer.topic];
            if matches!(topic.kind, MessageKind::Priority | MessageKind::Lite) {
                features.extend(topology.shapes.iter().map(|shape| format!("{:?} messages at {shape:?}", topic.kind)));
                features.insert(format!("{:?} messages at {} broker names", topic.kind, topic.broker_count));
                features
                    .insert(format!("{:?} messages with access control {}", topic.kind, topology.has_access_control));
                features
                    .insert(format!("{:?} {:?} consumed through {:?}", topic.kind, consumer.sharing, consumer.path));
            }
            features.extend([
                format!("{:?} messages sent through {:?}", topic.kind, topic.path),
                format!("{:?} messages consumed by {:?}", topic.kind, consumer.mode),
                format!("{:?} through {:?}", consumer.mode, consumer.path),
                format!("{:?}, {:?}", consumer.mode, consumer.attendance),
                format!("{:?}, starts at the end {}", consumer.mode, consumer.starts_at_end),
                format!("{:?}, retries {:?}", consumer.mode, consumer.has_failures.then_some(consumer.retries_max)),
                format!("moves to gRPC {}", consumer.moves_to_grpc),
            ]);
        }
        for step in steps.iter().filter(|step| ABSENCES.iter().any(|event| event.name == step.event.name)) {
            features.insert(format!("{:?}: {}", topology.shapes[step.broker], step.event.name));
            features.insert(format!("tiered storage {}: {}", topology.is_tiered, step.event.name));
        }
        features.extend(steps.iter().map(|step| step.event.name.to_owned()));
        features
    }

    /// A change to the generator or to the order of draws changes what a seed means. Choose new seeds if this fails.
    #[test]
    fn the_fixed_seeds_cover_every_event_and_dimension() {
        let draw = |preset: Preset| preset.fixed_seeds().into_iter().map(move |seed| Schedule::draw(preset, seed));
        // These presets have their own events, and lack most features.
        let special = [Preset::Java, Preset::Previews, Preset::Standby, Preset::Storage];
        let presets = Preset::ALL.into_iter().filter(|preset| !special.contains(preset));
        let covered: BTreeSet<_> = presets.flat_map(draw).flat_map(|it| features(&it)).collect();
        let possible: BTreeSet<_> = (0..1000).flat_map(|seed| features(&Schedule::draw(Preset::Any, seed))).collect();
        let mut events = EVENTS.iter().chain(&ABSENCES).chain(&RETENTION).chain([&MIGRATE, &CONVERT]);
        assert!(events.all(|event| possible.contains(event.name)));
        assert!(DEGRADED.iter().all(|event| covered.contains(event.name)));
        assert_eq!(&possible - &covered, BTreeSet::new(), "not covered by the fixed seeds");
    }

    #[test]
    fn the_fixed_seeds_cover_every_mishap() {
        let covered = BTreeSet::from_iter(Preset::Mishaps.fixed_seeds().into_iter().map(|it| mishap_of(it).event.name));
        assert_eq!(covered, MISHAPS.iter().map(|mishap| mishap.event.name).collect(), "add a seed to xtask/seeds.json");
    }

    #[test]
    fn the_fixed_seeds_upgrade_each_replication_mode_with_passwords_and_with_standbys() {
        let draw = |seed| Schedule::draw(Preset::Upgrade, seed).topology;
        let upgraded = Vec::from_iter(Preset::Upgrade.fixed_seeds().into_iter().map(draw));

        // A shared secret replaces the members' proofs of their passwords. DLedger mode has no standbys.
        for (shape, has_standbys) in [(Shape::Pair, true), (Shape::Controlled, true), (Shape::Group, false)] {
            let is_wanted = |topology: &Topology| {
                let has_only_passwords = topology.has_access_control && !topology.has_shared_secret;
                topology.shapes[0] == shape && topology.has_standbys == has_standbys && has_only_passwords
            };
            assert!(upgraded.iter().any(is_wanted), "{shape:?}");
        }
    }

    #[test]
    fn the_proxy_preset_has_each_push_consumer_in_both_modes_with_every_shape() {
        let mut covered = BTreeSet::new();
        for Schedule { topology, workload, .. } in (0..200).map(|seed| Schedule::draw(Preset::Proxy, seed)) {
            let (shape, is_local) = (topology.shapes[0], topology.has_local_proxies);
            let consumers = workload.consumers.iter().filter_map(|it| Some((it.push_client?, it.mode)));
            covered.extend(consumers.map(|consumer| format!("{consumer:?} {shape:?} {is_local}")));
        }
        assert_eq!(covered.len(), 3 * 4 * 2, "{covered:?}");
    }

    #[test]
    fn the_fixed_seeds_cover_the_own_events_of_each_preset_and_each_shape() {
        let presets = [(Preset::Java, &DEPLOYMENTS[..]), (Preset::Previews, &PREVIEWS), (Preset::Storage, &STORAGE)];
        for (preset, events) in presets {
            let schedules: Vec<_> = preset.fixed_seeds().into_iter().map(|seed| Schedule::draw(preset, seed)).collect();
            let covered: BTreeSet<_> = schedules.iter().flat_map(features).collect();
            for event in events {
                assert!(covered.contains(event.name), "{preset:?} lacks: {}", event.name);
            }
            for shape in [Shape::Single, Shape::Pair, Shape::Group, Shape::Controlled] {
                assert!(schedules.iter().any(|drawn| drawn.topology.shapes[0] == shape), "{preset:?} lacks {shape:?}");
            }
        }
    }

    #[test]
    fn the_fixed_seeds_give_both_modes_a_standby_side() {
        let shape = |seed| Schedule::draw(Preset::Standby, seed).topology.shapes[0];
        let shapes = Vec::from_iter(Preset::Standby.fixed_seeds().into_iter().map(shape));
        assert!(shapes.contains(&Shape::Pair) && shapes.contains(&Shape::Controlled));
    }

    #[test]
    fn a_seed_decides_the_schedule() {
        let text = |seed| Schedule::draw(Preset::Any, seed).to_string();
        assert_eq!(text(7), text(7));
        assert_ne!(text(7), text(8));
    }

    #[test]
    fn every_event_is_drawn_for_every_shape_that_it_supports() {
        let schedules: Vec<_> = (0..1000).map(|seed| Schedule::draw(Preset::Any, seed)).collect();
        let events = EVENTS.iter().chain(&ABSENCES).chain(&RETENTION);
        for (event, shape) in events.flat_map(|event| event.shapes.iter().map(move |shape| (event, shape))) {
            let has_it = |schedule: &Schedule| {
                let mut steps = schedule.steps.iter();
                steps.any(|step| step.event.name == event.name && schedule.topology.shapes[step.broker] == *shape)
            };
            assert!(schedules.iter().any(has_it), "{} at {shape:?}", event.name);
        }
    }
}
