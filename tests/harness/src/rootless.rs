//! Lets tests that change networks run without root: in a user namespace, if the system permits that.

use std::ffi::CString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use crate::{output, run};

/// This variable is set in the second run of a test.
const MARK: &str = "MAINSTAY_TEST_IN_NAMESPACE";
/// The time limit of that run.
const SECOND_RUN_LIMIT: Duration = Duration::from_secs(900);
/// With these, `unshare` runs a program as process 1, as in a container.
const AS_PROCESS_1: [&str; 4] = ["--pid", "--fork", "--kill-child", "--mount-proc"];

/// If the user is not root, runs the current test again as root of a user namespace. Returns true if that was
/// done: the test has passed, and the caller must return. Returns false if the test must go on in this
/// process.
///
/// Panics when the second run fails.
pub fn ran_in_a_namespace() -> bool {
    // SAFETY: both take nothing and cannot fail.
    #[allow(unsafe_code, reason = "std does not know who runs a process")]
    let (user, group) = unsafe { (libc::geteuid(), libc::getegid()) };
    if user == 0 || std::env::var_os(MARK).is_some() {
        return false;
    }
    let thread = std::thread::current();
    // If all tests run on one thread, that thread is called `main` and does not tell the test.
    let Some(test) = thread.name().filter(|name| *name != "main") else { return false };
    let mut works = Command::new("true");
    as_root(&mut works, user, group);
    if !works.status().is_ok_and(|status| status.success()) {
        return false;
    }
    let mut command = Command::new(std::env::current_exe().expect("a running test has a path"));
    command.args([test, "--exact", "--nocapture"]).env(MARK, "1");
    as_root(&mut command, user, group);
    let Output { status, stdout, stderr } = output(&mut command, SECOND_RUN_LIMIT);
    // This makes the output, and any skip that it reports, part of the current test's output.
    print!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(status.success(), "{test}, in a user namespace: {status}");
    true
}

/// The flags with which `unshare` runs a program as process 1. `None` if the caller must return: the test has passed
/// in a namespace, or the system permits none.
///
/// Panics as [`ran_in_a_namespace`] does.
pub fn as_process_1() -> Option<[&'static str; 4]> {
    if ran_in_a_namespace() {
        return None;
    }
    let works = run(Path::new("unshare"), &[&AS_PROCESS_1[..], &["true"]].concat()).code == 0;
    if !works {
        crate::skip("PID namespaces are not permitted");
    }
    works.then_some(AS_PROCESS_1)
}

/// Makes a program run as root of a user namespace that contains only this user.
#[allow(unsafe_code, reason = "std knows no namespaces")]
fn as_root(command: &mut Command, user: libc::uid_t, group: libc::gid_t) {
    let text = |text: String| CString::new(text).expect("there is no NUL in it");
    let files = [
        (text("/proc/self/setgroups".into()), "deny".to_owned()),
        (text("/proc/self/gid_map".into()), format!("0 {group} 1")),
        (text("/proc/self/uid_map".into()), format!("0 {user} 1")),
    ];
    let enter = move || {
        let check = |done: bool| if done { Ok(()) } else { Err(std::io::Error::last_os_error()) };
        // SAFETY: as below.
        check(unsafe { libc::unshare(libc::CLONE_NEWUSER) } == 0)?;
        for (path, content) in &files {
            // SAFETY: the path ends with NUL, the content is as long as it says, the descriptor is closed.
            unsafe {
                let file = libc::open(path.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
                check(file >= 0)?;
                check(
                    libc::write(file, content.as_ptr().cast(), content.len()) == content.len().cast_signed(),
                )?;
                libc::close(file);
            }
        }
        Ok(())
    };
    // SAFETY: between fork and exec there are system calls only, on texts that were made before.
    unsafe {
        command.pre_exec(enter);
    }
}
