//! `etcdctl console`, used through headless Chromium against real clusters.

pub(crate) mod browser;
mod failures;
mod fixture;
mod guards;
mod keys;
mod layout;
mod load;
mod secured;
