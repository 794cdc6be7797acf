// Users and roles, and the switch for authentication. A user without the root role sees their own.

import { call, credentials } from "../../api/client.js";
import { go } from "../../lib/route.js";
import { mayAdminister, session } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, live } from "../../ui/feedback.js";
import { ask, confirmDanger } from "../../ui/form.js";
import { heading, notice } from "../../ui/parts.js";
import { rolesCard } from "./roles.js";
import { listTenants, tenantsCard } from "./tenants.js";
import { usersCard } from "./users.js";

/** @import { Visit } from "../../lib/route.js" */

/** Each user and role takes a call, so a long list is loaded in pages. */
const PAGE_NAMES = 50;
const POLL_MS = 5000;

function startAgain() {
  credentials.forget();
  location.reload();
}

function enable() {
  const text = h(
    "p",
    "",
    "From now on, every client needs a password or a certificate. A user named root with the root role must exist.",
  );
  return ask({ title: "Enable authentication", verb: "Enable" }, text, () =>
    call("Auth/AuthEnable", {}).then(startAgain),
  );
}

function disable() {
  const text = "Every client will be able to read and change everything.";
  return confirmDanger("Disable authentication", "Disable", text, () =>
    call("Auth/AuthDisable", {}).then(startAgain),
  );
}

/** @param {number} pages @param {AbortSignal} signal */
async function load(pages, signal) {
  const userNames = session.isRoot
    ? ((await call("Auth/UserList", {}, { signal })).users ?? [])
    : [session.user];
  const users = await Promise.all(
    userNames.slice(0, pages * PAGE_NAMES).map(async (name) => {
      return { name, roles: (await call("Auth/UserGet", { name }, { signal })).roles ?? [] };
    }),
  );
  const roleNames = session.isRoot
    ? ((await call("Auth/RoleList", {}, { signal })).roles ?? [])
    : users[0].roles;
  const roles = await Promise.all(
    roleNames.slice(0, pages * PAGE_NAMES).map(async (name) => {
      // The root role allows everything, whatever it has been granted.
      return {
        name,
        permissions:
          name === "root"
            ? []
            : ((await call("Auth/RoleGet", { role: name }, { signal })).perm ?? []),
      };
    }),
  );
  const hasMore = users.length < userNames.length || roles.length < roleNames.length;
  const more =
    hasMore &&
    h(
      "div",
      "",
      button("Show more", () => go(`#/access?pages=${pages + 1}`)),
    );
  const listed = session.isRoot ? await listTenants(signal) : undefined;
  const tenants = listed && tenantsCard(listed);
  return [
    usersCard(
      users,
      roleNames,
      (listed?.tenants ?? []).map(({ name }) => name),
    ),
    rolesCard(roles, listed?.tenants ?? []),
    more,
    tenants,
  ];
}

/** @param {Visit} visit */
export function accessPage({ query, signal }) {
  const toggle = session.isAuthEnabled
    ? button("Disable authentication", disable, "risky")
    : button("Enable authentication", enable, "primary");
  const pages = Math.max(1, parseInt(query.get("pages") ?? "") || 1);
  const open = session.isAuthEnabled === false;
  return [
    heading(
      "Users and roles",
      "A user has roles, and a role has permissions on keys.",
      mayAdminister() && toggle,
    ),
    open &&
      notice(
        "warn",
        "Authentication is off",
        "Any client can read and change everything. Users and roles take effect once you enable it.",
      ),
    live(
      signal,
      () => POLL_MS * pages,
      () => load(pages, signal),
    ).element,
  ];
}
