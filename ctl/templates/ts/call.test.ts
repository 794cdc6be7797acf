// Tests the module on an in-memory host.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code, text } from "instar-sdk";
import { Host } from "instar-sdk/testing";

import module from "./call.ts";

test("add increments the counter", () => {
  const host = new Host(module, { grants: ["/{name}/"] });
  assert.equal(text(host.call("add", "2")), "2");
  assert.equal(text(host.call("add", "3")), "5");
  assert.throws(() => host.call("add", '"one"'), { code: Code.InvalidArgument });
  assert.equal(host.value("/{name}/count"), "5");
  assert.deepEqual(host.query("get").map(text), ["5"]);
});
