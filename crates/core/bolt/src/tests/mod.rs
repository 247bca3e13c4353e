//! Tests of the engine: against a simple model, with power cuts, failing operations, hostile files and real
//! files, and against Go.

mod basics;
mod bulk;
mod checksums;
mod cold_cache;
mod erase;
mod faults;
mod hostile;
mod leaf_size;
mod model;
mod packed;
mod ping_pong;
mod power_loss;
pub(crate) mod support;
mod traced;
mod unreadable;
mod vectors;
