//! Reading and writing little-endian fields; reading past the end is a rejection, never a panic.

use crate::code::Rejection;

/// Declares values that have a number on the wire, and a word in reports and on the command line.
macro_rules! numbered {
    ($(#[$meta:meta])* $values:ident {
        $($(#[$value_meta:meta])* $value:ident = $number:literal, $word:literal;)*
    }) => {
        $(#[$meta])*
        #[repr(u8)]
        pub enum $values { $($(#[$value_meta])* $value = $number,)* }

        impl $values {
            /// Every value, in the order of its number.
            pub const ALL: [Self; [$($number),*].len()] = [$(Self::$value),*];

            /// The value of a number on the wire.
            #[inline]
            pub fn from_number(number: u8) -> Option<Self> {
                match number { $($number => Some(Self::$value),)* _ => None }
            }

            /// The word used in reports and on the command line.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$value => $word,)* }
            }
        }
    };
}
pub(crate) use numbered;

/// Reads fields from the front of a body.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Starts at the first byte of `body`.
    #[inline]
    pub fn new(body: &'a [u8]) -> Self {
        Self { rest: body }
    }

    /// The next `length` bytes.
    #[inline]
    pub fn bytes(&mut self, length: usize) -> Result<&'a [u8], Rejection> {
        let Some((taken, rest)) = self.rest.split_at_checked(length) else {
            return Err(Rejection::malformed("the body ends before its last field"));
        };
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Rejection> {
        let Some((taken, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(Rejection::malformed("the body ends before its last field"));
        };
        self.rest = rest;
        Ok(*taken)
    }

    /// The next byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, Rejection> {
        Ok(self.array::<1>()?[0])
    }

    /// The next two bytes as an unsigned number.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, Rejection> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// The next four bytes as an unsigned number.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, Rejection> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// The next eight bytes as an unsigned number.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, Rejection> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// The next `length` bytes as fields of their own: one check of the length for all of them.
    #[inline]
    pub fn part(&mut self, length: usize) -> Result<Reader<'a>, Rejection> {
        self.bytes(length).map(Reader::new)
    }

    /// Skips `length` bytes that must be zero, so that a later version can give them a meaning.
    #[inline]
    pub fn reserved(&mut self, length: usize) -> Result<(), Rejection> {
        // Folded rather than searched: a constant length becomes one load and one comparison.
        if self.bytes(length)?.iter().fold(0, |all, byte| all | byte) != 0 {
            return Err(Rejection::malformed("a reserved field is not zero"));
        }
        Ok(())
    }

    /// Whether every byte was read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Everything that is left, to be read again.
    #[inline]
    pub fn peek(&self) -> &'a [u8] {
        self.rest
    }

    /// Everything that is left.
    #[inline]
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Refuses bytes that no field claimed.
    #[inline]
    pub fn end(self) -> Result<(), Rejection> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(Rejection::malformed("the body goes on after its last field"))
        }
    }
}

/// Returns the first `N` numbers of `bytes`, which must have them. `array::from_fn` would be a call
/// for each number in builds with several code generation units.
#[inline(always)]
pub(crate) fn words<const N: usize>(bytes: &[u8]) -> [u64; N] {
    let (mut words, chunks) = ([0; N], bytes.as_chunks().0);
    for at in 0..N {
        words[at] = u64::from_le_bytes(chunks[at]);
    }
    words
}

/// Appends fields to a body, as [`Reader`] reads them.
pub trait Append {
    /// Appends numbers of two bytes.
    fn u16s<const N: usize>(&mut self, numbers: [u16; N]);
    /// Appends numbers of four bytes.
    fn u32s<const N: usize>(&mut self, numbers: [u32; N]);
    /// Appends numbers of eight bytes.
    fn u64s<const N: usize>(&mut self, numbers: [u64; N]);
}

impl Append for Vec<u8> {
    #[inline]
    fn u16s<const N: usize>(&mut self, numbers: [u16; N]) {
        self.extend_from_slice(numbers.map(u16::to_le_bytes).as_flattened());
    }

    #[inline]
    fn u32s<const N: usize>(&mut self, numbers: [u32; N]) {
        self.extend_from_slice(numbers.map(u32::to_le_bytes).as_flattened());
    }

    #[inline]
    fn u64s<const N: usize>(&mut self, numbers: [u64; N]) {
        // Like `words`, this avoids `map`.
        let mut bytes = [[0; 8]; N];
        for at in 0..N {
            bytes[at] = numbers[at].to_le_bytes();
        }
        self.extend_from_slice(bytes.as_flattened());
    }
}

/// Text that must be UTF-8.
pub fn text(bytes: &[u8]) -> Result<&str, Rejection> {
    std::str::from_utf8(bytes).map_err(|_| Rejection::malformed("a text is not valid UTF-8"))
}
