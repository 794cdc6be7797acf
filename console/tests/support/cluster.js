// A cluster of real members, each on a loopback address of its own, so that no port is ever taken.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** Only a failing test waits this long. */
export const TIMEOUT_MS = Number(process.env.INSTAR_TIMEOUT_MS ?? 120_000);
/** In memory if possible, so that other users of the disk cannot stall a member. */
const DATA_PARENT = fs.existsSync("/dev/shm") ? "/dev/shm" : os.tmpdir();
export const PASSWORD = "secret";
const [CLIENT_PORT, PEER_PORT, TLS_PORT] = [12379, 12380, 12381];

/** @param {string} name A file that `cargo xtask console` provides. */
export function provided(name) {
  return process.env[name] ?? assert.fail(`${name} is not set: run cargo xtask console`);
}

/** @param {string | Buffer} bytes */
export const base64 = (bytes) => Buffer.from(bytes).toString("base64");

/**
 * Polls until `check` neither throws nor returns something false.
 * @template T @param {() => T | Promise<T>} check @returns {Promise<NonNullable<T>>}
 */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(100)) {
    try {
      return (await check()) || assert.fail(`still false: ${check.toString()}`);
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

export class Member {
  /** @type {import("node:child_process").ChildProcess | undefined} */
  #process;

  /** @param {string} name @param {string} host @param {string} directory */
  constructor(name, host, directory) {
    this.name = name;
    this.host = host;
    this.url = `http://${host}:${CLIENT_PORT}`;
    this.tlsUrl = `https://${host}:${TLS_PORT}`;
    this.peerUrl = `http://${host}:${PEER_PORT}`;
    this.log = path.join(directory, `${name}.log`);
    this.flags = [`--name=${name}`, `--data-dir=${path.join(directory, name)}`];
    this.flags.push(
      `--listen-peer-urls=${this.peerUrl}`,
      `--initial-advertise-peer-urls=${this.peerUrl}`,
    );
    // A busy host must not cause an election in the middle of a test.
    this.flags.push(`--advertise-client-urls=${this.url}`, "--election-timeout=3000");
  }

  /** @param {string[]} [extra] */
  start(extra = [`--listen-client-urls=${this.url}`]) {
    const log = fs.openSync(this.log, "a");
    const started = spawn(provided("INSTAR_SERVER"), [...this.flags, ...extra], {
      stdio: ["ignore", log, log],
    });
    fs.closeSync(log);
    const kill = () => started.kill("SIGKILL");
    process.once("exit", kill);
    started.once("exit", () => process.off("exit", kill));
    this.#process = started;
  }

  async kill() {
    if (this.#process?.kill("SIGKILL")) await once(this.#process, "exit");
  }

  async healthy() {
    await eventually(async () => (await fetch(`${this.url}/health`)).ok);
  }

  async listening() {
    await eventually(async () => (await fetch(`${this.url}/ui/`)).ok);
  }
}

export class Cluster {
  /** The root user's, once authentication is on. */
  #token = "";

  constructor(parent = DATA_PARENT, size = 3) {
    this.directory = fs.mkdtempSync(path.join(parent, "instar-console-"));
    const network = `127.${randomInt(1, 255)}.${randomInt(256)}`;
    this.members = [1, 2, 3]
      .slice(0, size)
      .map((at) => new Member(`infra${at}`, `${network}.${at}`, this.directory));
    const initial = this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(",");
    for (const member of this.members)
      member.flags.push(`--initial-cluster=${initial}`, "--auth-token-ttl=3600", "--bcrypt-cost=4");
  }

  /**
   * Runs a test on a member of its own, which the test starts.
   * @param {(cluster: Cluster, member: Member) => Promise<void>} test
   */
  static async single(test) {
    const cluster = new Cluster(DATA_PARENT, 1);
    await test(cluster, cluster.members[0]).finally(() => cluster.stop());
  }

  get hasAuth() {
    return this.#token !== "";
  }

  async start() {
    for (const member of this.members) member.start();
    await this.healthy();
  }

  async healthy() {
    for (const member of this.members) await member.healthy();
  }

  async stop() {
    for (const member of this.members) await member.kill();
    fs.rmSync(this.directory, { recursive: true });
  }

  /** Runs a command as root. @param {...string} words */
  instarctl(...words) {
    const flags = [`--endpoints=${this.members[0].url}`, `--user=root:${PASSWORD}`];
    const timeout = `--command-timeout=${TIMEOUT_MS}ms`;
    execFileSync(`${provided("INSTAR_SERVER")}ctl`, [...flags, timeout, ...words], {
      stdio: "pipe",
    });
  }

  /**
   * Calls etcd's JSON gateway, which the console does not use, as root.
   * @param {string} route @param {object} [request] @returns {Promise<unknown>}
   */
  async post(route, request = {}, member = this.members[0], agent = "node") {
    const headers = new Headers(this.#token ? { authorization: this.#token } : {});
    headers.set("user-agent", agent);
    const response = await fetch(`${member.url}/v3/${route}`, {
      method: "POST",
      headers,
      body: JSON.stringify(request),
    });
    const body = await response.text();
    assert.ok(response.ok, `${route}: ${body}`);
    /** @type {unknown} */
    const parsed = JSON.parse(body);
    return parsed;
  }

  /** @param {string | Buffer} key @param {string | Buffer} value @param {string} [lease] */
  async put(key, value, lease) {
    const response = await this.post("kv/put", { key: base64(key), value: base64(value), lease });
    return /** @type {{ header: { revision: string } }} */ (response).header.revision;
  }

  /** @param {[key: string, value: string][]} pairs */
  async putAll(pairs) {
    for (let at = 0; at < pairs.length; at += 100) {
      const put = (/** @type {string[]} */ [key, value]) => ({
        request_put: { key: base64(key), value: base64(value) },
      });
      await this.post("kv/txn", { success: pairs.slice(at, at + 100).map(put) });
    }
  }

  /** @param {string | Buffer} key */
  async get(key) {
    return /** @type {Api.RangeResponse} */ (await this.post("kv/range", { key: base64(key) }))
      .kvs?.[0];
  }

  /** @param {string | Buffer} key */
  async value(key) {
    const kv = await this.get(key);
    return kv && Buffer.from(kv.value ?? "", "base64").toString("latin1");
  }

  /** @param {string} prefix It must end with a slash. */
  async count(prefix) {
    const request = {
      key: base64(prefix),
      range_end: base64(`${prefix.slice(0, -1)}0`),
      count_only: true,
    };
    return Number(
      /** @type {Api.RangeResponse} */ (await this.post("kv/range", request)).count ?? 0,
    );
  }

  /** @param {number} TTL */
  async lease(TTL) {
    return /** @type {{ ID: string }} */ (await this.post("lease/grant", { TTL })).ID;
  }

  async leader() {
    for (const member of this.members) {
      const { leader, header } = /** @type {Api.Status} */ (
        await this.post("maintenance/status", {}, member)
      );
      if (leader === header?.member_id) return member;
    }
    return undefined;
  }

  /**
   * Adds a user with a role of the same name.
   * @param {string} name @param {string} [prefix] What it may read.
   */
  async addUser(name, prefix) {
    await this.post("auth/user/add", { name, password: PASSWORD });
    await this.post("auth/role/add", { name });
    await this.post("auth/user/grant", { user: name, role: name });
    if (prefix === undefined) return;
    await this.post("auth/role/grant", {
      name,
      perm: { key: base64(prefix), range_end: base64(`${prefix.slice(0, -1)}0`) },
    });
  }

  async enableAuth() {
    await this.addUser("root");
    await this.post("auth/enable");
    const response = await this.post("auth/authenticate", { name: "root", password: PASSWORD });
    this.#token = /** @type {{ token: string }} */ (response).token;
  }
}
