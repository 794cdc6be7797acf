//! Where a backup has what the machine keeps of users, roles and authentication: in buckets of etcd's, which are rows of the
//! machine's table `meta`. One place for both ways, so that what is saved is what is restored.

/// etcd's buckets, in the order of their rows in `meta`.
pub const AUTH_BUCKETS: [&str; 3] = ["auth", "authRoles", "authUsers"];

/// The bucket and the key of such a row; none if a row of `meta` is another one.
pub fn bucket_of(meta_key: &[u8]) -> Option<(&'static str, &[u8])> {
    let [auth, roles, users] = AUTH_BUCKETS;
    let named_in = |bucket: &str| meta_key.strip_prefix(bucket.as_bytes())?.strip_prefix(b"/");
    match meta_key {
        b"authEnabled" | b"authRevision" => Some((auth, meta_key)),
        _ => [roles, users].into_iter().find_map(|bucket| Some((bucket, named_in(bucket)?))),
    }
}

/// The way back; none if the machine has no such row.
pub fn meta_key(bucket: &str, key: &[u8]) -> Option<Vec<u8>> {
    let meta_key = match bucket == AUTH_BUCKETS[0] {
        true => key.to_vec(),
        false => [bucket.as_bytes(), b"/", key].concat(),
    };
    let is_back = bucket_of(&meta_key) == Some((bucket, key));
    is_back.then_some(meta_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_and_back() {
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
        // What would be another row there is none.
        for (bucket, key) in [("auth", "authUsers/eve"), ("auth", "scheduledCompactRev")] {
            assert_eq!(meta_key(bucket, key.as_bytes()), None);
        }
        for key in ["authUsers", "scheduledCompactRev", "auth", ""] {
            assert_eq!(bucket_of(key.as_bytes()), None);
        }
    }
}
