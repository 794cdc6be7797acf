// Who the user is. It decides only what the console offers: the server checks every request.

import { call, credentials } from "../api/client.js";
import { Code, hasCode, messageOf } from "../api/error.js";

export const session = {
  isReadOnly: false,
  certificateName: "",
  /** The binary that served the pages. */
  version: "",
  commit: "",
  /** Whether the following are known. Reading them needs a quorum. */
  isIdentified: false,
  /** Not set if reading it has failed. */
  isAuthEnabled: /** @type {boolean | undefined} */ (undefined),
  user: "",
  /** Whether `user` is only the name in a certificate, and no user has that name. */
  isUnknownUser: false,
  isRoot: true,
  roles: /** @type {string[]} */ ([]),
};

export const mayWrite = () => !session.isReadOnly;
export const mayAdminister = () => mayWrite() && session.isRoot;

export async function loadSession() {
  const loaded = await call("session", {});
  session.isReadOnly = loaded.read_only;
  session.certificateName = loaded.certificate_name;
  session.version = loaded.version;
  session.commit = loaded.commit;
}

/** @template T @param {Promise<T>} response @returns {Promise<T | undefined>} */
export async function unlessDenied(response) {
  try {
    return await response;
  } catch (error) {
    if (hasCode(error, Code.PermissionDenied)) return undefined;
    throw error;
  }
}

/**
 * What decides a page's content and buttons. A user who is not identified yet gets those of root.
 * @param {string} path
 */
export const standing = (path) =>
  JSON.stringify([session.isRoot || session.roles, path === "access" && session.isAuthEnabled]);

export async function identify() {
  try {
    await readRoles();
  } catch (error) {
    if (!messageOf(error).includes("user name not found")) throw error;
    const user = credentials.user() || session.certificateName;
    const unknown = { isAuthEnabled: true, user, isUnknownUser: true, isRoot: false, roles: [] };
    Object.assign(session, { isIdentified: true, ...unknown });
  }
}

async function readRoles() {
  const status = await unlessDenied(call("Auth/AuthStatus", {}));
  const isAuthEnabled = status === undefined || status.enabled === true;
  const user = isAuthEnabled ? credentials.user() || session.certificateName : "";
  const known = user === "" ? undefined : await unlessDenied(call("Auth/UserGet", { name: user }));
  const roles = known?.roles ?? [];
  const isRoot = !isAuthEnabled || roles.includes("root");
  const identity = { isAuthEnabled, user, isUnknownUser: false, isRoot, roles };
  Object.assign(session, { isIdentified: true, ...identity });
}
