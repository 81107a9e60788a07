//! The users of processes on Windows, and helpers for its system calls.

use std::ffi::{CStr, c_void};
use std::io;
use std::os::windows::io::{AsRawHandle, BorrowedHandle, FromRawHandle, OwnedHandle};
use std::ptr::null_mut;

use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::ConvertSidToStringSidA;
use windows_sys::Win32::Security::{GetTokenInformation, PSID, TOKEN_QUERY, TOKEN_USER, TokenUser};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

/// The id of this process's user, such as "S-1-5-21-1-2-3-1000".
pub fn own_user() -> io::Result<String> {
    // SAFETY: this handle is always valid, and needs no closing.
    user_of(unsafe { BorrowedHandle::borrow_raw(GetCurrentProcess()) })
}

/// The id of the user who runs `process`.
pub fn user_of(process: BorrowedHandle<'_>) -> io::Result<String> {
    // The buffer is aligned for a TOKEN_USER, and has space for the longest id (68 bytes) after it.
    let mut token = null_mut();
    let mut buffer = [0_u64; 16];
    let mut bytes = 0;
    // SAFETY: the token has no other owner. The buffer has the given size, and is read only after it was filled.
    unsafe {
        check(OpenProcessToken(process.as_raw_handle(), TOKEN_QUERY, &mut token))?;
        let token = OwnedHandle::from_raw_handle(token);
        let size = size_of_val(&buffer) as u32;
        check(GetTokenInformation(token.as_raw_handle(), TokenUser, buffer.as_mut_ptr().cast(), size, &mut bytes))?;
        user_text((*buffer.as_ptr().cast::<TOKEN_USER>()).User.Sid)
    }
}

/// The id of a user as text.
///
/// # Safety
/// `user` is null, or points to a SID.
pub unsafe fn user_text(user: PSID) -> io::Result<String> {
    if user.is_null() {
        return Ok("who is unknown".to_owned());
    }
    let mut text = LocalMemory(null_mut());
    // SAFETY: if the call succeeds, `text` is a string that ends with a zero.
    unsafe {
        check(ConvertSidToStringSidA(user, (&raw mut text.0).cast()))?;
        Ok(CStr::from_ptr(text.0.cast()).to_string_lossy().into_owned())
    }
}

/// Turns the result of a system call into its error.
pub fn check(has_succeeded: i32) -> io::Result<()> {
    match has_succeeded {
        0 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Memory that Windows has allocated for a result, or null.
pub struct LocalMemory(pub *mut c_void);

impl Drop for LocalMemory {
    fn drop(&mut self) {
        // SAFETY: the memory has no other owner. Null is ignored.
        unsafe { LocalFree(self.0) };
    }
}
