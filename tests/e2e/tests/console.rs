//! `etcdctl console`, used through headless Chromium against real clusters.

mod browser;
mod failures;
mod fixture;
mod guards;
mod keys;
mod load;
mod secured;
