//! Tests of delivery, on the test host's clock.

use instar_sdk::testing::Host;
use serde_json::Value;

use super::*;

fn host(config: &str) -> Host {
    let mut host = Host::granting([]);
    host.configure::<Queue>(config).unwrap();
    host
}

/// The queue is "q" unless `fields` names another.
fn call(host: &mut Host, procedure: &str, mut fields: Value) -> Result<Value, Code> {
    fields.as_object_mut().unwrap().entry("queue").or_insert("q".into());
    let result = match procedure {
        "length" | "peek" => {
            host.query::<Queue>(procedure, &fields.to_string()).map(|it| it.concat())
        }
        _ => host.call::<Queue>(procedure, &fields.to_string()),
    };
    Ok(serde_json::from_slice(&result.map_err(|rejection| rejection.code)?).unwrap())
}

fn take(host: &mut Host, fields: Value) -> Vec<Value> {
    call(host, "take", fields).unwrap()["jobs"].as_array().unwrap().clone()
}

fn bodies(jobs: &[Value]) -> Vec<&Value> {
    jobs.iter().map(|job| &job["body"]).collect()
}

fn receipt(job: &Value) -> Value {
    json!({"id": job["id"], "token": job["token"]})
}

#[test]
fn jobs_are_delivered_in_the_order_of_availability() {
    let host = &mut host("");
    call(host, "push", json!({"body": "late", "delay": "5s"})).unwrap();
    call(host, "push", json!({"body": "other", "queue": "q2"})).unwrap();
    for body in ["a", "b", "c"] {
        call(host, "push", json!({"body": body})).unwrap();
    }
    assert_eq!(bodies(&take(host, json!({}))), ["a"]);
    assert_eq!(bodies(&take(host, json!({"count": 5}))), ["b", "c"]);
    let late =
        json!({"id": 1, "attempts": 0, "available_at": "2030-01-01T00:00:05.000Z", "body": "late"});
    assert_eq!(call(host, "peek", json!({})), Ok(json!({"jobs": [late]})));
    assert_eq!(call(host, "length", json!({})), Ok(json!({"length": 4})));
    host.pass_ms(4_999);
    assert!(take(host, json!({})).is_empty());
    host.pass_ms(1);
    assert_eq!(bodies(&take(host, json!({}))), ["late"]);
}

#[test]
fn only_the_latest_token_is_valid() {
    let host = &mut host("timeout: 1s");
    call(host, "push", json!({"body": 1})).unwrap();
    assert_eq!(call(host, "ack", json!({"id": 1, "token": 0})), Err(Code::Aborted));
    let first = receipt(&take(host, json!({}))[0]);
    host.pass_ms(999);
    call(host, "extend", first.clone()).unwrap();
    host.pass_ms(999);
    assert!(take(host, json!({})).is_empty());
    host.pass_ms(1);
    let second = receipt(&take(host, json!({}))[0]);
    assert!(second["token"].as_u64() > first["token"].as_u64());
    for procedure in ["ack", "extend", "release"] {
        assert_eq!(call(host, procedure, first.clone()), Err(Code::Aborted));
    }
    call(host, "release", second.clone()).unwrap();
    assert_eq!(call(host, "ack", second), Err(Code::Aborted));
    let third = &take(host, json!({}))[0];
    assert_eq!(third["attempts"], 3);
    call(host, "ack", receipt(third)).unwrap();
    assert_eq!(call(host, "ack", receipt(third)), Err(Code::NotFound));
    assert_eq!(host.rows().len(), 1, "only the serial number remains");
}

#[test]
fn failing_jobs_move_to_the_dead_letter_queue() {
    let host = &mut host("max_attempts: 1");
    call(host, "push", json!({"body": "bad"})).unwrap();
    call(host, "push", json!({"body": "good", "delay": "1m"})).unwrap();
    take(host, json!({}));
    host.pass_ms(60_000);
    assert_eq!(bodies(&take(host, json!({}))), ["good"]);
    assert_eq!(call(host, "length", json!({})), Ok(json!({"length": 1})));
    for _ in 0..2 {
        assert_eq!(bodies(&take(host, json!({"queue": "q.dead"}))), ["bad"]);
        host.pass_ms(60_000);
    }
}

#[test]
fn bodies_are_kept_exactly() {
    let host = &mut host("");
    let body = r#"{"z":123456789012345678901234567890,"a":1.10}"#;
    host.call::<Queue>("push", &format!(r#"{{"queue":"q","body":{body}}}"#)).unwrap();
    let taken = host.call::<Queue>("take", r#"{"queue":"q"}"#).unwrap();
    assert!(String::from_utf8(taken).unwrap().contains(body));
}

#[test]
fn limits_are_enforced() {
    let host = &mut host("max_length: 5");
    let body = "x".repeat(BODY_BYTES - 2);
    for _ in 0..5 {
        call(host, "push", json!({"body": body})).unwrap();
    }
    assert_eq!(call(host, "push", json!({"body": 1})), Err(Code::ResourceExhausted));
    assert_eq!(take(host, json!({"count": 5})).len(), 4);
    for (procedure, fields) in [
        ("push", json!({"body": body + "x"})),
        ("push", json!({"body": 1, "queue": "a\0"})),
        ("push", json!({})),
        ("take", json!({"count": 101})),
        ("take", json!({"timeout": "0s"})),
    ] {
        assert_eq!(call(host, procedure, fields), Err(Code::InvalidArgument));
    }
}

fn push_many(host: &mut Host, count: usize, body: &str) -> Result<Value, Code> {
    call(host, "push", json!({"jobs": vec![json!({"body": body}); count]}))
}

#[test]
fn batch_is_pushed_in_order_or_not_at_all() {
    let host = &mut host("max_length: 4");
    let jobs = json!([{"body": null}, {"body": "now", "delay": "0s"}, {"body": "last"}]);
    let pushed = call(host, "push", json!({"jobs": jobs, "delay": "1s"}));
    assert_eq!(pushed, Ok(json!({"ids": [1, 2, 3]})));
    assert_eq!(push_many(host, 2, "x"), Err(Code::ResourceExhausted));
    assert_eq!(call(host, "push", json!({"body": null, "delay": "1s"})), Ok(json!({"id": 4})));
    assert_eq!(bodies(&take(host, json!({"count": 9}))), ["now"]);
    host.pass_ms(1_000);
    assert_eq!(json!(bodies(&take(host, json!({"count": 9})))), json!([null, "last", null]));
    assert_eq!(push_many(host, 1_001, ""), Err(Code::InvalidArgument));
    assert_eq!(call(host, "push", json!({"body": 1, "jobs": []})), Err(Code::InvalidArgument));
}

#[test]
fn batch_ack_reports_the_jobs_that_it_skips() {
    let host = &mut host("");
    push_many(host, 4, "x").unwrap();
    let jobs = take(host, json!({"count": 4}));
    call(host, "release", receipt(&jobs[1])).unwrap();
    call(host, "ack", receipt(&jobs[2])).unwrap();
    assert_eq!(call(host, "ack-all", json!({"jobs": jobs})), Err(Code::Aborted));
    assert_eq!(call(host, "ack-all", json!({"jobs": jobs[2..]})), Err(Code::NotFound));
    let result = call(host, "ack", json!({"jobs": jobs}));
    assert_eq!(result, Ok(json!({"acked": 2, "stale": [2], "missing": [3]})));
    assert_eq!(call(host, "length", json!({})), Ok(json!({"length": 1})));
    assert_eq!(call(host, "ack", json!({"id": 2})), Err(Code::InvalidArgument));
}

#[test]
fn purge_deletes_every_kind_of_job_in_steps() {
    let host = &mut host("");
    push_many(host, 1_000, "x").unwrap();
    call(host, "push", json!({"body": 1, "delay": "1h"})).unwrap();
    call(host, "push", json!({"body": 1, "queue": "q2"})).unwrap();
    let taken = receipt(&take(host, json!({}))[0]);
    assert_eq!(call(host, "purge", json!({})), Ok(json!({"purged": 1_000, "remaining": 1})));
    assert_eq!(call(host, "purge", json!({})), Ok(json!({"purged": 1, "remaining": 0})));
    assert_eq!(call(host, "ack", taken), Err(Code::NotFound));
    assert_eq!(host.rows().len(), 5, "the serial number and the other queue remain");
}

fn push_dead(host: &mut Host, count: usize, body: &str) {
    let jobs = vec![json!({"body": body}); count];
    call(host, "push", json!({"queue": "q.dead", "jobs": jobs})).unwrap();
}

#[test]
fn redrive_gives_dead_jobs_new_attempts() {
    let host = &mut host("{max_attempts: 1, max_length: 3}");
    push_many(host, 3, "bad").unwrap();
    let first = receipt(&take(host, json!({"count": 3}))[1]);
    host.pass_ms(30_000);
    assert!(take(host, json!({"count": 3})).is_empty());
    take(host, json!({"queue": "q.dead"}));
    push_many(host, 2, "new").unwrap();
    assert_eq!(call(host, "redrive", json!({})), Ok(json!({"moved": 1, "remaining": 2})));
    assert_eq!(call(host, "redrive", json!({})), Err(Code::ResourceExhausted));
    assert_eq!(call(host, "ack", first), Err(Code::Aborted));
    let again = take(host, json!({})).remove(0);
    assert_eq!((&again["id"], &again["attempts"]), (&json!(2), &json!(1)));
    call(host, "purge", json!({})).unwrap();
    let held_stays = Ok(json!({"moved": 1, "remaining": 1}));
    assert_eq!(call(host, "redrive", json!({})), held_stays);
    assert_eq!(call(host, "redrive", json!({"queue": "q.dead"})), Err(Code::InvalidArgument));
}

#[test]
fn largest_redrive_fits_one_call() {
    let (many, large) = (&mut host(""), &mut host(""));
    push_dead(many, 1_000, &"x".repeat(2_000));
    assert_eq!(call(many, "redrive", json!({})), Ok(json!({"moved": 1_000, "remaining": 0})));
    push_dead(large, 10, &"x".repeat(BODY_BYTES - 2));
    assert_eq!(call(large, "redrive", json!({})), Ok(json!({"moved": 8, "remaining": 2})));
}

#[test]
fn path_names_the_queue_and_the_argument_cannot_name_another() {
    let host = &mut host("");
    host.call::<Queue>("push/q", r#"{"body":1}"#).unwrap();
    assert_eq!(host.query::<Queue>("length/q", "").unwrap().concat(), br#"{"length":1}"#);
    assert_eq!(call(host, "take/other", json!({})), Err(Code::InvalidArgument));
    assert_eq!(host.call::<Queue>("take", "").unwrap_err().code, Code::InvalidArgument);
    assert_eq!(call(host, "take/q", json!({})).unwrap()["jobs"][0]["body"], 1);
}

#[test]
fn take_waits_for_a_push_or_for_the_next_job_to_be_available() {
    let host = &mut host("max_attempts: 1");
    let take = |host: &mut Host| host.call::<Queue>("take/q", r#"{"wait":"9s","timeout":"2s"}"#);
    let wait = Wait::new().row("oq\0").timeout_ms(9_000, r#"{"jobs":[]}"#);
    assert_eq!(take(host), Err(wait.clone().into()));
    call(host, "push", json!({"body": 1, "delay": "5s"})).unwrap();
    assert_eq!(take(host), Err(wait.clone().after_ms(5_000).into()));
    host.pass_ms(5_000);
    take(host).unwrap();
    assert_eq!(take(host), Err(wait.after_ms(2_000).into()));
    host.pass_ms(2_000);
    assert_eq!(take(host).unwrap(), br#"{"jobs":[]}"#, "the job is dead now, which must be stored");
    assert_eq!(call(host, "length", json!({"queue": "q.dead"})), Ok(json!({"length": 1})));
}

#[test]
fn one_timer_waits_until_the_last_job_is_available() {
    let host = &mut host("");
    call(host, "push", json!({"body": 1})).unwrap();
    assert!(host.timers().is_empty());
    call(host, "push", json!({"body": 2, "delay": "1m"})).unwrap();
    take(host, json!({"timeout": "1s"}));
    assert!(host.advance::<Queue>(59_999).is_empty());
    assert_eq!(host.advance::<Queue>(10_000).len(), 1);
    assert!(host.timers().is_empty());
}

#[test]
fn token_of_a_later_copy_is_higher() {
    let token = |later_ms| {
        let host = &mut host("");
        host.set_wall_time_ms(host.wall_time_ms() + later_ms);
        push_many(host, 100, "x").unwrap();
        let jobs = take(host, json!({"count": 100}));
        [0, 99].map(|at| jobs[at]["token"].as_u64().unwrap())
    };
    let ([_, last], [first, _]) = (token(0), token(1));
    assert!(last < first && first < 1 << 53, "{last} {first}");
}

#[test]
fn queues_are_listed_in_pages_and_as_gauges() {
    let host = &mut host("");
    push_many(host, 2, "x").unwrap();
    call(host, "push", json!({"queue": "q.dead", "body": 1, "delay": "1h"})).unwrap();
    host.pass_ms(2_500);
    let query = |host: &mut Host, name| -> Vec<Value> {
        let pages = host.query::<Queue>(name, "").unwrap();
        pages.iter().map(|page| serde_json::from_slice(page).unwrap()).collect()
    };
    let queues = json!([
        {"queue": "q", "length": 2, "oldest_age_ms": 2_500},
        {"queue": "q.dead", "length": 1, "oldest_age_ms": 0},
    ]);
    assert_eq!(query(host, "list"), [json!({"queues": queues})]);
    let age = json!({"name": "oldest_age_seconds", "item": "q", "value": 2});
    assert_eq!(query(host, "instar.gauges")[0]["instar.gauges"][1], age);
    assert!(host.query::<Queue>("list/q", "").is_err());

    for number in 0..499 {
        call(host, "push", json!({"queue": format!("a{number}"), "body": 1})).unwrap();
    }
    assert_eq!(query(host, "list")[1..], [json!({"queues": [queues[1]]})]);
}
