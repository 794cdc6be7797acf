// Runs tests/modules/scenarios.json, which tests/modules/README.md describes, on the test host.

import assert from "node:assert/strict";
import { test } from "node:test";

import { text } from "instar-sdk";
import { Host } from "instar-sdk/testing";

import scenarios from "../../scenarios.json" with { type: "json" };
import probe from "./index.ts";

interface Step {
  do: string;
  json?: unknown;
  key?: string;
  end?: string;
  value?: string;
  times?: number;
  leased?: boolean;
  seconds?: number;
  result?: unknown;
  rejected?: string;
  revision?: number;
}

for (const [name, steps] of Object.entries<Step[]>(scenarios)) {
  test(name, () => {
    const host = new Host(probe, { grants: ["/p/"] });
    let lease = 0n;
    const perform = (step: Step): Uint8Array | undefined => {
      const { key = "", value = "", times = 1, seconds = 0 } = step;
      const json = JSON.stringify(step.json);
      if (step.do === "call") return host.call("run", json);
      if (step.do === "query") return host.query("run", json)[0];
      if (step.do === "configure") host.configure(json);
      else if (step.do === "put") host.put(key, value.repeat(times), step.leased ? lease : 0n);
      else if (step.do === "delete") host.delete(key, step.end);
      else if (step.do === "grant") lease = host.grantLease(seconds);
      else if (step.do === "revoke") host.revokeLease(lease);
      else if (step.do === "advance") host.advance(1000 * seconds);
      else assert.fail(`unknown step ${step.do}`);
      return undefined;
    };
    for (const [at, step] of steps.entries()) {
      const { rejected } = step;
      if (rejected === undefined) {
        const body = perform(step) ?? "";
        if (step.result) assert.deepEqual(JSON.parse(text(body)), step.result);
      } else {
        const matches = (error: Error) => error.message.includes(rejected);
        assert.throws(() => perform(step), matches, `step ${at}`);
      }
      if (step.revision) assert.equal(host.revision, step.revision, `step ${at}`);
    }
  });
}
