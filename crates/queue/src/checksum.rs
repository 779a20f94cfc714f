//! CRC-32C, the checksum of stored and replicated bytes.

use crc_fast::{CrcAlgorithm, Digest};

/// Returns the checksum of `bytes`.
#[inline(never)]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Continues the checksum of earlier bytes.
#[inline(never)]
pub fn crc32c_append(checksum: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!checksum).into());
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The library chooses its instructions by length and alignment.
    #[test]
    fn all_lengths_agree_with_the_definition() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        let bytes = Vec::from_iter((0..10_000_u32).map(|at| (at * at / 7) as u8));
        let (step, mut state) = (|sum: u32, _| (sum >> 1) ^ ((sum & 1) * 0x82f6_3b78), !0);
        for (length, next) in bytes.iter().enumerate() {
            let (first, rest) = bytes[..length].split_at(length % 67);
            assert_eq!(crc32c(&bytes[..length]), !state);
            assert_eq!(crc32c_append(crc32c(first), rest), !state);
            state = (0..8).fold(state ^ u32::from(*next), step);
        }
    }
}
