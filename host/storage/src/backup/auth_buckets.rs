//! The mapping between etcd's auth buckets and rows of the state machine's `meta` table. Both
//! directions are here, so that backup and restore agree.

/// etcd's auth buckets, in the order of their rows in `meta`.
pub const AUTH_BUCKETS: [&str; 3] = ["auth", "authRoles", "authUsers"];

/// The bucket and key for a `meta` row; `None` if it is not an auth row.
pub fn bucket_of(meta_key: &[u8]) -> Option<(&'static str, &[u8])> {
    let [auth, roles, users] = AUTH_BUCKETS;
    let named_in = |bucket: &str| meta_key.strip_prefix(bucket.as_bytes())?.strip_prefix(b"/");
    match meta_key {
        b"authEnabled" | b"authRevision" => Some((auth, meta_key)),
        _ => [roles, users].into_iter().find_map(|bucket| Some((bucket, named_in(bucket)?))),
    }
}

/// The inverse of `bucket_of`; `None` if the state machine has no such row.
pub fn meta_key(bucket: &str, key: &[u8]) -> Option<Vec<u8>> {
    let meta_key = if bucket == AUTH_BUCKETS[0] {
        key.to_vec()
    } else {
        [bucket.as_bytes(), b"/", key].concat()
    };
    let round_trips = bucket_of(&meta_key) == Some((bucket, key));
    round_trips.then_some(meta_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapping_round_trips() {
        let rows: [(&str, &[u8], &[u8]); 5] = [
            ("auth", b"authEnabled", b"authEnabled"),
            ("auth", b"authRevision", b"authRevision"),
            ("authRoles", b"a/b", b"authRoles/a/b"),
            ("authUsers", b"/", b"authUsers//"),
            ("authUsers", b"root", b"authUsers/root"),
        ];
        assert!(rows.is_sorted_by_key(|(_, _, key)| key));
        for (bucket, key, own) in rows {
            assert_eq!(meta_key(bucket, key).as_deref(), Some(own));
            assert_eq!(bucket_of(own), Some((bucket, key)));
        }
        // Keys that would collide with another row are rejected.
        for (bucket, key) in [("auth", "authUsers/eve"), ("auth", "scheduledCompactRev")] {
            assert_eq!(meta_key(bucket, key.as_bytes()), None);
        }
        for key in ["authUsers", "scheduledCompactRev", "auth", ""] {
            assert_eq!(bucket_of(key.as_bytes()), None);
        }
    }
}
