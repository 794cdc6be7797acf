// Tests of the conversions and key helpers.

import assert from "node:assert/strict";
import { test } from "node:test";

import { bytes, Code, concat, keyAfter, parseJson, prefixEnd, text } from "instar-sdk";

import { format } from "../src/log.ts";

test("text survives a round trip, including a byte order mark", () => {
  for (const sample of ["", "plain", "\ufeffé€😀\0"]) assert.equal(text(bytes(sample)), sample);
  assert.equal(text(Uint8Array.of(0x61, 0xff)), "a\ufffd");
  assert.throws(() => bytes(7 as never), /expected a string or a Uint8Array, not number/);
});

test("invalid JSON is a rejection", () => {
  assert.deepEqual(parseJson(bytes('{"a": [1]}')), { a: [1] });
  assert.throws(() => parseJson(""), { code: Code.InvalidArgument });
});

test("range bounds", () => {
  assert.deepEqual(concat("a", Uint8Array.of(0xff), "b"), Uint8Array.of(0x61, 0xff, 0x62));
  assert.equal(text(keyAfter("a")), "a\0");
  assert.equal(text(prefixEnd("/a/")), "/a0");
  const prefix = Buffer.of(1, 0xff);
  assert.deepEqual(prefixEnd(prefix), Uint8Array.of(2));
  assert.deepEqual(prefix, Buffer.of(1, 0xff));
  assert.equal(prefixEnd(Uint8Array.of(0xff)).length, 0);
  assert.equal(prefixEnd("").length, 0);
});

test("any value can be logged on one line", () => {
  assert.equal(format({ key: bytes("k"), lease: 7n }), '{"key":"k","lease":"7"}');
  assert.match(format(new TypeError("wrong")), /^TypeError: wrong at [^\n]+$/);
  const cycle: unknown[] = [];
  cycle.push(cycle);
  assert.match(format(cycle), /^\[cannot be printed/);
});
