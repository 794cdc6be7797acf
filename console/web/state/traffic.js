// Keeps the last hour of each member's samples, for the charts. The members record them.

import { call } from "../api/client.js";
import { poll } from "../lib/time.js";

const POLL_MS = 2500;
const KEPT_MS = 3_600_000;
/** The time between two samples of a member. */
export const SAMPLE_MS = 5000;

/**
 * @typedef {Api.Sample & { time: number }} Sample
 * @typedef {{ id: Api.Int, error?: string, samples: Sample[] }} History
 */

export const traffic = { members: /** @type {History[]} */ ([]), changes: new EventTarget() };

/** When the last successful poll began. */
let polledAt = 0;

async function refresh() {
  const began = Date.now();
  const seconds = Math.ceil(Math.min(began - polledAt + SAMPLE_MS, KEPT_MS) / 1000);
  const { members = [] } = await call("Load/History", { seconds });
  traffic.members = members.map(({ member: { id, error }, samples = [] }) => {
    const known = traffic.members.find((it) => it.id === id)?.samples ?? [];
    // A sample has only an age, so its time differs a little from poll to poll.
    const after = (known.at(-1)?.time ?? 0) + SAMPLE_MS / 2;
    const timed = samples.map((it) => ({ ...it, time: began - (it.age_ms ?? 0) }));
    const all = [...known, ...timed.filter((it) => it.time > after)];
    return { id, error, samples: all.filter((it) => it.time > began - KEPT_MS) };
  });
  polledAt = began;
}

export function followTraffic() {
  void poll(async () => {
    // The banner reports a member that does not respond. Here it is a gap in the charts.
    await refresh().catch(() => {});
    traffic.changes.dispatchEvent(new Event("change"));
    return POLL_MS;
  });
}
