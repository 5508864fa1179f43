//! The questions of an operator on call. Each test causes the situation on three nodes; a command and the console name the culprit.
mod balance;
mod disk;
mod hammering;
mod losses;
mod many;
mod stuck;
