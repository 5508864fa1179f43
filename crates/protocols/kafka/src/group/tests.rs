//! Tests of the group coordinator. `scene` is their fixture: a coordinator, its log and its clock.

mod consumers;
mod migrate;
mod offsets;
mod overtaking;
mod property;
mod rebalance;
mod record;
mod scene;
