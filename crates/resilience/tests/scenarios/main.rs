//! Tests of the policies through the public items of the crate, in one program.
#![cfg(test)]

mod balance;
mod breaker;
mod cache;
mod layers;
mod neighbour;
mod overload;
mod storms;
mod threads;
