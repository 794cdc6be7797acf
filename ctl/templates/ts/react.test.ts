// Tests the module on an in-memory host.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Host } from "instar-sdk/testing";

import module from "./react.ts";

test("saves the previous value", () => {
  const host = new Host(module, { grants: ["/{name}/", "/{name}-before/"] });
  host.put("/{name}/a", "1");
  assert.equal(host.value("/{name}-before/a"), undefined);
  host.put("/{name}/a", "2");
  assert.equal(host.value("/{name}-before/a"), "1");
});
