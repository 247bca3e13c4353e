//! What `cargo xtask dist` makes, for tests that use it as its users do.

use std::path::PathBuf;

/// The file in `MAINSTAY_DIST_DIR` or `target/dist` with this beginning and end. If it is missing, the test is skipped.
///
/// `cargo xtask test` builds these files first for the suites in `NEEDS_RELEASE` (`xtask/src/test/sets.rs`).
pub fn made(start: &str, end: &str) -> Option<PathBuf> {
    let test = std::env::current_exe().expect("a running test has a path");
    let built = test.ancestors().nth(3).expect("it lies in target/PROFILE/deps").join("dist");
    let built = std::env::var_os("MAINSTAY_DIST_DIR").map_or(built, PathBuf::from);
    let files = std::fs::read_dir(&built).into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()));
    let mut files = files.filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(start) && name.ends_with(end)
    });
    let found = files.next();
    if found.is_none() {
        harness::skip(&format!("there is no {start}*{end}; `cargo xtask dist` makes it"));
    }
    found
}
