// Polls this member's metrics, and turns the counters into the rates and quantiles of the charts.

import { download } from "../api/client.js";
import { poll } from "../lib/time.js";

const POLL_MS = 2000;
const KEPT_SAMPLES = 150;
const WANTED =
  /^(grpc_server_handled_total|etcd_server_proposals_committed_total|\w+_seconds_bucket)\b(.*) (\S+)$/gm;
const WRITE = /grpc_method="(Put|Txn|DeleteRange)"/;
const READ = /grpc_method="Range(Stream)?"/;
/** The codes for which the cluster is at fault rather than the caller. */
const FAILED =
  /grpc_code="(Unavailable|DeadlineExceeded|Internal|Unknown|DataLoss|ResourceExhausted)"/;

/**
 * Rates are per second and times in seconds. A quantile is missing if nothing happened.
 * @typedef {"reads" | "writes" | "errors" | "entries" | "readP99" | "writeP50" | "writeP99"
 *   | "fsyncP50" | "fsyncP99"} Measure
 * @typedef {{ time: number } & Partial<Record<Measure, number>>} Sample
 * @typedef {{ name: string, labels: string, value: number }} Series
 */

export const traffic = { samples: /** @type {Sample[]} */ ([]), changes: new EventTarget() };

/**
 * Interpolates within a bucket, as Prometheus does.
 * @param {Series[]} series @param {number} share
 */
function quantile(series, share) {
  const bound = (/** @type {string} */ labels) => Number(/le="([^"]+)"/.exec(labels)?.[1]);
  const buckets = series.map(({ labels, value }) => ({ upper: bound(labels), value }));
  const rank = share * (buckets.at(-1)?.value ?? 0);
  let below = { upper: 0, value: 0 };
  for (const bucket of rank > 0 ? buckets : []) {
    // The last bound is "+Inf".
    if (Number.isNaN(bucket.upper)) return below.upper;
    if (bucket.value >= rank) {
      const part = (rank - below.value) / (bucket.value - below.value);
      return below.upper + part * (bucket.upper - below.upper);
    }
    below = bucket;
  }
  return undefined;
}

/** @param {Series[]} growth @param {number} seconds @returns {Sample} */
function sample(growth, seconds) {
  const select = (/** @type {string} */ name, /** @type {RegExp[]} */ ...patterns) =>
    growth.filter((it) => it.name === name && patterns.every((one) => one.test(it.labels)));
  const rate = (/** @type {Series[]} */ all) =>
    all.reduce((sum, it) => sum + it.value, 0) / seconds;
  const [calls, took] = ["grpc_server_handled_total", "instar_request_duration_seconds_bucket"];
  const fsyncs = select("etcd_disk_wal_fsync_duration_seconds_bucket");
  return {
    time: Date.now(),
    reads: rate(select(calls, READ)),
    writes: rate(select(calls, WRITE)),
    errors: rate(select(calls, /grpc_service="etcdserverpb/, /grpc_type="unary"/, FAILED)),
    entries: rate(select("etcd_server_proposals_committed_total")),
    readP99: quantile(select(took, /kind="read"/), 0.99),
    writeP50: quantile(select(took, /kind="write"/), 0.5),
    writeP99: quantile(select(took, /kind="write"/), 0.99),
    fsyncP50: quantile(fsyncs, 0.5),
    fsyncP99: quantile(fsyncs, 0.99),
  };
}

/** The previous poll. */
let last = /** @type {{ time: number, values: Map<string, number> } | undefined} */ (undefined);

/** @returns {Promise<Sample>} */
async function measure() {
  const lines = [...(await (await download("api/metrics")).text()).matchAll(WANTED)];
  const all = lines.map(([, name, labels, value]) => ({ name, labels, value: Number(value) }));
  const before = last;
  last = { time: Date.now(), values: new Map(all.map((it) => [it.name + it.labels, it.value])) };
  const grown = (/** @type {Series} */ it) =>
    it.value - (before?.values.get(it.name + it.labels) ?? 0);
  const growth = all.map((it) => ({ ...it, value: grown(it) }));
  // Counters fall only when the member restarts.
  if (!before || growth.some((it) => it.value < 0)) return { time: last.time };
  return sample(growth, (last.time - before.time) / 1000);
}

export function followTraffic() {
  void poll(async () => {
    // The banner reports a member that does not respond. Here it is a gap in the charts.
    const next = await measure().catch(() => {
      last = undefined;
      return { time: Date.now() };
    });
    traffic.samples = [...traffic.samples, next].slice(-KEPT_SAMPLES);
    traffic.changes.dispatchEvent(new Event("change"));
    return POLL_MS;
  });
}
