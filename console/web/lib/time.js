// Waits and polls. Nothing is polled while the tab is hidden.

/**
 * Resolves early if the signal aborts.
 * @param {number} ms @param {AbortSignal} [signal]
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const wake = () => {
      signal?.removeEventListener("abort", wake);
      resolve(undefined);
    };
    signal?.addEventListener("abort", wake);
    setTimeout(wake, ms);
  });
}

/**
 * Runs `step` until the signal aborts. It returns the time to the next run, and must not throw.
 * @param {() => Promise<number>} step @param {AbortSignal} [signal]
 */
export async function poll(step, signal) {
  while (!signal?.aborted) {
    await sleep(await step(), signal);
    while (document.hidden && !signal?.aborted) {
      await new Promise((resolve) => {
        document.addEventListener("visibilitychange", resolve, { once: true });
      });
    }
  }
}
