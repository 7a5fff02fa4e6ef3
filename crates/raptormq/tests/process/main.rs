//! The binary as its users run it: what it prints, where it logs, how it starts, stops and rejects a bad start.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod admin;
mod backup;
mod command_line;
mod common;
mod console;
mod controller;
mod definitions;
mod deployment;
mod diagnosis;
mod environment;
mod faults;
mod find;
mod first_hour;
mod ha_tls;
mod installation;
mod lag;
mod migration;
mod options;
mod plans;
mod preflight;
mod producers;
mod proxy;
mod queues;
mod readiness;
mod replica_commands;
mod replicas;
mod retire;
mod roles;
mod scripts;
mod send;
mod signals;
mod stalls;
mod standalone;
mod stopped_brokers;
mod tools;
