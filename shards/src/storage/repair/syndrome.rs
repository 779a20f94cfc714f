//! Finds a changed byte from the *syndrome*: the XOR of a stored CRC-32C and the computed one.
//!
//! A CRC is linear, so the syndrome depends only on the changed bits and their distance from the
//! end. Running the CRC backwards from it reaches the changed byte. Larger damage gives a random
//! syndrome, which points at one of n bits with the probability n / 2^32. So a finding needs
//! further evidence, or is reported with that probability.

/// The polynomial of CRC-32C, with its lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// A disk loses so many bytes at once, or a multiple.
pub(super) const SECTOR_BYTES: usize = 512;

/// For the highest byte of a state, its share of the state one byte earlier.
static EARLIER: [u32; 256] = {
    let (mut table, mut byte) = ([0; 256], 0);
    while byte < table.len() {
        let (mut state, mut bit) = ((byte as u32) << 24, 0);
        while bit < 8 {
            state = if state >> 31 == 1 { ((state ^ POLYNOMIAL) << 1) | 1 } else { state << 1 };
            bit += 1;
        }
        table[byte] = state;
        byte += 1;
    }
    table
};

/// The largest damage that a repair corrects with no other evidence than one checksum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Trust {
    /// Each correction needs further evidence.
    Nothing,
    /// One bit of an entry or a block.
    Bit,
    /// One byte.
    Byte,
}

impl Trust {
    /// Returns n if one in n larger damages of so many bytes looks like such a small one.
    pub(super) fn odds(self, bytes: usize) -> u64 {
        let patterns = if self == Self::Byte { 255 } else { 8 };
        ((1 << 32) / (patterns * bytes as u64)).max(1)
    }
}

/// The changed bits of the byte at an index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flip {
    pub at: usize,
    pub bits: u8,
}

impl Flip {
    /// Returns a copy of the bytes in which the change is undone.
    pub fn undo(self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        bytes[self.at] ^= self.bits;
        bytes
    }
}

/// Returns each change of one of so many bytes that explains a syndrome.
pub(super) fn flips(mut syndrome: u32, bytes: usize) -> Vec<Flip> {
    let mut found = Vec::new();
    for at in (0..bytes).rev() {
        syndrome = earlier(syndrome);
        if syndrome >> 8 == 0 && syndrome != 0 {
            found.push(Flip { at, bits: syndrome as u8 });
        }
    }
    found
}

/// Returns the seed of the checksum of so many intact bytes, from their syndrome with the seed 0.
pub(super) fn seed(syndrome: u32, bytes: usize) -> u32 {
    (0..bytes).fold(syndrome, |state, _| earlier(state))
}

fn earlier(state: u32) -> u32 {
    (state << 8) ^ EARLIER[(state >> 24) as usize]
}

/// Chooses the flip that has happened to bytes from an offset of their file on, and returns the
/// trust that this needs. `is_well_formed` checks all that is known of their structure.
pub(super) fn choose(
    mut flips: Vec<Flip>,
    bytes: &[u8],
    offset: u64,
    is_well_formed: impl Fn(&[u8]) -> bool,
) -> Option<(Flip, Trust)> {
    flips.retain(|flip| is_well_formed(&flip.undo(bytes)));
    let is_bit = |flip: &Flip| flip.bits.is_power_of_two();
    if flips.iter().any(is_bit) {
        flips.retain(is_bit);
    }
    let [flip] = flips[..] else { return None };
    // A flip at a random place would not restore a broken structure.
    if !is_well_formed(bytes) {
        return Some((flip, Trust::Nothing));
    }
    let trust = if is_bit(&flip) { Trust::Bit } else { Trust::Byte };
    (!has_blank_sectors(&flip.undo(bytes), offset)).then_some((flip, trust))
}

/// Returns true if there are long runs of one value, and all of them are whole sectors. The runs in
/// payloads begin anywhere.
fn has_blank_sectors(bytes: &[u8], offset: u64) -> bool {
    let (mut end, mut is_found) = (0, false);
    let is_border = |at: usize| (offset + at as u64).is_multiple_of(SECTOR_BYTES as u64);
    for run in bytes.chunk_by(u8::eq) {
        end += run.len();
        if run.len() >= SECTOR_BYTES {
            is_found = is_border(end - run.len()) && (is_border(end) || end == bytes.len());
            if !is_found {
                break;
            }
        }
    }
    is_found
}
