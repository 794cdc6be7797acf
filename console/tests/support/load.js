// Clients that write and read while a test goes on.

import { setTimeout as sleep } from "node:timers/promises";

/**
 * Runs `during` under load. It fails if any request does.
 * @param {import("./cluster.js").Cluster} cluster @param {string[]} keys
 * @param {() => Promise<void>} during
 */
export async function underLoad(cluster, keys, during, pauseMs = () => 100) {
  let isRunning = true;
  const clients = keys.map(async (key) => {
    for (let count = 0; isRunning; count++) {
      await cluster.put(key, JSON.stringify({ count }));
      await Promise.all([cluster.get(key), cluster.get(key), sleep(pauseMs())]);
    }
  });
  await Promise.all([...clients, during().finally(() => (isRunning = false))]);
}
