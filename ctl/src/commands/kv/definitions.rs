//! The command table entries of `get`, `put` and `del`.
//!
//! They are defined here instead of in `programs`, because `txn` parses its input lines with them.

use super::{delete, get, put};
use crate::command_line::{Command, Flag, Kind, flag};

pub const KV: &str = "Key-value commands";

pub const CONSISTENCY: Flag =
    flag("consistency", Kind::Text, "l", "l for linearizable, s for serializable");

pub const GET: Command =
    Command::new("get", "[options] <key> [range_end]", "Gets the key or a range of keys")
        .group(KV)
        .flags(&[
            CONSISTENCY,
            flag("order", Kind::Text, "", "sort order: ASCEND (the default) or DESCEND"),
            flag("sort-by", Kind::Text, "", "sort target: CREATE, KEY, MODIFY, VALUE or VERSION"),
            flag("limit", Kind::Integer, "", "maximum number of keys"),
            flag("prefix", Kind::Bool, "", "get all keys with this prefix"),
            flag("from-key", Kind::Bool, "", "get this key and all keys after it"),
            flag("rev", Kind::Integer, "", "read at this revision"),
            flag("keys-only", Kind::Bool, "", "get keys without values"),
            flag("count-only", Kind::Bool, "", "get only the number of keys"),
            flag(
                "print-value-only",
                Kind::Bool,
                "",
                "print only values; requires the simple output format",
            ),
            flag("min-create-rev", Kind::Integer, "", "skip keys created before this revision"),
            flag("max-create-rev", Kind::Integer, "", "skip keys created after this revision"),
            flag("min-mod-rev", Kind::Integer, "", "skip keys last modified before this revision"),
            flag("max-mod-rev", Kind::Integer, "", "skip keys last modified after this revision"),
            flag("stream", Kind::Bool, "", "receive the result in chunks, using RangeStream"),
        ])
        .takes_bytes()
        .run(|invocation| Box::pin(get::run(invocation)));

pub const PUT: Command = Command::new(
    "put",
    "[options] <key> <value> (<value> can also be given from stdin)",
    "Puts the key into the store",
)
.group(KV)
.flags(&[
    flag("lease", Kind::Text, "0", "ID of the lease to attach the key to, in hexadecimal"),
    flag("prev-kv", Kind::Bool, "", "print the previous key-value pair"),
    flag("ignore-value", Kind::Bool, "", "keep the key's current value"),
    flag("ignore-lease", Kind::Bool, "", "keep the key's current lease"),
])
.takes_bytes()
.run(|invocation| Box::pin(put::run(invocation)));

/// Only instarctl has the last one.
pub const DEL_FLAGS: &[Flag] = &[
    flag("prefix", Kind::Bool, "", "delete all keys with this prefix"),
    flag("prev-kv", Kind::Bool, "", "print the deleted key-value pairs"),
    flag("from-key", Kind::Bool, "", "delete this key and all keys after it"),
    flag("range", Kind::Bool, "", "delete a range without the 2-second delay"),
    flag(
        "paged",
        Kind::Bool,
        "",
        "delete 500 keys per revision, so that other writers do not wait; not atomic",
    ),
];

pub const DEL: Command = Command::new(
    "del",
    "[options] <key> [range_end]",
    "Removes the key, or the keys in [key, range_end)",
)
.group(KV)
.flags(DEL_FLAGS.split_at(DEL_FLAGS.len() - 1).0)
.takes_bytes()
.run(|invocation| Box::pin(delete::run(invocation)));
