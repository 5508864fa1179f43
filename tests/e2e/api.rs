//! The HTTP API under `/api/v1`, and the commands that use it.

mod access;
mod clients;
mod generated;
mod questions;
mod readers;
mod records;
mod storage;
mod topics;
