//! The tests of the simulation, in one binary.

mod closing;
mod damage;
mod kafka;
mod planted;
mod pulsar;
mod rules;
mod seeds;
