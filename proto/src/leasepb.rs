//! etcd's `leasepb` package, which is not among its public .proto files.

/// A row of the `lease` bucket.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The remaining TTL at the last checkpoint, in seconds. 0 if there is none.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}
