//! Which parts of a file the page cache has.

use std::fs::File;
use std::{io, ptr};

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// For each page of the first `length` bytes of a file: whether it is cached. Linux answers truly only if this user owns
/// the file or may write it.
#[expect(unsafe_code, reason = "rustix has no `mincore`")]
pub fn cached_pages(file: &File, length: usize) -> io::Result<Vec<bool>> {
    let mut pages = vec![0_u8; length.div_ceil(rustix::param::page_size())];
    // SAFETY: the kernel chooses the address, nothing reads the mapping, and `pages` has a byte for each of its pages.
    unsafe {
        let at = mmap(ptr::null_mut(), length, ProtFlags::empty(), MapFlags::SHARED, file, 0)?;
        let has_failed = libc::mincore(at, length, pages.as_mut_ptr()) != 0;
        let error = has_failed.then(io::Error::last_os_error);
        munmap(at, length)?;
        error.map_or(Ok(()), Err)?;
    }
    Ok(pages.into_iter().map(|state| state & 1 != 0).collect())
}
