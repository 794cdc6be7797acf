// Tests the module on an in-memory host.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code, parseJson } from "instar-sdk";
import { Host } from "instar-sdk/testing";

import rollout from "./index.ts";

function start(config = "") {
  return new Host(rollout, { grants: ["/flags/"], config });
}

test("an invalid configuration is refused", () => {
  assert.throws(() => start('{"step": 0}'), /step must be/);
  assert.throws(() => start("step: 5"), /invalid JSON/);
});

test("a value must be a percentage, and a jump causes a warning", () => {
  const host = start();
  assert.throws(() => host.put("/flags/a", "101"), { code: Code.InvalidArgument });
  host.put("/flags/a", "10");
  host.put("/flags/a", "50");
  host.put("/flags/a", "0");
  assert.deepEqual(host.warnings, ["/flags/a jumps from 10% to 50%"]);
});

test("a rollout takes one step per interval, and then ends", () => {
  const host = start('{"step": 40}');
  host.call("start", '{"flag": "a", "everyMs": 1000}');
  host.advance(2999);
  assert.equal(host.value("/flags/a"), "80");
  host.advance(60_000);
  assert.equal(host.value("/flags/a"), "100");
  const message = "the rollout of /flags/a ended at 2030-01-01T00:00:03.000Z";
  assert.deepEqual(host.logs, [{ level: "info", message }]);
});

test("stopping or deleting a flag ends its rollout", () => {
  const host = start();
  for (const flag of ["a", "b"]) host.call("start", JSON.stringify({ flag, everyMs: 10 }));
  host.advance(10);
  host.call("stop", "a");
  host.delete("/flags/b");
  host.advance(100);
  assert.deepEqual([host.value("/flags/a"), host.value("/flags/b")], ["10", undefined]);
});

test("a user has about the given share of flags, listed in pages", () => {
  const host = start();
  for (let flag = 0; flag < 250; flag++) host.put(`/flags/${flag}`, "40");
  const pages = host.query("enabled", "alice");
  assert.equal(pages.length, 3);
  const flags = pages.flatMap(parseJson);
  assert.equal(new Set(flags).size, flags.length);
  assert.ok(flags.length > 75 && flags.length < 125, `${flags.length} of 250`);
});
