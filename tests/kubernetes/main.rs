//! The chart, the controller and the store on real pods: `cargo xtask test --long kubernetes`.
#![cfg(test)]

mod chart;
mod companion;
mod controller;
mod gateways;
mod harness;
mod identity;
mod injection;
mod load;
mod manual;
mod moving;
mod resources;
mod store;
mod trust;
