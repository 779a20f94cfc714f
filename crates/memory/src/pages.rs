//! The page size of the kernel, and the whole pages within a block of memory.
//!
//! Pages have 4 KiB on x86-64, and 16 or 64 KiB on some other systems. `madvise` rounds the end of
//! a range up to a whole page, so a page size that is too small would affect memory after the
//! block.

use std::ops::Range;

/// Bytes of a page on this system.
pub fn page_bytes() -> usize {
    // SAFETY: this only reads a number.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).expect("every system has pages")
}

/// Bytes of a huge page, if pages have 4 KiB.
pub const HUGE_BYTES: usize = 2 << 20;

/// Asks for huge pages for memory that has not been used yet. The kernel may refuse.
pub fn prefer_huge(memory: &mut [u8]) {
    advise_huge(memory);
}

/// Like [`prefer_huge`] for the spare capacity of a vector, if it has room for a huge page.
pub fn prefer_huge_for<T>(values: &mut Vec<T>) {
    let spare = values.spare_capacity_mut();
    if size_of_val(spare) >= HUGE_BYTES {
        advise_huge(spare);
    }
}

fn advise_huge<T>(memory: &mut [T]) {
    let start = memory.as_mut_ptr() as usize;
    let pages = whole_pages(start, start + size_of_val(memory), page_bytes());
    // SAFETY: this changes no byte, and the pages are in the slice.
    unsafe { libc::madvise(pages.start as *mut libc::c_void, pages.len(), libc::MADV_HUGEPAGE) };
}

/// Returns the addresses of the whole pages within `start..end`; empty if there are none.
pub fn whole_pages(start: usize, end: usize, page_bytes: usize) -> Range<usize> {
    let first = start.next_multiple_of(page_bytes);
    first..(end - end % page_bytes).max(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1 << 10;

    #[test]
    fn no_page_reaches_out_of_its_block() {
        for page in [4 * KIB, 16 * KIB, 64 * KIB] {
            for start in (0..2 * page).step_by(page / 8 + 64) {
                for length in (1..4 * page).step_by(page / 4 + 1) {
                    let pages = whole_pages(start, start + length, page);
                    assert_eq!((pages.start % page, pages.len() % page), (0, 0));
                    assert!(pages.start >= start);
                    assert!(pages.is_empty() || pages.end <= start + length);
                    // No whole page is left out.
                    let left = (start + length).saturating_sub(pages.end.max(start));
                    assert!(left < page || pages.is_empty() && length < 2 * page);
                }
            }
        }
    }

    #[test]
    fn this_system_has_pages() {
        assert!(page_bytes().is_power_of_two() && page_bytes() >= 4 * KIB);
    }
}
