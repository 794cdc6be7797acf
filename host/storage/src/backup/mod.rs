//! The layout of a backup, an etcd database file. The server writes it and `instarctl` reads it.

mod auth_buckets;
mod buckets;
pub mod extra_buckets;

pub use auth_buckets::{AUTH_BUCKETS, bucket_of, meta_key};
pub use buckets::{COMPACTIONS, META, Place, TABLE_BUCKETS, place_of_meta_row};
