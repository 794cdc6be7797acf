//! The ways to misbehave. Both interface versions of the module compile this file.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Rejection, costly, kv, log, store};

/// Detects state that survives from one call to the next.
static CALLS: AtomicU64 = AtomicU64::new(0);

/// Inspects the value of a put.
pub fn admit(value: &[u8]) -> Result<(), Rejection> {
    match selected(value, "admit:") {
        Some(how) => misbehave(how, b"").map(drop),
        None => Ok(()),
    }
}

/// The value selects what happens when the key is written (`react:`) or deleted (`gone:`).
pub fn react(key: &[u8], current: Option<&kv::KeyValue>, previous: Option<&kv::KeyValue>) {
    let how = match current {
        Some(current) => selected(&current.value, "react:"),
        None => previous.and_then(|previous| selected(&previous.value, "gone:")),
    };
    match how {
        None => {}
        Some("same-key") => kv::put(key, "mine").expect("it is granted"),
        Some("lease") => kv::put_with_lease("/hostile/leased", "", 4711).expect("it is granted"),
        Some(how) => drop(misbehave(how, key)),
    }
}

fn selected<'a>(value: &'a [u8], when: &str) -> Option<&'a str> {
    std::str::from_utf8(value).ok()?.strip_prefix(when)
}

pub fn misbehave(how: &str, argument: &[u8]) -> Result<Vec<u8>, Rejection> {
    match how {
        "loop" => loop {
            std::hint::black_box(argument);
        },
        "panic" => panic!("on demand"),
        "recurse" => Ok(vec![recurse(1) as u8]),
        "memory" => exhaust_memory(),
        "huge-answer" => Ok(vec![b'x'; 3 << 20]),
        "huge-rejection" => Err(Rejection::failed_precondition("x".repeat(1 << 20))),
        "flood-keys" => {
            for number in 0.. {
                kv::put(format!("/hostile/flood/{number}"), "x")?;
            }
            Ok(Vec::new())
        }
        "flood-rows" => {
            for number in 0_u32.. {
                store::put(number.to_be_bytes(), "x")?;
            }
            Ok(Vec::new())
        }
        "flood-bytes" => {
            for number in 0.. {
                kv::put(format!("/hostile/bytes/{number}"), vec![0; 1 << 20])?;
            }
            Ok(Vec::new())
        }
        "log" => {
            log::info(String::from_utf8_lossy(argument));
            Ok(Vec::new())
        }
        "flood-log" => {
            for number in 0..1_000 {
                log::warn(format!("flood {number}"));
            }
            Ok(Vec::new())
        }
        "foreign-read" => Ok(kv::get("/foreign")?.map(|kv| kv.value).unwrap_or_default()),
        "foreign-write" => Ok(kv::put("/foreign", "mine").map(|()| Vec::new())?),
        "foreign-range" => Ok(vec![kv::range("/", "0", 10)?.len() as u8]),
        "storm" => loop {
            store::get(b"nothing");
        },
        "write-and-panic" => {
            kv::put("/hostile/half", "done")?;
            store::put("half", "done")?;
            panic!("after writing");
        }
        "write-and-reject" => {
            kv::put("/hostile/half", "done")?;
            store::put("half", "done")?;
            Err(Rejection::failed_precondition("after writing"))
        }
        "forget-row" => {
            store::delete(0_u32.to_be_bytes()).map(|()| Vec::new()).map_err(Rejection::from)
        }
        "half" => Ok(store::get("half").unwrap_or_else(|| b"nothing".to_vec())),
        "remember" => Ok(CALLS.fetch_add(1, Ordering::Relaxed).to_string().into_bytes()),
        "echo" => Ok(argument.to_vec()),
        "put-users" => {
            for user in ["/users/1", "/users/2"] {
                kv::put(user, argument)?;
            }
            Ok(Vec::new())
        }
        how => costly::run(how).unwrap_or_else(|| Ok(Vec::new())),
    }
}

fn exhaust_memory() -> ! {
    let mut blocks: Vec<Vec<u8>> = Vec::new();
    loop {
        blocks.push(vec![1; 1 << 20]);
        std::hint::black_box(&blocks);
    }
}

#[inline(never)]
#[allow(unconditional_recursion, reason = "overflows the stack on purpose")]
fn recurse(depth: u64) -> u64 {
    let frame = std::hint::black_box([depth; 16]);
    recurse(depth + 1) + frame[(depth % 16) as usize]
}
