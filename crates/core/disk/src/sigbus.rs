//! Tests whether mapped memory can be read. The kernel reports an unreadable block of a mapped file, and a page beyond
//! its end, only with SIGBUS.
//!
//! As with Linux's exception tables, one known instruction may fault, and the handler makes its function return false.
//! No bytes are substituted. A fault at any other instruction ends the process with a message.
#![allow(unsafe_code, reason = "a signal handler, and the instruction whose faults it handles")]

use std::sync::Once;

const MESSAGE: &str = "fatal: a memory-mapped file became unreadable while it was being read (SIGBUS). The disk has \
    failed, or the file was truncated. Check the disk and the kernel log. Then start the member again, or run \
    `etcdutl check` on its data directory.\n";

/// Installs the handler, once for the process. It replaces the runtime's, which on Linux detects stack overflows
/// through SIGSEGV.
pub(crate) fn install_handler() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        // SAFETY: zero is valid for every field, `action` outlives the call, and the handler has the signature that
        // SA_SIGINFO requires.
        let failed = unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handle as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO;
            libc::sigaction(libc::SIGBUS, &raw const action, std::ptr::null_mut())
        };
        assert_eq!(failed, 0, "SIGBUS can be caught");
    });
}

/// Reads the byte at `address`, and returns whether that was possible.
///
/// # Safety
/// The address is mapped for reading, and [`install_handler`] has been called.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
#[unsafe(naked)]
pub(crate) unsafe extern "C" fn is_readable(address: *const u8) -> bool {
    #[cfg(target_arch = "x86_64")]
    std::arch::naked_asm!("movzx eax, byte ptr [rdi]", "mov eax, 1", "ret");
    #[cfg(target_arch = "aarch64")]
    std::arch::naked_asm!("ldrb w0, [x0]", "mov w0, #1", "ret");
}

/// On other architectures, every fault ends the process with the message.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(crate) unsafe fn is_readable(_address: *const u8) -> bool {
    true
}

/// If the fault is that of [`is_readable`], makes that call return false. Its load is its first instruction, so a jump
/// from there to another function is a tail call.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn recover(registers: &mut libc::mcontext_t) -> bool {
    extern "C" fn unreadable(_address: *const u8) -> bool {
        false
    }
    #[cfg(target_arch = "x86_64")]
    let counter = &mut registers.gregs[libc::REG_RIP as usize];
    #[cfg(target_arch = "aarch64")]
    let counter = &mut registers.pc;
    let is_expected = *counter as usize == is_readable as *const () as usize;
    if is_expected {
        *counter = unreadable as *const () as _;
    }
    is_expected
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn recover(_registers: &mut libc::mcontext_t) -> bool {
    false
}

extern "C" fn handle(signal: libc::c_int, info: *mut libc::siginfo_t, context: *mut libc::ucontext_t) {
    // SAFETY: the kernel passes pointers that are valid and exclusive during the call. All functions that are called
    // here are async-signal-safe.
    unsafe {
        if (*info).si_code <= 0 {
            // A process has sent the signal, so no file is at fault.
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        } else if !recover(&mut (*context).uc_mcontext) {
            libc::write(libc::STDERR_FILENO, MESSAGE.as_ptr().cast(), MESSAGE.len());
            // Unlike an exit code, this makes systemd's `Restart=on-abnormal` start the member again.
            libc::abort();
        }
    }
}
