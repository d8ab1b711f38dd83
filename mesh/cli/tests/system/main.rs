//! Tests of the whole program that take long, or need root or further packages. See docs/develop/testing.md.
//!
//! Several of these tests run at once. So a test uses preset `sd` or `wan`, and ports that the system chooses or a network
//! namespace of its own. A test that needs the computer for itself belongs into `tests/exclusive`.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "../harness/mod.rs"]
mod harness;

mod ab_image;
mod adaptive;
mod alerts;
mod api;
mod attacks;
mod backup;
mod balancing;
mod bundle;
mod clients;
mod clock;
mod clones;
mod compose;
mod conformance;
mod containers;
mod daily;
mod dashboard;
mod databases;
mod delta;
mod demo;
mod disk;
mod diskless;
mod doctor;
mod drills;
mod embedded;
mod exec;
mod experiment;
mod federation;
mod firewalls;
mod floating;
mod folders;
mod forget;
mod health;
mod http;
mod https;
mod images;
mod in_place;
mod interface;
mod isolation;
mod jobs;
mod lan;
mod low_memory;
mod maintenance;
mod messaging;
mod model;
mod moves;
mod nat;
mod networks;
mod offsite;
mod operators;
mod owner;
mod paths;
mod placement;
mod power;
mod power_cuts;
mod protection;
mod proxy;
mod publish;
mod quiet;
mod reach;
mod releases;
mod remedies;
mod remote;
mod replicas;
mod revisions;
mod rolling;
mod rollout;
mod routing;
mod scaling;
mod scheduled_backup;
mod secrets;
mod set_aside;
mod sick_cards;
mod sole_board;
mod stacks;
mod states;
mod telemetry;
mod trials;
mod tutorial;
mod two_boards;
mod unattended;
mod undo;
mod update;
mod versions;
mod web;
mod web_orders;
mod without_data;
mod witness;
mod write_log;
