//! Stops a build for an unsupported system with one message.
//!
//! On such a system, `disk`, `gotext` and `posix` depend on this crate, and every crate that uses the operating system
//! depends on one of them. Cargo therefore compiles this crate early, and none of those after it has failed.
//!
//! What it must not know: any other crate, which would have to be compiled first.

// The storage engine maps the whole database, and sizes above 4 GiB are held in `usize`.
#[cfg(not(all(target_os = "linux", target_pointer_width = "64")))]
compile_error!(
    "Mainstay runs only on 64-bit Linux. To try it on macOS or Windows, run `docker compose up --wait` in \
     deploy/compose. See \"Docker Compose\" in docs/start/install.md."
);
