// Tests of the SDK's functions on the in-memory host.

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  Code,
  context,
  defineModule,
  kv,
  lease,
  type Module,
  Rejection,
  store,
  text,
  timer,
  Wait,
} from "instar-sdk";
import { Host } from "instar-sdk/testing";

function start(hooks: Partial<Module>) {
  return new Host({ name: "m", version: "1", ...hooks }, { grants: ["/a/"] });
}

/** A host whose module runs any function as a procedure. */
function scripted(hooks: Partial<Module> = {}) {
  let script: () => void;
  const host = start({
    ...hooks,
    procedures: {
      run() {
        script();
      },
    },
  });
  function run(next: () => void) {
    script = next;
    host.call("run");
  }
  return { host, run };
}

function keys(items: Iterable<{ key: Uint8Array }>): string[] {
  return Array.from(items, (it) => text(it.key));
}

test("a call reads its own writes, which form one revision", () => {
  const { host, run } = scripted();
  host.put("/a/1", "old");
  run(() => {
    kv.put("/a/2", "new");
    kv.put("/a/3", "new");
    kv.delete("/a/1");
    assert.equal(kv.get("/a/2")?.modRevision, 0);
    assert.deepEqual(keys(kv.range("/a/", "/a0")), ["/a/2", "/a/3"]);
    assert.equal(kv.range("/a/", "/a0", { limit: 1, keysOnly: true })[0].value.length, 0);
    assert.equal(kv.deleteRange("/a/", "/a0", 1), 1);
  });
  assert.deepEqual([host.revision, host.get("/a/3")?.modRevision], [3, 3]);
  assert.deepEqual([host.value("/a/1"), host.value("/a/2")], [undefined, undefined]);
});

test("a rejection or a failure discards every write", () => {
  const { host, run } = scripted({ onTimer: () => assert.fail("the timer was kept") });
  for (const error of [Rejection.failedPrecondition("no"), new Error("bug")]) {
    const script = () => {
      kv.put("/a/1", "x");
      store.put("row", "x");
      timer.set("t", { afterMs: 1 });
      throw error;
    };
    assert.throws(() => run(script), error);
  }
  host.advance(10);
  assert.deepEqual([host.revision, host.row("row")], [1, undefined]);
});

test("grants, limits and arguments are checked", () => {
  const { run } = scripted();
  const refused = (reason: string, script: () => void) => {
    assert.throws(() => run(script), { reason });
  };
  refused("not-granted", () => kv.get("/b"));
  refused("not-granted", () => kv.range("/a/", ""));
  refused("not-granted", () => kv.deleteRange("/a/", "/a1"));
  refused("no-key", () => kv.put("", "x"));
  refused("too-much", () => store.put("k", new Uint8Array(8 << 20)));
  refused("too-much", () => timer.set("t", { afterMs: 0, payload: "x".repeat(4097) }));
  refused("too-much", () => Array.from({ length: 101 }, () => lease.grant(1)));
  refused("not-found", () => lease.revoke(9n));
  assert.throws(() => run(() => kv.put("/a/1", "x", 9n)), { code: Code.NotFound });
  assert.throws(() => run(() => kv.put("/a/1", "x", 1n << 63n)), RangeError);
  assert.throws(() => run(() => lease.grant(-1)), RangeError);
  assert.throws(() => run(() => timer.set("t", { afterMs: NaN })), RangeError);
});

test("scan reads past one range, and a cursor cannot leave the prefix", () => {
  const { run } = scripted();
  run(() => {
    for (let key = 100; key < 350; key++) kv.put(`/a/b/${key}`, "");
    for (const key of ["/a/a", "/a/c"]) kv.put(key, "");
    const counts = ["", "/a/", "/a/a", "/a/b/300", "/a/c"].map((it) => keys(kv.scan("/a/b/", it)));
    assert.deepEqual(Array.from(counts, (it) => it.length), [250, 250, 250, 50, 0]);
  });
});

test("rows are ordered, and make no revision", () => {
  const { host, run } = scripted();
  run(() => {
    for (const key of ["d", "b", "a", "c"]) store.put(key, key);
    store.delete("d");
    assert.equal(store.deleteRange("b", "", 1), 1);
    assert.deepEqual(keys(store.scan("", "")), ["a", "c"]);
    assert.equal(store.get("b"), undefined);
  });
  assert.deepEqual([host.revision, text(host.row("c") ?? "")], [1, "c"]);
});

test("admit sees only granted keys, and like a query cannot write", () => {
  const host = start({
    admit(operations) {
      assert.throws(() => store.put("k", ""), { reason: "read-only" });
      return operations.map((it) => `${it.kind} ${text(it.key)}`);
    },
    queries: { write: () => String(lease.grant(1)) },
  });
  host.put("/a/1", "x");
  host.put("/b", "x");
  host.delete("/b", "");
  host.delete("/", "0");
  assert.deepEqual(host.warnings, ["put /a/1", "delete /"]);
  assert.throws(() => host.query("write"), { reason: "read-only" });
});

test("react joins the revision of a put, and follows that of an expiry", () => {
  const host = start({
    react([event]) {
      assert.deepEqual(kv.get(event.key), event.previous);
      kv.put("/a/last", context.caller().kind);
    },
  });
  host.put("/a/1", "x", host.grantLease(5));
  assert.equal(host.get("/a/last")?.modRevision, 2);
  host.advance(4999);
  assert.equal(host.value("/a/1"), "x");
  host.advance(1);
  assert.deepEqual([host.revision, host.value("/a/last")], [4, "lease-expiry"]);
  assert.throws(() => host.put("/a/last", "x"), /react wrote a key/);
});

test("revoking a lease deletes its keys, unless one is not granted", () => {
  const { host, run } = scripted();
  const [inside, outside] = [host.grantLease(5), host.grantLease(5)];
  host.put("/a/1", "x", inside);
  host.put("/b", "x", outside);
  assert.throws(() => run(() => lease.revoke(outside)), { reason: "not-granted" });
  run(() => lease.revoke(inside));
  assert.equal(host.get("/a/1"), undefined);
});

test("timers fire in order, also if they reject", () => {
  const fired: string[] = [];
  const { host, run } = scripted({
    onTimer(name, payload, { moment }) {
      fired.push(`${text(name)}${text(payload)}@${moment.timeMs}`);
      if (payload.length > 0) throw Rejection.failedPrecondition("no");
    },
  });
  run(() => {
    timer.set("every", { afterMs: 10, everyMs: 1 });
    timer.set("once", { afterMs: 15, payload: "!" });
    timer.set("never", { afterMs: 5 });
    timer.cancel("never");
  });
  host.advance(30);
  assert.deepEqual(fired, ["every@10", "once!@15", "every@20", "every@30"]);
});

test("globals follow the host during a call only", () => {
  const { host, run } = scripted();
  const numbers = new Set<number>();
  const script = () => {
    assert.deepEqual([Date.now(), new Date().getTime()], [host.wallTimeMs, context.wallTimeMs()]);
    numbers.add(Math.random()).add(Math.random());
    console.warn("count", { is: numbers.size });
  };
  run(script);
  run(script);
  assert.deepEqual(host.logs[1], { level: "warn", message: 'count {"is":4}' });
  assert.notEqual(Date.now(), host.wallTimeMs);
  assert.throws(() => kv.get("/a/1"), /no call is in progress/);
});

test("each call gets the result of init unchanged", () => {
  const module = defineModule({
    name: "m",
    version: "1",
    init(config) {
      if (text(config) === "read") kv.get("/a/1");
      return [text(config)];
    },
    procedures: { pop: (_, { config }) => config.pop() },
  });
  const host = new Host(module, { config: "one" });
  assert.throws(() => host.configure("read"), /init can only log/);
  assert.deepEqual([host.call("pop"), host.call("pop")].map(text), ["one", "one"]);
  assert.throws(() => start({}).configure("x"), /takes no configuration/);
});

test("inherited methods are not procedures, and hooks cannot be async", () => {
  const host = start({ procedures: { later: () => Promise.resolve("") as never } });
  assert.throws(() => host.call("toString"), { code: Code.Unimplemented });
  assert.throws(() => host.query("later"), { code: Code.Unimplemented });
  assert.throws(() => host.call("later"), /must not be async/);
});

test("a wait has the documented format", () => {
  const rows = [Uint8Array.of(0, 255)];
  const wait = new Wait({ keys: ["/a", ""], rows, afterMs: 5, timeoutMs: 30000, result: "{}" });
  const message = "instar.wait key=2f61 key= row=00ff after_ms=5 timeout_ms=30000 result=7b7d";
  assert.deepEqual([wait.code, wait.message], [Code.FailedPrecondition, message]);
});

test("only a procedure that asks for a path gets one", () => {
  const host = start({ procedures: { "push/*": (_, { path }) => path, plain: () => "" } });
  assert.equal(text(host.call("push/a/b")), "a/b");
  assert.throws(() => host.call("plain/a"), { code: Code.Unimplemented });
  const procedures = ["plain", "push/*"].map((name) => ({ name, kind: "call" }));
  assert.deepEqual(JSON.parse(host.query("instar.describe").map(text).join("")), {
    "instar.describe": { procedures, on_activate: false },
  });
});

test("the activation hook runs in steps", () => {
  const { host, run } = scripted({
    onActivate(cursor) {
      store.put(`step${text(cursor)}`, "");
      return cursor.length < 2 ? `${text(cursor)}+` : undefined;
    },
  });
  host.activate();
  run(() => {
    assert.notEqual(store.get("step++"), undefined);
    assert.equal(store.get("step+++"), undefined);
  });
});

test("a new version migrates the rows that a test has seeded", () => {
  const host = start({});
  host.setRow("old", "7");
  host.deploy({
    name: "m",
    version: "2",
    onActivate() {
      store.put("new", store.get("old") ?? "");
      store.delete("old");
    },
  });
  assert.deepEqual([host.row("old"), text(host.row("new") ?? new Uint8Array())], [undefined, "7"]);
});

test("react may only repeat a write of its request", () => {
  const host = start({
    react() {
      kv.put("/a/index", "1");
    },
  });
  host.put("/a/index", "1");
  assert.throws(() => {
    host.put("/a/index", "2");
  }, /a key that the request writes/);
});
