//! Looks up Unix groups by name.
#![allow(unsafe_code)]

use std::{
    ffi::{CStr, CString},
    io,
    mem::MaybeUninit,
    ptr,
};

/// The initial buffer size for `getgrnam_r`, which is doubled until the entry fits.
const ENTRY_BYTES: usize = 4096;
/// The limit on the `getgrnam_r` buffer, far above any real entry.
const ENTRY_BYTES_MAX: usize = 16 << 20;

/// Returns the id of the group `name`, or `None` if there is no such group. A numeric `name` is
/// taken as the id. A group that `/etc/group` lacks may come from a module such as `sss`, for which
/// this function waits.
///
/// # Errors
/// The group database could not be queried.
pub fn group_id(name: &str) -> io::Result<Option<u32>> {
    if let Ok(number) = name.parse() {
        return Ok(Some(number));
    }
    let Ok(terminated) = CString::new(name) else { return Ok(None) };
    if let Some(id) = in_process(&terminated)? {
        return Ok(Some(id));
    }
    let entry = holdfast_dial::getent::query("group", name)?;
    Ok(entry.split(':').nth(2).and_then(|id| id.parse().ok()))
}

/// Asks only `/etc/group`, once [`crate::nss::confine`] has run.
fn in_process(name: &CStr) -> io::Result<Option<u32>> {
    let mut buffer = vec![0; ENTRY_BYTES];
    loop {
        let mut group = MaybeUninit::<libc::group>::uninit();
        let mut found = ptr::null_mut();
        // SAFETY: `name` is NUL-terminated. The call writes the entry to `group`, and its strings
        // to `buffer`, whose length is passed.
        let error = unsafe {
            libc::getgrnam_r(
                name.as_ptr(),
                group.as_mut_ptr(),
                buffer.as_mut_ptr(),
                buffer.len(),
                &mut found,
            )
        };
        match error {
            0 if found.is_null() => return Ok(None),
            // SAFETY: `found` points to `group`, which was filled.
            0 => return Ok(Some(unsafe { (*found).gr_gid })),
            libc::ERANGE if buffer.len() < ENTRY_BYTES_MAX => buffer.resize(buffer.len() * 2, 0),
            libc::EINTR => {}
            // Some systems report a missing group with these errors; see getgrnam(3).
            libc::ENOENT | libc::ESRCH => return Ok(None),
            error => return Err(io::Error::from_raw_os_error(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_by_name_and_number() {
        assert_eq!(group_id("root").unwrap(), Some(0));
        let groups = std::fs::read_to_string("/etc/group").unwrap();
        for line in groups.lines() {
            let mut fields = line.split(':');
            let (name, number) = (fields.next().unwrap(), fields.nth(1).unwrap());
            assert_eq!(group_id(name).unwrap(), number.parse().ok(), "{line}");
        }
        assert_eq!(group_id("4711").unwrap(), Some(4711));
        assert_eq!(group_id("no-such-group-here").unwrap(), None);
        assert_eq!(group_id("a\0b").unwrap(), None);
    }
}
