//! Compresses the large values of a transaction before the transaction begins. redb runs only one write
//! transaction at a time, but several threads can compress in parallel. The resulting file is the same as if
//! `blocks` had compressed the values inside the transaction.

use crate::state::pending::buffered_rows::Layer;
use crate::state::rows::blocks::is_large;
use crate::state::rows::value::{Row, Value};
use crate::{Checksum, StateFormat};

/// The rows of a layer, and what is known of each large value, in their order.
pub(crate) struct Compressed<'l> {
    layer: &'l Layer,
    /// Its CRC, and its LZ4 block if that saves enough.
    values: Vec<(u32, Option<Vec<u8>>)>,
}

impl<'l> Compressed<'l> {
    /// Compresses nothing before format 4: `blocks` then handles the values.
    pub(crate) fn new(layer: &'l Layer, format: StateFormat) -> Self {
        let mut values = Vec::new();
        if format >= StateFormat::V4 {
            let mut buffer = Vec::new();
            for plain in large_values(layer) {
                let value = Value::compress(plain, &mut buffer);
                let block = value.plain_length.map(|_| value.bytes.to_vec());
                values.push((Checksum::part_of(plain), block));
            }
        }
        Self { layer, values }
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self.layer, Layer::Batch(..))
    }

    pub(crate) fn rows(&self) -> Vec<Row<'_>> {
        let mut values = self.values.iter();
        let mut stored = |plain| match if is_large(plain) { values.next() } else { None } {
            Some((crc, Some(bytes))) => {
                Value { bytes, plain_length: Some(plain.len() as u32), crc: Some(*crc) }
            }
            Some((crc, None)) => Value { crc: Some(*crc), ..Value::plain(plain) },
            None => Value::plain(plain),
        };
        self.layer.rows().map(|(key, value)| (key, value.map(&mut stored))).collect()
    }
}

pub(crate) fn large_values(layer: &Layer) -> impl Iterator<Item = &[u8]> {
    layer.rows().filter_map(|(_, value)| value).filter(|it| is_large(it))
}
