//! The test host: configuration, callers, queries, warnings, timers, leases and limits.

use std::rc::Rc;

use instar_sdk::context::{self, Caller};
use instar_sdk::testing::Host;
use instar_sdk::{
    Code, Config, ConfigError, Event, Module, Moment, Operation, Page, Rejection, Served, json, kv,
    lease, parse_json, store, timer, warn,
};

/// Neither `Send` nor `Sync`.
static LIMIT: Config<Rc<usize>> = Config::new();
const NUMBERS: store::Table<u32> = store::Table::new("numbers");
const OTHERS: store::Table<u32> = store::Table::new("numbers2");

struct Sample;

impl Module for Sample {
    const NAME: &'static str = "sample";
    const VERSION: &'static str = "1.0.0";
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        if config == b"read" {
            kv::get("/a/").map_err(Rejection::from)?;
        }
        LIMIT.set(Rc::new(parse_json::<Option<usize>>(config)?.unwrap_or(3)));
        Ok(())
    }

    fn call(procedure: &str, argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        match procedure {
            "limit" => json(argument, |()| Ok(**LIMIT.get())),
            "context" => json(argument, |()| Ok((context::caller(), context::wall_time_ms()))),
            "random" => Ok(context::random(parse_json(argument)?)),
            "fill" => json(argument, |count: u32| {
                Ok((0..count).try_for_each(|at| kv::put(format!("/a/{at:05}"), "v"))?)
            }),
            "clear" => json(argument, |limit| Ok(kv::delete_prefix("/a/", limit)?)),
            "timer" => json(argument, |(name, after, every): (String, u64, u64)| {
                Ok(timer::set(&name, after, every, &name)?)
            }),
            "cancel" => Ok(timer::cancel(argument).map(|()| Vec::new())?),
            "lease" => json(argument, |ttl| {
                let id = lease::grant(ttl)?;
                kv::put_with_lease("/a/leased", "", id)?;
                Ok(id)
            }),
            "revoke" => json(argument, |id| Ok(lease::revoke(id)?)),
            "tables" => json(argument, |()| tables()),
            _ => Err(Rejection::no_procedure(procedure)),
        }
    }

    fn query(procedure: &str, _: &[u8], cursor: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            "count" => Page::json(&kv::iter_prefix("/a/").keys_only().after(cursor).count()),
            "write" => Ok(kv::put("/a/", "").map(|()| Page::default())?),
            _ => {
                let keys = kv::iter_prefix("/a/").after(cursor).take(**LIMIT.get());
                let keys = keys.collect::<Result<Vec<_>, _>>()?;
                let last = keys.get(**LIMIT.get() - 1).map(|kv| kv.key.clone());
                Ok(Page::json(&keys.len())?.with_next(last.unwrap_or_default()))
            }
        }
    }

    fn admit(operations: &[Operation], _moment: Moment) -> Result<(), Rejection> {
        let [Operation::Put { value, .. }] = operations else { return Ok(()) };
        if value.len() > **LIMIT.get() {
            warn(format!("{} bytes", value.len()));
        }
        if value == b"forbidden" { Err(Rejection::invalid_argument("no")) } else { Ok(()) }
    }

    fn react(events: &[Event], _moment: Moment) {
        if events.iter().any(|event| event.current.is_none()) {
            kv::put_json("/b/deleted-by", &context::caller()).expect("it is granted");
        }
    }

    fn on_timer(name: &[u8], payload: &[u8], _moment: Moment) -> Result<(), Rejection> {
        kv::put_json([b"/b/", payload].concat(), &context::caller())?;
        if name == b"bad" { Err(Rejection::invalid_argument("no")) } else { Ok(()) }
    }
}

fn tables() -> Result<Vec<u32>, Rejection> {
    for number in 0..40_u32 {
        NUMBERS.put(number.to_be_bytes(), &number)?;
        OTHERS.put(number.to_be_bytes(), &0)?;
    }
    assert_eq!(NUMBERS.delete_range(&1_u32.to_be_bytes(), b"", 37)?, 37);
    assert_eq!(store::iter("", "").count(), 43);
    NUMBERS.iter_prefix(b"").map(|row| Ok(row?.1)).collect()
}

struct Plain;

impl Module for Plain {
    const NAME: &'static str = "plain";
    const VERSION: &'static str = "1.0.0";
    const SERVES: Served = Served::NONE;
}

fn host() -> Host {
    Host::granting(["/a/", "/b/"])
}

fn call(host: &mut Host, procedure: &str, argument: &str) -> String {
    let result = host.call::<Sample>(procedure, argument).expect("the call succeeds");
    String::from_utf8(result).expect("text")
}

fn advance(host: &mut Host, time_ms: u64) -> Vec<(String, u64)> {
    let start_ms = host.time_ms();
    let fired = host.advance::<Sample>(time_ms).into_iter();
    fired.map(|it| (String::from_utf8(it.name).expect("text"), it.time_ms - start_ms)).collect()
}

#[test]
fn each_host_has_its_own_configuration() {
    let (mut first, mut second) = (host(), host());
    first.configure::<Sample>("7").expect("a number");
    let error = first.configure::<Sample>("seven").expect_err("not a number");
    assert!(error.contains("JSON"), "{error}");
    assert_eq!(call(&mut second, "limit", ""), "3");
    assert_eq!(call(&mut first, "limit", ""), "7");
    let on_another_thread = std::thread::spawn(move || call(&mut first, "limit", ""));
    assert_eq!(on_another_thread.join().expect("no panic"), "7");
}

#[test]
fn default_hooks_reject() {
    let error = host().configure::<Plain>("{}").expect_err("it takes none");
    assert_eq!(error, "this module takes no configuration");
    assert_eq!(host().query::<Plain>("q", "").expect_err("none").code, Code::Unimplemented);
}

#[test]
#[should_panic(expected = "`init` sees only the configuration")]
fn init_cannot_read_keys() {
    drop(host().configure::<Sample>("read"));
}

#[test]
fn context_has_the_caller_the_time_and_random_bytes() {
    let mut host = host();
    host.set_wall_time_ms(5);
    assert_eq!(call(&mut host, "context", ""), r#"["anonymous",5]"#);
    host.set_caller(Caller::user("ann", &["b", "a"]));
    host.pass_ms(2);
    assert_eq!(call(&mut host, "context", ""), r#"[{"user":{"name":"ann","roles":["a","b"]}},7]"#);
    let [first, second] = [(); 2].map(|()| host.call::<Sample>("random", "70001").expect("bytes"));
    assert_eq!(first.len(), 70_001);
    assert_ne!(first[..8], second[..8]);
    assert_ne!(first[..8], first[65_536..65_544]);
}

#[test]
fn queries_are_paged_and_read_only() {
    let mut host = host();
    call(&mut host, "fill", "7");
    assert_eq!(host.query::<Sample>("list", "").expect("pages"), [b"3", b"3", b"1"]);
    assert_eq!(host.query::<Sample>("write", ""), Err(kv::Refusal::ReadOnly.into()));
}

#[test]
fn iterators_cross_batches_and_stay_in_their_range() {
    let mut host = host();
    call(&mut host, "fill", "2500");
    for (cursor, count) in [("", "2500"), ("/", "2500"), ("/a/00009", "2490"), ("/c", "0")] {
        let page = host.query_page::<Sample>("count", "", cursor.as_bytes()).expect("a page");
        assert_eq!(page.body, count.as_bytes(), "after {cursor:?}");
    }
    assert_eq!(call(&mut host, "tables", ""), "[0,38,39]");
}

#[test]
fn range_delete_fits_entirely_or_deletes_nothing() {
    let mut host = host();
    assert_eq!(host.call::<Sample>("fill", "10001"), Err(kv::Refusal::TooMuch.into()));
    call(&mut host, "fill", "10000");
    host.put::<Sample>("/a/last", "").expect("it is admitted");
    assert_eq!(host.call::<Sample>("clear", "20000"), Err(kv::Refusal::TooMuch.into()));
    assert_eq!(call(&mut host, "clear", "10000"), "10000");
    let keys: Vec<String> = host.contents().into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["/a/last", "/b/deleted-by"], "the module reacts to its own call");
}

#[test]
fn only_admitted_requests_leave_warnings() {
    let mut host = host();
    host.put::<Sample>("/a/x", "forbidden").expect_err("it is rejected");
    host.put::<Sample>("/a/x", "ok").expect("it is admitted");
    host.put::<Sample>("/a/x", "longer").expect("it is admitted");
    assert_eq!(host.warnings(), ["6 bytes"]);
}

#[test]
fn timers_fire_in_order_and_resume_their_schedule() {
    let mut host = host();
    for timer in [r#"["once",150,0]"#, r#"["tick",100,100]"#, r#"["gone",1,0]"#] {
        call(&mut host, "timer", timer);
    }
    call(&mut host, "cancel", "gone");
    assert_eq!(advance(&mut host, 99), []);
    let expected = [("tick".into(), 1), ("once".into(), 51), ("tick".into(), 101)];
    assert_eq!(advance(&mut host, 101), expected);
    assert_eq!(host.value("/b/once"), Some(&br#"{"timer":"sample"}"#[..]));
    host.pass_ms(1_030);
    assert_eq!(advance(&mut host, 100), [("tick".into(), 0), ("tick".into(), 70)]);
}

#[test]
fn rejected_timer_has_fired_without_its_writes() {
    let mut host = host();
    call(&mut host, "timer", r#"["bad",1,0]"#);
    assert!(host.advance::<Sample>(1)[0].result.is_err());
    assert!(host.timers().is_empty() && host.contents().is_empty());
}

#[test]
fn granted_lease_expires_unless_it_is_kept_alive() {
    let mut host = host();
    let id: i64 = call(&mut host, "lease", "10").parse().expect("an ID");
    assert_eq!((host.leases(), host.lease_ttl(id)), (vec![id], Some(10)));
    advance(&mut host, 9_000);
    host.keep_alive(id);
    advance(&mut host, 9_999);
    assert_eq!(host.key_value("/a/leased").map(|kv| kv.lease), Some(id));
    advance(&mut host, 1);
    assert_eq!(host.contents(), [("/b/deleted-by".into(), r#""lease_expiry""#.into())]);
}

#[test]
fn module_revokes_only_leases_within_its_grants() {
    let mut host = host();
    for (key, lease) in [("/a/mine", 1), ("/foreign", 2)] {
        host.grant(lease);
        host.put_with_lease::<Sample>(key, "", lease).expect("the lease exists");
    }
    assert_eq!(host.call::<Sample>("revoke", "2"), Err(lease::Refusal::NotGranted.into()));
    assert_eq!(host.call::<Sample>("revoke", "3"), Err(lease::Refusal::NotFound.into()));
    call(&mut host, "revoke", "1");
    assert_eq!((host.value("/a/mine"), host.leases()), (None, vec![2]));
}
