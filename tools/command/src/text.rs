//! Text files as editors and shells save them, and numbers of things.

pub use ringway_values::several;
use std::io;
use std::path::Path;

/// Reads a file as text: UTF-8, or UTF-16 with a byte-order mark, as Windows' tools write it.
pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "it is not text in UTF-8: save it as UTF-8")
    })
}

/// Reads bytes as [`read`] reads a file.
pub fn decode(bytes: Vec<u8>) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    (!is_malformed).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn text_is_the_same_in_every_encoding_that_a_mark_names() {
        let text = "shards = 2 # für zwei\r\n";
        let units = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes);
        let little = [0xff, 0xfe].into_iter().chain(units(u16::to_le_bytes)).collect();
        let big = [0xfe, 0xff].into_iter().chain(units(u16::to_be_bytes)).collect();
        for bytes in [text.into(), ["\u{feff}", text].concat().into(), little, big] {
            assert_eq!(decode(bytes).as_deref(), Some(text));
        }
        assert_eq!(decode(b"f\xfcr".to_vec()), None);
        assert_eq!(decode(vec![0xff, 0xfe, 0x41]), None);
    }
}
