//! The ways to misbehave. Both interface versions of the hostile module use them.

mod costly;
mod host;

use std::sync::atomic::{AtomicU64, Ordering};

pub use host::Host;

/// Detects state that survives from one call to the next.
static CALLS: AtomicU64 = AtomicU64::new(0);

/// Inspects the value of a put.
pub fn admit<H: Host>(value: &[u8]) -> Result<(), H::Rejection> {
    match selected(value, "admit:") {
        Some(how) => misbehave::<H>(how, b"").map(drop),
        None => Ok(()),
    }
}

/// The value selects what happens when the key is written (`react:`) or deleted (`gone:`).
pub fn react<H: Host>(key: &[u8], current: Option<&[u8]>, previous: Option<&[u8]>) {
    let how = match current {
        Some(current) => selected(current, "react:"),
        None => previous.and_then(|previous| selected(previous, "gone:")),
    };
    match how {
        None => {}
        Some("same-key") => H::put_key(key, b"mine", 0).expect("it is granted"),
        Some("lease") => H::put_key(b"/hostile/leased", b"", 4711).expect("it is granted"),
        Some(how) => drop(misbehave::<H>(how, key)),
    }
}

fn selected<'a>(value: &'a [u8], when: &str) -> Option<&'a str> {
    std::str::from_utf8(value).ok()?.strip_prefix(when)
}

pub fn misbehave<H: Host>(how: &str, argument: &[u8]) -> Result<Vec<u8>, H::Rejection> {
    match how {
        "loop" => loop {
            std::hint::black_box(argument);
        },
        "panic" => panic!("on demand"),
        "recurse" => Ok(vec![recurse(1) as u8]),
        "memory" => exhaust_memory(),
        "huge-answer" => Ok(vec![b'x'; 3 << 20]),
        "huge-rejection" => Err(H::failed_precondition("x".repeat(1 << 20))),
        "flood-keys" => {
            for number in 0.. {
                H::put_key(format!("/hostile/flood/{number}").as_bytes(), b"x", 0)?;
            }
            Ok(Vec::new())
        }
        "flood-rows" => {
            for number in 0_u32.. {
                H::put_row(&number.to_be_bytes(), b"x")?;
            }
            Ok(Vec::new())
        }
        "flood-bytes" => {
            for number in 0.. {
                H::put_key(format!("/hostile/bytes/{number}").as_bytes(), &vec![0; 1 << 20], 0)?;
            }
            Ok(Vec::new())
        }
        "log" => {
            H::info(&String::from_utf8_lossy(argument));
            Ok(Vec::new())
        }
        "flood-log" => {
            for number in 0..1_000 {
                H::warn(&format!("flood {number}"));
            }
            Ok(Vec::new())
        }
        "foreign-read" => Ok(H::get_key("/foreign")?.unwrap_or_default()),
        "foreign-write" => Ok(H::put_key(b"/foreign", b"mine", 0).map(|()| Vec::new())?),
        "foreign-range" => Ok(vec![H::range_keys("/", "0", 10)? as u8]),
        "storm" => loop {
            H::get_row(b"nothing");
        },
        "write-and-panic" => {
            H::put_key(b"/hostile/half", b"done", 0)?;
            H::put_row(b"half", b"done")?;
            panic!("after writing");
        }
        "write-and-reject" => {
            H::put_key(b"/hostile/half", b"done", 0)?;
            H::put_row(b"half", b"done")?;
            Err(H::failed_precondition("after writing".into()))
        }
        "forget-row" => {
            H::delete_row(&0_u32.to_be_bytes()).map(|()| Vec::new()).map_err(H::Rejection::from)
        }
        "half" => Ok(H::get_row(b"half").unwrap_or_else(|| b"nothing".to_vec())),
        "remember" => Ok(CALLS.fetch_add(1, Ordering::Relaxed).to_string().into_bytes()),
        "echo" => Ok(argument.to_vec()),
        "put-users" => {
            for user in ["/users/1", "/users/2"] {
                H::put_key(user.as_bytes(), argument, 0)?;
            }
            Ok(Vec::new())
        }
        how => costly::run::<H>(how).unwrap_or_else(|| Ok(Vec::new())),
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
