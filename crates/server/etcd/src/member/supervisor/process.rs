//! Ends the process of a running member, or replaces it with one that repairs the database (`start/replace.rs`).

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::Ordering;

use etcdserver::supervisor::Exit;
use telemetry::logging::Logger;

use crate::member::handle::Shared;
use crate::member::repair::finding;

/// Passes the finding to the restarted process, which might not find it again by itself. A file would outlive its cause.
pub(crate) const FINDING_VARIABLE: &str = "MAINSTAY_REPAIR_FINDING";

pub(super) fn exit(shared: &Shared, exit: &Exit) -> ! {
    let (path, remedy) = match exit {
        Exit::Failure => {
            if finding(shared).is_some() {
                remove_checkpoint(shared);
            }
            let failure = shared.supervision.failure.get().expect("it was recorded before it was reported");
            shared.logger.fatal(failure.message, &failure.fields)
        }
        Exit::FilesBack(path) => (path, "The files are back. Start the member again"),
        Exit::NothingStored(path) => {
            (path, "This member had stored nothing. Check that its disk is mounted, and start it again")
        }
        Exit::Superseded(path) => (
            path,
            "The other members have the data. Move the files back if they still exist, or run `etcdctl doctor` to replace this member",
        ),
    };
    let fields = [("path", path.display().to_string().into()), ("remedy", remedy.into())];
    shared.logger.fatal("exiting, because a data file was deleted, moved or replaced", &fields)
}

/// Replaces the process by a new one with the same arguments and process id. Returns only if a signal has asked this
/// process to stop.
pub(crate) fn restart(shared: &Shared, finding: &str) {
    remove_checkpoint(shared);
    telemetry::logging::flush();
    if shared.supervision.is_signalled.load(Ordering::Acquire) {
        return;
    }
    // The real path keeps the process's name. It is gone if a package upgrade has replaced the binary.
    let own =
        std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(own);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let error = command.env(FINDING_VARIABLE, finding.replace('\0', "")).exec();
    shared
        .logger
        .fatal("failed to restart in place; start the member again", &[("error", error.to_string().into())])
}

/// Undoes the name `exe`, which a process gets when [`restart`] runs a binary that has been replaced.
pub(crate) fn restore_process_name(argument: &str, logger: &Logger) {
    if std::env::var_os(FINDING_VARIABLE).is_some()
        && let Err(error) = std::fs::write("/proc/self/comm", argument.rsplit('/').next().unwrap_or(argument))
    {
        logger.warn("failed to restore the name of the process", &[("error", error.to_string().into())]);
    }
}

/// Makes the next start verify every page, so that it finds the corruption again instead of skipping it.
fn remove_checkpoint(shared: &Shared) {
    if let Err(error) = bolt::checkpoint::remove(&*shared.disk, &shared.core.derived_dir()) {
        shared
            .logger
            .warn("failed to remove the key index checkpoint", &[("error", error.to_string().into())]);
    }
}
