//! Writes the generated files to where they are checked in.
//!
//! This package has no library, so that `cargo xtask test` can select it without compiling it.
#![allow(clippy::disallowed_types, reason = "prost-build asks for a HashMap; this never runs in a member")]

mod kubernetes;
mod messages;
mod schema;

use std::path::Path;

use anyhow::{Context, Result};

fn main() -> Result<()> {
    match std::env::args().nth(1) {
        None => write_messages(),
        Some(folder) => {
            let place = kubernetes::target();
            std::fs::write(&place, kubernetes::table(Path::new(&folder))?)
                .with_context(|| place.display().to_string())
        }
    }
}

fn write_messages() -> Result<()> {
    let target = messages::target();
    std::fs::create_dir_all(&target)?;
    let files = messages::generate()?;
    for entry in std::fs::read_dir(&target)? {
        let path = entry?.path();
        if path.file_name().and_then(|n| n.to_str()).is_none_or(|n| !files.contains_key(n)) {
            std::fs::remove_file(path)?;
        }
    }
    for (name, text) in files {
        std::fs::write(target.join(name), text)?;
    }
    Ok(())
}
