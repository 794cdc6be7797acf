// Tests the module on an in-memory host.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Host } from "instar-sdk/testing";

import module from "./admit.ts";

test("rejects values that are not numbers", () => {
  const host = new Host(module, { grants: ["/{name}/"] });
  host.put("/{name}/a", "7");
  assert.throws(() => host.put("/{name}/a", "seven"), /takes numbers only/);
  host.put("/elsewhere", "seven");
  assert.equal(host.value("/{name}/a"), "7");
});
