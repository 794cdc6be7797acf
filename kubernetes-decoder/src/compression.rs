//! The frame in which an API server with `--storage-compression-config` stores an object: a magic number, a
//! CRC (4 bytes), the object's length as a varint, and the object as raw DEFLATE.

use std::borrow::Cow;

use miniz_oxide::inflate::decompress_to_vec_with_limit;

const MAGIC: &[u8] = b"\0k8s\x01";
/// The store has checksums of its own.
const CRC_BYTES: usize = 4;
/// An API server accepts objects of up to 3 MiB.
const MAX_BYTES: usize = 4 << 20;

/// The object in a frame, or any other value as it is. `None` if the frame is malformed or too large.
pub fn decompressed(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    let Some(frame) = value.strip_prefix(MAGIC) else { return Some(Cow::Borrowed(value)) };
    let rest = frame.get(CRC_BYTES..)?;
    let last_of_length = rest.iter().position(|byte| *byte < 0x80)?;
    decompress_to_vec_with_limit(&rest[last_of_length + 1..], MAX_BYTES).ok().map(Cow::Owned)
}

#[cfg(test)]
mod tests {
    use miniz_oxide::deflate::compress_to_vec;

    use super::*;

    #[test]
    fn frame_is_inflated_up_to_the_limit() {
        let frame = |plain: &[u8]| [MAGIC, b"crc!\x80\x01", &compress_to_vec(plain, 1)].concat();
        let framed = frame(&[7; 128]);
        assert_eq!(decompressed(&framed).as_deref(), Some(&[7; 128][..]));
        assert_eq!(decompressed(b"plain").as_deref(), Some(&b"plain"[..]));
        assert!((MAGIC.len()..framed.len() - 1).all(|end| decompressed(&framed[..end]).is_none()));
        assert_eq!(decompressed(&frame(&vec![0; MAX_BYTES + 1])), None);
    }
}
