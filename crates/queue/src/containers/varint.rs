//! Numbers of variable length: seven bits in each byte, the lowest first. The highest bit of a byte
//! says that another one follows.

/// Appends a number.
#[inline]
pub fn write(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Removes a number from the front of `bytes`. Returns `None` if it is cut off or too long.
#[inline]
pub fn read(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = match **bytes {
        [only @ ..0x80, ref rest @ ..] => (only.into(), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => return read_long(bytes),
    };
    *bytes = rest;
    Some(number)
}

fn read_long(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Appends the length of `count` consecutive records that are equally long.
#[inline]
pub(crate) fn write_lengths(out: &mut Vec<u8>, (count, length): (u32, u32)) {
    write(out, u64::from(length) << 1 | u64::from(count > 1));
    if count > 1 {
        write(out, count.into());
    }
}

/// Removes what [`write_lengths`] has appended.
#[inline]
pub(crate) fn read_lengths(bytes: &mut &[u8]) -> Option<(u32, u32)> {
    let word = read(bytes)?;
    let count = if word & 1 == 1 { read(bytes)? } else { 1 };
    Some((count.try_into().ok()?, (word >> 1).try_into().ok()?))
}

/// Returns the bytes that [`write()`] appends.
#[inline]
pub(crate) fn bytes_of(number: u64) -> u32 {
    (number | 1).ilog2() / 7 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_written_unless_they_are_cut_off() {
        for number in [0, 1, 127, 128, 16_383, 16_384, u64::MAX] {
            let mut out = Vec::new();
            write(&mut out, number);
            assert_eq!(read(&mut &out[..]), Some(number));
            assert_eq!(read(&mut &out[..out.len() - 1]), None);
        }
        assert_eq!(read(&mut &[0x80; 11][..]), None);
    }
}
